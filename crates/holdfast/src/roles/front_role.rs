//! The front-end role: the public port, routed by the shard directory.

use std::sync::Arc;

use api::web::{Site, public_routes};
use axum::Router;
use front::{Front, FrontConfig, FrontHandle, FrontMetrics, HostIdentity, Tls};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::directory::ShardDirectory;
use super::services::Services;
use super::transport::Connector;
use crate::config::Config;
use crate::telemetry::metrics_server::ReadyCheck;

pub(super) struct FrontRole {
    front: FrontHandle,
    directory: Arc<ShardDirectory>,
    refresher: AbortOnDropHandle<()>,
}

impl FrontRole {
    pub(super) async fn start(
        config: &Config,
        api: &api::hosting::Settings,
        services: &Services,
        listener: TcpListener,
        tls: Option<Tls>,
        connector: Connector,
        metrics: FrontMetrics,
    ) -> FrontRole {
        let store = Arc::clone(services.database.store());
        let lease = config.lease_ttl;
        let (directory, refresher) = ShardDirectory::start(store, connector, lease).await;
        let extra_routes = services.subscriptions.clone().map(|service| {
            let routes = api::hosting::routes(service, services.key.clone(), api);
            match config.hosting.is_free_for_all() {
                true => api::hosting::local_only(routes),
                false => routes,
            }
        });
        let pages = services.policy.clone().map(|policy| {
            public_routes(Site {
                settings: api.clone(),
                policy,
                has_checkout: api.payments.is_some(),
                has_tls: tls.is_some(),
            })
        });
        let front = Front::start(
            vec![front::tcp(listener)],
            FrontConfig {
                extra_routes: extra_routes.into_iter().chain(pages).reduce(Router::merge),
                tls,
                suspended: services.addresses.front(),
                ..config.front()
            },
            HostIdentity::new(services.key.clone()),
            Arc::clone(&directory) as _,
            metrics,
        );
        FrontRole {
            front,
            directory,
            refresher,
        }
    }

    /// The readiness check. It ignores workers, because handshakes wait for an owner.
    pub(super) fn readiness(&self) -> ReadyCheck {
        let directory = Arc::clone(&self.directory);
        Arc::new(move || directory.readiness())
    }

    pub(super) fn has_failed(&self) -> bool {
        self.front.has_failed() || self.refresher.is_finished()
    }

    pub(super) fn announce_shutdown(&self) {
        self.front.announce_shutdown();
    }

    pub(super) async fn stop(self) {
        self.front.shutdown().await;
    }
}
