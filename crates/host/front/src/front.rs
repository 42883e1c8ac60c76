//! Starting and stopping a front-end.

use crate::config::{FrontConfig, HostIdentity};
use crate::connection;
use crate::http::listener::{Rejector, tcp};
use crate::http::server::{Accepted, Endpoint, routes, serve_http};
use crate::http::tls::Tls;
use crate::limits::http::HttpPermit;
use crate::limits::sockets::Rejection;
use crate::mailbox;
use crate::metrics::FrontMetrics;
use crate::routing::Directory;
use crate::shared::{Phase, Shared};
use axum::Router;
use axum::serve::Listener;
use http::StatusCode;
use limits::AddressKey;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// How long a full listener leaves a proxy's connections in the backlog before it rejects them.
const BURST_WAIT: Duration = Duration::from_secs(5);

/// The entry point; see [`Front::start`].
pub struct Front;

/// A running front-end. Dropping it aborts all connections.
pub struct FrontHandle {
    shared: Arc<Shared>,
    connections: TaskTracker,
    /// Listeners and background tasks. None of them exits unless it fails.
    tasks: Vec<AbortOnDropHandle<()>>,
}

impl Front {
    /// Serves the listeners, routing sockets through `directory`, until shut down or dropped.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, or if `config.extra_routes` has a fallback or a built-in route.
    pub fn start(
        listeners: Vec<TcpListener>,
        config: FrontConfig,
        identity: HostIdentity,
        directory: Arc<dyn Directory>,
        metrics: FrontMetrics,
    ) -> FrontHandle {
        let shared = Arc::new(Shared::new(&config, identity, directory, metrics));
        let router = routes(&shared, config.extra_routes);
        let connections = TaskTracker::new();
        let mut tasks = vec![
            tokio::spawn(Arc::clone(&shared.router).run()),
            tokio::spawn(close_suspended(
                Arc::clone(&shared),
                shared.suspended.changes(),
            )),
        ];
        tasks.extend(listeners.into_iter().map(|listener| {
            tokio::spawn(accept(
                listener,
                config.tls.clone(),
                Arc::clone(&shared),
                router.clone(),
                connections.clone(),
            ))
        }));
        let mailbox = shared.mailbox.clone();
        tasks.extend(mailbox.map(|mailbox| tokio::spawn(mailbox.deliver_new_mail())));
        FrontHandle {
            shared,
            connections,
            tasks: tasks.into_iter().map(AbortOnDropHandle::new).collect(),
        }
    }
}

impl FrontHandle {
    /// Answers `/health` and HTTP writes with `503` from now on. Sockets are still served, so that
    /// a worker in this process can deliver its last acknowledgements.
    pub fn announce_shutdown(&self) {
        self.shared.is_stopping.store(true, Relaxed);
    }

    /// Shuts down gracefully (04 §7.4). `/health` and upgrades on new connections get `503`, and
    /// sockets close with `1001` after their queued output.
    ///
    /// Accepted handshakes have [`Timeouts::grace`](crate::Timeouts::grace) to finish. Connections
    /// that remain after [`Timeouts::drain`](crate::Timeouts::drain) are aborted. Link sessions end
    /// last.
    pub async fn shutdown(self) {
        self.shared.enter(Phase::Draining);
        self.shared
            .registries()
            .for_each(|sockets| sockets.close_admitted());
        self.connections.close();
        let drain = self.shared.timeouts.drain;
        if timeout(drain, self.connections.wait()).await.is_err() {
            self.shared.enter(Phase::Stopped);
            self.connections.wait().await;
        }
    }

    /// Whether a listener or background task has died.
    pub fn has_failed(&self) -> bool {
        self.tasks.iter().any(AbortOnDropHandle::is_finished)
    }
}

impl Drop for FrontHandle {
    fn drop(&mut self) {
        self.shared.enter(Phase::Stopped);
    }
}

