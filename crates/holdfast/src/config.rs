//! Settings from a TOML file, environment variables and flags, in rising order of precedence.
//!
//! The key `bucket.flush-interval` is `flush-interval` in the file's `[bucket]` table, the variable
//! `HOLDFAST_BUCKET_FLUSH_INTERVAL` and the flag `--bucket-flush-interval`. Each setting is defined
//! once, as a clap argument whose id is its key, and its value parser validates all three sources.
//!
//! To add a table, flatten a struct into [`Config`] and give its prefix a heading in `help.rs`.
#![allow(rustdoc::bare_urls, reason = "these comments are also help texts")]

mod bucket;
mod check;
mod cluster;
mod components;
mod environment;
mod error;
mod file;
mod files;
mod help;
mod hosting;
mod keys;
mod limits;
mod load;
mod resources;
mod secret;
mod settings;
mod store;
mod sync;
mod tls;
mod tracing;
pub mod units;

pub use bucket::{BucketAddressing, BucketConfig, BucketConfigError};
pub use cluster::{ClusterConfigError, LinkConfig, Role};
pub use environment::Environment;
pub use error::ConfigError;
pub use files::FilesConfig;
pub use help::{hide_settings, list_settings};
pub use hosting::{HostingConfig, HostingConfigError};
pub use keys::nearest_flag;
pub use limits::LimitsConfig;
pub use load::{ConfigArgs, Loaded, Source};
pub use resources::{DescriptorLimitError, LimitReport, Resources, raise_descriptor_limit};
pub use settings::{Config, LogConfig, LogFormat, ProxyConfig};
pub use store::{StoreConfig, StoreConfigError};
pub use sync::SyncConfig;
pub use tls::{TlsConfig, TlsConfigError};
pub use tracing::TracingConfig;
