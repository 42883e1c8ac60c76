//! The definitions of all settings. This file has the top-level ones, `[proxy]` and `[log]`.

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

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use axum::http::HeaderName;
use clap::{Args, FromArgMatches};
use serde::Serialize;
use tracing_subscriber::EnvFilter;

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

pub(super) const DEFAULT_DATA: &str = "./holdfast-data";

/// All settings. Relative paths, also those in the file, start at the working directory.
#[derive(Clone, Debug, PartialEq, Eq, Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Config {
    /// Components that this process runs. `front` and `worker` need Postgres
    #[arg(
        id = "role",
        long = "role",
        value_name = "ROLE",
        default_value = "all",
        value_enum
    )]
    pub role: Role,

    /// Folder for the SQLite database, the bucket and the host key; created if missing. The default
    /// folder is not used if Postgres, `bucket.url` and `host-key` are all set
    #[arg(
        id = "data",
        long = "data",
        value_name = "FOLDER",
        default_value = DEFAULT_DATA
    )]
    pub data: PathBuf,

    /// IP address and port that devices connect to
    #[arg(
        id = "listen",
        long = "listen",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:4440"
    )]
    pub listen: SocketAddr,

    /// IP address and port for /metrics, /live and /ready. Do not expose it publicly
    #[arg(
        id = "metrics-listen",
        long = "metrics-listen",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:4441"
    )]
    pub metrics_listen: SocketAddr,

    /// IP address and port of the admin API. Port 0 picks a free port, which commands find in the
    /// data folder. Without a data folder, the default port is 4442
    #[arg(
        id = "admin-listen",
        long = "admin-listen",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:0"
    )]
    pub admin_listen: SocketAddr,

    /// URL at which commands reach the admin API of any process, such as http://10.0.0.5:4442
    /// [default: the address in the data folder, or `admin-listen` without a data folder]
    #[arg(
        id = "admin-url",
        long = "admin-url",
        value_name = "URL",
        value_parser = parse_admin_url
    )]
    pub admin_url: Option<String>,

    /// File with the bearer token of the admin API [default: derived from the host key]
    #[arg(
        id = "admin-token-file",
        long = "admin-token-file",
        value_name = "FILE"
    )]
    pub admin_token_file: Option<String>,

    /// File with the host key, the identity that devices pin. Back it up separately from the
    /// database and the bucket [default: host.key in the data folder]
    #[arg(id = "host-key", long = "host-key", value_name = "FILE")]
    pub(crate) host_key: Option<PathBuf>,

    /// Send a private space's current public read key in the handshake. This lets devices reconnect
    /// after missed key changes, but shows anyone who knows the space's id that it is hosted here
    /// and when its key changes
    #[arg(
        id = "challenge-read-key",
        long = "challenge-read-key",
        value_name = "BOOL",
        default_value = "true",
        action = clap::ArgAction::Set
    )]
    pub challenge_read_key: bool,

    /// How long a space without peers stays open
    #[arg(
        id = "space-idle-timeout",
        long = "space-idle-timeout",
        value_name = "DURATION",
        default_value = "1m",
        value_parser = units::timeout()
    )]
    pub space_idle_timeout: Duration,

    /// Memory budget for all open spaces. When it is exhausted, idle spaces are evicted, and then
    /// devices wait for their space to open
    #[arg(
        id = "space-memory",
        long = "space-memory",
        value_name = "SIZE",
        default_value = "512MiB",
        value_parser = units::budget()
    )]
    pub space_memory: u64,

    /// Lifetime of a worker's lease on a shard, at least 5s. Leases are renewed every third of it,
    /// and a crashed worker's shards fail over when it expires
    #[arg(
        id = "lease-ttl",
        long = "lease-ttl",
        value_name = "DURATION",
        default_value = "15s",
        value_parser = units::seconds(5..=units::DAY)
    )]
    pub lease_ttl: Duration,

    /// Threads that parse messages and verify their signatures [default: one per CPU]
    #[arg(
        id = "verify-threads",
        long = "verify-threads",
        value_name = "COUNT",
        value_parser = units::positive()
    )]
    pub(crate) verify_threads: Option<u32>,

    /// The table `[store]`.
    #[command(flatten)]
    pub store: StoreConfig,

    /// The table `[bucket]`.
    #[command(flatten)]
    pub bucket: BucketConfig,

    /// The table `[link]`.
    #[command(flatten)]
    pub link: LinkConfig,

    /// The table `[proxy]`.
    #[command(flatten)]
    pub proxy: ProxyConfig,

    /// The table `[log]`.
    #[command(flatten)]
    pub log: LogConfig,

    /// The table `[tls]`.
    #[command(flatten)]
    pub tls: super::TlsConfig,

    /// The table `[tracing]`.
    #[command(flatten)]
    pub tracing: super::TracingConfig,

    /// The table `[limits]`.
    #[command(flatten)]
    pub limits: LimitsConfig,

    /// The table `[files]`.
    #[command(flatten)]
    pub files: FilesConfig,

    /// The table `[sync]`.
    #[command(flatten)]
    pub sync: SyncConfig,

    /// The table `[hosting]`.
    #[command(flatten)]
    pub hosting: HostingConfig,

    /// The table `[billing]`.
    #[command(flatten)]
    pub billing: BillingConfig,

    /// The table `[stripe]`.
    #[command(flatten)]
    pub stripe: StripeConfig,

    /// The table `[free-tier]`.
    #[command(flatten)]
    pub free_tier: FreeTierConfig,

    /// The table `[mail]`.
    #[command(flatten)]
    pub mail: MailConfig,

    /// The table `[mailbox]`.
    #[command(flatten)]
    pub mailbox: MailboxConfig,
}