/// Closes the sockets of newly suspended addresses.
async fn close_suspended(shared: Arc<Shared>, mut changes: watch::Receiver<HashSet<AddressKey>>) {
    while changes.changed().await.is_ok() {
        shared
            .registries()
            .for_each(|sockets| sockets.close_suspended());
    }
}

async fn accept(
    listener: TcpListener,
    tls: Option<Tls>,
    shared: Arc<Shared>,
    router: Router,
    connections: TaskTracker,
) {
    let mut listener = tcp(listener);
    let rejector = Rejector::new(shared.timeouts.retry_after);
    // With TLS, rejected connections are just closed. A response would need a TLS handshake, which
    // is the cost that the limits prevent.
    let rejector = tls.is_none().then_some(rejector);
    let mut may_wait = true;
    loop {
        let (io, from) = listener.accept().await;
        let is_proxy = shared
            .trusted_proxy
            .as_ref()
            .is_some_and(|proxy| proxy.trusts(from.ip()));
        let client = (!is_proxy).then(|| AddressKey::of(from.ip()));
        let mut acquired = shared.http_connections.try_acquire(client);
        // After a burst from a proxy, no address is heavy until the requests have been read.
        let deadline = Instant::now() + BURST_WAIT;
        while acquired.is_err() && is_proxy && may_wait && Instant::now() < deadline {
            sleep(BURST_WAIT / 500).await;
            acquired = shared.http_connections.try_acquire(client);
        }
        may_wait = acquired.is_ok();
        let permit = match acquired {
            Ok((permit, has_evicted)) => {
                if has_evicted {
                    shared.metrics.record_limit("http_connections");
                }
                Arc::new(permit)
            }
            Err(rejection) => {
                let (limit, status) = match rejection {
                    Rejection::Full => ("http_connections", StatusCode::SERVICE_UNAVAILABLE),
                    Rejection::Address => (
                        "http_connections_per_address",
                        StatusCode::TOO_MANY_REQUESTS,
                    ),
                };
                shared.metrics.record_limit(limit);
                if let Some(rejector) = &rejector {
                    rejector.reject(io, status).await;
                }
                continue;
            }
        };
        let shared = Arc::clone(&shared);
        let router = router.clone();
        let accepted = Accepted {
            from,
            predates_shutdown: shared.phase() == Phase::Serving,
        };
        match tls.clone() {
            None => connections.spawn(serve(io, accepted, permit, shared, router)),
            Some(tls) => connections.spawn(async move {
                let stream = tokio::select! {
                    stream = tls.accept(io, shared.timeouts.headers, &shared.metrics) => stream,
                    () = shared.shutdown_grace_elapsed() => None,
                    () = permit.evicted() => None,
                };
                if let Some(stream) = stream {
                    serve(stream, accepted, permit, shared, router).await;
                }
            }),
        };
    }
}

/// Serves a connection as HTTP, holding `permit`, and then as a WebSocket if it upgrades.
async fn serve<S>(
    io: S,
    accepted: Accepted,
    permit: Arc<HttpPermit>,
    shared: Arc<Shared>,
    router: Router,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    // Boxed, so that the HTTP state is freed after the upgrade.
    let serving = Box::pin(serve_http(
        io,
        accepted,
        Arc::clone(&permit),
        Arc::clone(&shared),
        router,
    ));
    let upgrade = tokio::select! {
        upgrade = serving => upgrade,
        () = shared.reached(Phase::Stopped) => None,
        () = permit.evicted() => None,
    };
    permit.unassign();
    match upgrade {
        Some((upgrade, Endpoint::Peer(request))) => {
            drop(permit);
            connection::serve(upgrade, request, shared).await;
        }
        // The socket keeps its permit, so that it takes no file descriptor from sync sockets.
        Some((upgrade, Endpoint::Mailbox(mailbox))) => {
            Box::pin(mailbox::serve(upgrade, mailbox, shared)).await;
        }
        None => {}
    }
}
