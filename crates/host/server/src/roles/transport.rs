//! Link transports: gRPC between processes, a channel within one.

use std::net::SocketAddr;

use anyhow::{Context, anyhow};
use link::{Credentials, FrontEnd, Multiplexer};
use store::{Holder, WorkerInfo};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{HostError, listen};
use crate::certificate::LinkCredentials;
use crate::config::{ClusterConfigError, Config};
use crate::storage::{StorageError, host_key};

/// How a front-end reaches the worker in its own process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LinkKind {
    /// In memory.
    #[default]
    Channel,
    /// Through the link port, like another process. For tests.
    Grpc,
}

/// The configured certificates, or else those derived from the host key.
pub fn link_credentials(config: &Config) -> Result<Credentials, HostError> {
    if let Some(credentials) = config.link.credentials()? {
        return Ok(credentials);
    }
    let secret = host_key::derive_secret(&config.host_key_file(), "holdfast/link/v1")
        .map_err(StorageError::from)?;
    Ok(Credentials::derive(&secret).map_err(ClusterConfigError::from)?)
}

/// A bound link port that is not served yet.
pub(super) struct LinkPort {
    listener: TcpListener,
    bound: SocketAddr,
    advertised: String,
}

impl LinkPort {
    /// `None` if this process needs no link port.
    pub(super) fn bind(config: &Config, kind: LinkKind) -> Result<Option<LinkPort>, HostError> {
        if !config.has_link_port() && kind == LinkKind::Channel {
            return Ok(None);
        }
        let (listener, bound) = listen(config.link.listen)?;
        let advertised = config.link.advertised(bound)?;
        Ok(Some(LinkPort {
            listener,
            bound,
            advertised,
        }))
    }

    pub(super) fn serve(
        self,
        id: Holder,
        credentials: LinkCredentials,
        multiplexer: Multiplexer,
    ) -> LinkServer {
        let shutdown = CancellationToken::new();
        let server = link::grpc::serve(
            self.listener,
            &id.0,
            move || credentials.current(),
            multiplexer,
            shutdown.clone(),
        );
        LinkServer {
            bound: self.bound,
            advertised: self.advertised,
            shutdown: shutdown.drop_guard(),
            task: tokio::spawn(server),
        }
    }
}

pub(super) struct LinkServer {
    bound: SocketAddr,
    advertised: String,
    shutdown: DropGuard,
    task: JoinHandle<()>,
}

impl LinkServer {
    pub(super) fn addresses(&self) -> (SocketAddr, &str) {
        (self.bound, &self.advertised)
    }

    /// Checks that the advertised address leads to this worker, whose shards would otherwise be
    /// unreachable.
    pub(super) async fn check_address(
        &self,
        id: Holder,
        credentials: &Credentials,
    ) -> Result<(), HostError> {
        let session = link::grpc::connect(&self.advertised, &id.0, credentials).await;
        session
            .map(drop)
            .map_err(|error| HostError::LinkUnreachable {
                address: self.advertised.clone(),
                cause: error.to_string(),
            })
    }

    pub(super) fn has_failed(&self) -> bool {
        self.task.is_finished()
    }

    /// Delivers the worker's queued messages, then closes the port.
    pub(super) async fn stop(self) {
        drop(self.shutdown);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the link server failed");
        }
    }
}

/// The route to this process's own worker.
pub(super) enum LocalLink {
    Channel(Multiplexer),
    Grpc(String),
}

/// Opens a front-end's sessions.
pub(crate) struct Connector {
    credentials: LinkCredentials,
    local_id: Holder,
    local: Option<LocalLink>,
}

impl Connector {
    /// The id of this process.
    pub(crate) fn local_id(&self) -> Holder {
        self.local_id
    }

    pub(super) fn new(
        credentials: LinkCredentials,
        local_id: Holder,
        local: Option<LocalLink>,
    ) -> Connector {
        Connector {
            credentials,
            local_id,
            local,
        }
    }

    pub(crate) fn has_local_worker(&self) -> bool {
        self.local.is_some()
    }

    pub(crate) async fn connect(&self, worker: &WorkerInfo) -> anyhow::Result<FrontEnd> {
        match self.local.as_ref().filter(|_| worker.id == self.local_id) {
            Some(LocalLink::Channel(multiplexer)) => Ok(multiplexer.connect_local()),
            Some(LocalLink::Grpc(address)) => {
                Ok(link::grpc::connect(address, &worker.id.0, &self.credentials.current()).await?)
            }
            None => connect_to_worker(worker, &self.credentials.current()).await,
        }
    }
}

/// Makes one attempt to connect to a worker's advertised address.
pub async fn connect_to_worker(
    worker: &WorkerInfo,
    credentials: &Credentials,
) -> anyhow::Result<FrontEnd> {
    let address = worker
        .address
        .as_deref()
        .context("the worker has no link port")?;
    let is_loopback = address.starts_with("localhost:")
        || address
            .parse()
            .is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    let remedy = if is_loopback {
        ". This is a loopback address: if the worker runs on another machine or in another \
                 container, start it with `--link-listen 0.0.0.0:4443`"
    } else {
        ""
    };
    let session = link::grpc::connect(address, &worker.id.0, credentials).await;
    session.map_err(|error| anyhow!("worker {} at {address}: {error}{remedy}", worker.name))
}
