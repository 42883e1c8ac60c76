//! The definitions of all settings. This file has the top-level ones, `[proxy]` and `[log]`.

#[macro_use]
mod table;

pub(super) mod billing;
pub(super) mod bucket;
pub(super) mod cluster;
pub(super) mod files;
pub(super) mod hosting;
pub(super) mod limits;
pub(super) mod mail;
pub(super) mod mailbox;
pub(super) mod store;
pub(super) mod stripe;
pub(super) mod sync;
pub(super) mod tls;
pub(super) mod tracing;
pub(super) mod wallet;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::HeaderName;
use clap::FromArgMatches;
use serde::Serialize;
use tracing_subscriber::EnvFilter;
use units::{format_duration, format_size};
use worker::WorkerConfig;

use self::billing::{BillingConfig, FreeTierConfig};
use self::bucket::BucketConfig;
use self::cluster::{LinkConfig, Role};
use self::files::FilesConfig;
use self::hosting::HostingConfig;
use self::limits::LimitsConfig;
use self::mail::MailConfig;
use self::mailbox::MailboxConfig;
use self::store::StoreConfig;
use self::stripe::StripeConfig;
use self::sync::SyncConfig;
use self::wallet::WalletConfig;

pub(super) const DEFAULT_DATA: &str = "./holdfast-data";

table! {
    /// All settings. Relative paths, also those in the file, start at the working directory.
    #[derive(Eq)]
    Config in "" {
        /// Components that this process runs. `front` and `worker` need Postgres
        #[arg(value_name = "ROLE", default_value = "all", value_enum)]
        pub role: Role,

        /// Folder for the SQLite database, the bucket and the host key; created if missing. The
        /// default folder is not used if Postgres, `bucket.url` and `host-key` are all set
        #[arg(value_name = "FOLDER", default_value = DEFAULT_DATA)]
        pub data: PathBuf,

        /// IP address and port that devices connect to. With `tls.domain`, the default is port 443
        /// on all addresses
        #[arg(value_name = "ADDRESS", default_value = "127.0.0.1:4440", value_parser = socket_address)]
        pub listen: SocketAddr,

        /// IP address and port for /metrics, /live, /ready and /status. Do not expose it publicly
        #[arg(value_name = "ADDRESS", default_value = "127.0.0.1:4441", value_parser = socket_address)]
        pub metrics_listen: SocketAddr,

        /// IP address and port of the admin API. Port 0 picks a free port, which commands find in
        /// the data folder. Without a data folder, the default port is 4442
        #[arg(value_name = "ADDRESS", default_value = "127.0.0.1:0", value_parser = socket_address)]
        pub admin_listen: SocketAddr,

        /// URL at which commands reach the admin API of any process, such as http://10.0.0.5:4442
        /// [default: the address in the data folder, or `admin-listen` without a data folder]
        #[arg(value_name = "URL", value_parser = parse_admin_url)]
        pub admin_url: Option<String>,

        /// File with a token for the admin API: the bootstrap token on a server, or also an
        /// operator's token for a command [default: derived from the host key]
        #[arg(value_name = "FILE")]
        pub admin_token_file: Option<String>,

        /// File with the host key, the identity that devices pin. Back it up separately from the
        /// database and the bucket [default: host.key in the data folder]
        #[arg(value_name = "FILE")]
        pub(crate) host_key: Option<PathBuf>,

        /// Send a private space's current public read key in the handshake. This lets devices
        /// reconnect after missed key changes, but shows anyone who knows the space's id that it is
        /// hosted here and when its key changes
        #[arg(value_name = "BOOL", default_value = "true", action = clap::ArgAction::Set)]
        pub challenge_read_key: bool,

        /// How long a space must be quiet before its sockets are parked, and how long it then stays
        /// open without peers
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(WorkerConfig::default().idle_timeout),
            value_parser = units::timeout()
        )]
        pub space_idle_timeout: Duration,

        /// Memory budget for all open spaces. When it is exhausted, idle spaces are evicted, and
        /// then devices wait for their space to open
        /// [default: derived from the memory limit]
        #[arg(
            value_name = "SIZE",
            default_value = format_size(WorkerConfig::default().space_memory as u64),
            hide_default_value = true,
            value_parser = units::budget()
        )]
        pub space_memory: u64,

        /// Lifetime of a worker's lease on a shard, at least 5s. Leases are renewed every third of
        /// it, and a crashed worker's shards fail over when it expires
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(WorkerConfig::default().lease),
            value_parser = units::seconds(5..=units::DAY)
        )]
        pub lease_ttl: Duration,

        /// Threads that parse messages and verify their signatures [default: one per CPU]
        #[arg(value_name = "COUNT", value_parser = units::positive())]
        pub(crate) verify_threads: Option<u32>,
    }
    tables {
        store: StoreConfig,
        bucket: BucketConfig,
        link: LinkConfig,
        proxy: ProxyConfig,
        log: LogConfig,
        tls: super::TlsConfig,
        tracing: super::TracingConfig,
        limits: LimitsConfig,
        files: FilesConfig,
        sync: SyncConfig,
        hosting: HostingConfig,
        billing: BillingConfig,
        stripe: StripeConfig,
        wallet: WalletConfig,
        free_tier: FreeTierConfig,
        mail: MailConfig,
        mailbox: MailboxConfig,
    }
}

