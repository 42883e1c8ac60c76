//! Connection strings, `PG*` variables and default files, compared with `psql`.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use testkit::postgres_server::Server;

use crate::support::holdfast;

#[derive(Clone, Copy)]
enum Outcome {
    /// Both log in, with the same user, database and encryption.
    Connects,
    /// Both fail, and holdfast's message contains this text.
    Fails(&'static str),
    /// Holdfast refuses with this text, whatever `psql` does.
    Refused(&'static str),
}
use Outcome::{Connects, Fails, Refused};

const UNTRUSTED: Outcome = Fails("not signed by a trusted authority; set `sslrootcert`");

fn start() -> Server {
    let server = Server::with_tls();
    server.run_sql("ALTER SYSTEM SET log_connections = on");
    server.run_sql("SELECT pg_reload_conf()");
    server
}

/// Each case is a connection string, optionally followed by ` | NAME=value` variables. A leading
/// `?` abbreviates a valid URL.
fn compare(server: &Server, cases: &[(&str, Outcome)]) {
    let directory = server.directory();
    for (case, outcome) in cases {
        let base = if case.starts_with('?') {
            "postgres://holdfast@localhost:$PORT/postgres"
        } else {
            ""
        };
        let expanded = format!("{base}{case}")
            .replace("$PORT", &server.port().to_string())
            .replace("$DIR", directory.to_str().unwrap());
        let mut parts = expanded.split(" | ");
        let url = parts.next().unwrap();

        let run = |mut command: Command| {
            command
                .env_clear()
                .current_dir(directory)
                .stderr(Stdio::piped());
            command.env("HOME", directory).env("PGAPPNAME", "compared");
            command.envs(parts.clone().map(|pair| pair.split_once('=').unwrap()));
            let output = command.env("HOLDFAST_STORE_URL", url).output().unwrap();
            if !output.status.success() {
                return Err(String::from_utf8(output.stderr).unwrap());
            }

            let log = server.log();
            let (_, login) = log.rsplit_once("connection authorized:").unwrap();
            Ok(login.split(['(', '\n']).next().unwrap().to_owned())
        };

        let ours = run(holdfast(directory, "migrate"));
        let psql = || run(server.psql(url, "SELECT"));
        match outcome {
            Connects => assert_eq!(ours, Ok(psql().expect(case)), "{case}"),
            Fails(cause) | Refused(cause) => {
                let error = ours.expect_err(case);
                assert!(
                    error.contains(cause) && !error.contains("s3cret"),
                    "{case}: {error}"
                );
                assert!(matches!(outcome, Refused(_)) || psql().is_err(), "{case}");
            }
        }
    }
}

#[test]
#[rustfmt::skip]
fn tls_parameters_match_libpq() {
    let mut server = start();
    let other = std::fs::read_to_string(server.directory().join("other.crt")).unwrap();
    server.write_secret("home/.postgresql/root.crt", &other);
    server.write_secret("crl/.postgresql/root.crl", "");

    compare(&server, &[
        ("?sslmode=require&sslrootcert=other.crt", UNTRUSTED),
        ("?sslmode=require | PGSSLROOTCERT=other.crt", UNTRUSTED),
        ("?sslmode=require | HOME=$DIR/home", UNTRUSTED),
        // The file replaces the system's roots.
        ("?sslmode=verify-ca&sslrootcert=other.crt | SSL_CERT_FILE=ca.crt", UNTRUSTED),
        ("?", Connects),
        ("?ssl=true", Connects),
        ("?sslmode=disable | PGSSLMODE=require", Connects),
        ("?sslmode=allow", Connects),
        ("?sslmode=allow&user=tls_user", Connects),
        ("?sslmode=prefer&user=plain_user", Connects),
        ("?sslmode=require&user=plain_user", Fails("pg_hba.conf")),
        ("?sslmode=verify-full&host=$DIR", Connects),
        ("?sslmode=verify-full&sslrootcert=ca.crt", Connects),
        ("?sslmode=verify-ca&sslrootcert=ca.crt&host=127.0.0.1", Connects),
        ("?sslmode=verify-full&sslrootcert=ca.crt&host=s3cret&hostaddr=127.0.0.1", Fails("another host name")),
        ("?sslmode=verify-full&sslrootcert=s3cret", Fails("`sslrootcert` names a file that cannot be read")),
        ("?sslmode=verify-full&sslrootcert=ca.key", Fails("PEM certificates")),
        ("?sslmode=verify-ca", Fails("`sslrootcert` is required")),
        ("?sslmode=verify-full&sslrootcert=system | SSL_CERT_FILE=other.crt", UNTRUSTED),
        // The TLS handshake succeeds. libpq supports `system` only since version 16.
        ("?sslrootcert=system&dbname=none | SSL_CERT_FILE=ca.crt", Fails("database does not exist")),
        ("?sslmode=require&sslrootcert=system", Refused("must be verify-full")),
        ("?user=cert_user&sslcert=cert_user.crt&sslkey=cert_user.key", Connects),
        ("?user=cert_user", Fails("requires a valid client certificate")),
        ("?user=cert_user&sslcert=other.crt&sslkey=other.key", Fails("rejected the client certificate")),
        ("?user=cert_user&sslcert=cert_user.crt&sslkey=other.key", Fails("does not match")),
        ("?ssl_mode=verify-full", Fails("`ssl_mode`")),
        ("?sslmode=", Fails("`sslmode`")),
        ("? | PGSSLMODE=verify_full", Fails("`PGSSLMODE`")),
        ("?sslpassword=s3cret", Refused("`sslpassword`")),
        ("?channel_binding=require", Refused("`channel_binding`")),
        ("? | PGSSLCRL=s3cret", Refused("`PGSSLCRL`")),
        ("?sslrootcert=ca.crt | HOME=$DIR/crl", Refused("root.crl")),
    ]);

    server.restart_with_certificate("expired");
    compare(&server, &[
        ("?sslmode=require", Connects),
        ("?sslmode=require&sslrootcert=ca.crt", Fails("has expired")),
    ]);

    server.restart_with_certificate("other");
    compare(&server, &[
        ("?sslmode=verify-full&sslrootcert=other.crt", Connects),
        ("?sslmode=verify-full&sslrootcert=ca.crt", UNTRUSTED),
    ]);
}

#[test]
#[rustfmt::skip]
fn addresses_and_credentials_match_libpq() {
    let server = start();
    server.run_sql("ALTER USER app PASSWORD 's3cret+#?:@ '; CREATE USER guest");
    server.write_secret("home/.pgpass", "s3cret\nother:*:*:*:wrong\nlocalhost:*:postgres:app:s3cret+#?\\:@ \n");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("?connect_timeout=1&port={}", silent.local_addr().unwrap().port());
    compare(&server, &[
        ("postgres://app:s3cret+#?:%40%20@localhost:$PORT/postgres", Connects),
        ("?user=app&password=s3cret+#?:@%20", Connects),
        ("host = localhost port=$PORT dbname=postgres user=\\app password='s3cret+#?:@ '", Connects),
        ("?user=app | HOME=$DIR/home", Connects),
        ("?user=app&passfile=home/.pgpass", Connects),
        ("?user=app&passfile=/etc/passwd", Fails("chmod")),
        ("?user=app&passfile=home/.pgpass | PGPASSWORD=s3cret", Fails("refused the login")),
        ("postgres:// | PGHOST=$DIR | PGPORT=$PORT | PGUSER=app | PGDATABASE=postgres", Connects),
        ("postgres://app@:$PORT/postgres?host=$DIR", Connects),
        ("postgres://holdfast@[::1]:1,localhost:$PORT/postgres?target_session_attrs=read-write", Connects),
        ("?host=s3cret.invalid&hostaddr=127.0.0.1&application_name=a+b", Connects),
        ("?options=-c%20application_name%3Da | PGTZ=Asia/Tokyo", Connects),
        ("?options=-c%20s3cret%3D1", Fails("check `options`")),
        ("? | PGOPTIONS=-c s3cret=1", Fails("check `options`")),
        ("?options=-cdefault_transaction_read_only%3Don&target_session_attrs=read-write", Fails("read-only")),
        ("?port=1", Fails("was refused")),
        ("?host=s3cret..invalid", Fails("does not resolve")),
        ("?host=/s3cret", Fails("socket does not exist")),
        ("?dbname=s3cret", Fails("database does not exist")),
        ("?host=$DIR&user=s3cret", Fails("role does not exist")),
        ("?password=s3cret%zz", Fails("percent-encoded")),
        ("?port=1,2", Fails("`port`")),
        ("postgres://localhost | PGPORT=s3cret", Fails("`port`")),
        ("?connect_timeout=s3cret", Fails("`connect_timeout`")),
        ("?target_session_attrs=standby", Fails("`target_session_attrs`")),
        ("? | PGSERVICE=s3cret", Fails("`PGSERVICE`")),
        ("?host=$DIR&user=guest", Refused("lacks a permission")),
        (&silent, Refused("timed out")),
    ]);
}
