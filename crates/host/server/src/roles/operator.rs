//! The ports that every role serves: metrics with health probes, and the admin API.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::HeaderMap;
use axum::routing::get;
use axum::{Extension, Json, Router};
use instrumentation::Registry;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::admin_server::{DeferredRoutes, serve_until};
use super::{HostError, listen};
use crate::config::Config;
use crate::status::{STATUS_PATH, Serving, StatusMonitor};
use crate::telemetry::metrics_server::{Caller, MetricsServer};

pub(super) struct OperatorPorts {
    registry: Registry,
    admin_routes: DeferredRoutes,
    metrics: Arc<MetricsPort>,
    admin: Server,
}

/// The metrics port. It outlives start-up attempts and restarts, so that liveness probes are always
/// answered.
pub(super) struct MetricsPort {
    registry: watch::Sender<Registry>,
    status: StatusMonitor,
    server: Server,
}

struct Server {
    address: SocketAddr,
    shutdown: CancellationToken,
    task: AbortOnDropHandle<()>,
}

impl Server {
    fn spawn<F>(address: SocketAddr, serve: impl FnOnce(CancellationToken) -> F) -> Server
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let shutdown = CancellationToken::new();
        let serving = serve(shutdown.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the metrics or admin listener failed");
            }
        }));
        Server {
            address,
            shutdown,
            task,
        }
    }
}

impl Drop for Server {
    /// Also closes keep-alive connections, which have tasks of their own.
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl MetricsPort {
    pub(super) async fn bind(
        config: &Config,
        status: StatusMonitor,
    ) -> Result<Arc<MetricsPort>, HostError> {
        let failed = |source| HostError::Listen {
            address: config.metrics_listen,
            source,
        };
        let metrics = MetricsServer::bind(config.metrics_listen)
            .await
            .map_err(failed)?;
        let (registry, exported) = watch::channel(Registry::new());
        let monitor = status.clone();
        let check = Arc::new(move || monitor.readiness());
        let monitor = status.clone();
        let show_status = async move |Extension(caller): Extension<Caller>, headers: HeaderMap| {
            let status = monitor.check().await;
            if caller.is_local(&headers) {
                Json(status)
            } else {
                Json(status.without_identity())
            }
        };
        let metrics = metrics.with_routes(Router::new().route(STATUS_PATH, get(show_status)));
        let server = Server::spawn(metrics.local_address().map_err(failed)?, |shutdown| {
            metrics.serve(exported, check, shutdown.cancelled_owned())
        });
        Ok(Arc::new(MetricsPort {
            registry,
            status,
            server,
        }))
    }

    pub(super) fn status(&self) -> &StatusMonitor {
        &self.status
    }
}

impl OperatorPorts {
    /// Binds the ports. `/ready` and the admin API answer 503 until [`OperatorPorts::set_started`].
    pub(super) fn bind(
        config: &Config,
        metrics: Arc<MetricsPort>,
    ) -> Result<OperatorPorts, HostError> {
        let (admin, admin_address) = listen(config.admin_listen)?;
        let registry = Registry::new();
        let admin_routes = DeferredRoutes::default();
        metrics.registry.send_replace(registry.clone());
        metrics.status.set_unready("opening the database");
        Ok(OperatorPorts {
            metrics,
            admin: Server::spawn(admin_address, |shutdown| {
                serve_until(admin, admin_routes.router(), shutdown.cancelled_owned())
            }),
            registry,
            admin_routes,
        })
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.registry
    }

    pub(super) fn metrics_address(&self) -> SocketAddr {
        self.metrics.server.address
    }

    pub(super) fn metrics_port(&self) -> Arc<MetricsPort> {
        Arc::clone(&self.metrics)
    }

    pub(super) fn admin_address(&self) -> SocketAddr {
        self.admin.address
    }

    pub(super) fn status(&self) -> &StatusMonitor {
        self.metrics.status()
    }

    pub(super) fn set_unready(&self, cause: &str) {
        self.status().set_unready(cause);
    }

    /// `bound` is the configuration with the addresses that were actually bound.
    pub(super) fn set_started(&self, admin_routes: Router, bound: &Config, serving: Serving) {
        self.admin_routes.set(admin_routes);
        self.status().set_serving(bound, serving);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.metrics.server.task.is_finished() || self.admin.task.is_finished()
    }

    /// Fails readiness and accepts no more admin requests. Metrics and `/live` stay up.
    pub(super) fn begin_shutdown(&self) {
        self.set_unready("shutting down");
        self.admin.shutdown.cancel();
    }

    /// Closes the admin port, and the metrics port unless a restart holds it.
    pub(super) async fn stop(self) {
        let metrics = Arc::into_inner(self.metrics).map(|port| port.server);
        for mut server in std::iter::once(self.admin).chain(metrics) {
            server.shutdown.cancel();
            if let Err(error) = (&mut server.task).await {
                tracing::error!(%error, "the metrics or admin task failed");
            }
        }
    }
}
