//! Where spaces are backed up, and when: the table `[bucket]`.

use std::path::PathBuf;

use bucket::RemoteBucket;
use bucket::remote::{
    Access, AddressError, Addressing, BucketAddress, Endpoint, EndpointError, Secret, Vendor,
};
use serde::{Deserialize, Serialize};

use super::hidden::Hidden;
use super::settings::Config;

/// Which bucket, how it is reached, and when it is written to.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct BucketConfig {
    /// Folder that serves as the bucket [default: bucket in the data folder]
    #[arg(id = "bucket.folder", long = "bucket-folder", value_name = "FOLDER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) folder: Option<PathBuf>,

    /// Bucket at a vendor instead of the folder: s3://bucket/prefix for S3 and what speaks
    /// its protocol, gs://bucket/prefix for Google's, az://container/prefix for Azure's
    /// [default: none, so the folder]
    #[arg(
        id = "bucket.url",
        long = "bucket-url",
        value_name = "URL",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) url: String,

    /// Server the bucket is at, as https://host:port, without the bucket [default: the
    /// vendor's own]
    #[arg(
        id = "bucket.endpoint",
        long = "bucket-endpoint",
        value_name = "URL",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) endpoint: String,

    /// Region of a bucket of S3 [default: what AWS_REGION says, or us-east-1]
    #[arg(
        id = "bucket.region",
        long = "bucket-region",
        value_name = "REGION",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) region: String,

    /// Where S3's protocol has the bucket's name: in the path, or before the server's name
    #[arg(id = "bucket.addressing", long = "bucket-addressing", value_name = "WHERE", value_enum, default_value_t = BucketAddressing::Path)]
    pub(crate) addressing: BucketAddressing,

    /// File with certificates, in PEM, of authorities that may vouch for the server beside
    /// the system's [default: none]
    #[arg(
        id = "bucket.ca-file",
        long = "bucket-ca-file",
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) ca_file: String,

    /// Whether the server may be asked by http, which whoever is on the way can read
    #[arg(
        id = "bucket.allow-http",
        long = "bucket-allow-http",
        value_name = "BOOLEAN",
        action = clap::ArgAction::Set,
        default_value_t = false
    )]
    pub(crate) allow_http: bool,

    /// Access key id of S3, or storage account of Azure [default: what the vendor's own
    /// variables say]
    #[arg(
        id = "bucket.key-id",
        long = "bucket-key-id",
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) key_id: String,

    /// File that holds the access key id, instead of `bucket.key-id`, so that S3 keys can be
    /// rotated without a restart [default: none]
    #[arg(
        id = "bucket.key-id-file",
        long = "bucket-key-id-file",
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) key_id_file: String,

    /// Secret access key of S3, access key of Azure, or a service account's key of Google,
    /// as JSON. Taken from the environment only [default: the credentials that the vendor's
    /// own variables or the machine have]
    #[arg(
        id = "bucket.secret",
        long = "bucket-secret",
        value_name = "SECRET",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) secret: Hidden,

    /// File that holds that secret, instead of `bucket.secret` [default: none]
    #[arg(
        id = "bucket.secret-file",
        long = "bucket-secret-file",
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) secret_file: String,

    /// Seconds after which what a space took in is in the bucket
    #[arg(
        id = "bucket.flush-after-seconds",
        long = "bucket-flush-after-seconds",
        value_name = "SECONDS",
        default_value_t = 300
    )]
    pub flush_after_seconds: u32,

    /// Bytes a segment is filled to. A space that took in as much is brought to the
    /// bucket without waiting: 4096 to 67108864
    #[arg(
        id = "bucket.segment-bytes",
        long = "bucket-segment-bytes",
        value_name = "BYTES",
        default_value_t = 1_048_576
    )]
    pub segment_bytes: u32,

    /// Seconds between two looks for what other clients wrote to the bucket of a space in use, as
    /// in a folder they share; 0 is never [default: 300 where bucket.folder is set, else 0]
    #[arg(
        id = "bucket.pull-seconds",
        long = "bucket-pull-seconds",
        value_name = "SECONDS"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pull_seconds: Option<u32>,
}

/// Between two looks into a folder that others may write to.
const PULL_SECONDS: u32 = 300;

/// Where S3's protocol has the bucket's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BucketAddressing {
    /// `https://server/bucket/key`.
    Path,
    /// `https://bucket.server/key`.
    VirtualHosted,
}

