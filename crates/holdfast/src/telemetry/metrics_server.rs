//! HTTP servers for the operator's ports: metrics and health probes (08 §21), and the admin API.

use std::collections::VecDeque;
use std::future::{self, Future, IntoFuture};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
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
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt;

/// How long in-flight requests may delay shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Open connections on the metrics port. One more evicts the oldest, so idle connections can
/// neither exhaust descriptors nor lock a probe out.
const MAX_CONNECTIONS: usize = 24;
const EVICTION_GRACE: Duration = Duration::from_millis(2);

/// A human-readable reason why the host is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotReady(pub String);

/// Reports whether the host can accept traffic. It runs on a runtime thread for every probe, so it
/// must return cached state and never block.
pub type ReadyCheck = Arc<dyn Fn() -> Result<(), NotReady> + Send + Sync>;

/// Routes that are installed after their port starts serving. Until then, every request gets 503.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeferredRoutes(Arc<OnceLock<Router>>);

impl DeferredRoutes {
    /// Installs the routes.
    pub(crate) fn set(&self, routes: Router) {
        // Only the first call has an effect.
        let _ = self.0.set(routes);
    }

    pub(crate) fn router(&self) -> Router {
        let routes = Arc::clone(&self.0);
        Router::new().fallback(async move |request: Request| match routes.get() {
            Some(routes) => routes.clone().oneshot(request).await.into_response(),
            None => (StatusCode::SERVICE_UNAVAILABLE, "the host is starting\n").into_response(),
        })
    }
}

/// Serves `routes` until `stop` completes, then gives in-flight requests up to [`SHUTDOWN_GRACE`]
/// to finish.
///
/// # Errors
/// The listener failed.
pub(crate) async fn serve_until(
    listener: TcpListener,
    routes: Router,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let (stopping, stopped) = oneshot::channel();
    let serving = axum::serve(front::tcp(listener), routes).with_graceful_shutdown(async move {
        stop.await;
        let _ = stopping.send(());
    });
    let grace_expired = async {
        match stopped.await {
            Ok(()) => sleep(SHUTDOWN_GRACE).await,
            // The server exited without a stop signal.
            Err(_) => future::pending().await,
        }
    };
    tokio::select! {
        result = serving.into_future() => result,
        () = grace_expired => Ok(()),
    }
}

/// Serves `/metrics` (Prometheus text format), `/live` (always 200) and `/ready` (200, or 503 with
/// the reason).
#[derive(Debug)]
pub struct MetricsServer {
    listener: TcpListener,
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
        })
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
            .with_state(ServerState { registry, ready });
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
                // In a burst, even the oldest may not have been answered yet.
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
        Ok(text) => ([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response(),
        Err(error) => {
            tracing::error!(%error, "the metrics can't be written as text");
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
