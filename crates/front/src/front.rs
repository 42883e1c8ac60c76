//! Starting and stopping a front-end.

use crate::address::AddressKey;
use crate::config::{FrontConfig, HostIdentity};
use crate::http_port::{Upgrade, routes, speak};
use crate::listener::Rejector;
use crate::mailbox::Order;
use crate::metrics::FrontMetrics;
use crate::peer::{End, Peer};
use crate::routing::{Directory, Route};
use crate::shared::{Phase, Shared};
use crate::{closing, handshake, open};
use axum::Router;
use axum::serve::Listener;
use http::StatusCode;
use link::ToWorker;
use minca_sync::close::Close;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

/// The front-end itself; see [`Front::start`].
pub struct Front;

/// A front-end that runs. Dropping it ends everything at once.
pub struct FrontHandle {
    shared: Arc<Shared>,
    connections: TaskTracker,
    accepting: Vec<JoinHandle<()>>,
    routing: JoinHandle<()>,
    suspending: JoinHandle<()>,
}

impl Front {
    /// Serves the listeners' connections, over `link`, until shut down or dropped. Called
    /// within a tokio runtime.
    ///
    /// # Panics
    ///
    /// If `config.extra_routes` has a fallback or a route of the front-end's own.
    pub fn start<L>(
        listeners: Vec<L>,
        config: FrontConfig,
        identity: HostIdentity,
        directory: Arc<dyn Directory>,
        metrics: FrontMetrics,
    ) -> FrontHandle
    where
        L: Listener<Addr = SocketAddr>,
    {
        let shared = Arc::new(Shared::new(&config, identity, directory, metrics));
        let router = routes(&shared, config.extra_routes);
        let connections = TaskTracker::new();
        let accepting = listeners
            .into_iter()
            .map(|listener| {
                tokio::spawn(accept(
                    listener,
                    Arc::clone(&shared),
                    router.clone(),
                    connections.clone(),
                ))
            })
            .collect();
        let routing = tokio::spawn(Arc::clone(&shared.router).run());
        let suspending = tokio::spawn(close_suspended(
            Arc::clone(&shared),
            shared.suspended.changes(),
        ));
        FrontHandle {
            shared,
            connections,
            accepting,
            routing,
            suspending,
        }
    }
}

impl FrontHandle {
    /// Shuts down (04 §7.4): `/health` says so, no upgrade is taken, every socket is
    /// closed `1001` once what waits for it has gone out, and what is left after
    /// [`Waits::drain`](crate::Waits::drain) is ended.
    ///
    /// The link goes down after that: by then the worker has heard of every connection
    /// that it is gone.
    pub async fn shutdown(mut self) {
        self.shared.enter(Phase::Draining);
        self.shared.places.close_admitted();
        self.connections.close();
        let drain = self.shared.waits.drain;
        if timeout(drain, self.connections.wait()).await.is_err() {
            self.shared.enter(Phase::Over);
            self.connections.wait().await;
        }
        for accepting in self.accepting.drain(..) {
            accepting.abort();
        }
    }

    /// Whether a listener, or the task that enforces address suspensions, has died.
    pub fn has_failed(&self) -> bool {
        self.routing.is_finished()
            || self.suspending.is_finished()
            || self.accepting.iter().any(JoinHandle::is_finished)
    }
}

impl Drop for FrontHandle {
    fn drop(&mut self) {
        self.shared.enter(Phase::Over);
        for accepting in &self.accepting {
            accepting.abort();
        }
        self.routing.abort();
        self.suspending.abort();
    }
}

/// Closes the sockets of addresses that come to be suspended.
async fn close_suspended(shared: Arc<Shared>, mut changes: watch::Receiver<HashSet<AddressKey>>) {
    while changes.changed().await.is_ok() {
        shared.places.close_suspended();
    }
}

async fn accept<L>(mut listener: L, shared: Arc<Shared>, router: Router, connections: TaskTracker)
where
    L: Listener<Addr = SocketAddr>,
{
    let rejector = Rejector::new(shared.waits.retry_after);
    loop {
        let (io, from) = listener.accept().await;
        let Ok(permit) = Arc::clone(&shared.http_connections).try_acquire_owned() else {
            shared.metrics.limit_took_effect("http_connections");
            rejector.reject(io, StatusCode::SERVICE_UNAVAILABLE).await;
            continue;
        };
        let is_proxy = shared
            .trusted_proxy
            .as_ref()
            .is_some_and(|proxy| proxy.trusts(from.ip()));
        let most = match is_proxy {
            true => usize::MAX,
            false => shared.limits.http_connections_per_address,
        };
        let address = AddressKey::of(from.ip());
        let Some(counted) = shared.http_per_address.take(address, most) else {
            let limit = "http_connections_per_address";
            shared.metrics.limit_took_effect(limit);
            rejector.reject(io, StatusCode::TOO_MANY_REQUESTS).await;
            continue;
        };
        let shared = Arc::clone(&shared);
        let router = router.clone();
        connections.spawn(async move {
            // Boxed, so that what HTTP needs is gone once the socket is a WebSocket.
            let speaking = Box::pin(speak(io, from, Arc::clone(&shared), router));
            let upgrade = tokio::select! {
                upgrade = speaking => upgrade,
                () = shared.reached(Phase::Over) => None,
            };
            drop((permit, counted));
            if let Some(upgrade) = upgrade {
                serve(upgrade, shared).await;
            }
        });
    }
}

/// One socket, from the `101` to its end.
async fn serve<S>(upgrade: Upgrade<S>, shared: Arc<Shared>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut peer = Peer::new(
        Arc::clone(&shared),
        upgrade.place,
        upgrade.io,
        upgrade.unread,
    );
    tokio::select! {
        () = live(&mut peer, upgrade.target) => {}
        () = shared.reached(Phase::Over) => {}
    }
}

async fn live<S>(peer: &mut Peer<S>, target: String)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // The route lives until the socket is closed, which is when the worker is told.
    let route = Box::pin(handshake::run(peer, target)).await;
    let end = match &route {
        Ok(route) => serve_admitted(peer, route).await,
        Err(end) => *end,
    };
    tracing::debug!(?end, "closing a socket");
    let _gauge = peer.shared.metrics.socket_in("closing");
    // Memory pressure can evict the socket before its output is written.
    let mailbox = Arc::clone(&peer.place.mailbox);
    tokio::select! {
        () = Box::pin(closing::close(peer, end)) => {}
        () = mailbox.dropped() => {}
    }
}

async fn serve_admitted<S>(peer: &mut Peer<S>, route: &Route) -> End
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let _gauge = peer.shared.metrics.socket_in("open");
    if peer.shared.phase() >= Phase::Draining {
        // The welcome still goes out, which resets the client's redial backoff.
        peer.place
            .mailbox
            .order(Order::CloseAfter(Close::ShuttingDown.code()));
    }
    let end = open::carry(peer, route).await;
    let is = |close: Close| matches!(end, End::Close { code, .. } if code == close.code());
    if is(Close::ShuttingDown) || is(Close::InternalError) {
        peer.place.allow_redial();
    } else if is(Close::TooBig) {
        let connection = route.id();
        let report = route.link().send(ToWorker::Oversized { connection });
        let _ = Box::pin(timeout(peer.shared.waits.grace, report)).await;
    }
    end
}
