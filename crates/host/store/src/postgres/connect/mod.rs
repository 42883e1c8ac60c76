//! Connects to Postgres as libpq would. Nothing is cached: each connection rereads the URL file,
//! the password file and the certificates, so rotated secrets take effect without a restart.

mod client;
mod conninfo;
mod endpoint;
mod files;
mod relay;
mod tls;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, Row};
use tokio::time::timeout;

use super::OpenError;
use super::error::{READ_ONLY, TRANSACTION_POOLING, connect_failed};
use client::Client;
pub use conninfo::has_password;
use conninfo::{ConnInfo, invalid, variable};
use endpoint::Endpoint;

/// The time allowed for connecting to one address, unless `connect_timeout` is set. libpq's default
/// is to wait forever.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMED_OUT: &str = "connecting to Postgres timed out; check that it is running, the \
    firewall and any pooler's pool size, or raise `connect_timeout`";
const UNRESOLVED: &str = "the Postgres host name does not resolve; check `host` and DNS";
/// The environment variables that libpq turns into session settings, each with the name of its
/// setting.
const SETTING_VARIABLES: [(&str, &str); 3] = [
    ("PGTZ", "timezone"),
    ("PGDATESTYLE", "datestyle"),
    ("PGGEQO", "geqo"),
];

/// Where the connection string comes from.
#[derive(Clone)]
pub(super) enum Source {
    Text(String),
    File(PathBuf),
}

impl Source {
    fn parse(&self) -> Result<ConnInfo, OpenError> {
        match self {
            Source::Text(text) => ConnInfo::parse(text.trim()),
            Source::File(path) => ConnInfo::parse(
                std::fs::read_to_string(path)
                    .map_err(OpenError::UrlFile)?
                    .trim(),
            ),
        }
    }
}

/// Requirements for a new connection.
#[derive(Clone)]
pub(super) struct Session {
    /// The session's settings. They are applied with `SET` after the login. They are not sent as
    /// startup parameters, because connection poolers reject or drop those.
    pub(super) settings: Vec<(&'static str, String)>,
    /// Whether to skip standbys and read-only servers.
    pub(super) writable: bool,
    /// Whether to refuse a pooler in transaction mode. The check briefly opens a second connection.
    pub(super) check_pooler: bool,
}

/// Opens connections to the servers of one connection string.
#[derive(Clone)]
pub(super) struct Connector {
    source: Source,
    /// The index of the host that last worked. That host is tried first, so that a dead host does
    /// not delay every connection.
    first_host: Arc<AtomicUsize>,
}

impl Connector {
    /// Validates the connection string without connecting.
    pub(super) fn new(source: Source) -> Result<Connector, OpenError> {
        source.parse()?;
        Ok(Connector {
            source,
            first_host: Arc::default(),
        })
    }

    /// The hosts, ports and database name in the connection string.
    pub(super) fn address(&self) -> Result<String, OpenError> {
        let info = self.source.parse()?;
        let parts =
            ["host", "hostaddr", "port", "dbname"].map(|name| info.get(name).unwrap_or_default());
        Ok(parts.join(" "))
    }

    /// Opens a connection by trying each address of each host once. As in libpq, the attempt fails
    /// at the first server that rejects the login, and the remaining servers are not tried.
    pub(super) async fn connect(&self, session: Session) -> Result<PgConnection, OpenError> {
        self.connect_as(session).await
    }

    /// Like [`Connector::connect`], for any kind of connection.
    pub(super) async fn connect_as<C: Client>(&self, session: Session) -> Result<C, OpenError> {
        self.connect_with(&self.plan(session).await?).await
    }

