//! Keeps a process from changing a bucket that another installation owns.
//!
//! The guard reads the bucket's owner record before writes, and rewrites the record only when the
//! installation changes. The database has a copy of the record, which is used if the bucket's is
//! missing or unreachable.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bucket::WriteGuard;
use bucket::remote::HEDGE_DELAY;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus::IntCounter;
use store::{Milestone, Store};
use tokio::time::{Duration, Instant, sleep, timeout};

use super::installation::{DatabaseState, Installation, ProcessPhase, StorageLocation};
use super::owner::OwnerRecord;
use super::small_objects::CONFIRMATION_TIME;
use super::{HostBucket, ReadOutcome};
use crate::error::{BackupError, BucketError};
use crate::name_check::doubt_names;

/// The name of the host property in which the database keeps its copy of the owner record, as JSON.
const OWNER_PROPERTY: &str = "bucket-owner";

/// The time limit of one ownership check, after which the bucket counts as unavailable. It leaves
/// room to hedge a stalled read, and to confirm that an object is damaged.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const _: () =
    assert!(HEDGE_DELAY.as_secs() + CONFIRMATION_TIME.as_secs() < CHECK_TIMEOUT.as_secs());

/// The longest interval between two checks that this installation owns the bucket, in a process
/// that writes nothing to the bucket. The interval is a multiple of `BucketGuard::period`, which is
/// the time for which one successful check permits writes.
const IDLE_CHECK_PERIODS: u32 = 60;

/// Identifies the run of the database server (from one start to the next stop) during which this
/// process last confirmed that it owns the bucket. Clones share the value, so that it survives when
/// the process replaces its [`BucketGuard`].
#[derive(Clone, Debug, Default)]
pub struct LastRun(Arc<Mutex<Option<String>>>);

/// A function that reads the current [`StorageLocation::address`], or returns `None` if that fails.
pub type AddressReader = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// Checks, before a process changes the bucket, that the process's installation owns the bucket.
pub struct BucketGuard {
    /// The handle for the guard's own requests to the bucket. It makes no ownership checks itself.
    bucket: HostBucket,
    store: Arc<Store>,
    location: Mutex<StorageLocation>,
    read_address: Option<AddressReader>,
    last_run: LastRun,
    period: Duration,
    /// Held during an ownership check, so that only one runs at a time.
    checking: tokio::sync::Mutex<()>,
    status: Mutex<CheckStatus>,
    /// The latest checkpoint that this process wrote to the bucket, or 0 once
    /// [`Self::save_checkpoint`] has saved it in the database.
    checkpoint: AtomicU64,
    outdated: Option<IntCounter>,
}

#[derive(Default)]
struct CheckStatus {
    /// The start time of the last successful ownership check, and the bucket's owner record as that
    /// check left it.
    confirmed: Option<(Instant, OwnerRecord)>,
    refused_since: Option<Instant>,
}

/// The database's and the bucket's copies of the owner record, which names the installation that
/// owns the bucket. `own` describes this process's installation, for comparison.
struct OwnerSnapshot {
    own: Installation,
    in_database: Option<OwnerRecord>,
    in_bucket: ReadOutcome<OwnerRecord>,
}

impl OwnerSnapshot {
    /// Returns the bucket's owner record, or the database's copy if the bucket's is missing or
    /// damaged.
    fn record(&self) -> Option<&OwnerRecord> {
        match &self.in_bucket {
            ReadOutcome::Valid(record) => Some(record),
            _ => self.in_database.as_ref(),
        }
    }

    fn database_revision(&self) -> u64 {
        self.in_database
            .as_ref()
            .map_or(0, |record| record.installation.revision)
    }
}

impl fmt::Debug for BucketGuard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("BucketGuard")
    }
}

impl WriteGuard for BucketGuard {
    fn permit_write(&self) -> BoxFuture<'_, Result<(), BucketError>> {
        Box::pin(self.ensure())
    }
}

impl BucketGuard {
    /// Creates a guard without sending a request. A successful ownership check permits writes for
    /// one `period`.
    pub fn new(
        bucket: HostBucket,
        store: Arc<Store>,
        location: StorageLocation,
        last_run: LastRun,
        period: Duration,
    ) -> BucketGuard {
        BucketGuard {
            bucket,
            store,
            location: Mutex::new(location),
            read_address: None,
            last_run,
            period,
            checking: tokio::sync::Mutex::default(),
            status: Mutex::default(),
            checkpoint: AtomicU64::new(0),
            outdated: None,
        }
    }

    /// Increments `outdated` each time the bucket is found to be older than the database.
    #[must_use]
    pub fn with_counter(self, outdated: IntCounter) -> BucketGuard {
        let outdated = Some(outdated);
        BucketGuard { outdated, ..self }
    }