/// Trusted reverse proxies.
#[derive(Clone, Debug, PartialEq, Eq, Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct ProxyConfig {
    /// IP addresses or CIDR ranges of all trusted reverse proxies, separated by commas.
    /// `proxy.header` is ignored on connections from other addresses [default: none]
    #[arg(
        id = "proxy.addresses",
        long = "proxy-addresses",
        value_name = "ADDRESSES",
        value_delimiter = ','
    )]
    pub addresses: Vec<front::ProxyRange>,

    /// Header in which trusted proxies report the client's address, such as x-forwarded-for,
    /// forwarded or x-real-ip
    #[arg(
        id = "proxy.header",
        long = "proxy-header",
        value_name = "HEADER",
        default_value = "x-forwarded-for",
        value_parser = parse_header
    )]
    pub header: String,
}

/// Log format and level.
#[derive(Clone, Debug, PartialEq, Eq, Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct LogConfig {
    /// Format of the log on standard error
    #[arg(
        id = "log.format",
        long = "log-format",
        value_name = "FORMAT",
        default_value = "text",
        value_enum
    )]
    pub format: LogFormat,

    /// Log level, optionally per module, such as `info` or `warn,worker=debug`
    #[arg(
        id = "log.filter",
        long = "log-filter",
        value_name = "FILTER",
        default_value = "info",
        value_parser = parse_log_filter
    )]
    pub filter: String,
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
        let matches = Config::augment_args(clap::Command::new("")).get_matches_from([""]);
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
        match self.uses_postgres() {
            true => "Postgres",
            false => "SQLite",
        }
    }

    /// The folder that serves as the bucket if `bucket.url` is unset.
    pub fn bucket_folder(&self) -> PathBuf {
        let configured = self.bucket.folder.clone();
        configured.unwrap_or_else(|| self.data.join("bucket"))
    }

    /// The size of the verification pool, at least 1.
    pub fn verify_threads(&self) -> u32 {
        self.verify_threads.unwrap_or_else(cores)
    }

    /// A copy with the defaults that depend on other settings filled in.
    pub(super) fn resolved(&self) -> Self {
        let mut resolved = self.clone();
        resolved.host_key = Some(self.host_key_file());
        if self.bucket.url.is_none() {
            resolved.bucket.folder = Some(self.bucket_folder());
        }
        resolved.bucket.pull_interval = Some(self.bucket.pull_interval().unwrap_or_default());
        resolved.verify_threads = Some(self.verify_threads());
        resolved
    }
}

fn parse_admin_url(text: &str) -> Result<String, &'static str> {
    let url = reqwest::Url::parse(text);
    match text.is_empty() || url.is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
        true => Ok(text.to_owned()),
        false => Err("expected a URL such as http://10.0.0.5:4442"),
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
