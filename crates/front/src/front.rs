//! Starting and stopping a front-end.

use crate::config::{FrontConfig, HostIdentity};
use crate::connection;
use crate::http::listener::Rejector;
use crate::http::server::{routes, serve_http};
use crate::limits::address::AddressKey;
use crate::metrics::FrontMetrics;
use crate::routing::Directory;
use crate::shared::{Phase, Shared};
use axum::Router;
use axum::serve::Listener;
use http::StatusCode;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

/// The entry point; see [`Front::start`].
pub struct Front;

/// A running front-end. Dropping it aborts all connections.
pub struct FrontHandle {
    shared: Arc<Shared>,
    connections: TaskTracker,
    accepting: Vec<JoinHandle<()>>,
    routing: JoinHandle<()>,
    suspending: JoinHandle<()>,
}

impl Front {
    /// Serves the listeners, routing sockets through `directory`, until shut down or dropped.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, or if `config.extra_routes` has a fallback or a built-in route.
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
    /// Answers `/health` and HTTP writes with `503` from now on. Sockets are still served, so that a
    /// worker in this process can deliver its last acknowledgements.
    pub fn announce_shutdown(&self) {
        self.shared.is_stopping.store(true, Relaxed);
    }

    /// Shuts down gracefully (04 §7.4). `/health` and upgrades on new connections get `503`, and
    /// sockets close with `1001` after their queued output.
    ///
    /// Accepted handshakes have [`Timeouts::grace`](crate::Timeouts::grace) to finish. Connections that
    /// remain after [`Timeouts::drain`](crate::Timeouts::drain) are aborted. Link sessions end last.
    pub async fn shutdown(mut self) {
        self.shared.enter(Phase::Draining);
        self.shared.sockets.close_admitted();
        self.connections.close();
        let drain = self.shared.timeouts.drain;
        if timeout(drain, self.connections.wait()).await.is_err() {
            self.shared.enter(Phase::Stopped);
            self.connections.wait().await;
        }
        for accepting in self.accepting.drain(..) {
            accepting.abort();
        }
    }

    /// Whether a listener or background task has died.
    pub fn has_failed(&self) -> bool {
        self.routing.is_finished()
            || self.suspending.is_finished()
            || self.accepting.iter().any(JoinHandle::is_finished)
    }
}

impl Drop for FrontHandle {
    fn drop(&mut self) {
        self.shared.enter(Phase::Stopped);
        for accepting in &self.accepting {
            accepting.abort();
        }
        self.routing.abort();
        self.suspending.abort();
    }
}

/// Closes the sockets of newly suspended addresses.
async fn close_suspended(shared: Arc<Shared>, mut changes: watch::Receiver<HashSet<AddressKey>>) {
    while changes.changed().await.is_ok() {
        shared.sockets.close_suspended();
    }
}

async fn accept<L>(mut listener: L, shared: Arc<Shared>, router: Router, connections: TaskTracker)
where
    L: Listener<Addr = SocketAddr>,
{
    let rejector = Rejector::new(shared.timeouts.retry_after);
    loop {
        let (io, from) = listener.accept().await;
        let Ok(permit) = Arc::clone(&shared.http_connections).try_acquire_owned() else {
            shared.metrics.record_limit("http_connections");
            rejector.reject(io, StatusCode::SERVICE_UNAVAILABLE).await;
            continue;
        };
        let is_proxy = shared
            .trusted_proxy
            .as_ref()
            .is_some_and(|proxy| proxy.trusts(from.ip()));
        let max = match is_proxy {
            true => usize::MAX,
            false => shared.limits.http_connections_per_address,
        };
        let address = AddressKey::of(from.ip());
        let Some(address_permit) = shared.http_per_address.try_acquire(address, max) else {
            let limit = "http_connections_per_address";
            shared.metrics.record_limit(limit);
            rejector.reject(io, StatusCode::TOO_MANY_REQUESTS).await;
            continue;
        };
        let shared = Arc::clone(&shared);
        let router = router.clone();
        connections.spawn(async move {
            // Boxed, so that the HTTP state is freed after the upgrade.
            let serving = Box::pin(serve_http(io, from, Arc::clone(&shared), router));
            let upgrade = tokio::select! {
                upgrade = serving => upgrade,
                () = shared.reached(Phase::Stopped) => None,
            };
            drop((permit, address_permit));
            if let Some(upgrade) = upgrade {
                connection::serve(upgrade, shared).await;
            }
        });
    }
}
