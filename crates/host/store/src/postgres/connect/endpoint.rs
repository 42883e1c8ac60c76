//! The servers that a connection string lists, and the login to one of them.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::pki_types::ServerName;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio_rustls::TlsConnector;

use super::client::Client;
use super::conninfo::{ConnInfo, invalid};
use super::files::{find_password, locate, read_secret};
use super::{combine, relay, tls};
use crate::postgres::OpenError;
use crate::postgres::error::login_failed;

/// The number of statements that each connection keeps prepared. The cache must hold the store's
/// roughly 150 fixed statements. It also needs room for the statements that recent commits have
/// built by combining several writes into one.
const PREPARED_STATEMENTS: usize = 256;
const NO_TLS: &str =
    "`sslmode` requires TLS, but the server does not offer it; enable `ssl` on the server";
const NO_TLS_BY_DEFAULT: &str = "the server offers no TLS, which is required for a server on another \
    machine; enable `ssl` on it. If the network is private, or a service mesh or a proxy encrypts \
    the connection, add sslmode=disable to the URL";

/// One server and its credentials.
pub(super) struct Endpoint {
    /// A host name, an IP address or a socket directory.
    address: String,
    tls_name: Option<ServerName<'static>>,
    /// The ways to connect, in the order in which they are tried. `Some` connects with TLS, and
    /// `None` connects in plaintext.
    transports: Vec<Option<TlsConnector>>,
    /// Whether nothing sets `sslmode`. Only a loopback address is then tried in plaintext.
    has_default_mode: bool,
    driver: PgConnectOptions,
}

impl Endpoint {
    /// Returns the servers that `info` lists, or the default server if it lists none. Reads their
    /// certificate and password files with blocking I/O.
    pub(super) fn load_all(info: &ConnInfo) -> Result<Vec<Endpoint>, OpenError> {
        let [hosts, ips, ports] = ["host", "hostaddr", "port"].map(|name| info.list(name));
        let count = hosts.len().max(ips.len()).max(1);
        if !hosts.is_empty() && !ips.is_empty() && hosts.len() != ips.len() {
            return Err(invalid("hostaddr", "must list one address per host"));
        }
        if ports.len() > 1 && ports.len() != count {
            return Err(invalid("port", "must list one port, or one per host"));
        }
        let load = |index| {
            let values = [
                hosts.get(index),
                ips.get(index),
                ports.get(index).or(ports.first()),
            ];
            let [host, ip, port] =
                values.map(|value| value.copied().filter(|value| !value.is_empty()));
            Endpoint::load(info, host, ip, port.unwrap_or("5432"))
        };
        (0..count).map(load).collect()
    }

    fn load(
        info: &ConnInfo,
        host: Option<&str>,
        ip: Option<&str>,
        port: &str,
    ) -> Result<Endpoint, OpenError> {
        if ip.is_some_and(|ip| ip.parse::<IpAddr>().is_err()) {
            return Err(invalid("hostaddr", "must be an IP address"));
        }
        let address = ip.or(host).unwrap_or(default_socket_directory());
        if address.starts_with('@') {
            return Err(invalid(
                "host",
                "names an abstract socket; use a socket directory",
            ));
        }

        let tls_name = host.and_then(|host| ServerName::try_from(host.to_owned()).ok());
        let transports = match tls::mode(info)? {
            // libpq never uses TLS on a Unix socket.
            mode if mode == "disable" || address.starts_with('/') => vec![None],
            "allow" => vec![None, Some(tls::connector(info)?)],
            "prefer" => vec![Some(tls::connector(info)?), None],
            "verify-full" if tls_name.is_none() => {
                return Err(invalid(
                    "host",
                    "must be a DNS name or IP address to verify the server",
                ));
            }
            _ => vec![Some(tls::connector(info)?)],
        };

        let passfile_host = host
            .or(ip)
            .filter(|host| *host != default_socket_directory());
        Ok(Endpoint {
            address: address.to_owned(),
            tls_name,
            transports,
            has_default_mode: info.get("sslmode").is_none(),
            driver: driver_options(info, passfile_host.unwrap_or("localhost"), port)?,
        })
    }

