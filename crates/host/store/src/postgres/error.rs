//! Translates Postgres, pooler, TLS and network errors into a cause and a remedy.
//!
//! The server's own message is used to classify an error, but is left out of the result, because it
//! can quote a row or login details. The only exception is [`login_failed`].

use std::io::{self, ErrorKind};

use rustls::{AlertDescription as Alert, CertificateError as Certificate};
use sqlx::Error;

use super::OpenError;
use crate::error::{StoreError, driver_error};
use crate::sql::backend::WriteError;
use Kind::{Configuration, Data, Operation, Transient};

pub(super) const READ_ONLY: &str = "Postgres is a standby or read-only; connect to the primary, or \
    turn off `default_transaction_read_only`";
pub(super) const TRANSACTION_POOLING: &str = "a connection pooler such as PgBouncer is in \
    transaction or statement mode; use session mode (`pool_mode = session`) or connect directly";
pub(super) const NO_ANSWER: &str = "Postgres did not answer in time; check the server's load, its synchronous standbys and the network";
pub(super) const CANCELLED_WAIT: &str = "a commit's wait for the synchronous standby was cancelled; \
    check that the standby is running and connected";
/// Part of the message with which Postgres refuses every write until its tables are vacuumed.
const WRAPAROUND: &str = "wraparound";
const BAD_LOGIN: &str = "Postgres refused the login; check the user name and password";
const NO_DATABASE: &str = "the Postgres database does not exist; create it or correct its name";
/// The SQLSTATEs with which Postgres rejects a session setting.
const REJECTED_SETTING: [&str; 4] = ["22023", "42601", "42704", "55P02"];
const MAX_QUOTED_CHARS: usize = 300;

#[derive(Clone, Copy)]
enum Kind {
    /// The server is down or out of resources. Waiting may help.
    Transient,
    /// The server's or the host's configuration must change.
    Configuration,
    /// Only this operation failed.
    Operation,
    /// The data or the schema is wrong.
    Data,
}

/// The rules that translate a server error. A rule matches an error by its first two fields: a
/// prefix of the SQLSTATE, and a fragment of the server's message. The last two fields are the kind
/// and the text of the translated error. The first matching rule applies. See
/// <https://www.postgresql.org/docs/current/errcodes-appendix.html>.
#[rustfmt::skip]
const STATES: &[(&str, &str, Kind, &str)] = &[
    // PgBouncer reports all of its own errors as 08P01.
    ("08P01", "authentication failed", Configuration, BAD_LOGIN),
    ("08P01", "no such user", Configuration, BAD_LOGIN),
    ("08P01", "no such database", Configuration, "the pooler does not know the database; add it to the pooler or correct its name"),
    ("08P01", "does not exist", Configuration, "the pooler's database or role does not exist in Postgres; create it or correct its name"),
    ("08P01", "startup parameter", Configuration, "the pooler rejects `options` (or PGOPTIONS); remove it and use ALTER ROLE ... SET"),
    ("08P01", "SSL required", Configuration, "the pooler requires TLS; set `sslmode` to require or stricter"),
    ("08P01", "statement pooling", Configuration, TRANSACTION_POOLING),
    ("08P01", "no more connections", Transient, "the pooler has too many connections; raise its `max_client_conn`"),
    ("08P01", "query_wait_timeout", Transient, "the pooler has no free server connection; raise its pool size or lower `store.connections`"),
    ("08", "", Transient, "a pooler or proxy cannot reach Postgres or dropped the connection; check its log and that Postgres is running"),
    ("22", "", Data, "Postgres rejected a value"),
    ("23", "", Data, "a row violates a constraint"),
    ("25006", "", Transient, READ_ONLY),
    ("25P03", "", Transient, "Postgres ended a stalled transaction; check the network and this process for CPU throttling"),
    ("26000", "", Configuration, TRANSACTION_POOLING),
    ("28", "pg_hba.conf", Configuration, "pg_hba.conf does not allow this connection; add a rule for this client, user and database, or check `sslmode`"),
    ("28", "certificate", Configuration, "Postgres requires a valid client certificate for this user; check `sslcert` and `sslkey`"),
    ("28000", "role", Configuration, "the Postgres role does not exist or may not log in; create it with LOGIN or correct the user name"),
    ("28", "", Configuration, BAD_LOGIN),
    ("3D", "", Configuration, NO_DATABASE),
    ("3F", "", Configuration, "the Postgres role has no usable schema; create one, grant USAGE on it, or correct `search_path`"),
    ("40", "", Operation, "a transaction deadlocked or conflicted with another; if this persists, look for other clients that write to holdfast's tables"),
    ("42501", "", Configuration, "the Postgres role lacks a permission; grant it CONNECT on the database, USAGE and CREATE on the schema, and access to all its tables"),
    ("42P01", "", Configuration, "a table is missing; check the database name and `search_path`, then run `holdfast migrate` or restore the database"),
    ("42P05", "", Configuration, TRANSACTION_POOLING),
    ("42P07", "", Configuration, "a table of the same name already exists; give holdfast its own database or schema"),
    ("42", "", Data, "the schema does not match a statement"),
    ("53100", "", Transient, "Postgres' disk is full; free space or grow the volume"),
    ("53200", "", Transient, "Postgres is out of memory; give it more or lower `store.connections`"),
    ("53300", "", Transient, "Postgres has too many connections; raise `max_connections` or the role's limit, or lower `store.connections`"),
    ("53", "", Transient, "Postgres reached a resource limit; raise the limit named in its log"),
    ("54", WRAPAROUND, Transient, "Postgres has run out of transaction ids; drop unused replication slots, end old and prepared transactions, and run VACUUM"),
    ("54", "", Operation, "a statement exceeds a size limit of Postgres; report this as a bug, with the server's log"),
    ("55000", "accepting connections", Transient, "the database does not accept connections; turn its ALLOW_CONNECTIONS on"),
    ("55P03", "", Operation, "waiting for a lock timed out; find the blocking session in pg_stat_activity"),
    ("57014", "", Operation, "a statement timed out or was cancelled; check the server's load"),
    ("57P03", "", Transient, "Postgres is starting up, recovering or shutting down; wait for it, or check its log"),
    ("57", "", Transient, "Postgres shut down or terminated the connection; if this persists, check its log"),
    ("58", "", Transient, "Postgres cannot read or write its files; check its disk and its log"),
    ("XX001", "", Data, "a Postgres table is corrupt and must be restored from a backup"),
    ("XX002", "", Data, "a Postgres index is corrupt and needs a REINDEX"),
];