    /// Makes each ownership check call `read_address` for the database's current address, and add
    /// that address to the bucket's owner record. Use this if the address can change while the
    /// process runs.
    #[must_use]
    pub fn with_changing_address(self, read_address: AddressReader) -> BucketGuard {
        let read_address = Some(read_address);
        BucketGuard {
            read_address,
            ..self
        }
    }

    /// Checks that this installation may use the bucket, without writing anything.
    ///
    /// If another installation owns the bucket, but its database has the same origin (`lineage`) as
    /// this one, retries for up to `max_wait`. The database may just have restarted or failed over,
    /// and the owner's running processes may be about to record that.
    ///
    /// # Errors
    /// [`BucketError::OtherOwner`], or the store or the bucket failed.
    pub async fn verify(&self, max_wait: Duration) -> Result<(), BackupError> {
        let deadline = Instant::now() + max_wait;
        loop {
            let snapshot = self.read().await?;
            let is_related = snapshot
                .record()
                .is_some_and(|record| record.installation.lineage == snapshot.own.lineage);
            match self.admit(&snapshot).await {
                Err(BackupError::Bucket(BucketError::OtherOwner(_)))
                    if is_related && Instant::now() < deadline =>
                {
                    sleep(self.period / 3).await;
                }
                result => return result,
            }
        }
    }

    /// Whether the database's copy of the owner record names this installation and this bucket.
    /// Sends no request to the bucket.
    ///
    /// # Errors
    /// The store failed.
    pub async fn has_owned_bucket(&self) -> Result<bool, BackupError> {
        let (own, in_database) = self.read_database().await?;
        let last_run = self.last_run.0.lock().clone();
        Ok(in_database.is_some_and(|OwnerRecord { installation, .. }| {
            installation.bucket == own.bucket
                && installation.admits(&own, last_run.as_deref(), DatabaseState::Current)
        }))
    }

    /// Records this installation as the owner, if it may use the bucket. The kind of database, the
    /// database id and the host's DID are taken from `identity`.
    ///
    /// # Errors
    /// As for [`BucketGuard::verify`].
    pub async fn claim(&self, identity: &OwnerRecord) -> Result<(), BackupError> {
        self.update(Some(identity)).await
    }

    /// Makes this installation the bucket's owner regardless of the current owner, and discards the
    /// database addresses and machines that were recorded for the previous owner. Returns true if
    /// the previous owner used another database server, or this server before a restart. The
    /// previous owner's processes may then still be writing.
    ///
    /// # Errors
    /// The store or the bucket failed. Repeating the call is safe.
    pub async fn take_over(&self) -> Result<bool, BackupError> {
        doubt_names(&self.store).await?;
        let snapshot = self.read().await?;
        let Some(previous) = snapshot.record() else {
            return Ok(false);
        };
        let installation = snapshot.own.clone();
        self.write(
            &snapshot,
            OwnerRecord {
                installation,
                ..previous.clone()
            },
        )
        .await?;
        Ok(previous.installation.run != snapshot.own.run)
    }

    /// Does the guard's periodic work. Call it three times per period, with the time of the
    /// previous call.
    ///
    /// Saves the latest checkpoint. Then checks ownership if the database's server, address or
    /// owner record has changed, if the process was frozen since `last_call`, or if the last check
    /// was long ago.
    ///
    /// # Errors
    /// As for [`BucketGuard::verify`].
    pub async fn maintain(&self, last_call: Instant) -> Result<(), BackupError> {
        self.save_checkpoint().await?;
        let (own, in_database) = self.read_database().await?;
        let confirmed = self.status.lock().confirmed.clone();
        if confirmed.is_some_and(|(at, record)| {
            record
                .installation
                .continued_by(&own, ProcessPhase::Running)
                == record.installation
                && in_database == Some(record)
                && last_call.elapsed() < self.period
                && at.elapsed() < self.period * IDLE_CHECK_PERIODS
        }) {
            return Ok(());
        }
        self.check_unless(|| false).await
    }

    /// Starts a test of whether the host's running processes use the same bucket as this process.
    /// Increments the revision of the owner record in the database, which makes those processes
    /// rewrite the record in their bucket. Returns the new revision, to be passed to
    /// [`BucketGuard::is_answered`].
    ///
    /// # Errors
    /// The store failed.
    pub async fn challenge(&self) -> Result<u64, BackupError> {
        let mut record = self.read_database().await?.1.unwrap_or_default();
        record.installation.revision += 1;
        self.write_database(&record).await?;
        Ok(record.installation.revision)
    }

