//! The dependencies of every role: database, bucket, host key and the services behind the HTTP
//! APIs.

use std::sync::Arc;
use std::time::Duration;

use admin::{AddressList, AdminContext, AdminToken};
use axum::Router;
use backup::{BucketGuard, HostBucket};
use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::shared_policy::SharedPolicy;
use clock::unix_seconds;
use control_plane::billing::SubscriptionService;
use control_plane::mail::Mailer;
use control_plane::providers::chain::Chain;
use control_plane::providers::payments::PaymentProvider;
use control_plane::providers::smtp::SmtpClient;
use front::SuspendedAddresses;
use jobs::Runner;
use minca_record::signing::SigningKey;
use store::Control;

use super::bucket_access::BucketAccess;
use super::membership::{LEAVE_TIMEOUT, Membership};
use super::metrics::Metrics;
use super::operator::OperatorPorts;
use super::process::ProcessState;
use crate::config::Config;
use crate::mail_store::DatabaseMailStore;
use crate::status::StatusMonitor;
use crate::storage::StorageError;
use crate::storage::database::{Database, wait_for};
use crate::storage::host_key::{self, KeyOrigin};

pub(super) struct Services {
    pub(super) database: Database,
    pub(super) bucket: HostBucket,
    pub(super) guard: Arc<BucketGuard>,
    pub(super) key: SigningKey,
    pub(super) key_origin: KeyOrigin,
    pub(super) secret: Arc<BucketSecret>,
    pub(super) control: Control,
    addresses: Arc<AddressList>,
    /// Kept current by `addresses`.
    pub(super) suspended: SuspendedAddresses,
    /// `policy` and `subscriptions` are `None` if hosting is disabled.
    pub(super) policy: Option<SharedPolicy>,
    pub(super) subscriptions: Option<Arc<SubscriptionService>>,
    /// `None` without a front-end.
    pub(super) mail: Option<Arc<DatabaseMailStore>>,
    pub(super) membership: Membership,
    jobs: Runner,
}

/// Waits until the database can be opened, and reports the cause on `/ready`.
pub(super) async fn open_database(
    config: &Config,
    operator: &OperatorPorts,
    metrics: &Metrics,
) -> Result<Database, StorageError> {
    let report = |cause: &str| {
        tracing::warn!(cause, "waiting for the database");
        metrics.storage.set_database(false);
        operator
            .status()
            .set_retrying(&format!("waiting for the database: {cause}"));
    };
    let open = || {
        Box::pin(Database::open_with_pool_metrics(
            config,
            metrics.pool.clone(),
        ))
    };
    let database = wait_for(open, Duration::MAX, report).await?;
    metrics.storage.set_database(true);
    Ok(database.with_metrics(&metrics.store))
}

impl Services {
    /// Opens the bucket, joins the cluster and starts the services that every role has.
    pub(super) async fn start(
        config: &Config,
        process: &ProcessState,
        database: Database,
        smtp: Option<SmtpClient>,
        payments: Option<Arc<dyn PaymentProvider>>,
        chain: Option<Chain>,
        metrics: &Metrics,
    ) -> Result<Services, StorageError> {
        let store = database.store();
        let id = process.holder();
        let access = Box::pin(BucketAccess::open(config, process, &database, metrics)).await?;
        let membership = Membership::join(config, id, Arc::clone(store), &access, metrics).await?;

        let BucketAccess {
            mut bucket,
            guard,
            key: (key, key_origin),
        } = access;
        if let Some((worker, _)) = &metrics.worker {
            bucket = bucket.with_deletion_log(worker.deletions.clone());
        }

        let policy = membership.policy();
        let secret = host_key::read_bucket_secret(&config.host_key_file())?;
        let subscriptions = policy.clone().zip(config.hosting().ok().flatten());
        let subscriptions = subscriptions.map(|(shared, own)| {
            let service = SubscriptionService::new(
                Arc::clone(store),
                bucket.clone(),
                secret.clone(),
                own,
                unix_seconds,
            )
            .with_shared_policy(shared)
            .with_payments(payments, key.did())
            .with_chain(chain)
            .with_review_interval(config.hosting.review_interval);
            let service =
                service.with_mailer(smtp.map(|smtp| Mailer::new(smtp, &config.hosting.api())));
            Arc::new(service.with_metrics(metrics.billing.clone()))
        });

        let suspended = SuspendedAddresses::default();
        let shared = suspended.clone();
        let addresses = AddressList::load(Arc::clone(store), move |all| shared.set(all));
        let addresses = Arc::new(addresses.await?);
        let jobs = Runner::new(metrics.jobs.clone());
        addresses.spawn_reload(&jobs, store);

        let mut mail = None;
        if let Some(front) = &metrics.front {
            let opened = DatabaseMailStore::open(Arc::clone(store), config.mailbox.storage).await?;
            // Mail also expires after the mailbox is turned off.
            opened.spawn_expiry(&jobs, front.mailbox_bytes.clone());
            mail = Some(opened);
        }

        Ok(Services {
            mail,
            control: Control::new(Arc::clone(store)),
            database,
            bucket,
            guard,
            key,
            key_origin,
            secret: Arc::new(secret),
            addresses,
            suspended,
            policy,
            subscriptions,
            membership,
            jobs,
        })
    }

    /// The subscription service. Without hosting, it only maintains the backups of the host
    /// records.
    pub(super) fn records(&self) -> Arc<SubscriptionService> {
        self.subscriptions.clone().unwrap_or_else(|| {
            let store = Arc::clone(self.database.store());
            let bucket = self.bucket.clone();
            let secret = (*self.secret).clone();
            Arc::new(SubscriptionService::new(
                store,
                bucket,
                secret,
                Policy::paid(),
                unix_seconds,
            ))
        })
    }

    pub(super) fn admin_routes(
        &self,
        config: &Config,
        token: AdminToken,
        status: StatusMonitor,
    ) -> Router {
        let admin = AdminContext {
            records: self.records(),
            check_status: Box::new(move || status.check()),
            space_limits: config.space_limits(),
            store: Arc::clone(self.database.store()),
            control: self.control.clone(),
            addresses: Arc::clone(&self.addresses),
            service: self.subscriptions.clone(),
            clock: unix_seconds,
            host_name: config.hosting.name.clone(),
            max_backup_lag: config.worker().max_flush_lag(),
        };
        admin::routes(admin, token)
    }

    pub(super) async fn stop(self) {
        self.jobs.stop().await;
        // A failure only makes the next start less likely to notice an outdated bucket.
        let saved = tokio::time::timeout(LEAVE_TIMEOUT, self.guard.save_checkpoint());
        let _ = tokio::join!(saved, self.membership.leave());
        self.database.close().await;
    }
}