/// Translates the failure of a statement.
pub(super) fn store_error(error: Error) -> StoreError {
    match diagnose(&error) {
        Some((Transient | Configuration, text)) => StoreError::Unavailable(text),
        Some((Operation, text)) => StoreError::Aborted(text),
        Some((Data, text)) => StoreError::Corrupt(text),
        None => driver_error(&error),
    }
}

/// Translates a failure to log in. If no rule matches, the result quotes the server's message,
/// which cannot contain a row before the first statement.
pub(super) fn login_failed(error: Error) -> OpenError {
    let quoted = error
        .as_database_error()
        .and_then(|error| quote_unknown(&error.code().unwrap_or_default(), error.message()));
    quoted.map_or_else(|| connect_failed(error), OpenError::NotReady)
}

/// Describes a refused login on one line. Returns `None` if the error has a translation.
fn quote_unknown(state: &str, message: &str) -> Option<String> {
    if REJECTED_SETTING.contains(&state) || find_rule(state, message).is_some() {
        return None;
    }
    let message: String = message.chars().take(MAX_QUOTED_CHARS).collect();
    Some(format!(
        "Postgres or its proxy refused the login: {message:?} (SQLSTATE {state})"
    ))
}

/// Translates a failure to connect or to set up the session.
pub(super) fn connect_failed(error: Error) -> OpenError {
    let state = error.as_database_error().and_then(|error| error.code());
    if let Some(state) = state.as_deref()
        && REJECTED_SETTING.contains(&state)
    {
        return OpenError::Rejected(format!(
            "Postgres rejected a session setting; check `options`, PGOPTIONS, PGTZ, PGDATESTYLE \
             and PGGEQO (SQLSTATE {state})"
        ));
    }
    match diagnose(&error) {
        Some((Transient | Operation, text)) => OpenError::NotReady(text),
        Some((Configuration | Data, text)) => OpenError::Rejected(text),
        None => driver_error(&error).into(),
    }
}

/// Why Postgres rejected the rows of a batch, or `None` if the rows were not at fault.
pub(super) fn batch_rejection(error: &Error) -> Option<&'static str> {
    let error = error.as_database_error()?;
    match error.code()?.get(..2)? {
        _ if error.is_unique_violation() => Some(WriteError::ALREADY_STORED),
        "54" if error.message().contains(WRAPAROUND) => None,
        // Data exception, constraint violation, size limit.
        "22" | "23" | "54" => Some(WriteError::VALUE_REJECTED),
        _ => None,
    }
}

