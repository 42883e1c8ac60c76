//! One process of a host: starts the components of its role, and stops them in order.

mod address_check;
mod admin_server;
mod bucket_access;
mod error;
mod front_role;
mod health;
mod membership;
mod metrics;
mod operator;
mod process;
mod reload;
mod repair_worker;
mod rollback;
mod services;
mod shard_directory;
mod symptoms;
mod totals;
mod transport;
mod worker_role;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admin::AdminToken;
use backon::{ExponentialBuilder, Retryable};
use front::{FrontConfig, Tls};
use futures::future::BoxFuture;
use minca_record::did::Did;
use process::ProcessState;
use store::{Control, Holder};
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::task::AbortOnDropHandle;
use worker::Worker;

use crate::admin_access::{self, AdminFiles};
use crate::certificate::{CertificateSource, CertificateUpdater, LinkCredentials};
use crate::config::{Config, TlsConfigError};
use crate::status::{Serving, StatusMonitor, public_url};
use crate::storage::StorageError;
use crate::storage::host_key::KeyOrigin;
use front_role::FrontRole;
use metrics::Metrics;
use operator::{MetricsPort, OperatorPorts};
use reload::SecretHashes;
use services::Services;
use transport::{Connector, LinkPort};
use worker_role::WorkerRole;

pub use error::HostError;
pub use repair_worker::RepairWorker;
pub use rollback::Failure;
pub use transport::LinkKind;
pub use transport::{connect_to_worker, link_credentials};

const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// A running process of a host.
pub struct Host {
    address: SocketAddr,
    front: Option<FrontRole>,
    certificate: Option<CertificateUpdater>,
    address_check: Option<AbortOnDropHandle<()>>,
    symptom_watch: AbortOnDropHandle<()>,
    secrets: SecretHashes,
    worker: Option<WorkerRole>,
    operator: OperatorPorts,
    admin_files: Option<AdminFiles>,
    services: Services,
    process: ProcessState,
}

