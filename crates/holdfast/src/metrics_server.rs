//! Metrics and health on a port of their own, which only the operator reaches (08 §21).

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

/// How long requests under way may take to finish once the port is to stop: what the
/// bucket still lacks is written only after that.
const LAST_REQUESTS: Duration = Duration::from_secs(5);

/// Open connections on the metrics port. One more evicts the oldest, so idle connections can
/// neither exhaust descriptors nor lock a probe out.
const MAX_CONNECTIONS: usize = 24;
const EVICTION_GRACE: Duration = Duration::from_millis(2);

/// What the host still waits for, in words for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotReady(pub String);

/// Says whether the host can take traffic. Called for every request, on a thread
/// that serves sockets: it must not block, so it tells what others found out.
pub type ReadyCheck = Arc<dyn Fn() -> Result<(), NotReady> + Send + Sync>;

/// Routes that come to be once the host has started, while the port is served before: until then
/// they are answered 503.
#[derive(Clone, Debug, Default)]
pub(crate) struct LateRoutes(Arc<OnceLock<Router>>);

impl LateRoutes {
    /// Installs the routes.
    pub(crate) fn set(&self, routes: Router) {
        // Once there, they stay.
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

/// Serves routes until `stop` comes to an end. Requests under way are finished then, but none holds the
/// stop up for more than a few seconds.
///
/// # Errors
/// The port's.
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
    let out_of_patience = async {
        match stopped.await {
            Ok(()) => sleep(LAST_REQUESTS).await,
            // It ended of itself.
            Err(_) => future::pending().await,
        }
    };
    tokio::select! {
        served = serving.into_future() => served,
        () = out_of_patience => Ok(()),
    }
}

/// Answers `/metrics` (Prometheus' text format), `/live` (200 as long as the
/// process answers at all) and `/ready` (200, or 503 and what it waits for).
#[derive(Debug)]
pub struct MetricsServer {
    listener: TcpListener,
}

#[derive(Clone)]
struct Served {
    registry: watch::Receiver<Registry>,
    ready: ReadyCheck,
}

impl MetricsServer {
    /// Takes the port.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::bind(address).await?,
        })
    }

    /// The address it listens on, with the port that was taken where 0 was asked for.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop` comes to an end.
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
            .with_state(Served { registry, ready });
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

async fn metrics(State(served): State<Served>) -> Response {
    match TextEncoder::new().encode_to_string(&served.registry.borrow().gather()) {
        Ok(text) => ([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response(),
        Err(error) => {
            tracing::error!(%error, "the metrics can't be written as text");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

async fn readiness(State(served): State<Served>) -> Response {
    match (served.ready)() {
        Ok(()) => "ready\n".into_response(),
        Err(NotReady(why)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}