fn diagnose(error: &Error) -> Option<(Kind, String)> {
    let text = match error {
        Error::Database(error) => {
            return Some(diagnose_state(
                &error.code().unwrap_or_default(),
                error.message(),
            ));
        }
        Error::Io(error) => {
            return Some(
                match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                    Some(error) => (Configuration, describe_tls(error)),
                    None => (Transient, describe_io(error)),
                },
            );
        }
        Error::Protocol(message) if message.contains("authentication") => {
            "Postgres asks for an unsupported authentication method; allow scram-sha-256 or cert in pg_hba.conf"
        }
        Error::Protocol(_) => {
            "the server does not speak the Postgres protocol; check the host and port"
        }
        Error::Configuration(_) => {
            "the user name or password contains a character that SCRAM forbids, such as a line break; remove it"
        }
        _ => return None,
    };
    Some((Configuration, text.to_owned()))
}

fn diagnose_state(state: &str, message: &str) -> (Kind, String) {
    const OTHER: &str =
        "Postgres or its proxy reported an unexpected error; its log has the details";
    let (kind, text) = find_rule(state, message).unwrap_or((Operation, OTHER));
    (kind, format!("{text} (SQLSTATE {state})"))
}

fn find_rule(state: &str, message: &str) -> Option<(Kind, &'static str)> {
    STATES
        .iter()
        .find(|(prefix, fragment, ..)| state.starts_with(prefix) && message.contains(fragment))
        .map(|&(_, _, kind, text)| (kind, text))
}

#[rustfmt::skip]
fn describe_io(error: &io::Error) -> String {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    let text = match error.kind() {
        ErrorKind::ConnectionRefused => "the connection to Postgres was refused; check that it is running and listens on that host and port",
        ErrorKind::NotFound => "the Postgres socket does not exist; check that the server is running, and `host` and `port`",
        ErrorKind::PermissionDenied => "the system denied the connection to Postgres; check the socket's permissions or the firewall",
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable => "there is no route to Postgres; check the network, and IPv6 support if the host needs it",
        ErrorKind::TimedOut => NO_ANSWER,
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof => "the connection to Postgres was lost; check the logs of the server and of any proxy",
        _ => return format!("the connection to Postgres failed: {error}; check the network and this process's limits"),
    };
    text.to_owned()
}

#[rustfmt::skip]
fn describe_tls(error: &rustls::Error) -> String {
    let text = match error {
        rustls::Error::InvalidCertificate(error) => match error {
            Certificate::UnknownIssuer | Certificate::BadSignature => "the Postgres certificate is not signed by a trusted authority; set `sslrootcert` to the CA that issued it",
            Certificate::NotValidForName | Certificate::NotValidForNameContext { .. } => "the Postgres certificate is for another host name; connect by a name in its subjectAltName (the common name is not used), or reissue it",
            Certificate::Expired | Certificate::ExpiredContext { .. } => "the Postgres certificate has expired; renew it, or check this machine's clock",
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. } => "the Postgres certificate is not valid yet; check this machine's clock",
            _ => return format!("the Postgres certificate cannot be verified ({error}); reissue it as an X.509 v3 server certificate with a subjectAltName"),
        },
        rustls::Error::AlertReceived(Alert::CertificateExpired) => "the client certificate has expired; renew `sslcert`",
        rustls::Error::AlertReceived(
            Alert::UnknownCA | Alert::BadCertificate | Alert::CertificateRequired | Alert::CertificateRevoked
            | Alert::CertificateUnknown | Alert::UnsupportedCertificate | Alert::DecryptError,
        ) => "Postgres rejected the client certificate; set `sslcert` to one issued by the server's `ssl_ca_file`",
        _ => return format!("TLS with Postgres failed ({error}); check the server's TLS versions and ciphers"),
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_transaction_ids_are_an_outage() {
        let message =
            "database is not accepting commands to avoid wraparound data loss in database \"x\"";
        let (kind, text) = diagnose_state("54000", message);
        assert!(
            matches!(kind, Transient) && text.contains("VACUUM"),
            "{text}"
        );
    }

    #[test]
    fn only_an_unknown_login_error_quotes_the_servers_message() {
        let message = "max clients reached in session mode";
        assert!(quote_unknown("XX000", message).unwrap().contains(message));
        assert!(!diagnose_state("XX000", message).1.contains(message));
        assert_eq!(quote_unknown("28P01", message), None);
        assert_eq!(quote_unknown("55P02", message), None);

        let long = quote_unknown("XX000", &"line\n".repeat(1_000)).unwrap();
        assert!(long.len() < 500 && !long.contains('\n'), "{long}");
    }

    #[test]
    fn no_rule_is_shadowed_and_none_repeats_the_servers_message() {
        for (prefix, fragment, _, expected) in STATES {
            let state = format!("{prefix:0<5}");
            let (_, text) = diagnose_state(&state, &format!("{fragment} secret"));
            assert_eq!(text, format!("{expected} (SQLSTATE {state})"));
        }
    }
}
