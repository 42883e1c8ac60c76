//! Buckets at a vendor: S3 and what speaks its protocol, Google's and Azure's.

mod address;
mod listing;
mod open;
mod requests;
mod secret;

pub use address::{AddressError, BucketAddress, Endpoint, EndpointError, Vendor};
pub use secret::Secret;

use crate::bucket::Bucket;
use crate::error::BucketError;

/// A bucket at a vendor, and how it is reached.
#[derive(Clone, Debug)]
pub struct RemoteBucket {
    /// Its name.
    pub name: String,
    /// What comes before all keys; empty for nothing.
    pub prefix: String,
    /// The server, if not the vendor's own.
    pub endpoint: Option<Endpoint>,
    /// Certificates of authorities trusted beside the system's, in PEM.
    pub certificates: Option<Secret>,
    /// Whether the server may be asked in the clear.
    pub allow_http: bool,
    /// Who keeps it, and what only that vendor asks for.
    pub access: Access,
}

/// What a vendor asks for. What is `None` comes from the vendor's own variables, and
/// credentials then from the machine it runs on, as `object_store` looks for them.
#[derive(Clone, Debug)]
pub enum Access {
    /// S3's protocol.
    S3 {
        /// `us-east-1` where neither this nor the environment says another.
        region: Option<String>,
        /// Where the bucket's name goes.
        addressing: Addressing,
        /// Access key id and secret access key.
        key: Option<(Secret, Secret)>,
    },
    /// Google's: a service account's key, as the JSON that Google hands out.
    Google { service_account: Option<Secret> },
    /// Azure's: the storage account's name, and one of its access keys.
    Azure {
        account: Option<Secret>,
        key: Option<Secret>,
    },
}

/// Where the bucket's name goes in an address of S3's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressing {
    /// `https://server/bucket/key`.
    Path,
    /// `https://bucket.server/key`.
    VirtualHosted,
}

/// Why a bucket can't be asked at all. No message holds a secret.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// There is no certificate in what was given as some.
    #[error("expected one or more valid PEM certificates")]
    Certificates,
    /// The service account's key is none.
    #[error("the service account key must be a JSON key file issued by Google Cloud")]
    ServiceAccount,
    /// The S3 access key id cannot be sent in a header.
    #[error("the access key id must be printable ASCII without spaces")]
    KeyId,
    /// The access key is none.
    #[error("the Azure access key must be base64")]
    AccessKey,
    /// The prefix can't come before keys.
    #[error(transparent)]
    Prefix(#[from] BucketError),
    /// What was set, or what the environment says, isn't enough or doesn't fit.
    #[error("{0}")]
    Refused(String),
}

impl RemoteBucket {
    /// The bucket, which isn't asked for anything yet.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(&self) -> Result<Bucket, OpenError> {
        Ok(Bucket::new(self.open_store()?, &self.prefix)?)
    }
}
