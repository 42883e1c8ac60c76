//! The HTTP server for metrics and health probes (08 §21).

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::{CONTENT_TYPE, HOST};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::Listener;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use instrumentation::Registry;
use prometheus::{TEXT_FORMAT, TextEncoder};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use tower::Layer;

/// Open connections on the metrics port. One more evicts the oldest, so idle connections can
/// neither exhaust descriptors nor lock a probe out.
const MAX_CONNECTIONS: usize = 24;
const EVICTION_GRACE: Duration = Duration::from_millis(2);

/// The pause between two encodings of the metrics, which bounds the CPU time that scrapes can take.
const ENCODING_PAUSE: Duration = Duration::from_millis(25);

const READY_HEADER: &str = "# HELP minca_host_ready 1 while /ready answers 200.\n\
    # TYPE minca_host_ready gauge\n";

/// A human-readable reason why the host is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotReady(pub String);

/// Reports whether the host can accept traffic. It runs on a runtime thread for every probe, so it
/// must return cached state and never block.
pub type ReadyCheck = Arc<dyn Fn() -> Result<(), NotReady> + Send + Sync>;

/// Serves `/metrics` (Prometheus text format), `/live` (always 200) and `/ready` (200, or 503 with
/// the reason).
#[derive(Debug)]
pub struct MetricsServer {
    listener: TcpListener,
    extra_routes: Router,
}

#[derive(Clone)]
struct ServerState {
    registry: watch::Receiver<Registry>,
    ready: ReadyCheck,
    /// Locked while a request waits for its turn to encode the metrics.
    latest: Arc<Mutex<Option<Exposition>>>,
}

/// The metrics in the text format.
struct Exposition {
    text: Bytes,
    started_at: Instant,
    ended_at: Instant,
}

/// Where a connection comes from. Every request has it as an extension.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    is_same_machine: bool,
}

impl Caller {
    fn new(peer: IpAddr, local: Option<IpAddr>) -> Caller {
        // A connection to another loopback address still comes from 127.0.0.1.
        let is_loopback = local.is_some_and(|local| local.is_loopback());
        Caller {
            is_same_machine: is_loopback || local == Some(peer),
        }
    }

    /// Whether a program on this machine sent the request. A web page can reach a local port too,
    /// but only reads the answer under a DNS name of its own.
    pub(crate) fn is_local(self, headers: &HeaderMap) -> bool {
        let host = headers.get(HOST);
        let authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        self.is_same_machine
            && authority.is_some_and(|authority| {
                let name = authority.host().trim_matches(['[', ']']);
                name == "localhost" || name.parse::<IpAddr>().is_ok()
            })
    }
}

impl MetricsServer {
    /// Binds the port.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::bind(address).await?,
            extra_routes: Router::new(),
        })
    }

    /// Also serves `routes`.
    pub(crate) fn with_routes(mut self, routes: Router) -> Self {
        self.extra_routes = routes;
        self
    }

    /// The bound address, including the port that was assigned if 0 was requested.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop` completes.
    pub async fn serve(
        self,
        registry: watch::Receiver<Registry>,
        ready: ReadyCheck,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let routes = Router::new()
            .route("/metrics", get(metrics))
            .route("/live", get(async || "live\n"))
            .route("/ready", get(readiness))
            .with_state(ServerState {
                registry,
                ready,
                latest: Arc::default(),
            })
            .merge(self.extra_routes);

        let mut listener = front::tcp(self.listener);
        let mut connections = VecDeque::<AbortOnDropHandle<_>>::new();
        let mut stop = std::pin::pin!(stop);
        loop {
            let (stream, peer) = tokio::select! {
                accepted = listener.accept() => accepted,
                () = &mut stop => return Ok(()),
            };

            connections.retain(|task| !task.is_finished());
            if connections.len() >= MAX_CONNECTIONS
                && let Some(mut oldest) = connections.pop_front()
                // In a burst, even the oldest connection may not have been answered yet.
                && timeout(EVICTION_GRACE, &mut oldest).await.is_err()
            {
                oldest.abort();
                let _ = oldest.await;
            }

            let local = stream.local_addr().ok().map(|local| local.ip());
            let caller = Extension(Caller::new(peer.ip(), local));
            let service = TowerToHyperService::new(caller.layer(routes.clone()));
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            connections.push_back(AbortOnDropHandle::new(tokio::spawn(connection)));
        }
    }
}

/// Requests that wait together share one encoding. It starts after they arrived, so it is never
/// stale.
async fn metrics(State(state): State<ServerState>) -> Response {
    let respond = |text: Bytes| ([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response();
    let arrived_at = Instant::now();
    let mut latest = state.latest.lock().await;
    if let Some(latest) = &*latest {
        if latest.started_at > arrived_at {
            return respond(latest.text.clone());
        }
        sleep_until(latest.ended_at + ENCODING_PAUSE).await;
    }

    let started_at = Instant::now();
    match TextEncoder::new().encode_to_string(&state.registry.borrow().gather()) {
        Ok(text) => {
            // Not in the registry, because it is computed now and also covers a failing start-up.
            let is_ready = u8::from((state.ready)().is_ok());
            let text = Bytes::from(format!("{text}{READY_HEADER}minca_host_ready {is_ready}\n"));
            *latest = Some(Exposition {
                text: text.clone(),
                started_at,
                ended_at: Instant::now(),
            });
            respond(text)
        }
        Err(error) => {
            tracing::error!(%error, "cannot encode the metrics");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

async fn readiness(State(state): State<ServerState>) -> Response {
    match (state.ready)() {
        Ok(()) => "ready\n".into_response(),
        Err(NotReady(reason)) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_on_another_machine_is_not_local_whatever_it_claims() {
        let own = IpAddr::from([10, 0, 0, 5]);
        let mut headers = HeaderMap::new();
        headers.insert(HOST, "10.0.0.5:4441".parse().unwrap());
        assert!(Caller::new(own, Some(own)).is_local(&headers));
        assert!(!Caller::new([10, 0, 0, 6].into(), Some(own)).is_local(&headers));
    }
}
