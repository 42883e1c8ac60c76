//! Settings from a TOML file, environment variables and flags, in rising order of precedence.
//!
//! The key `bucket.flush-interval` is `flush-interval` in the file's `[bucket]` table, the variable
//! `HOLDFAST_BUCKET_FLUSH_INTERVAL` and the flag `--bucket-flush-interval`. Each setting is defined
//! once, in a `table!`, as a clap argument whose id is its key. Its value parser validates all
//! three sources.
//!
//! `settings/` has one file per table. To add a table, flatten its struct into [`Config`] and give
//! its prefix a heading in `help.rs`.
#![allow(rustdoc::bare_urls, reason = "these comments are also help texts")]

mod check;
mod components;
mod environment;
mod error;
mod file;
mod help;
mod keys;
mod load;
mod resources;
mod secret;
mod settings;
mod source;

pub use environment::Environment;
pub use error::ConfigError;
pub use help::{hide_settings, list_settings};
pub use keys::nearest_flag;
pub(crate) use load::GivenSettings;
pub use load::{ConfigArgs, LoadedConfig};
pub(crate) use resources::bucket_descriptors;
pub use resources::{DescriptorLimitError, LimitReport, Resources, raise_descriptor_limit};
pub use secret::SecretError;
pub use settings::bucket::{BucketAddressing, BucketConfig, BucketConfigError};
pub use settings::cluster::{ClusterConfigError, LinkConfig, Role};
pub use settings::files::FilesConfig;
pub use settings::hosting::{HostingConfig, HostingConfigError};
pub use settings::limits::LimitsConfig;
pub use settings::mail::{MailConfig, MailConfigError};
pub use settings::mailbox::{MailboxConfig, TurnConfigError};
pub use settings::store::{StoreConfig, StoreConfigError};
pub use settings::stripe::{StripeConfig, StripeConfigError};
pub use settings::sync::SyncConfig;
pub use settings::tls::{TlsConfig, TlsConfigError};
pub use settings::tracing::TracingConfig;
pub use settings::wallet::{WalletConfig, WalletConfigError};
pub use settings::{Config, LogConfig, LogFormat, ProxyConfig};
pub use source::Source;
