//! Start-up errors.

use std::net::SocketAddr;

use worker::StartError;

use crate::admin_access::TokenError;
use crate::config::{
    ClusterConfigError, HostingConfigError, MailConfigError, StripeConfigError, TlsConfigError,
    TurnConfigError, WalletConfigError,
};
use crate::storage::{StorageError, is_store_outage};

/// Why a host did not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The database, the bucket or the host key cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The hosting settings are invalid.
    #[error(transparent)]
    Hosting(#[from] HostingConfigError),
    /// The mail settings are invalid.
    #[error(transparent)]
    Mail(#[from] MailConfigError),
    /// The TURN settings are invalid.
    #[error(transparent)]
    Turn(#[from] TurnConfigError),
    /// The Stripe settings are invalid.
    #[error(transparent)]
    Stripe(#[from] StripeConfigError),
    /// The wallet settings are invalid.
    #[error(transparent)]
    Wallet(#[from] WalletConfigError),
    /// A port cannot be bound.
    #[error(
        "cannot listen on {address} (see `listen`, `metrics-listen`, `admin-listen` and `link.listen`): {source}"
    )]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    /// Two settings name the same port.
    #[error(
        "port {0} is set twice: give `listen`, `metrics-listen`, `admin-listen` and `link.listen` different ports"
    )]
    SharedPort(u16),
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
        "this worker cannot reach its own link port at {address}: {cause}; unless the machine is overloaded, check `link.advertise` and `link.listen`"
    )]
    LinkUnreachable { address: String, cause: String },
    /// The worker could not start.
    #[error(transparent)]
    Worker(#[from] StartError),
    /// A metric is registered twice.
    #[error("cannot register metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

impl HostError {
    /// Whether a retry may succeed with the same settings.
    pub(super) fn is_outage(&self) -> bool {
        self.is_database_outage()
            || self.is_bucket_outage()
            || matches!(self, HostError::LinkUnreachable { .. })
    }

    pub(super) fn is_database_outage(&self) -> bool {
        match self {
            HostError::Storage(error) => error.is_database_outage(),
            HostError::Worker(StartError::Store(error)) => is_store_outage(error),
            _ => false,
        }
    }

    pub(super) fn is_bucket_outage(&self) -> bool {
        matches!(self, HostError::Storage(error) if error.is_outage() && !error.is_database_outage())
    }
}
