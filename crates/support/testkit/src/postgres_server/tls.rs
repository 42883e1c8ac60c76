//! A Postgres server on TCP with TLS and password logins, plus helpers for running `psql`.

use std::fs::Permissions;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use super::{Server, chown_to_postgres, data_dir, run};

const HBA: &str = "local all all trust
    host all holdfast all trust
    hostssl all cert_user all cert
    hostssl all tls_user all trust
    hostnossl all plain_user all trust
    host all app all scram-sha-256
";

/// A TCP port that was free a moment ago.
pub fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port()
}

impl Server {
    /// Starts a server with the superusers `app` (password `s3cret`), `cert_user`, `tls_user` and
    /// `plain_user`. Its directory contains five certificates for `localhost`, each as `NAME.crt`
    /// and `NAME.key`. `ca` and `other` are self-signed. `server`, `expired` and `cert_user` are
    /// signed by `ca`.
    pub fn with_tls() -> Server {
        let port = free_port();
        let mut server = Server::prepare(&[
            "listen_addresses=127.0.0.1",
            &format!("port={port}"),
            "ssl=on",
            "ssl_ca_file=../ca.crt",
        ]);
        server.port = Some(port);
        let ca = server.issue("ca", None);
        server.issue("other", None);
        for name in ["server", "expired", "cert_user"] {
            server.issue(name, Some(&ca));
        }
        std::fs::write(data_dir(server.directory()).join("pg_hba.conf"), HBA).unwrap();
        server.restart_with_certificate("server");
        server.run_sql(
            "CREATE USER app SUPERUSER PASSWORD 's3cret'; CREATE USER cert_user SUPERUSER;
             CREATE USER tls_user SUPERUSER; CREATE USER plain_user SUPERUSER",
        );
        server
    }

    /// Restarts the server with one of the certificates of [`Server::with_tls`].
    pub fn restart_with_certificate(&mut self, name: &str) {
        self.stop();
        self.settings.push(format!("ssl_cert_file=../{name}.crt"));
        self.settings.push(format!("ssl_key_file=../{name}.key"));
        self.start_again();
    }

    /// The directory with the server's socket and certificates.
    pub fn directory(&self) -> &Path {
        self.folder.path()
    }

    /// The server's port, which also names its socket.
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(5432)
    }

    /// Writes a file with mode 0600 to [`Server::directory`].
    pub fn write_secret(&self, name: &str, contents: &str) -> PathBuf {
        let path = self.directory().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, contents).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        chown_to_postgres(&path);
        path
    }

    /// A `psql` command that runs `sql` at `url` and never prompts.
    pub fn psql(&self, url: &str, sql: &str) -> Command {
        let mut command = Command::new(self.bin_dir.join("psql"));
        command.args(["-XwqAt", "-d", url, "-c", sql]);
        command
    }

    /// Runs `sql` as the superuser.
    pub fn run_sql(&self, sql: &str) {
        run(&mut self.psql(&self.url(), sql));
    }

    fn issue(&self, name: &str, ca: Option<&Issuer<'_, KeyPair>>) -> Issuer<'static, KeyPair> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        if name == "expired" {
            params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        }
        let certificate = match ca {
            Some(ca) => params.signed_by(&key, ca),
            None => {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
                params.self_signed(&key)
            }
        };
        self.write_secret(&format!("{name}.crt"), &certificate.unwrap().pem());
        self.write_secret(&format!("{name}.key"), &key.serialize_pem());
        Issuer::new(params, key)
    }
}
