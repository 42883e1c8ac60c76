//! Keeps a process from changing a bucket that another installation owns.
//!
//! The guard reads the bucket's owner record before writes, and rewrites the record only when the
//! installation changes. The database has a copy of the record, which is used if the bucket's is missing
//! or unreachable.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus::IntCounter;
use store::{Milestone, Store};
use tokio::time::{Duration, Instant, sleep, timeout};

use super::installation::{Installation, Site};
use super::{HostBucket, ReadOutcome};
use crate::error::{BackupError, BucketError};
use crate::metadata::OwnerRecord;

/// The name of the host property in which the database keeps its copy of the owner record, as JSON.
const OWNER_PROPERTY: &str = "bucket-owner";

/// The time limit of one ownership check, after which the bucket counts as unavailable. It leaves room
/// for the 5 s that it takes to confirm that an object is damaged.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// A process that writes nothing still checks the owner record once in this many check periods.
const IDLE_PERIODS: u32 = 60;

/// Remembers which run (one start) of the database server this process used when it last owned the
/// bucket. Clones share the value, so that it survives when the process replaces its [`BucketGuard`].
#[derive(Clone, Debug, Default)]
pub struct LastRun(Arc<Mutex<Option<String>>>);

/// A function that reads the current value of [`Site::address`], and returns `None` if that fails.
pub type ReadAddress = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// Checks, before a process changes the bucket, that the process's installation owns the bucket.
pub struct BucketGuard {
    /// A bucket handle without a guard, for the guard's own requests.
    bucket: HostBucket,
    store: Arc<Store>,
    site: Mutex<Site>,
    read_address: Option<ReadAddress>,
    last_run: LastRun,
    period: Duration,
    /// Held during an ownership check, so that only one runs at a time.
    checking: tokio::sync::Mutex<()>,
    status: Mutex<Status>,
    /// The latest checkpoint that this process wrote to the bucket, or 0 once [`Self::save_checkpoint`]
    /// has saved it in the database.
    checkpoint: AtomicU64,
    outdated: Option<IntCounter>,
}

#[derive(Default)]
struct Status {
    /// The start time of the last successful check, and the owner record after that check.
    confirmed: Option<(Instant, OwnerRecord)>,
    refused_since: Option<Instant>,
}

/// A snapshot of the owner record in the database and in the bucket, with this process's own
/// installation.
struct Reading {
    own: Installation,
    in_database: Option<OwnerRecord>,
    in_bucket: ReadOutcome<OwnerRecord>,
}

impl Reading {
    fn record(&self) -> Option<&OwnerRecord> {
        match &self.in_bucket {
            ReadOutcome::Valid(record) => Some(record),
            _ => self.in_database.as_ref(),
        }
    }

    fn database_revision(&self) -> u64 {
        self.in_database
            .as_ref()
            .map_or(0, |it| it.installation.revision)
    }
}

impl fmt::Debug for BucketGuard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("BucketGuard")
    }
}

