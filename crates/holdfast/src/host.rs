//! A whole host in one process: front-end and worker over a database and a bucket,
//! a channel between them, metrics and the operator's calls on a port of their own.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::hosting::{LeaderJobs, SubscriptionService};
use bucket::{Bucket, BucketError, ProbeError};
use front::{Front, FrontConfig, FrontHandle, FrontMetrics, HostIdentity};
use hosting::policy::Policy;
use jobs::Runner;
use minca_record::did::Did;
use prometheus::Registry;
use store::StoreError;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use worker::{StartError, Stores, Worker, WorkerMetrics};

use crate::admin::{self, AddressList, Admin, AdminToken};
use crate::clock::seconds_since_1970;
use crate::config::{Config, HostingConfigError};
use crate::database::{Database, DatabaseError, wait_for};
use crate::host_key::{self, HostKeyError, Made};
use crate::metrics_server::{LateRoutes, MetricsServer, NotReady, ReadyCheck, serve_until};
use crate::open_bucket::{OpenBucketError, open_bucket};
use crate::ownership::{self, Mismatch};
use crate::private_file;

mod rollback;

pub use rollback::Failure;
use rollback::ProcessState;

/// How front-end and worker of one process are joined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkKind {
    /// A channel: messages go over as they are.
    #[default]
    Channel,
    /// Every message goes through its bytes, as it would between two processes.
    Encoded,
}

