//! Configuration: a file, the environment and flags, the later ones stronger.
//!
//! A setting has one name, its key: `bucket.flush-after-seconds` is that key of
//! the TOML file's `[bucket]` table, the variable `HOLDFAST_BUCKET_FLUSH_AFTER_SECONDS`
//! and the flag `--bucket-flush-after-seconds`. What it means, its unit and its
//! default are said once, on its field of [`Config`] and what that holds.

mod bucket;
mod check;
mod cluster;
mod environment;
mod error;
mod file;
mod files;
mod hidden;
mod hosting;
mod keys;
mod limits;
mod load;
mod parts;
mod resources;
mod settings;
mod store;
mod sync;

pub use bucket::{BucketAddressing, BucketConfig, BucketConfigError};
pub use cluster::{ClusterConfigError, LinkConfig, Role};
pub use environment::Environment;
pub use error::ConfigError;
pub use files::FilesConfig;
pub use hidden::Hidden;
pub use hosting::{HostingConfig, HostingConfigError};
pub use limits::LimitsConfig;
pub use load::{ConfigArgs, Loaded, Source};
pub use resources::{LimitReport, Resources, TooFewDescriptors, raise_descriptor_limit};
pub use settings::{Config, LogConfig, LogFormat, ProxyConfig};
pub use store::{StoreConfig, StoreConfigError};
pub use sync::SyncConfig;