impl BucketGuard {
    /// Creates a guard without sending a request. A successful ownership check permits writes for one
    /// `period`.
    pub fn new(
        bucket: HostBucket,
        store: Arc<Store>,
        site: Site,
        last_run: LastRun,
        period: Duration,
    ) -> BucketGuard {
        BucketGuard {
            bucket,
            store,
            site: Mutex::new(site),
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

    /// Makes each check read the database's address again and update the owner record. Use this if the
    /// address can change while the process runs.
    #[must_use]
    pub fn with_changing_address(self, read_address: ReadAddress) -> BucketGuard {
        let read_address = Some(read_address);
        BucketGuard {
            read_address,
            ..self
        }
    }

    /// Checks that this installation may use the bucket, without writing anything.
    ///
    /// If the database is refused but has the same lineage as the owner's, retries for up to `patience`.
    /// The owner's running processes may be about to record a restart or a failover.
    ///
    /// # Errors
    /// [`BucketError::OtherOwner`], or the store or the bucket failed.
    pub async fn verify(&self, patience: Duration) -> Result<(), BackupError> {
        let deadline = Instant::now() + patience;
        loop {
            let reading = self.read().await?;
            let is_related =
                (reading.record()).is_some_and(|it| it.installation.lineage == reading.own.lineage);
            match self.admit(&reading).await {
                Err(BackupError::Bucket(BucketError::OtherOwner(_)))
                    if is_related && Instant::now() < deadline =>
                {
                    sleep(self.period / 3).await;
                }
                result => return result,
            }
        }
    }

    /// Whether the database's copy of the owner record names this installation and this bucket. Sends no
    /// request to the bucket.
    ///
    /// # Errors
    /// The store failed.
    pub async fn has_owned_bucket(&self) -> Result<bool, BackupError> {
        let (own, in_database) = self.read_database().await?;
        let last_run = self.last_run.0.lock().clone();
        Ok(in_database.is_some_and(|OwnerRecord { installation, .. }| {
            installation.bucket == own.bucket
                && installation.admits(&own, last_run.as_deref(), false)
        }))
    }

    /// Records this installation as the owner, if it may use the bucket. The kind of database, the
    /// database id and the host's DID are taken from `names`.
    ///
    /// # Errors
    /// As for [`BucketGuard::verify`].
    pub async fn claim(&self, names: &OwnerRecord) -> Result<(), BackupError> {
        self.update(Some(names)).await
    }

    /// Makes this installation the owner regardless of the current owner, and forgets the earlier
    /// addresses and machines. Returns whether the previous owner used another run of the database
    /// server, in which case its processes may still be writing.
    ///
    /// # Errors
    /// The store or the bucket failed. Repeating the call is safe.
    pub async fn take_over(&self) -> Result<bool, BackupError> {
        let reading = self.read().await?;
        let Some(previous) = reading.record() else {
            return Ok(false);
        };
        let installation = reading.own.clone();
        self.write(
            &reading,
            OwnerRecord {
                installation,
                ..previous.clone()
            },
        )
        .await?;
        Ok(previous.installation.run != reading.own.run)
    }

    /// Does the guard's periodic work. Call it three times per period, with the time of the previous
    /// call.
    ///
    /// Saves the latest checkpoint. Then checks ownership if the database's server, address or owner
    /// record has changed, if the process was frozen since `last_call`, or if the last check was long
    /// ago.
    ///
    /// # Errors
    /// As for [`BucketGuard::verify`].
    pub async fn maintain(&self, last_call: Instant) -> Result<(), BackupError> {
        self.save_checkpoint().await?;
        let (own, in_database) = self.read_database().await?;
        let confirmed = self.status.lock().confirmed.clone();
        if confirmed.is_some_and(|(at, record)| {
            record.installation.continued_by(&own, false) == record.installation
                && in_database == Some(record)
                && last_call.elapsed() < self.period
                && at.elapsed() < self.period * IDLE_PERIODS
        }) {
            return Ok(());
        }
        self.check_unless(|| false).await
    }

    /// Increments the revision of the database's owner record, which makes the running processes rewrite
    /// the record in the bucket that they use. Returns the new revision, for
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

    /// Whether this bucket's owner record has reached the `revision` that [`BucketGuard::challenge`]
    /// returned. If so, the running processes use this bucket.
    ///
    /// # Errors
    /// The bucket failed.
    pub async fn is_answered(&self, revision: u64) -> Result<bool, BucketError> {
        let found = self.bucket.get_owner().await?;
        Ok(matches!(found, ReadOutcome::Valid(it) if it.installation.revision >= revision))
    }

    /// Whether the ownership checks have found another owner for longer than one period. A shorter
    /// refusal is ignored, because this process may not have reconnected after a database failover yet.
    pub fn is_lost(&self) -> bool {
        let refused_since = self.status.lock().refused_since;
        refused_since.is_some_and(|since| since.elapsed() > self.period)
    }

    /// Whether the bucket has lost its owner record or a checkpoint, as when an old copy is restored over
    /// it. Writes nothing.
    ///
    /// # Errors
    /// The store or the bucket failed.
    pub async fn is_outdated(&self) -> Result<bool, BackupError> {
        self.lacks_writes(&self.read().await?).await
    }

    /// Saves the latest checkpoint that this process wrote in the database, so that any process can
    /// notice if the bucket loses that checkpoint. Call this before the process stops.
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

    async fn lacks_writes(&self, reading: &Reading) -> Result<bool, BackupError> {
        let saved = self.store.milestone(Milestone::BucketCheckpoint).await?;
        let checkpoint = self
            .checkpoint
            .load(Ordering::Relaxed)
            .max(saved.unwrap_or(0));
        Ok(
            (matches!(reading.in_bucket, ReadOutcome::Missing) && reading.in_database.is_some())
                || (checkpoint > 0 && self.bucket.has_lost_checkpoint(checkpoint).await?),
        )
    }

    /// Requests a scrub of all spaces and logs a warning, because the bucket has lost something that the
    /// host wrote.
    async fn report_outdated(&self) -> Result<(), BackupError> {
        self.store.request_scrub().await?;
        self.checkpoint.store(0, Ordering::Relaxed);
        self.store
            .set_milestone(Milestone::BucketCheckpoint, 0)
            .await?;
        self.outdated.iter().for_each(IntCounter::inc);
        tracing::warn!(
            "the bucket is older than the database, so all backups will be checked and completed; \
             if this repeats, the processes use different buckets: check the bucket settings"
        );
        Ok(())
    }

    /// Fails unless this installation is known to own the bucket, checking first if necessary.
    pub(super) async fn ensure(&self) -> Result<(), BucketError> {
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
            return Err(BucketError::Unavailable(cause.to_owned()).into());
        }
        let check = async {
            let _checking = self.checking.lock().await;
            if is_done() {
                return Ok(());
            }
            self.update(None).await
        };
        let timed_out = BucketError::Unavailable("reading its owner record timed out".to_owned());
        timeout(CHECK_TIMEOUT, check)
            .await
            .unwrap_or(Err(timed_out.into()))
    }

    /// Checks ownership, and then updates the owner record in the database and the bucket. If `names` is
    /// given, its fields other than `installation` replace the record's.
    async fn update(&self, names: Option<&OwnerRecord>) -> Result<(), BackupError> {
        let started_at = Instant::now();
        let reading = self.read().await?;
        let admitted = self.admit(&reading).await;
        if matches!(
            admitted,
            Err(BackupError::Bucket(BucketError::OtherOwner(_)))
        ) {
            self.status.lock().refused_since.get_or_insert(started_at);
        }
        admitted?;
        if self.lacks_writes(&reading).await? {
            self.report_outdated().await?;
        }
        let is_starting = self.status.lock().confirmed.is_none();
        let installation = match reading.record() {
            Some(record) => record.installation.continued_by(&reading.own, is_starting),
            None => reading.own.clone(),
        };
        let names = names.or(reading.record()).cloned().unwrap_or_default();
        let record = self
            .write(
                &reading,
                OwnerRecord {
                    installation,
                    ..names
                },
            )
            .await?;
        *self.last_run.0.lock() = Some(reading.own.run);
        *self.status.lock() = Status {
            confirmed: Some((started_at, record)),
            refused_since: None,
        };
        Ok(())
    }

    async fn admit(&self, reading: &Reading) -> Result<(), BackupError> {
        let Some(OwnerRecord {
            installation,
            store,
            ..
        }) = reading.record()
        else {
            return Ok(());
        };
        let last_run = self.last_run.0.lock().clone();
        // Two standbys of one primary can be promoted to the same timeline number. Compare with the
        // timeline in this database's own copy of the record, so that its promotion still counts as a
        // failover.
        let mut installation = installation.clone();
        if let Some(saved) = &reading.in_database
            && reading.own.timeline == installation.timeline
        {
            installation.timeline = installation.timeline.min(saved.installation.timeline);
        }
        let admits = |is_behind| installation.admits(&reading.own, last_run.as_deref(), is_behind);
        if admits(true) {
            return Ok(());
        }
        let mut is_behind = reading.database_revision() < installation.revision;
        if !is_behind {
            match self.bucket.checkpoint_status(&self.store).await {
                Ok(status) => is_behind = status.is_ahead(),
                Err(error) if admits(false) => return Err(error),
                // The process is refused either way. The checkpoints would only add detail to the error.
                Err(_) => {}
            }
        }
        if admits(is_behind) {
            return Ok(());
        }
        let mut differences = installation.differences(&reading.own, store);
        if is_behind {
            differences.push("the database is older than the bucket, as after a reverted snapshot or a restored backup");
        }
        Err(BucketError::OtherOwner(differences.join("; ")).into())
    }

    /// Writes `record` to the database and then to the bucket, skipping a copy that is already up to
    /// date. Returns the record with its new revision.
    async fn write(
        &self,
        reading: &Reading,
        mut record: OwnerRecord,
    ) -> Result<OwnerRecord, BackupError> {
        let revision = reading.record().map_or(0, |it| it.installation.revision);
        record.installation.revision = revision.max(reading.database_revision())
            + u64::from(reading.record() != Some(&record));
        if reading.in_database.as_ref() != Some(&record) {
            self.write_database(&record).await?;
        }
        if !matches!(&reading.in_bucket, ReadOutcome::Valid(found) if *found == record) {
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

    /// Reads both copies of the owner record. The bucket is read first because it is written last, so a
    /// concurrent update cannot make the database appear to be behind.
    async fn read(&self) -> Result<Reading, BackupError> {
        let in_bucket = self.bucket.get_owner().await?;
        let (own, in_database) = self.read_database().await?;
        Ok(Reading {
            own,
            in_database,
            in_bucket,
        })
    }

    async fn read_database(&self) -> Result<(Installation, Option<OwnerRecord>), BackupError> {
        let server = self.store.server_identity().await?;
        if let Some(address) = self.read_address.as_ref().and_then(|read| read()) {
            self.site.lock().address = address;
        }
        let own = Installation::new(&self.site.lock(), &server);
        let text = self.store.host_property(OWNER_PROPERTY).await?;
        Ok((own, text.and_then(|text| serde_json::from_str(&text).ok())))
    }
}