impl Host {
    /// Starts the configured role. On Postgres, waits out an outage of the database, or of a bucket
    /// that the host cannot start without. Never waits for shards.
    pub fn start(config: &Config, link: LinkKind) -> BoxFuture<'_, Result<Host, HostError>> {
        Host::start_monitored(config, link, StatusMonitor::new(config))
    }

    /// Like [`Host::start`], and keeps `status` current during the start and all restarts.
    pub fn start_monitored(
        config: &Config,
        link: LinkKind,
        status: StatusMonitor,
    ) -> BoxFuture<'_, Result<Host, HostError>> {
        Box::pin(async move {
            check_settings(config)?;
            let should_retry = |error: &HostError| config.uses_postgres() && error.is_outage();
            // Bind this port first, so that health probes are answered however long start-up takes.
            let port = MetricsPort::bind(config, status).await?;
            Host::start_with_retry(config, ProcessState::new(link)?, port, should_retry).await
        })
    }

    /// Stops the host and starts it again on the same addresses, retrying until that succeeds.
    async fn restart_as(self, config: &Config, process: ProcessState) -> Result<Host, HostError> {
        let mut config = config.clone();
        config.listen = self.address;
        let port = self.operator.metrics_port();
        config.admin_listen = self.admin_address();
        if let Some((bound, _)) = self.link_addresses() {
            config.link.listen = bound;
        }
        self.stop().await;
        let should_retry =
            |error: &HostError| !matches!(error, HostError::Storage(StorageError::HostKey(_)));
        Host::start_with_retry(&config, process, port, should_retry).await
    }

    async fn start_with_retry(
        config: &Config,
        process: ProcessState,
        port: Arc<MetricsPort>,
        should_retry: impl Fn(&HostError) -> bool,
    ) -> Result<Host, HostError> {
        let backoff = ExponentialBuilder::new()
            .with_jitter()
            .with_max_delay(MAX_RETRY_DELAY)
            .without_max_times();
        (|| Box::pin(Host::start_once(config, process.clone(), Arc::clone(&port))))
            .retry(backoff)
            .when(should_retry)
            .notify(|error, _| {
                tracing::error!(%error, "start-up failed and will be retried");
                if error.is_database_outage() {
                    process.storage_gauges().set_database(false);
                } else if error.is_bucket_outage() {
                    process.storage_gauges().set_bucket(false);
                }
                port.status()
                    .set_retrying(&format!("retrying the start-up: {error}"));
            })
            .await
    }

    async fn start_once(
        config: &Config,
        process: ProcessState,
        port: Arc<MetricsPort>,
    ) -> Result<Host, HostError> {
        let operator = OperatorPorts::bind(config, port)?;
        let secrets = SecretHashes::read(config);
        let tls = load_tls(config)?;
        let api = config.hosting.api();
        let payments = config.payments()?;
        let chain = config.chain()?;
        let registry = operator.registry();
        let metrics = Metrics::register(registry, &process, config.role, config.uses_postgres())?;
        let database = services::open_database(config, &operator, &metrics).await?;
        // Bind before the host key is created, so that a port conflict does not leave a new key
        // behind.
        let (public, address) = match &metrics.front {
            Some(front) => {
                let metrics = (front.connections.clone(), front.unreachable_shards.clone());
                let (listener, address) = listen(config.listen)?;
                (Some((listener, metrics)), address)
            }
            None => (None, config.listen),
        };
        let link_port = LinkPort::bind(config, process.link())?;

        operator.set_unready("waiting for the bucket");
        let smtp = config.smtp()?;
        let store = Arc::clone(database.store());
        let services = Box::pin(Services::start(
            config, &process, database, smtp, payments, chain, &metrics,
        ));
        let recovering = &metrics.host.recovering;
        let services = tokio::select! {
            biased;
            services = services => services,
            never = rollback::report_recovery(store, &operator, recovering) => match never {},
        }?;
        recovering.set(0);
        let token = admin_access::token(config)?;
        let admin_files = AdminFiles::write(
            config,
            &token,
            operator.admin_address(),
            operator.metrics_address(),
        )?;
        let expiry = metrics.host.certificate_expiry.clone();
        let credentials = LinkCredentials::start(link_credentials(config)?, &config.link, &expiry);
        let front = FrontConfig {
            tls: tls.as_ref().map(|(_, tls)| tls.clone()),
            mailbox: FrontRole::mailbox(config, &services)?,
            symptoms: operator.status().symptoms(),
            ..config.front()
        };

        // This must be the last fallible step, because a later failure would abandon the worker's
        // leases.
        let worker = match metrics.worker {
            Some(metrics) => {
                operator.set_unready("registering the worker");
                let id = process.holder();
                Some(
                    WorkerRole::start(config, id, &services, link_port, &credentials, metrics)
                        .await?,
                )
            }
            None => None,
        };
        let front = match public {
            Some((listener, metrics)) => {
                let local = worker
                    .as_ref()
                    .map(|worker| worker.local_link(process.link()));
                let connector = Connector::new(credentials, process.holder(), local);
                Some(
                    FrontRole::start(config, &api, &services, listener, front, connector, metrics)
                        .await,
                )
            }
            None => None,
        };
        let served_tls = tls.as_ref().map(|(_, tls)| tls.clone());
        let certificate = tls.map(|(source, tls)| CertificateUpdater::start(source, tls, &expiry));
        let checks = [
            worker
                .as_ref()
                .map(|worker| worker.readiness(front.is_some())),
            front.as_ref().map(FrontRole::readiness),
        ];
        let serving = Serving {
            did: services.key.did(),
            readiness: Arc::new(move || checks.iter().flatten().try_for_each(|check| check())),
            tls: served_tls,
            store: Arc::clone(services.database.store()),
        };
        let mut bound = config.clone();
        bound.listen = address;
        bound.metrics_listen = operator.metrics_address();
        bound.admin_listen = operator.admin_address();
        let admin_routes =
            services.admin_routes(config, AdminToken::new(&token), operator.status().clone());
        operator.set_started(admin_routes, &bound, serving);
        let address_check = metrics.front.zip(public_url(config));
        let address_check = address_check.map(|(front, url)| {
            let gauges = front.public_address;
            gauges.spawn_checks(url, services.key.did(), operator.status().clone())
        });
        tracing::debug!("host started");
        Ok(Host {
            address,
            front,
            certificate,
            address_check,
            symptom_watch: metrics.symptoms.spawn(config, operator.status().symptoms()),
            secrets,
            worker,
            operator,
            admin_files,
            services,
            process,
        })
    }

    /// The host's DID, which devices pin.
    pub fn did(&self) -> Did {
        self.services.key.did()
    }

    /// The id under which this process's worker registers.
    pub fn id(&self) -> Holder {
        self.process.holder()
    }

    /// Whether this start created the host key.
    pub fn is_new(&self) -> bool {
        self.services.key_origin == KeyOrigin::Created
    }

    /// Whether this process accepts devices.
    pub fn has_front(&self) -> bool {
        self.front.is_some()
    }

    /// The address for devices. It is bound only if [`Host::has_front`].
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address of metrics and health probes.
    pub fn metrics_address(&self) -> SocketAddr {
        self.operator.metrics_address()
    }

    /// The address of the admin API.
    pub fn admin_address(&self) -> SocketAddr {
        self.operator.admin_address()
    }

    /// The bound and the advertised address of the link port, if there is one.
    pub fn link_addresses(&self) -> Option<(SocketAddr, &str)> {
        self.worker.as_ref()?.link_addresses()
    }

    /// Operator actions. They take effect on every worker of the host.
    pub fn control(&self) -> &Control {
        &self.services.control
    }

    fn worker(&self) -> Option<&Worker> {
        self.worker.as_ref().map(WorkerRole::worker)
    }

    /// The reason why the process must stop, if there is one.
    pub fn fatal_error(&self) -> Option<&'static str> {
        let has_failed = self.operator.has_failed()
            || self.services.membership.has_failed()
            || self.front.as_ref().is_some_and(FrontRole::has_failed)
            || self.worker.as_ref().is_some_and(WorkerRole::has_failed);
        has_failed
            .then_some("a listener, router, batcher or lease task died; see the preceding error")
    }

    /// Fails readiness and closes a front-end's sockets gradually, before the process exits. Call
    /// [`Host::stop`] afterwards, or cancel the drain and call it earlier.
    ///
    /// Does nothing in a process that has a worker. Such a process is usually the only server, so
    /// its devices cannot reconnect until it has restarted.
    pub async fn drain(&self) {
        if let (Some(front), None) = (&self.front, &self.worker) {
            tracing::info!("closing sockets gradually; a second signal closes the rest at once");
            // The admin port stays open, because `fatal_error` would report its exit as a failure.
            self.operator.set_unready("shutting down");
            front.drain().await;
        }
    }

    /// Fails readiness, hands the shards over, then closes sockets and ports. Returns whether all
    /// committed data is in the bucket or was left to another worker.
    pub fn stop(mut self) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            tracing::debug!("host stopping");
            self.operator.begin_shutdown();
            if let (Some(front), Some(_)) = (&self.front, &self.worker) {
                // A hosting write accepted from now on might miss the last backup.
                front.announce_shutdown();
            }
            drop((self.admin_files, self.certificate, self.address_check));
            drop(self.symptom_watch);
            // After a rollback, the worker's answers may be wrong.
            let is_stale = self.services.database.store().detector().has_tripped()
                || self.services.guard.is_lost();
            if let Some(front) = self.front.take_if(|_| is_stale) {
                front.stop().await;
            }
            if let (Some(front), Some(_)) = (&self.front, &self.worker) {
                front.wait_for_held_writes().await;
            }
            let is_complete = match &self.worker {
                Some(worker) => worker.hand_over().await,
                None => true,
            };
            if let Some(front) = self.front {
                front.stop().await;
            }
            if let Some(worker) = self.worker {
                worker.close_link().await;
            }
            self.operator.stop().await;
            self.services.stop().await;
            is_complete
        })
    }
}