table! {
    /// Trusted reverse proxies.
    #[derive(Eq)]
    ProxyConfig in "proxy." {
        /// IP addresses or CIDR ranges of all trusted reverse proxies, separated by commas.
        /// `proxy.header` is ignored on connections from other addresses [default: none]
        #[arg(value_name = "ADDRESSES", value_delimiter = ',')]
        pub addresses: Vec<front::ProxyRange>,

        /// Header in which trusted proxies report the client's address, such as x-forwarded-for,
        /// forwarded or x-real-ip
        #[arg(
            value_name = "HEADER",
            default_value = "x-forwarded-for",
            value_parser = parse_header
        )]
        pub header: String,
    }
}

table! {
    /// Log format and level.
    #[derive(Eq)]
    LogConfig in "log." {
        /// Format of the log on standard error
        #[arg(value_name = "FORMAT", default_value = "text", value_enum)]
        pub format: LogFormat,

        /// Log level, optionally per module, such as `info` or `warn,worker=debug`
        #[arg(value_name = "FILTER", default_value = "info", value_parser = parse_log_filter)]
        pub filter: String,
    }
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

impl Default for Config {
    fn default() -> Config {
        let matches = super::keys::command().get_matches_from([""; 0]);
        // Cannot fail: every setting has a default or is optional.
        Config::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

impl Config {
    /// The path of the host key file.
    pub fn host_key_file(&self) -> PathBuf {
        self.host_key
            .clone()
            .unwrap_or_else(|| self.data.join("host.key"))
    }

    /// Whether the settings select Postgres rather than SQLite.
    pub fn uses_postgres(&self) -> bool {
        self.store.url.is_some() || self.store.url_file.is_some()
    }

    /// Name of the selected store, as recorded in the data folder and the bucket.
    pub fn store_kind(&self) -> &'static str {
        if self.uses_postgres() {
            "Postgres"
        } else {
            "SQLite"
        }
    }

    /// The folder that serves as the bucket if `bucket.url` is unset.
    pub fn bucket_folder(&self) -> PathBuf {
        let configured = self.bucket.folder.clone();
        configured.unwrap_or_else(|| self.data.join("bucket"))
    }

    /// The addresses that a host with these settings listens on.
    pub fn listen_addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = vec![self.metrics_listen, self.admin_listen];
        addresses.extend(self.role.has_front().then_some(self.listen));
        addresses.extend(self.has_link_port().then_some(self.link.listen));
        addresses
    }

    /// The size of the verification pool, at least 1.
    pub fn verify_threads(&self) -> u32 {
        self.verify_threads.unwrap_or_else(cores)
    }

    /// The files with secrets that a host reads only when it starts. It reads those of Postgres,
    /// the bucket and the public port again by itself.
    pub(crate) fn start_up_secrets(&self) -> impl Iterator<Item = &Path> {
        let mail = &self.mail;
        let stripe = &self.stripe;
        let link = &self.link;
        let files = [
            &self.admin_token_file,
            &self.mailbox.turn_secret_file,
            &stripe.secret_key_file,
            &stripe.webhook_secret_file,
            &self.wallet.rpc_url_file,
            &link.certificate_file,
            &link.key_file,
            &link.ca_file,
        ];
        let mail = [&mail.url_file, &mail.ca_file].into_iter().flatten();
        files
            .into_iter()
            .flatten()
            .map(Path::new)
            .chain(mail.map(PathBuf::as_path))
    }

    /// A copy with the defaults that depend on other settings filled in.
    pub(super) fn resolved(&self) -> Self {
        let mut resolved = self.clone();
        resolved.host_key = Some(self.host_key_file());
        if self.bucket.url.is_none() {
            resolved.bucket.folder = Some(self.bucket_folder());
        }
        resolved.verify_threads = Some(self.verify_threads());
        resolved
    }
}

fn socket_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| {
        "expected an IP address and a port, such as 127.0.0.1:4440, or 0.0.0.0:443 or [::]:443 for all addresses"
    })
}

fn parse_admin_url(text: &str) -> Result<String, &'static str> {
    let url = reqwest::Url::parse(text);
    if text.is_empty() || url.is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
        Ok(text.to_owned())
    } else {
        Err("expected a URL such as http://10.0.0.5:4442")
    }
}

fn parse_header(text: &str) -> Result<String, &'static str> {
    match text.parse::<HeaderName>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("expected a header name such as x-forwarded-for"),
    }
}

fn parse_log_filter(text: &str) -> Result<String, &'static str> {
    // `tracing_subscriber` treats any other word, such as `warning`, as a module name, and then
    // logs nothing.
    let has_level = |part: &str| {
        part.contains('=')
            || part
                .parse::<::tracing::level_filters::LevelFilter>()
                .is_ok()
    };
    match EnvFilter::builder().parse(text) {
        Ok(_) if text.split(',').all(has_level) => Ok(text.to_owned()),
        _ => Err(
            "expected a filter such as `info` or `warn,worker=debug`; the levels are error, warn, info, debug and trace",
        ),
    }
}

pub(super) fn cores() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    u32::try_from(cores).unwrap_or(1)
}