/// Why the settings name no bucket. Never quotes a secret.
#[derive(Debug, thiserror::Error)]
pub enum BucketConfigError {
    /// The address is none.
    #[error("`bucket.url`: {0}")]
    Url(#[from] AddressError),
    /// The server's address is none.
    #[error("`bucket.endpoint`: {0}")]
    Endpoint(#[from] EndpointError),
    /// Two settings that say the same are both set.
    #[error("`{0}` and `{1}` are both set: expected one of them")]
    Both(&'static str, &'static str),
    /// A setting has no meaning without another.
    #[error("`{0}` is set, and `{1}`, which it goes with, is not")]
    Without(&'static str, &'static str),
    /// A setting has no meaning for the vendor.
    #[error("`{0}` is set, and a bucket of {1} has none")]
    NotOfVendor(&'static str, &'static str),
    /// The server would be asked in the clear, and nobody said that it may.
    #[error("`bucket.endpoint` begins with http://: expected https://, or `bucket.allow-http`")]
    Http,
    /// A file that a setting names can't be read.
    #[error("the file that `{setting}` names, {}, can't be read: {source}", path.display())]
    File {
        /// The setting.
        setting: &'static str,
        /// The file.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
}

impl BucketConfig {
    /// How often it is looked for what others wrote; 0 is never.
    pub fn pull_seconds(&self) -> u32 {
        // The data folder's own is nobody else's.
        let default = self.folder.as_ref().map_or(0, |_| PULL_SECONDS);
        self.pull_seconds.unwrap_or(default)
    }
}

impl Config {
    /// The bucket at a vendor; `None` where a folder serves as the bucket.
    ///
    /// # Errors
    /// [`BucketConfigError`].
    pub fn remote_bucket(&self) -> Result<Option<RemoteBucket>, BucketConfigError> {
        let bucket = &self.bucket;
        if bucket.url.is_empty() {
            return match bucket.first_of_a_vendor() {
                Some(setting) => Err(BucketConfigError::Without(setting, "bucket.url")),
                None => Ok(None),
            };
        }
        if bucket.folder.is_some() {
            return Err(BucketConfigError::Both("bucket.url", "bucket.folder"));
        }
        let address: BucketAddress = bucket.url.parse()?;
        let endpoint = text(&bucket.endpoint).map(|endpoint| endpoint.parse::<Endpoint>());
        let endpoint = endpoint.transpose()?;
        let is_in_the_clear = endpoint.as_ref().is_some_and(Endpoint::is_in_the_clear);
        if is_in_the_clear && !bucket.allow_http {
            return Err(BucketConfigError::Http);
        }
        let access = bucket.access(address.vendor)?;
        Ok(Some(RemoteBucket {
            name: address.name,
            prefix: address.prefix,
            endpoint,
            certificates: read("bucket.ca-file", &bucket.ca_file)?,
            allow_http: bucket.allow_http,
            access,
        }))
    }
}

impl BucketConfig {
    /// A setting that is set and means something only for a bucket at a vendor.
    fn first_of_a_vendor(&self) -> Option<&'static str> {
        let set = [
            ("bucket.endpoint", !self.endpoint.is_empty()),
            ("bucket.region", !self.region.is_empty()),
            ("bucket.ca-file", !self.ca_file.is_empty()),
            ("bucket.key-id", !self.key_id.is_empty()),
            ("bucket.key-id-file", !self.key_id_file.is_empty()),
            ("bucket.secret", !self.secret.is_empty()),
            ("bucket.secret-file", !self.secret_file.is_empty()),
        ];
        set.into_iter()
            .find(|(_, is_set)| *is_set)
            .map(|(key, _)| key)
    }

    fn access(&self, vendor: Vendor) -> Result<Access, BucketConfigError> {
        let region = text(&self.region);
        let key_id = inline_or_file(
            ("bucket.key-id", &self.key_id),
            ("bucket.key-id-file", &self.key_id_file),
        )?;
        let secret = inline_or_file(
            ("bucket.secret", self.secret.reveal()),
            ("bucket.secret-file", &self.secret_file),
        )?;
        if vendor != Vendor::S3 && region.is_some() {
            let whose = if vendor == Vendor::Google {
                "Google"
            } else {
                "Azure"
            };
            return Err(BucketConfigError::NotOfVendor("bucket.region", whose));
        }
        match vendor {
            Vendor::S3 => Ok(Access::S3 {
                region,
                addressing: match self.addressing {
                    BucketAddressing::Path => Addressing::Path,
                    BucketAddressing::VirtualHosted => Addressing::VirtualHosted,
                },
                key: match (key_id, secret) {
                    (Some(key_id), Some(secret)) => Some((key_id, secret)),
                    (None, None) => None,
                    (Some(_), None) => {
                        return Err(BucketConfigError::Without("bucket.key-id", "bucket.secret"));
                    }
                    (None, Some(_)) => {
                        return Err(BucketConfigError::Without("bucket.secret", "bucket.key-id"));
                    }
                },
            }),
            Vendor::Google if key_id.is_some() => {
                Err(BucketConfigError::NotOfVendor("bucket.key-id", "Google"))
            }
            Vendor::Google => Ok(Access::Google {
                service_account: secret,
            }),
            Vendor::Azure => Ok(Access::Azure {
                account: key_id,
                key: secret,
            }),
        }
    }
}

/// A secret given directly or as a file. Each argument is a setting's name and value.
fn inline_or_file(
    (setting, value): (&'static str, &str),
    (file_setting, file): (&'static str, &str),
) -> Result<Option<Secret>, BucketConfigError> {
    match (value, file) {
        ("", file) => read(file_setting, file),
        (value, "") => Ok(Some(value.trim().to_owned().into())),
        _ => Err(BucketConfigError::Both(setting, file_setting)),
    }
}

/// A setting's text; `None` where it isn't set.
fn text(setting: &str) -> Option<String> {
    (!setting.is_empty()).then(|| setting.to_owned())
}

fn read(setting: &'static str, path: &str) -> Result<Option<Secret>, BucketConfigError> {
    let secret = text(path).map(Secret::from_file).transpose();
    secret.map_err(|source| BucketConfigError::File {
        setting,
        path: path.into(),
        source,
    })
}
