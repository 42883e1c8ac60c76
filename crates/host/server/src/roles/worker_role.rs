//! The worker role: shards, the leader's jobs and the link port.

use std::net::SocketAddr;
use std::sync::Arc;

use control_plane::billing::SubscriptionService;
use control_plane::jobs::LeaderJobs;
use instrumentation::gauge_value;
use link::Multiplexer;
use store::Holder;
use tokio_util::task::AbortOnDropHandle;
use worker::{Stores, Worker, WorkerConfig, WorkerMetrics};

use super::HostError;
use super::services::Services;
use super::totals::{TotalsJob, TotalsMetrics};
use super::transport::{LinkKind, LinkPort, LinkServer, LocalLink};
use crate::admin_access::local_address;
use crate::certificate::LinkCredentials;
use crate::config::Config;
use crate::telemetry::host_name;
use crate::telemetry::metrics_server::{NotReady, ReadyCheck};

pub(super) struct WorkerRole {
    worker: Arc<Worker>,
    /// `None` while the database is unverified, because these jobs delete, charge and send mail.
    leader_jobs: Option<LeaderJobs>,
    subscriptions: Arc<SubscriptionService>,
    multiplexer: Multiplexer,
    link: Option<LinkServer>,
    _totals: AbortOnDropHandle<()>,
}

impl WorkerRole {
    pub(super) async fn start(
        config: &Config,
        id: Holder,
        services: &Services,
        port: Option<LinkPort>,
        credentials: &LinkCredentials,
        (metrics, totals): (WorkerMetrics, TotalsMetrics),
    ) -> Result<WorkerRole, HostError> {
        let limits = config.link_limits();
        metrics
            .connections_limit
            .set(gauge_value(limits.connections));
        let (multiplexer, end) = Multiplexer::with_limits(limits);

        let link = port.map(|port| port.serve(id, credentials.clone(), multiplexer.clone()));
        if let Some(link) = &link {
            link.check_address(id, &credentials.current()).await?;
        }

        let config = WorkerConfig {
            name: host_name(),
            link_address: link.as_ref().map(|link| link.addresses().1.to_owned()),
            ..config.worker()
        };
        let stores = Stores {
            spaces: Arc::clone(services.database.store()),
            hosting: services.policy.clone().map(|policy| worker::Hosting {
                store: Arc::clone(services.database.store()),
                policy,
                secret: Arc::clone(&services.secret),
            }),
        };

        let did = services.key.did();
        let bucket = services.bucket.clone();
        let job_metrics = metrics.jobs.clone();
        let scrubs = metrics.scrubs.clone();
        let scrub_interval = config.scrub_interval;
        let worker = Arc::new(Worker::start(config, did, id, stores, bucket, end, metrics).await?);

        let reported = Arc::downgrade(&worker);
        services.membership.health().send_modify(|health| {
            health.database_fault = Some(Arc::new(move || reported.upgrade()?.database_fault()));
            let jobs = job_metrics.clone();
            health.deletion_failure = Some(Arc::new(move || worker::deletion_failure(&jobs)));
            health.drain_suspension = Some(worker.drain_suspension());
        });

        let totals = TotalsJob {
            store: Arc::clone(services.database.store()),
            policy: services.policy.clone(),
            metrics: totals,
        };
        let totals = tokio::spawn(totals.run(worker.leadership(), job_metrics.clone()));

        let owner = Arc::downgrade(&worker);
        let leases = move || {
            owner
                .upgrade()
                .map(|owner| owner.valid_leases())
                .unwrap_or_default()
        };
        let service = Arc::unwrap_or_clone(services.records());
        let service = service.with_shard_leases(leases).with_scrub_counter(scrubs);
        let subscriptions = Arc::new(service.with_scrub_interval(scrub_interval));
        let start = match services.subscriptions {
            Some(_) => LeaderJobs::start,
            None => LeaderJobs::start_without_hosting,
        };
        let leader_jobs = (!services.database.store().detector().is_unverified())
            .then(|| start(Arc::clone(&subscriptions), worker.leadership(), job_metrics));

        Ok(WorkerRole {
            worker,
            leader_jobs,
            subscriptions,
            multiplexer,
            link,
            _totals: AbortOnDropHandle::new(totals),
        })
    }

    pub(super) fn worker(&self) -> &Worker {
        &self.worker
    }

    pub(super) fn link_addresses(&self) -> Option<(SocketAddr, &str)> {
        self.link.as_ref().map(LinkServer::addresses)
    }

    pub(super) fn local_link(&self, kind: LinkKind) -> LocalLink {
        match (kind, self.link_addresses()) {
            (LinkKind::Grpc, Some((bound, _))) => LocalLink::Grpc(local_address(bound).to_string()),
            _ => LocalLink::Channel(self.multiplexer.clone()),
        }
    }

    /// A process that `has_front` can serve devices through other workers, and its front-end
    /// decides.
    pub(super) fn readiness(&self, has_front: bool) -> ReadyCheck {
        let check = if has_front {
            Worker::database_readiness
        } else {
            Worker::readiness
        };
        let worker = Arc::clone(&self.worker);
        Arc::new(move || check(&worker).map_err(NotReady))
    }

    pub(super) fn has_failed(&self) -> bool {
        self.worker.has_failed() || self.link.as_ref().is_some_and(LinkServer::has_failed)
    }

    /// Stops the worker while the link is up. See [`Worker::stop`].
    pub(super) async fn hand_over(&self) -> bool {
        if let Some(jobs) = &self.leader_jobs {
            jobs.stop().await;
        }
        self.worker.stop().await && self.subscriptions.backups().flush_if_last().await
    }

    /// Delivers the final acknowledgements to the front-ends, then closes the port.
    pub(super) async fn close_link(self) {
        if let Some(link) = self.link {
            link.stop().await;
        }
    }
}