    /// Like [`Connector::connect`], but tries all hosts instead of stopping at the first writable
    /// one. That host could be a former primary, which may still accept writes after a failover.
    /// This connection and later ones go to the host with the highest Postgres timeline, which is
    /// the most recently promoted one.
    pub(super) async fn connect_to_latest(
        &self,
        session: Session,
    ) -> Result<PgConnection, OpenError> {
        let plan = self.plan(session).await?;
        let mut latest: PgConnection = self.connect_with(&plan).await?;
        let current = self.first_host.load(Ordering::Relaxed);
        for index in (0..plan.endpoints.len()).filter(|index| *index != current) {
            if let Ok(Some(mut other)) = plan.open_host(index, &mut Vec::new()).await {
                let timelines =
                    async { tokio::try_join!(timeline(&mut other), timeline(&mut latest)) };
                if matches!(timeout(plan.timeout, timelines).await, Ok(Ok((other, latest))) if other > latest)
                {
                    self.first_host.store(index, Ordering::Relaxed);
                    latest = other;
                }
            }
        }
        Ok(latest)
    }

    async fn plan(&self, session: Session) -> Result<Plan, OpenError> {
        let source = self.source.clone();
        let plan = tokio::task::spawn_blocking(move || Plan::load(&source, session)).await;
        plan.map_err(|error| connect_failed(sqlx::Error::Io(error.into())))?
    }

    async fn connect_with<C: Client>(&self, plan: &Plan) -> Result<C, OpenError> {
        let first = self.first_host.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for offset in 0..plan.endpoints.len() {
            let index = (first + offset) % plan.endpoints.len();
            let opened = plan.open_host(index, &mut failures).await;
            if let Some(connection) =
                opened.inspect_err(|_| self.first_host.store(0, Ordering::Relaxed))?
            {
                self.first_host.store(index, Ordering::Relaxed);
                return Ok(connection);
            }
        }
        Err(combine(failures).unwrap_or_else(unresolved))
    }
}

fn unresolved() -> OpenError {
    OpenError::NotReady(UNRESOLVED.to_owned())
}

/// Returns the server's WAL timeline id, as eight hexadecimal digits. Each promotion of a standby
/// to primary starts a timeline with a higher id.
async fn timeline(connection: &mut PgConnection) -> Result<String, OpenError> {
    query_text(
        connection,
        "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)",
    )
    .await
}

/// The configuration of one connection attempt.
struct Plan {
    endpoints: Vec<Endpoint>,
    timeout: Duration,
    session: Session,
}

impl Plan {
    fn load(source: &Source, mut session: Session) -> Result<Plan, OpenError> {
        let info = source.parse()?;
        let timeout = match info
            .get("connect_timeout")
            .map(|text| text.trim().parse::<i32>())
        {
            None => DEFAULT_TIMEOUT,
            Some(Ok(..=0)) => Duration::MAX,
            Some(Ok(seconds)) => Duration::from_secs(seconds.unsigned_abs().into()),
            Some(Err(_)) => {
                return Err(invalid(
                    "connect_timeout",
                    "must be a whole number of seconds",
                ));
            }
        };

        for option in info.get("options").unwrap_or_default().split_whitespace() {
            let option = option.trim_start_matches("-c").trim_start_matches("--");
            let name = option
                .split('=')
                .next()
                .unwrap_or_default()
                .replace('-', "_");
            if let Some((name, _)) = session
                .settings
                .iter()
                .find(|(known_name, _)| known_name.eq_ignore_ascii_case(&name))
            {
                let problem =
                    format!("(or PGOPTIONS) sets {name}, which holdfast manages; remove it");
                return Err(invalid("options", problem));
            }
        }

        for (name, setting) in SETTING_VARIABLES {
            let value = variable(name)?.filter(|value| !value.eq_ignore_ascii_case("default"));
            session.settings.extend(value.map(|value| (setting, value)));
        }
        session.writable |= info
            .get("target_session_attrs")
            .is_some_and(|attrs| attrs != "any");

        Ok(Plan {
            endpoints: Endpoint::load_all(&info)?,
            timeout,
            session,
        })
    }