    /// Whether this bucket's owner record has reached the `revision` that
    /// [`BucketGuard::challenge`] returned. If so, the running processes use this bucket.
    ///
    /// # Errors
    /// The bucket failed.
    pub async fn is_answered(&self, revision: u64) -> Result<bool, BucketError> {
        let found = self.bucket.get_owner().await?;
        Ok(matches!(found, ReadOutcome::Valid(record) if record.installation.revision >= revision))
    }

    /// Whether another installation has taken the bucket. Returns true once this process's
    /// ownership checks have been refused for longer than the guard's `period`. A shorter refusal
    /// is ignored, because it can also occur after a database failover, until this process
    /// reconnects to the new database server.
    pub fn is_lost(&self) -> bool {
        let refused_since = self.status.lock().refused_since;
        refused_since.is_some_and(|since| since.elapsed() > self.period)
    }

    /// Whether the bucket has lost its owner record or a checkpoint, as when an old copy is
    /// restored over it. Writes nothing.
    ///
    /// # Errors
    /// The store or the bucket failed.
    pub async fn is_outdated(&self) -> Result<bool, BackupError> {
        self.lacks_writes(&self.read().await?).await
    }

    /// Records in the database the latest checkpoint that this process wrote to the bucket. Any
    /// process can then notice if the bucket loses that checkpoint. Call this before the process
    /// stops.
    ///
    /// # Errors
    /// The store failed.
    pub async fn save_checkpoint(&self) -> Result<(), BackupError> {
        match self.checkpoint.swap(0, Ordering::Relaxed) {
            0 => Ok(()),
            latest => Ok(self
                .store
                .set_milestone(Milestone::BucketCheckpoint, latest)
                .await?),
        }
    }

    pub(super) fn record_checkpoint(&self, checkpoint: u64) {
        self.checkpoint.fetch_max(checkpoint, Ordering::Relaxed);
    }

    async fn lacks_writes(&self, snapshot: &OwnerSnapshot) -> Result<bool, BackupError> {
        let saved = self.store.milestone(Milestone::BucketCheckpoint).await?;
        let checkpoint = self
            .checkpoint
            .load(Ordering::Relaxed)
            .max(saved.unwrap_or(0));
        if matches!(snapshot.in_bucket, ReadOutcome::Missing) && snapshot.in_database.is_some() {
            return Ok(true);
        }
        Ok(checkpoint > 0 && self.bucket.has_lost_checkpoint(checkpoint).await?)
    }

    /// Requests a scrub of all spaces and logs a warning, because the bucket has lost something
    /// that the host wrote.
    async fn report_outdated(&self) -> Result<(), BackupError> {
        doubt_names(&self.store).await?;
        self.store.request_scrub().await?;
        self.checkpoint.store(0, Ordering::Relaxed);
        self.store
            .set_milestone(Milestone::BucketCheckpoint, 0)
            .await?;
        if let Some(outdated) = &self.outdated {
            outdated.inc();
        }
        tracing::warn!(
            "the bucket is older than the database, so all backups will be checked and completed; \
             if this repeats, the processes use different buckets: check the bucket settings"
        );
        Ok(())
    }

    /// Fails unless this installation is known to own the bucket, checking first if necessary.
    async fn ensure(&self) -> Result<(), BucketError> {
        let is_confirmed = || {
            let status = self.status.lock();
            let is_recent = |(at, _): &(Instant, _)| at.elapsed() < self.period;
            status.refused_since.is_none() && status.confirmed.as_ref().is_some_and(is_recent)
        };
        if is_confirmed() {
            return Ok(());
        }
        Ok(self.check_unless(is_confirmed).await?)
    }

    async fn check_unless(&self, is_done: impl Fn() -> bool) -> Result<(), BackupError> {
        if self.store.detector().is_unverified() {
            let cause = "it has been unreachable since this process started";
            return Err(BucketError::Unavailable(cause.into()).into());
        }
        let check = async {
            let _checking = self.checking.lock().await;
            if is_done() {
                return Ok(());
            }
            self.update(None).await
        };
        let timed_out = BucketError::Unavailable("reading its owner record timed out".into());
        timeout(CHECK_TIMEOUT, check)
            .await
            .unwrap_or(Err(timed_out.into()))
    }

