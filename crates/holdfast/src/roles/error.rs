//! Start-up errors.

use std::net::SocketAddr;

use bucket::{BucketError, FlushError, ProbeError};
use store::StoreError;
use worker::StartError;

use crate::admin::access::TokenError;
use crate::config::{ClusterConfigError, HostingConfigError, TlsConfigError};
use crate::storage::bucket::OpenBucketError;
use crate::storage::database::DatabaseError;
use crate::storage::host_key::HostKeyError;
use crate::storage::ownership::OwnershipError;

/// Why a host did not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The database cannot be opened.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// A database operation failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket cannot be opened.
    #[error("bucket: {0}")]
    OpenBucket(#[from] OpenBucketError),
    /// The bucket failed.
    #[error("bucket: {0}")]
    Bucket(#[from] BucketError),
    /// The bucket lacks a required operation.
    #[error("bucket check failed: {0}")]
    Probe(#[from] ProbeError),
    /// The host key is missing or invalid.
    #[error(transparent)]
    HostKey(#[from] HostKeyError),
    /// The hosting settings are invalid.
    #[error(transparent)]
    Hosting(#[from] HostingConfigError),
    /// The check for a database rollback failed, or the recovery from one.
    #[error("the database could not be reconciled with the bucket: {0:#}")]
    Recovery(anyhow::Error),
    /// The database and the bucket do not belong together.
    #[error(transparent)]
    Ownership(#[from] OwnershipError),
    /// A port cannot be bound.
    #[error(
        "cannot listen on {address} (see `listen`, `metrics-listen`, `admin-listen` and `link.listen`): {source}"
    )]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    /// The admin token is unavailable.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The role or link settings are invalid.
    #[error(transparent)]
    Cluster(#[from] ClusterConfigError),
    /// The TLS settings are invalid.
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
    /// The advertised link address does not lead to this worker, or not yet.
    #[error(
        "this worker cannot reach its own link port at {address}: {cause}; check `link.advertise` and `link.listen`"
    )]
    LinkUnreachable { address: String, cause: String },
    /// The worker could not start.
    #[error(transparent)]
    Worker(#[from] StartError),
    /// A metric is registered twice.
    #[error("cannot register metrics: {0}")]
    Metrics(#[from] prometheus::Error),
    /// The system random number generator failed.
    #[error("the system random number generator failed: {0}")]
    Randomness(#[from] getrandom::Error),
}

impl HostError {
    /// Whether a retry may succeed with the same settings.
    pub(super) fn is_outage(&self) -> bool {
        self.is_store_outage()
            || self.is_bucket_outage()
            || matches!(self, HostError::LinkUnreachable { .. })
    }

    fn is_bucket_outage(&self) -> bool {
        let cause = match self {
            // Every attempt starts with the probe, which detects a misconfiguration.
            HostError::Probe(error) => return error.is_transient,
            HostError::Bucket(error) => Some(error),
            HostError::Recovery(error) => match error.downcast_ref() {
                Some(FlushError::Bucket(error)) => Some(error),
                _ => error.downcast_ref(),
            },
            _ => None,
        };
        matches!(cause, Some(BucketError::Unavailable(_)))
    }

    fn is_store_outage(&self) -> bool {
        let cause = match self {
            HostError::Store(error) | HostError::Worker(StartError::Store(error)) => Some(error),
            HostError::Recovery(error) => match error.downcast_ref() {
                Some(FlushError::Store(error)) => Some(error),
                _ => error.downcast_ref(),
            },
            _ => None,
        };
        matches!(
            cause,
            Some(StoreError::Unavailable(_) | StoreError::Aborted(_) | StoreError::Fenced)
        )
    }
}
