//! The table `[bucket]`: object storage and the backup schedule.

use std::path::PathBuf;
use std::time::Duration;

use bucket::RemoteBucket;
use bucket::remote::{
    AddressError, Addressing, BucketAddress, CloudProvider, Endpoint, EndpointError,
    ProviderConfig, Secret,
};
use bytesize::{KIB, MIB};
use serde::Serialize;
use units::{format_duration, format_size};
use worker::WorkerConfig;

use super::Config;
use crate::config::secret::SecretString;

table! {
    /// The bucket's location, credentials and flush policy.
    #[derive(Eq)]
    BucketConfig in "bucket." {
        /// Local folder to use as the bucket [default: bucket in the data folder]
        #[arg(value_name = "FOLDER")]
        pub(crate) folder: Option<PathBuf>,

        /// Object storage for backups and files: s3://bucket/prefix (S3 or compatible),
        /// gs://bucket/prefix (Google Cloud Storage) or az://container/prefix (Azure) [default:
        /// `bucket.folder` is used]
        #[arg(value_name = "URL")]
        pub(crate) url: Option<String>,

        /// URL of the object storage server without the bucket name, such as
        /// https://s3.example.com:9000 [default: the provider's endpoint]
        #[arg(value_name = "URL")]
        pub(crate) endpoint: Option<String>,

        /// S3 region [default: AWS_REGION, or us-east-1]
        #[arg(value_name = "REGION")]
        pub(crate) region: Option<String>,

        /// S3 addressing style
        #[arg(value_name = "STYLE", default_value = "path", value_enum)]
        pub(crate) addressing: BucketAddressing,

        /// PEM file with additional certificate authorities to trust for the object storage server
        /// [default: none]
        #[arg(value_name = "FILE")]
        pub(crate) ca_file: Option<String>,

        /// Allow an unencrypted http:// URL in `bucket.endpoint`
        #[arg(value_name = "BOOL", default_value = "false", action = clap::ArgAction::Set)]
        pub(crate) allow_http: bool,

        /// S3 access key id or Azure storage account [default: from the provider's environment
        /// variables]
        #[arg(value_name = "ID")]
        pub(crate) key_id: Option<String>,

        /// File with the access key id, so that S3 keys can be rotated without a restart. Replaces
        /// `bucket.key-id` [default: none]
        #[arg(value_name = "FILE")]
        pub(crate) key_id_file: Option<String>,

        /// S3 secret access key, Azure access key or Google service account key (JSON). Accepted
        /// only as HOLDFAST_BUCKET_SECRET [default: from the provider's environment variables or
        /// the machine's identity]
        #[arg(value_name = "SECRET")]
        pub(crate) secret: Option<SecretString>,

        /// File with the bucket's secret key. Replaces `bucket.secret` [default: none]
        #[arg(value_name = "FILE")]
        pub(crate) secret_file: Option<String>,

        /// How long a committed version may wait before it is backed up to the bucket
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(WorkerConfig::default().flush_after),
            value_parser = units::timeout()
        )]
        pub flush_interval: Duration,

        /// How long dropped bodies and unreferenced files stay in the bucket before they are
        /// removed, at most 12h. A shorter delay rewrites segments more often
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(WorkerConfig::default().compact_after),
            value_parser = units::seconds(1..=units::DAY / 2)
        )]
        pub(crate) compaction_delay: Duration,

        /// Target size of a backup segment, 4KiB to 64MiB. A space that can fill a segment is
        /// flushed immediately
        #[arg(
            value_name = "SIZE",
            default_value = format_size(WorkerConfig::default().segment_bytes as u64),
            value_parser = units::size(4 * KIB..=64 * MIB)
        )]
        pub segment_size: u64,

        /// How often each space and subscription is compared with its backup, which reads what has
        /// changed, and everything every eighth time; 0s does so only after the bucket was found to
        /// be outdated
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(WorkerConfig::default().scrub_interval),
            value_parser = units::seconds(0..=365 * units::DAY)
        )]
        pub(crate) scrub_interval: Duration,

        /// The most that each worker reads per second for those comparisons, at least 64KiB
        #[arg(
            value_name = "SIZE",
            default_value = format_size(WorkerConfig::default().scrub_rate),
            value_parser = units::size(64 * KIB..=64 * 1024 * MIB)
        )]
        pub(crate) scrub_rate: u64,

        /// How often to poll the bucket for segments and files from other writers, as in a shared
        /// folder; 0s disables polling. A host that polls parks no sockets
        #[arg(
            value_name = "DURATION",
            default_value = "0s",
            value_parser = units::seconds(0..=7 * units::DAY)
        )]
        pub(crate) pull_interval: Duration,
    }
}

/// The position of the bucket's name in S3 requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BucketAddressing {
    /// `https://server/bucket/key`.
    Path,
    /// `https://bucket.server/key`.
    VirtualHosted,
}