    /// The addresses to try, in order. `None` stands for the Unix socket.
    pub(super) async fn resolve(&self) -> std::io::Result<Vec<Option<SocketAddr>>> {
        if self.address.starts_with('/') {
            return Ok(vec![None]);
        }
        let addresses = tokio::net::lookup_host((&*self.address, self.driver.get_port())).await?;
        Ok(addresses.map(Some).collect())
    }

    /// Logs in at an address returned by [`Endpoint::resolve`].
    pub(super) async fn login<C: Client>(
        &self,
        address: Option<SocketAddr>,
    ) -> Result<C, OpenError> {
        let Some(address) = address else {
            let driver = self.driver.clone().socket(&self.address);
            return C::login(&driver).await.map_err(login_failed);
        };
        let needs_tls = self.has_default_mode && !address.ip().to_canonical().is_loopback();
        let mut failures = Vec::new();
        for transport in &self.transports {
            let (label, result) = match transport {
                None if needs_tls => continue,
                None => (
                    "without TLS",
                    C::login(&self.driver.clone().hostaddr(address.ip())).await,
                ),
                Some(connector) => match tls::connect(connector, address, self.tls_name.clone())
                    .await
                {
                    Ok(Some(stream)) => ("with TLS", relay::connect(&self.driver, stream).await),
                    Ok(None) => continue,
                    Err(error) => ("with TLS", Err(error)),
                },
            };
            match result.map_err(login_failed) {
                Err(error) if !error.is_transient() => failures.push((label.to_owned(), error)),
                result => return result,
            }
        }
        let no_tls = if needs_tls { NO_TLS_BY_DEFAULT } else { NO_TLS };
        Err(combine(failures).unwrap_or_else(|| OpenError::Rejected(no_tls.to_owned())))
    }
}

/// Returns the directory of the server's Unix socket when no host is given. libpq's default is set
/// at build time: distributions use `/var/run/postgresql`, and upstream uses `/tmp`.
fn default_socket_directory() -> &'static str {
    let directory = "/var/run/postgresql";
    if Path::new(directory).is_dir() {
        directory
    } else {
        "/tmp"
    }
}

/// Builds sqlx's options for logging in to one server. They override every value that sqlx would
/// take from an environment variable, except `PGOPTIONS`.
fn driver_options(info: &ConnInfo, host: &str, port: &str) -> Result<PgConnectOptions, OpenError> {
    // Start from a URL, because sqlx has no other way to pass the `options` parameter verbatim. The
    // URL's empty password stops sqlx from reading `~/.pgpass`, whose malformed lines sqlx would
    // log.
    let mut url = "postgres://localhost?password=".to_owned();
    if let (Some(options), None) = (info.get("options"), std::env::var_os("PGOPTIONS")) {
        url += &format!(
            "&options={}",
            utf8_percent_encode(options, NON_ALPHANUMERIC)
        );
    }
    let driver: PgConnectOptions = url.parse().map_err(|_| OpenError::Url)?;

    let user = info.get("user").unwrap_or(driver.get_username()).to_owned();
    let database = info.get("dbname").unwrap_or(&user);
    let password = match (info.get("password"), locate(info, "passfile", ".pgpass")) {
        (None, Some(path)) => {
            let file = read_secret("passfile", &path)?;
            find_password(
                &String::from_utf8_lossy(&file),
                [host, port, database, &user],
            )
        }
        (password, _) => password.map(str::to_owned),
    };

    let port = port.trim().parse().ok().filter(|port| *port != 0);
    let application = info
        .get("application_name")
        .or(info.get("fallback_application_name"));
    Ok(driver
        .port(port.ok_or_else(|| invalid("port", "must be a number from 1 to 65535"))?)
        .username(&user)
        .database(database)
        .password(&password.unwrap_or_default())
        .application_name(application.unwrap_or("holdfast"))
        .ssl_mode(PgSslMode::Disable)
        // PgBouncer rejects this startup parameter.
        .extra_float_digits(None)
        // Postgres has its own log of slow statements.
        .disable_statement_logging()
        .statement_cache_capacity(PREPARED_STATEMENTS))
}