/// Why a host did not start. Each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The database can't be used.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The database failed once it was open.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The settings name no bucket, or one that can't be opened.
    #[error("the bucket: {0}")]
    OpenBucket(#[from] OpenBucketError),
    /// The bucket failed.
    #[error("the bucket: {0}")]
    Bucket(#[from] BucketError),
    /// The bucket can't do what a host needs of it.
    #[error("the bucket does not work: {0}")]
    Probe(#[from] ProbeError),
    /// There is no host key to serve with.
    #[error(transparent)]
    HostKey(#[from] HostKeyError),
    /// The settings have subscriptions on terms that no host may have.
    #[error(transparent)]
    Hosting(#[from] HostingConfigError),
    /// The check for a database rollback failed, or the recovery from one.
    #[error("the database could not be reconciled with the bucket: {0:#}")]
    Recovery(anyhow::Error),
    /// The database and the bucket do not belong together.
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    /// The port can't be had.
    #[error("can't listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    /// The operator's token can't be kept.
    #[error("the file {path} can't be written: {source}")]
    Token {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The worker could not start.
    #[error(transparent)]
    Worker(#[from] StartError),
    /// A metric is registered twice.
    #[error("the metrics: {0}")]
    Metrics(#[from] prometheus::Error),
    /// The system gave no random bytes.
    #[error("the system gave no random bytes: {0}")]
    Randomness(#[from] getrandom::Error),
}

/// A running host.
pub struct Host {
    did: Did,
    made: Made,
    listening: SocketAddr,
    metrics_listening: SocketAddr,
    admin_listening: SocketAddr,
    address_file: PathBuf,
    front: FrontHandle,
    worker: Arc<Worker>,
    leader_jobs: Option<LeaderJobs>,
    jobs: Runner,
    database: Database,
    bucket: Bucket,
    process: ProcessState,
    stop_serving: watch::Sender<bool>,
    serving: JoinHandle<()>,
}

impl Host {
    /// Starts a host by its configuration. It serves when this returns.
    ///
    /// # Errors
    /// [`HostError`].
    pub async fn start(config: &Config, link: LinkKind) -> Result<Host, HostError> {
        // A standby spends its life in start-up, and must survive a database failover.
        let should_retry = |error: &HostError| config.uses_postgres() && error.is_store_outage();
        Host::start_with_retry(config, ProcessState::new(link)?, should_retry).await
    }

    async fn start_with(config: &Config, process: ProcessState) -> Result<Host, HostError> {
        let policy = config.hosting()?;
        // First, so that health probes are answered however long the rest takes.
        let metrics_server =
            MetricsServer::bind(config.metrics_listen)
                .await
                .map_err(|source| HostError::Listen {
                    address: config.metrics_listen,
                    source,
                })?;
        let metrics_listening = metrics_server
            .local_address()
            .unwrap_or(config.metrics_listen);
        let (registry, late) = (Registry::new(), Late::default());
        let stop_serving = watch::Sender::new(false);
        late.waiting_for("the database");
        let health =
            metrics_server.serve(registry.clone(), late.readiness(), stopped(&stop_serving));
        let health = tokio::spawn(health);
        let report = |cause: &str| {
            tracing::warn!(cause, "waiting for the database");
            late.waiting_for(&format!("the database: {cause}"));
        };
        let database = wait_for(|| Box::pin(Database::open(config)), Duration::MAX, report).await?;
        late.waiting_for("the bucket");
        let store = Arc::clone(database.store());
        // Before the key: a start that fails for a port makes no host.
        let listener = listen(config.listen).await?;
        let admin_listener = listen(config.admin_listen).await?;
        let bucket = open_bucket(config).await?;
        bucket.probe().await?;
        let (key, made) = ownership::claim(config, &database, &bucket, process.purpose()).await?;
        let did = key.did();
        let addresses = AddressList::start(Arc::clone(database.hosting())).await?;
        let addresses = Arc::new(addresses);
        let token_file = config.data.join(admin::TOKEN_FILE);
        let token = AdminToken::new(random()?);
        private_file::write(&token_file, token.as_str().as_bytes()).map_err(|source| {
            HostError::Token {
                path: token_file,
                source,
            }
        })?;
        let address_of = |address: std::io::Result<SocketAddr>, asked| address.unwrap_or(asked);
        let listening = address_of(listener.local_addr(), config.listen);
        let admin_listening = address_of(admin_listener.local_addr(), config.admin_listen);
        let address_file = config.data.join(admin::ADDRESS_FILE);
        let called = reachable(admin_listening).to_string();
        private_file::write(&address_file, called.as_bytes()).map_err(|source| {
            let path = address_file.clone();
            HostError::Token { path, source }
        })?;

        let front_metrics = FrontMetrics::register(&registry)?;
        let worker_metrics = WorkerMetrics::register(&registry)?;
        process.register(&registry)?;
        let serving = serve_operator(health, admin_listener, &late, &stop_serving);
        let bucket = process.recover(config, &database, bucket).await?;
        let (front_end, worker_end) = match process.link() {
            LinkKind::Channel | LinkKind::Encoded => link::pair(),
        };
        let holder = process.holder();
        let documents = bucket
            .clone()
            .with_deletion_log(worker_metrics.deletions.clone());
        let policy = match policy {
            Some(policy) => Some(Policy {
                charges_since: charges_since(&database, policy.is_free).await?,
                ..policy
            }),
            None => None,
        };
        let job_metrics = worker_metrics.jobs.clone();
        let jobs = Runner::new(job_metrics.clone());
        addresses.spawn_reload(&jobs, &*store);
        let control = store::Control::new(Arc::clone(&store));
        let stores = Stores {
            spaces: store,
            hosting: policy.clone().map(|policy| worker::Hosting {
                store: Arc::clone(database.hosting()),
                policy,
            }),
        };
        late.waiting_for("a database lease");
        let worker = Worker::start(
            config.worker(),
            did,
            holder,
            stores,
            bucket.clone(),
            worker_end,
            worker_metrics,
        )
        .await?;
        let worker = Arc::new(worker);
        let hosting = match policy {
            Some(policy) => Some(Arc::new(SubscriptionService::new(
                Arc::clone(database.store()),
                Arc::clone(database.hosting()),
                documents,
                host_key::bucket_secret_in(&config.host_key_file())?,
                policy,
                seconds_since_1970,
            ))),
            None => None,
        };
        let leader_jobs = hosting
            .clone()
            .map(|service| LeaderJobs::start(service, worker.leadership(), job_metrics));
        let extra_routes = hosting.clone().map(|hosting| {
            let routes = api::hosting::routes(hosting, key.clone(), &config.hosting.api());
            match config.hosting.is_free_for_all() {
                true => api::hosting::local_only(routes),
                false => routes,
            }
        });
        let identity = HostIdentity::of(key);
        let front = Front::start(
            vec![front::tcp(listener)],
            FrontConfig {
                extra_routes,
                suspended: addresses.front(),
                ..config.front()
            },
            identity,
            Arc::new(front::SingleWorker::new(front_end)),
            front_metrics,
        );

        let admin = Admin {
            control: control.clone(),
            hosting: Arc::clone(database.hosting()),
            audit: Arc::clone(database.audit()),
            addresses: Arc::clone(&addresses),
            service: hosting,
            clock: seconds_since_1970,
            store: Arc::clone(database.store()),
        };
        late.admin.come(admin::routes(admin, token));
        let _ = late.worker.set(Arc::clone(&worker));
        tracing::debug!("host started");
        Ok(Host {
            did,
            made,
            listening,
            metrics_listening,
            admin_listening,
            address_file,
            front,
            worker,
            leader_jobs,
            jobs,
            database,
            bucket,
            process,
            stop_serving,
            serving,
        })
    }

    /// The host's DID: what devices pin.
    pub fn did(&self) -> Did {
        self.did
    }

    /// Whether the host key was made at this start.
    pub fn is_new(&self) -> bool {
        self.made == Made::Now
    }

    /// Where devices connect.
    pub fn listening(&self) -> SocketAddr {
        self.listening
    }

    /// Where metrics and health are.
    pub fn metrics_listening(&self) -> SocketAddr {
        self.metrics_listening
    }

    /// Where the operator's calls go.
    pub fn admin_listening(&self) -> SocketAddr {
        self.admin_listening
    }

    /// Commits control changes and waits for them.
    pub fn control(&self) -> store::Control {
        store::Control::new(Arc::clone(self.database.store()))
    }

    /// The worker, for what is asked of it within the process.
    pub fn worker(&self) -> &Worker {
        &self.worker
    }

    /// Why it can't go on and is to be stopped, if so.
    pub fn broken(&self) -> Option<&'static str> {
        if self.front.has_failed() || self.worker.has_failed() || self.serving.is_finished() {
            return Some("a listener, router or committer task died; see the preceding error");
        }
        None
    }

    /// Stops: sockets are closed, open spaces come to rest, the bucket gets what it
    /// lacks, the leases are given back. True when the bucket has everything.
    pub async fn stop(self) -> bool {
        tracing::debug!("host stopping");
        self.front.shutdown().await;
        // Where it stays, nobody answers there.
        let _ = std::fs::remove_file(&self.address_file);
        self.stop_serving.send_replace(true);
        if let Err(error) = self.serving.await {
            tracing::error!(
                panicked = error.is_panic(),
                "the task of the operator's ports failed"
            );
        }
        self.jobs.stop().await;
        if let Some(leader_jobs) = self.leader_jobs {
            leader_jobs.stop().await;
        }
        let flushed = self.worker.stop().await;
        self.database.close().await;
        flushed
    }
}

/// What the operator's ports serve of a host only once that has started.
#[derive(Clone, Default)]
struct Late {
    worker: Arc<OnceLock<Arc<Worker>>>,
    admin: LateRoutes,
    /// The answer of `/ready` until the worker has started.
    status: watch::Sender<String>,
}

impl Late {
    fn waiting_for(&self, dependency: &str) {
        self.status
            .send_replace(format!("waiting for {dependency}"));
    }

    fn readiness(&self) -> ReadyCheck {
        let late = self.clone();
        Arc::new(move || match late.worker.get() {
            Some(worker) => worker.readiness().map_err(NotReady),
            None => Err(NotReady(late.status.borrow().clone())),
        })
    }
}

/// Completes when `stop` is set or dropped.
fn stopped(stop: &watch::Sender<bool>) -> impl Future<Output = ()> + use<> {
    let mut stop = stop.subscribe();
    async move { drop(stop.wait_for(|stop| *stop).await) }
}

/// Serves the admin API until `stop`. The returned task also waits for the `health` server.
fn serve_operator(
    health: JoinHandle<std::io::Result<()>>,
    admin: TcpListener,
    late: &Late,
    stop: &watch::Sender<bool>,
) -> JoinHandle<()> {
    let metrics = async { health.await? };
    let admin = serve_until(admin, late.admin.router(), stopped(stop));
    tokio::spawn(async move {
        if let Err(error) = tokio::try_join!(metrics, admin) {
            tracing::error!(%error, "the metrics or admin listener failed");
        }
    })
}

/// An address a host listens on, as one that can be called.
fn reachable(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        // It may listen for IPv6 alone.
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other => other,
    };
    SocketAddr::new(ip, address.port())
}

async fn charges_since(database: &Database, is_free: bool) -> Result<u64, StoreError> {
    // A clock that was set back must not shorten the grace period.
    let clock = store::check_clock(&**database.store(), seconds_since_1970()).await?;
    database.hosting().note_terms(is_free, clock.latest()).await
}

pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, HostError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| HostError::Listen { address, source })
}

pub(crate) fn random<const LENGTH: usize>() -> Result<[u8; LENGTH], getrandom::Error> {
    let mut bytes = [0; LENGTH];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}