/// The bucket settings are invalid. Messages never quote a secret.
#[derive(Debug, thiserror::Error)]
pub enum BucketConfigError {
    /// The URL is malformed.
    #[error("`bucket.url`: {0}")]
    Url(#[from] AddressError),
    /// The endpoint is malformed.
    #[error("`bucket.endpoint`: {0}")]
    Endpoint(#[from] EndpointError),
    /// Two mutually exclusive settings are set.
    #[error("`{0}` and `{1}` are both set: remove one of them")]
    Both(&'static str, &'static str),
    /// The first setting is set without the second.
    #[error("`{0}` requires `{1}`: set both or neither")]
    Requires(&'static str, &'static str),
    /// A setting does not apply to the provider.
    #[error("`{0}` does not apply to {1} buckets: remove it")]
    Unsupported(&'static str, &'static str),
    /// The endpoint is unencrypted, which was not allowed.
    #[error("`bucket.endpoint` is unencrypted: use https://, or set `bucket.allow-http` to true")]
    Http,
    /// A file is unreadable.
    #[error("cannot read `{setting}` {}: {source}", path.display())]
    File {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

impl BucketConfig {
    /// How often to poll for other writers' segments; `None` if polling is disabled.
    pub fn pull_interval(&self) -> Option<Duration> {
        Some(self.pull_interval).filter(|interval| !interval.is_zero())
    }
}

impl Config {
    /// The object storage bucket; `None` if a folder serves as the bucket.
    ///
    /// # Errors
    /// The settings are malformed or inconsistent, or a credentials file is unreadable.
    pub fn remote_bucket(&self) -> Result<Option<RemoteBucket>, BucketConfigError> {
        let bucket = &self.bucket;
        let Some(url) = &bucket.url else {
            return match bucket.first_remote_setting() {
                Some(setting) => Err(BucketConfigError::Requires(setting, "bucket.url")),
                None => Ok(None),
            };
        };
        if bucket.folder.is_some() {
            return Err(BucketConfigError::Both("bucket.url", "bucket.folder"));
        }

        let address: BucketAddress = url.parse()?;
        let endpoint = bucket.endpoint.as_deref().map(str::parse::<Endpoint>);
        let endpoint = endpoint.transpose()?;
        let is_plain_http = endpoint.as_ref().is_some_and(Endpoint::is_plaintext);
        if is_plain_http && !bucket.allow_http {
            return Err(BucketConfigError::Http);
        }

        let provider = bucket.provider_config(address.provider)?;
        Ok(Some(RemoteBucket {
            name: address.name,
            prefix: address.prefix,
            endpoint,
            certificates: read("bucket.ca-file", bucket.ca_file.as_deref())?,
            allow_http: bucket.allow_http,
            provider,
        }))
    }
}

impl BucketConfig {
    /// The first setting that is set and applies only to object storage.
    fn first_remote_setting(&self) -> Option<&'static str> {
        let set = [
            ("bucket.endpoint", self.endpoint.is_some()),
            ("bucket.region", self.region.is_some()),
            ("bucket.ca-file", self.ca_file.is_some()),
            ("bucket.key-id", self.key_id.is_some()),
            ("bucket.key-id-file", self.key_id_file.is_some()),
            ("bucket.secret", self.secret.is_some()),
            ("bucket.secret-file", self.secret_file.is_some()),
        ];
        set.into_iter()
            .find(|(_, is_set)| *is_set)
            .map(|(key, _)| key)
    }

    fn provider_config(
        &self,
        provider: CloudProvider,
    ) -> Result<ProviderConfig, BucketConfigError> {
        let region = self.region.clone();
        let key_id = inline_or_file(
            ("bucket.key-id", self.key_id.as_deref()),
            ("bucket.key-id-file", self.key_id_file.as_deref()),
        )?;
        let secret = inline_or_file(
            (
                "bucket.secret",
                self.secret.as_ref().map(SecretString::expose),
            ),
            ("bucket.secret-file", self.secret_file.as_deref()),
        )?;

        if provider != CloudProvider::S3 && region.is_some() {
            let name = if provider == CloudProvider::Google {
                "Google"
            } else {
                "Azure"
            };
            return Err(BucketConfigError::Unsupported("bucket.region", name));
        }

        match provider {
            CloudProvider::S3 => Ok(ProviderConfig::S3 {
                region,
                addressing: match self.addressing {
                    BucketAddressing::Path => Addressing::Path,
                    BucketAddressing::VirtualHosted => Addressing::VirtualHosted,
                },
                key: match (key_id, secret) {
                    (Some(key_id), Some(secret)) => Some((key_id, secret)),
                    (None, None) => None,
                    (Some(_), None) => {
                        return Err(BucketConfigError::Requires(
                            "bucket.key-id",
                            "bucket.secret",
                        ));
                    }
                    (None, Some(_)) => {
                        return Err(BucketConfigError::Requires(
                            "bucket.secret",
                            "bucket.key-id",
                        ));
                    }
                },
            }),
            CloudProvider::Google if key_id.is_some() => {
                Err(BucketConfigError::Unsupported("bucket.key-id", "Google"))
            }
            CloudProvider::Google => Ok(ProviderConfig::Google {
                service_account: secret,
            }),
            CloudProvider::Azure => Ok(ProviderConfig::Azure {
                account: key_id,
                key: secret,
            }),
        }
    }
}

/// A secret given directly or as a file. Each argument is a setting's name and value.
fn inline_or_file(
    (setting, value): (&'static str, Option<&str>),
    (file_setting, file): (&'static str, Option<&str>),
) -> Result<Option<Secret>, BucketConfigError> {
    match (value, file) {
        (None, file) => read(file_setting, file),
        (Some(value), None) => Ok(Some(value.trim().to_owned().into())),
        _ => Err(BucketConfigError::Both(setting, file_setting)),
    }
}

fn read(setting: &'static str, path: Option<&str>) -> Result<Option<Secret>, BucketConfigError> {
    let Some(path) = path else { return Ok(None) };
    Secret::from_file(path)
        .map(Some)
        .map_err(|source| BucketConfigError::File {
            setting,
            path: path.into(),
            source,
        })
}