/// Checks the settings against each other, and reads the files that they name. The settings of the
/// database and the bucket are checked when those are opened.
///
/// # Errors
/// A host would refuse to start with these settings.
pub fn check_settings(config: &Config) -> Result<(), HostError> {
    config.check_cluster()?;
    config.hosting()?;
    config.payments()?;
    config.chain()?;
    config.smtp()?;
    config.turn()?;
    load_tls(config)?;
    if config.admin_token_file.is_some() {
        admin_access::token(config)?;
    }
    let addresses = config.listen_addresses();
    for (index, &first) in addresses.iter().enumerate() {
        let overlaps = |other: &SocketAddr| {
            let is_wildcard = first.ip().is_unspecified() || other.ip().is_unspecified();
            other.port() == first.port() && (is_wildcard || other.ip() == first.ip())
        };
        if first.port() != 0 && addresses[..index].iter().any(overlaps) {
            return Err(HostError::SharedPort(first.port()));
        }
    }
    Ok(())
}

fn load_tls(config: &Config) -> Result<Option<(CertificateSource, Tls)>, TlsConfigError> {
    let Some(source) = config.certificate_source()? else {
        return Ok(None);
    };
    let tls = Tls::new(source.read()?)?;
    Ok(Some((source, tls)))
}

/// Binds `address` and returns the bound address too.
pub fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), HostError> {
    let failed = |source| HostError::Listen { address, source };
    let listener = bind(address).map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    // The kernel caps this at `somaxconn`. The default of 128 overflows when devices reconnect at
    // once, and each dropped SYN costs a second or more.
    socket.listen(u16::MAX.into())
}
