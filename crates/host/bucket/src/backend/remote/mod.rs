//! Cloud buckets: S3 and compatible services, Google Cloud Storage and Azure Blob Storage.

mod address;
mod content_md5;
mod hedging;
mod http_client;
mod lifecycle;
mod listing;
mod open;
mod pacing;
mod secret;

pub use address::{AddressError, BucketAddress, CloudProvider, Endpoint, EndpointError};
pub use hedging::{HEDGE_DELAY, HedgedPut};
pub use lifecycle::Lifecycle;
pub use secret::Secret;

use crate::error::BucketError;

/// The connection settings of a cloud bucket.
#[derive(Clone, Debug)]
pub struct RemoteBucket {
    /// The bucket name.
    pub name: String,
    /// The key prefix. May be empty.
    pub prefix: String,
    /// Overrides the provider's default endpoint.
    pub endpoint: Option<Endpoint>,
    /// CA certificates in PEM, trusted in addition to the system's.
    pub certificates: Option<Secret>,
    /// Whether unencrypted HTTP is allowed.
    pub allow_http: bool,
    /// The provider and its specific settings.
    pub provider: ProviderConfig,
}

/// Provider-specific settings. `None` falls back to the provider's environment variables, and for
/// credentials then to the machine's identity, following the lookup order of `object_store`.
#[derive(Clone, Debug)]
pub enum ProviderConfig {
    /// Amazon S3 or a compatible service.
    S3 {
        /// Defaults to `us-east-1` if the environment does not set a region either.
        region: Option<String>,
        /// The URL style.
        addressing: Addressing,
        /// Access key id and secret access key.
        key: Option<(Secret, Secret)>,
    },
    /// Google Cloud Storage, with the JSON key of a service account.
    Google { service_account: Option<Secret> },
    /// Azure Blob Storage, with a storage account name and one of its access keys.
    Azure {
        account: Option<Secret>,
        key: Option<Secret>,
    },
}

/// The position of the bucket name in S3 URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressing {
    /// `https://server/bucket/key`.
    Path,
    /// `https://bucket.server/key`.
    VirtualHosted,
}

/// Invalid remote bucket settings. Messages never contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The CA bundle contains no valid certificate.
    #[error("expected one or more valid PEM certificates")]
    Certificates,
    /// The Google service account key is invalid.
    #[error("the service account key must be a JSON key file issued by Google Cloud")]
    ServiceAccount,
    /// The S3 access key id cannot be sent in a header.
    #[error("the access key id must be printable ASCII without spaces")]
    KeyId,
    /// The Azure access key is invalid.
    #[error("the Azure access key must be base64")]
    AccessKey,
    /// The key prefix is invalid.
    #[error(transparent)]
    Prefix(#[from] BucketError),
    /// The settings and the environment are incomplete or contradictory.
    #[error("{0}")]
    InvalidConfig(String),
}
