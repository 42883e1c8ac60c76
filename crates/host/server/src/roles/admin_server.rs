//! The HTTP server of the admin port, which is bound before the admin API exists.

use std::future::{self, IntoFuture};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admin::LocalAddress;
use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::serve::{Listener, ListenerExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tower::ServiceExt;

/// How long in-flight requests may delay shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Routes that are installed after their port starts serving. Until then, every request gets 503.
#[derive(Clone, Debug, Default)]
pub(super) struct DeferredRoutes(Arc<OnceLock<Router>>);

impl DeferredRoutes {
    /// Installs the routes.
    pub(super) fn set(&self, routes: Router) {
        // Only the first call has an effect.
        let _ = self.0.set(routes);
    }

    pub(super) fn router(&self) -> Router {
        let routes = Arc::clone(&self.0);
        Router::new().fallback(async move |request: Request| match routes.get() {
            Some(routes) => routes.clone().oneshot(request).await.into_response(),
            None => (StatusCode::SERVICE_UNAVAILABLE, "the host is starting\n").into_response(),
        })
    }
}

/// Reports the server's end of each connection instead of the client's.
struct LocalAddressListener<L>(L);

impl<L: Listener<Io = TcpStream, Addr = SocketAddr>> Listener for LocalAddressListener<L> {
    type Io = TcpStream;
    type Addr = LocalAddress;

    async fn accept(&mut self) -> (TcpStream, LocalAddress) {
        let (stream, _) = self.0.accept().await;
        // A listener on `[::]` reports an IPv4 address in its mapped form.
        let unmap = |local: SocketAddr| SocketAddr::new(local.ip().to_canonical(), local.port());
        let local = LocalAddress(stream.local_addr().ok().map(unmap));
        (stream, local)
    }

    fn local_addr(&self) -> io::Result<LocalAddress> {
        Ok(LocalAddress(Some(self.0.local_addr()?)))
    }
}

/// Serves `routes` until `stop` completes, then gives in-flight requests up to [`SHUTDOWN_GRACE`]
/// to finish.
pub(super) async fn serve_until(
    listener: TcpListener,
    routes: Router,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let (stopping, stopped) = oneshot::channel();
    // axum passes a custom address type to handlers only through `tap_io`.
    let listener = LocalAddressListener(front::tcp(listener)).tap_io(|_| {});
    let routes = routes.into_make_service_with_connect_info::<LocalAddress>();
    let serving = axum::serve(listener, routes).with_graceful_shutdown(async move {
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
