//! The settings, but for the limits.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::bucket::BucketConfig;
use super::cluster::{LinkConfig, Role};
use super::files::FilesConfig;
use super::hosting::HostingConfig;
use super::limits::{GREATEST_INTEGER, LimitsConfig};
use super::store::StoreConfig;
use super::sync::SyncConfig;

pub(super) const DEFAULT_DATA: &str = "./holdfast-data";

/// All settings of `holdfast serve`.
///
/// A relative path is relative to the folder the program is started in, in the
/// file too.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Components that this process runs. `front` and `worker` need Postgres
    #[arg(id = "role", long = "role", value_name = "ROLE", value_enum, default_value_t = Role::All)]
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

    /// Address and port that devices connect to
    #[arg(
        id = "listen",
        long = "listen",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:4440"
    )]
    pub listen: SocketAddr,

    /// Address and port of metrics and health, for the operator only
    #[arg(
        id = "metrics-listen",
        long = "metrics-listen",
        value_name = "ADDRESS",
        default_value = "127.0.0.1:4441"
    )]
    pub metrics_listen: SocketAddr,

    /// Address and port of the admin API. Commands find it through the data folder. Without a data
    /// folder, the default port is 4442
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
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) admin_url: String,

    /// File with the bearer token of the admin API [default: derived from the host key]
    #[arg(
        id = "admin-token-file",
        long = "admin-token-file",
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) admin_token_file: String,

    /// File with the seed of the host key. Its key is the host: keep a copy of it
    /// apart from database and bucket [default: host.key in the data folder]
    #[arg(id = "host-key", long = "host-key", value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) host_key: Option<PathBuf>,

    /// Whether the handshake names a private space's current public read key. This lets devices
    /// reconnect after missed key changes, but shows anyone who knows the space's id that it is
    /// hosted here and when its key changes
    #[arg(
        id = "challenge-read-key",
        long = "challenge-read-key",
        value_name = "BOOLEAN",
        action = clap::ArgAction::Set,
        default_value_t = true
    )]
    pub challenge_read_key: bool,

    /// Seconds a space without peers stays open
    #[arg(
        id = "space-idle-seconds",
        long = "space-idle-seconds",
        value_name = "SECONDS",
        default_value_t = 60
    )]
    pub space_idle_seconds: u32,

    /// Bytes that spaces in use may take in memory, all together. Over it the ones that
    /// nobody uses are closed, and then whoever comes to another waits
    #[arg(id = "space-memory-bytes", long = "space-memory-bytes", value_name = "BYTES", default_value_t = 536_870_912, value_parser = clap::value_parser!(u64).range(..=GREATEST_INTEGER))]
    pub space_memory_bytes: u64,

    /// Seconds a lease on a shard lasts, at least 5. It is renewed at a third of
    /// that, and a worker that died is replaced after all of it
    #[arg(
        id = "lease-seconds",
        long = "lease-seconds",
        value_name = "SECONDS",
        default_value_t = 15
    )]
    pub lease_seconds: u32,

    /// Threads that verify signatures and parse messages [default: one for each core]
    #[arg(id = "verify-threads", long = "verify-threads", value_name = "THREADS")]
    #[serde(skip_serializing_if = "Option::is_none")]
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
}

/// The proxy in front of the host, if there is one.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ProxyConfig {
    /// Addresses or CIDR ranges of all trusted proxies, separated by commas. The header is
    /// ignored on connections from other addresses [default: none, so no proxy]
    #[arg(
        id = "proxy.addresses",
        long = "proxy-addresses",
        value_name = "ADDRESSES",
        value_delimiter = ','
    )]
    #[serde(default)]
    pub addresses: Vec<front::ProxyRange>,

    /// Header in which proxies report the client's address, such as x-forwarded-for, forwarded
    /// or x-real-ip
    #[arg(
        id = "proxy.header",
        long = "proxy-header",
        value_name = "HEADER",
        default_value = "x-forwarded-for"
    )]
    pub header: String,
}

/// What is logged, and how.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct LogConfig {
    /// Form of the log lines on standard error
    #[arg(id = "log.format", long = "log-format", value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub format: LogFormat,

    /// What is logged, as tracing's filters have it: `info`, `warn,worker=debug`
    #[arg(
        id = "log.filter",
        long = "log-filter",
        value_name = "FILTER",
        default_value = "info"
    )]
    pub filter: String,
}

/// Form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

impl Config {
    /// The file with the host key's seed.
    pub fn host_key_file(&self) -> PathBuf {
        self.host_key
            .clone()
            .unwrap_or_else(|| self.data.join("host.key"))
    }

    /// Whether the settings select Postgres rather than SQLite.
    pub(crate) fn uses_postgres(&self) -> bool {
        !self.store.url.is_empty() || !self.store.url_file.is_empty()
    }

    /// Name of the selected store, as recorded in the data folder and the bucket.
    pub(crate) fn store_kind(&self) -> &'static str {
        match self.uses_postgres() {
            true => "Postgres",
            false => "SQLite",
        }
    }

    /// The folder that serves as the bucket, where `bucket.url` names none.
    pub fn bucket_folder(&self) -> PathBuf {
        let own = self.bucket.folder.clone();
        own.unwrap_or_else(|| self.data.join("bucket"))
    }

    /// Threads that check signatures, at least 1.
    pub fn verify_threads(&self) -> u32 {
        self.verify_threads.unwrap_or_else(cores)
    }

    /// The same settings with nothing left to be worked out.
    pub(super) fn spelled_out(&self) -> Self {
        let mut spelled_out = self.clone();
        spelled_out.host_key = Some(self.host_key_file());
        if self.bucket.url.is_empty() {
            spelled_out.bucket.folder = Some(self.bucket_folder());
        }
        spelled_out.bucket.pull_seconds = Some(self.bucket.pull_seconds());
        spelled_out.verify_threads = Some(self.verify_threads());
        // No limit, as a number.
        let file_bytes = self.files.bytes_per_space.unwrap_or(GREATEST_INTEGER);
        spelled_out.files.bytes_per_space = Some(file_bytes);
        spelled_out
    }
}

pub(super) fn cores() -> u32 {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    u32::try_from(cores).unwrap_or(1)
}
