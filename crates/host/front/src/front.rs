//! Starting and stopping a front-end.

use crate::config::{FrontConfig, HostIdentity};
use crate::connection;
use crate::http::listener::{Rejector, tcp};
use crate::http::server::{Accepted, Endpoint, routes, serve_http};
use crate::http::tls::Tls;
use crate::limits::http::HttpPermit;
use crate::limits::kernel_buffers::Sampler;
use crate::limits::sockets::Rejection;
use crate::mailbox;
use crate::metrics::FrontMetrics;
use crate::routing::Directory;
use crate::shared::{Phase, Shared};
use crate::websocket::socket::Stream;
use axum::Router;
use axum::serve::Listener;
use futures::future::join_all;
use http::StatusCode;
use limits::AddressKey;
use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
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
    /// `None` if its thread could not be started.
    sampler: Option<Sampler>,
    /// When the remaining connections are aborted. Set when the drain or the shutdown begins.
    stop_deadline: OnceLock<Instant>,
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
            sampler: start_sampler(&shared),
            shared,
            connections,
            tasks: tasks.into_iter().map(AbortOnDropHandle::new).collect(),
            stop_deadline: OnceLock::new(),
        }
    }
}

impl FrontHandle {
    /// Answers `/health` and HTTP writes with `503` from now on. Sockets are still served, so that
    /// a worker in this process can deliver its last acknowledgements.
    pub fn announce_shutdown(&self) {
        self.shared.is_stopping.store(true, Relaxed);
    }

    /// Waits until the workers have handled the writes of parked, detached and closed sockets, for
    /// at most [`Timeouts::grace`](crate::Timeouts::grace).
    ///
    /// Call this before a worker in this process stops admitting peers. The devices may have left,
    /// and count those writes as kept (05 §9).
    pub async fn wait_for_held_writes(&self) {
        let held_writes = &self.shared.held_writes;
        // A closed tracker still issues tokens. Closing only lets `wait` return.
        held_writes.close();
        let _ = timeout(self.shared.timeouts.grace, held_writes.wait()).await;
    }

    /// Begins the shutdown, and closes the sockets gradually (04 §7.4). Each socket is served until
    /// its turn. `/health` and upgrades on new connections get `503`.
    ///
    /// The duration grows with the number of sockets, up to three quarters of
    /// [`Timeouts::drain`](crate::Timeouts::drain). The last quarter lets the last sockets send
    /// their queued output. Call [`Self::shutdown`] afterwards, or cancel the drain and call it
    /// earlier.
    pub async fn drain(&self) {
        self.begin_shutdown();
        let period = self.shared.timeouts.drain * 3 / 4;
        // Each registry uses the whole period, so mailbox sockets do not speed up the sync sockets.
        let drains: Vec<_> = self
            .shared
            .registries()
            .map(|sockets| sockets.close_admitted_gradually(period))
            .collect();
        join_all(drains).await;
    }

    /// Shuts down gracefully (04 §7.4). `/health` and upgrades on new connections get `503`, and
    /// all remaining sockets close at once with `1001`, after their queued output.
    ///
    /// Accepted handshakes have [`Timeouts::grace`](crate::Timeouts::grace) to finish. Connections
    /// that remain after [`Timeouts::drain`](crate::Timeouts::drain), which includes the time spent
    /// in [`Self::drain`], are aborted. Link sessions end last.
    pub async fn shutdown(self) {
        let deadline = self.begin_shutdown();
        self.shared
            .registries()
            .for_each(|sockets| sockets.close_admitted());
        self.connections.close();
        if timeout_at(deadline, self.connections.wait()).await.is_err() {
            self.shared.enter(Phase::Stopped);
            self.connections.wait().await;
        }

        self.shared.router.end_sessions().await;
    }

    /// Refuses new sockets from now on. Returns the deadline that the first call set.
    fn begin_shutdown(&self) -> Instant {
        self.shared.enter(Phase::Draining);
        *self
            .stop_deadline
            .get_or_init(|| Instant::now() + self.shared.timeouts.drain)
    }

    /// Whether a listener or background task has died.
    pub fn has_failed(&self) -> bool {
        self.tasks.iter().any(AbortOnDropHandle::is_finished)
            || self.sampler.as_ref().is_none_or(Sampler::has_failed)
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

fn start_sampler(shared: &Shared) -> Option<Sampler> {
    let memory = Arc::clone(&shared.sockets.memory);
    // The other half is for what arrives between two samples, and what the estimates miss.
    let spare = move || memory.spare_bytes() / 2;
    Sampler::start(Arc::clone(&shared.kernel_buffers), spare)
        .inspect_err(
            |error| tracing::error!(%error, "cannot start the thread that limits socket buffers"),
        )
        .ok()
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
        let io = shared.kernel_buffers.meter(io, AddressKey::of(from.ip()));
        let accepted = Accepted {
            from,
            buffers: io.buffers(),
            predates_shutdown: shared.phase() == Phase::Serving,
        };
        match tls.clone() {
            None => connections.spawn(serve(Box::new(io), accepted, permit, shared, router)),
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
async fn serve(
    io: Stream,
    accepted: Accepted,
    permit: Arc<HttpPermit>,
    shared: Arc<Shared>,
    router: Router,
) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::SingleWorker;
    use minca_record::signing::SigningKey;

    #[tokio::test(start_paused = true)]
    async fn a_drain_and_the_shutdown_after_it_share_the_drain_timeout() {
        let mut config = FrontConfig::default();
        config.timeouts.drain = Duration::from_secs(4);
        let (link, _worker) = link::pair();
        let handle = Front::start(
            Vec::new(),
            config,
            HostIdentity::new(SigningKey::from_scalar(&[1; 32]).unwrap()),
            Arc::new(SingleWorker::new(link)),
            FrontMetrics::register(&instrumentation::Registry::new()).unwrap(),
        );
        let mut permits = Vec::new();
        for host in 0..600_u32 {
            let address = AddressKey::of(std::net::Ipv4Addr::from(0x0a00_0000 + host).into());
            let permit = handle.shared.sockets.try_acquire(address, Instant::now());
            let permit = permit.unwrap();
            permit.inbox.open();
            permits.push(permit);
        }
        // This connection ends only when it is aborted.
        let shared = Arc::clone(&handle.shared);
        handle
            .connections
            .spawn(async move { shared.reached(Phase::Stopped).await });

        let started = Instant::now();
        handle.drain().await;
        assert_eq!(started.elapsed(), Duration::from_millis(2_900));
        for permit in &permits {
            assert!(permit.inbox.close_command().is_some());
        }
        handle.shutdown().await;
        assert_eq!(started.elapsed(), Duration::from_secs(4));
    }
}