    /// Checks ownership, and then updates the owner record in the database and the bucket. If
    /// `identity` is given, its fields other than `installation` replace the record's.
    async fn update(&self, identity: Option<&OwnerRecord>) -> Result<(), BackupError> {
        let started_at = Instant::now();
        let snapshot = self.read().await?;
        let admitted = self.admit(&snapshot).await;
        if matches!(
            admitted,
            Err(BackupError::Bucket(BucketError::OtherOwner(_)))
        ) {
            self.status.lock().refused_since.get_or_insert(started_at);
        }
        admitted?;

        if self.lacks_writes(&snapshot).await? {
            self.report_outdated().await?;
        }

        let phase = if self.status.lock().confirmed.is_none() {
            ProcessPhase::Starting
        } else {
            ProcessPhase::Running
        };
        let installation = match snapshot.record() {
            Some(record) => record.installation.continued_by(&snapshot.own, phase),
            None => snapshot.own.clone(),
        };
        let identity = identity.or(snapshot.record()).cloned().unwrap_or_default();
        let record = self
            .write(
                &snapshot,
                OwnerRecord {
                    installation,
                    ..identity
                },
            )
            .await?;

        *self.last_run.0.lock() = Some(snapshot.own.run);
        *self.status.lock() = CheckStatus {
            confirmed: Some((started_at, record)),
            refused_since: None,
        };
        Ok(())
    }

    /// Fails with [`BucketError::OtherOwner`] if the owner record in `snapshot` shows that another
    /// installation owns the bucket.
    async fn admit(&self, snapshot: &OwnerSnapshot) -> Result<(), BackupError> {
        let Some(OwnerRecord {
            installation,
            store,
            ..
        }) = snapshot.record()
        else {
            return Ok(());
        };

        let last_run = self.last_run.0.lock().clone();
        // A database counts as a failover of the owner's if its Postgres timeline number is higher
        // than the one in the owner record. But two standbys of one primary can be promoted to the
        // same number, and the other standby may have written that number to the bucket's record
        // first. So if the numbers are equal, compare with the earlier number in this database's
        // own copy of the record.
        let mut installation = installation.clone();
        if let Some(saved) = &snapshot.in_database
            && snapshot.own.timeline == installation.timeline
        {
            installation.timeline = installation.timeline.min(saved.installation.timeline);
        }

        let admits = |database| installation.admits(&snapshot.own, last_run.as_deref(), database);
        if admits(DatabaseState::Behind) {
            return Ok(());
        }

        let mut is_behind = snapshot.database_revision() < installation.revision;
        if !is_behind {
            match self.bucket.checkpoint_status(&self.store).await {
                Ok(status) => is_behind = status.is_ahead(),
                Err(error) if admits(DatabaseState::Current) => return Err(error),
                // Ignore the failure to read the checkpoints. This process is refused whatever they
                // say, and they would only add detail to the error message.
                Err(_) => {}
            }
        }
        if !is_behind && admits(DatabaseState::Current) {
            return Ok(());
        }

        let mut differences = installation.differences(&snapshot.own, store);
        if is_behind {
            differences.push("the database is older than the bucket, as after a reverted snapshot or a restored backup");
        }
        Err(BucketError::OtherOwner(differences.join("; ")).into())
    }

    /// Writes `record` to the database and then to the bucket, skipping a copy that is already up
    /// to date. Returns the record with its new revision.
    async fn write(
        &self,
        snapshot: &OwnerSnapshot,
        mut record: OwnerRecord,
    ) -> Result<OwnerRecord, BackupError> {
        let revision = snapshot
            .record()
            .map_or(0, |record| record.installation.revision);
        record.installation.revision = revision.max(snapshot.database_revision())
            + u64::from(snapshot.record() != Some(&record));
        if snapshot.in_database.as_ref() != Some(&record) {
            self.write_database(&record).await?;
        }
        if !matches!(&snapshot.in_bucket, ReadOutcome::Valid(found) if *found == record) {
            self.bucket.put_owner(&record).await?;
        }
        Ok(record)
    }

    async fn write_database(&self, record: &OwnerRecord) -> Result<(), BackupError> {
        let text = serde_json::json!(record).to_string();
        Ok(self
            .store
            .set_host_property(OWNER_PROPERTY, Some(&text))
            .await?)
    }

    /// Reads the bucket's copy of the owner record, and then the database's. An update writes the
    /// copies in the opposite order, so a concurrent update cannot make the database's copy appear
    /// older than the bucket's.
    async fn read(&self) -> Result<OwnerSnapshot, BackupError> {
        let in_bucket = self.bucket.get_owner().await?;
        let (own, in_database) = self.read_database().await?;
        Ok(OwnerSnapshot {
            own,
            in_database,
            in_bucket,
        })
    }

    async fn read_database(&self) -> Result<(Installation, Option<OwnerRecord>), BackupError> {
        let server = self.store.server_identity().await?;
        if let Some(address) = self.read_address.as_ref().and_then(|read| read()) {
            self.location.lock().address = address;
        }
        let own = Installation::new(&self.location.lock(), &server);
        let text = self.store.host_property(OWNER_PROPERTY).await?;
        Ok((own, text.and_then(|text| serde_json::from_str(&text).ok())))
    }
}
