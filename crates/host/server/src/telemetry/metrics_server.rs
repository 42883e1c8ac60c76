//! The HTTP server for metrics and health probes (08 §21).

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::Listener;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use instrumentation::Registry;
use prometheus::{TEXT_FORMAT, TextEncoder};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// Open connections on the metrics port. One more evicts the oldest, so idle connections can
/// neither exhaust descriptors nor lock a probe out.
const MAX_CONNECTIONS: usize = 24;
const EVICTION_GRACE: Duration = Duration::from_millis(2);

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
            .with_state(ServerState { registry, ready })
            .merge(self.extra_routes);
        let mut listener = front::tcp(self.listener);
        let mut connections = VecDeque::<AbortOnDropHandle<_>>::new();
        let mut stop = std::pin::pin!(stop);
        loop {
            let (stream, _) = tokio::select! {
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
            let service = TowerToHyperService::new(routes.clone());
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            connections.push_back(AbortOnDropHandle::new(tokio::spawn(connection)));
        }
    }
}

async fn metrics(State(state): State<ServerState>) -> Response {
    match TextEncoder::new().encode_to_string(&state.registry.borrow().gather()) {
        Ok(text) => {
            // Not in the registry, because it is computed now and also covers a failing start-up.
            let is_ready = u8::from((state.ready)().is_ok());
            let text = format!("{text}{READY_HEADER}minca_host_ready {is_ready}\n");
            ([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response()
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