    /// Tries each address of the host at `index`, and returns the first connection that opens. Each
    /// transient error is added to `failures`, and the result is `None` if all addresses fail in
    /// that way. Any other error is returned at once.
    async fn open_host<C: Client>(
        &self,
        index: usize,
        failures: &mut Vec<(String, OpenError)>,
    ) -> Result<Option<C>, OpenError> {
        let endpoint = &self.endpoints[index];
        let label = format!("host {}", index + 1);
        let Ok(Ok(addresses)) = timeout(self.timeout, endpoint.resolve()).await else {
            failures.push((label, unresolved()));
            return Ok(None);
        };
        for address in addresses {
            let error = match timeout(self.timeout, Box::pin(self.open(endpoint, address))).await {
                Ok(Err(error)) if error.is_transient() => error,
                Ok(result) => return result.map(Some),
                Err(_) => OpenError::NotReady(TIMED_OUT.to_owned()),
            };
            failures.push((label.clone(), error));
        }
        Ok(None)
    }

    async fn open<C: Client>(
        &self,
        endpoint: &Endpoint,
        address: Option<SocketAddr>,
    ) -> Result<C, OpenError> {
        let mut client: C = endpoint.login(address).await?;
        let connection = client.as_connection().await.map_err(connect_failed)?;
        // Check for a pooler in transaction mode before applying the session settings, so that the
        // settings never reach a Postgres backend that other clients share.
        if self.session.check_pooler {
            let mut other: PgConnection = endpoint.login(address).await?;
            let is_shared = shares_backends(connection, &mut other).await?;
            other.close().await.map_err(connect_failed)?;
            if is_shared {
                return Err(OpenError::Rejected(TRANSACTION_POOLING.to_owned()));
            }
        }
        let mut sql = String::new();
        for (name, value) in &self.session.settings {
            let value = value.replace('\\', "\\\\").replace('\'', "''");
            sql += &format!("SET {name} = E'{value}'; ");
        }
        sql += "SHOW transaction_read_only";
        if query_text(connection, &sql).await? == "on" && self.session.writable {
            return Err(OpenError::NotReady(READ_ONLY.to_owned()));
        }
        Ok(client)
    }
}

/// Returns whether two client connections go through a pooler in transaction mode. That is the case
/// if both reach the same Postgres backend process, or if one of them reaches several.
async fn shares_backends(
    one: &mut PgConnection,
    other: &mut PgConnection,
) -> Result<bool, OpenError> {
    // Run a SET before reading the process id. Some proxies stop sharing a client's backend after
    // its first SET, and such a proxy is safe to use.
    const BACKEND: &str = "SET holdfast.session = on; SELECT pg_backend_pid()::text";
    let backend = query_text(one, BACKEND).await?;
    Ok(query_text(one, BACKEND).await? != backend
        || query_text(other, BACKEND).await? == backend
        || query_text(one, BACKEND).await? != backend)
}

/// Runs `sql` unprepared and returns its one value.
async fn query_text(connection: &mut PgConnection, sql: &str) -> Result<String, OpenError> {
    let row = connection
        .fetch_one(sqlx::raw_sql(AssertSqlSafe(sql)))
        .await;
    row.and_then(|row| row.try_get(0)).map_err(connect_failed)
}

/// Merges the errors of several connection attempts into one error, or returns `None` if there are
/// none. Each attempt has a label, such as `host 2`. The message includes the labels only if the
/// errors differ.
fn combine(mut failures: Vec<(String, OpenError)>) -> Option<OpenError> {
    failures.dedup_by_key(|(_, error)| error.to_string());
    if failures.len() < 2 {
        return failures.pop().map(|(_, error)| error);
    }
    let causes: Vec<_> = failures
        .iter()
        .map(|(label, error)| format!("[{label}] {error}"))
        .collect();
    Some(if failures.iter().all(|(_, error)| error.is_transient()) {
        OpenError::NotReady(causes.join(" "))
    } else {
        OpenError::Rejected(causes.join(" "))
    })
}
