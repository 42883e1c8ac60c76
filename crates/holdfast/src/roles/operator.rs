//! The ports that every role serves: metrics with health probes, and the admin API.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use prometheus::Registry;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{HostError, listen};
use crate::config::Config;
use crate::metrics_server::{LateRoutes, MetricsServer, NotReady, ReadyCheck, serve_until};

pub(super) struct OperatorPorts {
    registry: Registry,
    readiness: watch::Sender<ReadyCheck>,
    admin_routes: LateRoutes,
    metrics: Server,
    admin: Server,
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

impl OperatorPorts {
    /// `/ready` and the admin API answer 503 until [`OperatorPorts::set_started`].
    pub(super) async fn bind(config: &Config) -> Result<OperatorPorts, HostError> {
        let failed = |source| HostError::Listen {
            address: config.metrics_listen,
            source,
        };
        let metrics = MetricsServer::bind(config.metrics_listen)
            .await
            .map_err(failed)?;
        let (admin, admin_address) = listen(config.admin_listen).await?;
        let (registry, admin_routes) = (Registry::new(), LateRoutes::default());
        let (readiness, current) = watch::channel(unready("waiting for the database"));
        let check = Arc::new(move || current.borrow()());
        Ok(OperatorPorts {
            metrics: Server::spawn(metrics.local_address().map_err(failed)?, |shutdown| {
                metrics.serve(registry.clone(), check, shutdown.cancelled_owned())
            }),
            admin: Server::spawn(admin_address, |shutdown| {
                serve_until(admin, admin_routes.router(), shutdown.cancelled_owned())
            }),
            registry,
            readiness,
            admin_routes,
        })
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.registry
    }

    pub(super) fn metrics_address(&self) -> SocketAddr {
        self.metrics.address
    }

    pub(super) fn admin_address(&self) -> SocketAddr {
        self.admin.address
    }

    pub(super) fn set_unready(&self, cause: &str) {
        self.readiness.send_replace(unready(cause));
    }

    pub(super) fn set_started(&self, admin_routes: Router, readiness: ReadyCheck) {
        self.admin_routes.set(admin_routes);
        self.readiness.send_replace(readiness);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.metrics.task.is_finished() || self.admin.task.is_finished()
    }

    /// Fails readiness and accepts no more admin requests. Metrics and `/live` stay up.
    pub(super) fn begin_shutdown(&self) {
        self.set_unready("shutting down");
        self.admin.shutdown.cancel();
    }

    /// Returns once both ports are closed.
    pub(super) async fn stop(self) {
        for mut server in [self.admin, self.metrics] {
            server.shutdown.cancel();
            if let Err(error) = (&mut server.task).await {
                tracing::error!(%error, "the metrics or admin task failed");
            }
        }
    }
}

fn unready(cause: &str) -> ReadyCheck {
    let cause = NotReady(cause.to_owned());
    Arc::new(move || Err(cause.clone()))
}
