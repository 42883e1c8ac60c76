//! The backup, scrub and restore that all kinds of host record share.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use backup::{HostBucket, Recipient, RecordMode, RecordPass, Records, restore_records};
use billing::document::{BucketSecret, document_name};
use billing::ledger::{Entry, Event, LedgerState};
use billing::policy::Policy;
use billing::subscription::Subscription;
use control_plane::billing::SubscriptionService;
use control_plane::jobs::LeaderJobs;
use futures::TryStreamExt;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use store::{
    DeletionPermit, Milestone, RecipientLimits, RecipientRow, RecordKey, Store, SubscriptionChange,
    WriteOutcome,
};
use tempfile::TempDir;
use testkit::eventually;
use testkit::flaky_bucket::{FlakyBucket, PutFault};
use testkit::sqlite::Database;
use tokio::sync::watch;

use super::NOW;

fn id(number: u16) -> SubscriptionId {
    SubscriptionId::Space(ContentId::of(&number.to_be_bytes()))
}

fn recipient_id() -> ContentId {
    ContentId::of(b"recipient")
}

/// Subscription 0, its ledger entries and balance, and the recipient.
type Rows = (
    Option<Subscription>,
    Vec<Entry>,
    LedgerState,
    Option<RecipientRow>,
);

struct Fixture {
    folder: TempDir,
    store: Arc<Store>,
    memory: Arc<InMemory>,
    objects: FlakyBucket<InMemory>,
    bucket: HostBucket,
    secret: BucketSecret,
    policy: Policy,
}

impl Fixture {
    async fn on(memory: Arc<InMemory>) -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        let objects = FlakyBucket::without_faults(Arc::clone(&memory));
        Fixture {
            store: Arc::new(Store::open_sqlite(folder.path()).await.unwrap()),
            bucket: HostBucket::new(Arc::new(objects.clone()), "").unwrap(),
            secret: BucketSecret::from_host_seed(&[1; 32]),
            policy: Policy::paid(),
            folder,
            memory,
            objects,
        }
    }

    /// One subscription with two ledger entries and a recipient, all backed up.
    async fn new() -> Fixture {
        let fixture = Fixture::on(Arc::default()).await;
        fixture.subscribe(0).await;
        let entries = ["a", "b"].map(|key| Entry {
            at: NOW,
            sequence: key.as_bytes()[0].into(),
            key: key.into(),
            event: Event::Payment(Money::from_cents(500)),
        });
        let store = &fixture.store;
        let secret = &fixture.secret;
        store
            .merge_into_ledger(&id(0), &entries, store::BackupState::NeedsBackup)
            .await
            .unwrap();
        let address = "ann@a.example".to_owned().try_into().unwrap();
        let recipient = Recipient::new(id(0), address, "source".into());
        let sealed = recipient.seal(&recipient_id(), secret).unwrap();
        let limits = RecipientLimits {
            total: 1,
            per_source: 1,
        };
        store
            .add_recipient(&recipient.to_row(recipient_id(), sealed, secret), limits)
            .await
            .unwrap();
        fixture.back_up().await;
        fixture
    }

    /// Creates a subscription, or extends it by a second.
    async fn subscribe(&self, number: u16) {
        let old = self.store.subscription(&id(number)).await.unwrap();
        let mut new = old
            .clone()
            .unwrap_or_else(|| Subscription::new(id(number), NOW));
        new.extend_paid_until(new.paid_until.max(NOW) + 1);
        let change = SubscriptionChange::new(&new, old.map(|old| old.revision));
        assert_eq!(
            self.store.write_subscription(&change).await.unwrap(),
            WriteOutcome::Written
        );
    }

    async fn delete(&self) {
        let revision = self
            .store
            .subscription_revision(&id(0))
            .await
            .unwrap()
            .unwrap();
        assert!(
            self.store
                .delete_subscription(DeletionPermit::FOR_TESTS, &id(0), revision, 0)
                .await
                .unwrap()
        );
        self.store.remove_recipients(&recipient_id()).await.unwrap();
    }

    fn records(&self) -> Records<'_> {
        Records {
            store: &self.store,
            bucket: &self.bucket,
            secret: &self.secret,
            policy: &self.policy,
            now: NOW,
        }
    }

    fn service(&self) -> SubscriptionService {
        let store = Arc::clone(&self.store);
        let bucket = self.bucket.clone();
        SubscriptionService::new(store, bucket, self.secret.clone(), Policy::paid(), || NOW)
    }

    async fn back_up(&self) {
        for pending in self
            .store
            .pending_backups(None, 999, store::BackupFilter::All)
            .await
            .unwrap()
        {
            self.records().back_up(&pending.key).await.unwrap();
        }
        assert_eq!(
            self.store
                .pending_backups(None, 1, store::BackupFilter::All)
                .await
                .unwrap(),
            []
        );
    }

    /// The number of differences that a read-only pass finds.
    async fn verify(&self) -> u64 {
        let before = self.contents().await;
        let pass = RecordPass::run(&self.records(), RecordMode::Verify)
            .await
            .unwrap();
        assert_eq!(self.contents().await, before);
        pass.total(|counts| counts.wrong_in_bucket + counts.wrong_in_database + counts.damaged)
    }

    /// The numbers of repaired and of damaged records.
    async fn repair(&self) -> (u64, u64) {
        let pass = RecordPass::run(&self.records(), RecordMode::Repair)
            .await
            .unwrap();
        (
            pass.total(|counts| counts.repaired),
            pass.total(|counts| counts.damaged),
        )
    }

    /// Ignores the subscription's revision, which a repair may raise.
    async fn rows(&self) -> Rows {
        let store = &self.store;
        let subscription = store.subscription(&id(0)).await.unwrap();
        let mut entries = store.ledger_entries(&id(0)).await.unwrap();
        entries.sort_by_key(|entry| entry.sequence);
        (
            subscription.map(|row| Subscription { revision: 0, ..row }),
            entries,
            store.ledger_state(&id(0)).await.unwrap(),
            store.recipient(&recipient_id()).await.unwrap(),
        )
    }

    /// The rows that a restore into an empty database yields.
    async fn restorable(&self) -> Rows {
        let copy = Fixture::on(Arc::clone(&self.memory)).await;
        let restore = restore_records(&copy.store, &copy.bucket, &copy.secret, &copy.policy, NOW);
        assert_eq!(restore.await.unwrap().unreadable, 0);
        copy.rows().await
    }

    async fn contents(&self) -> BTreeMap<Path, Bytes> {
        let mut listed = self.memory.list(None);
        let mut all = BTreeMap::new();
        while let Some(object) = listed.try_next().await.unwrap() {
            let bytes = self.memory.get(&object.location).await.unwrap().bytes();
            all.insert(object.location, bytes.await.unwrap());
        }
        all
    }

    async fn put(&self, path: &Path, bytes: impl Into<Bytes>) {
        self.memory.put(path, bytes.into().into()).await.unwrap();
    }

    async fn tamper(&self, sql: &str) {
        assert!(Database::open(&self.folder).execute(sql).await > 0, "{sql}");
    }

    /// Asserts that only tombstones and ledger entries remain.
    async fn assert_deleted(&self) {
        for path in self.contents().await.keys() {
            let path = path.as_ref();
            assert!(
                path.ends_with(".deleted") || path.starts_with("host/ledger/"),
                "{path}"
            );
        }
        assert_matches!(self.rows().await, (None, _, _, None));
        assert_matches!(self.restorable().await, (None, _, _, None));
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn each_lost_or_damaged_object_is_found_and_written_again() {
    let fixture = Fixture::new().await;
    let rows = fixture.rows().await;
    let paths = fixture.contents().await;
    assert_eq!(paths.len(), 5);

    let rehearsal = fixture
        .bucket
        .rehearse_restore(&fixture.secret, &backup::RestoreProgress::default())
        .await
        .unwrap();
    assert_eq!(
        (
            rehearsal.subscriptions,
            rehearsal.ledger_entries,
            rehearsal.recipients
        ),
        (1, 2, 1)
    );

    for path in paths.keys() {
        for is_lost in [true, false] {
            fixture.memory.delete(path).await.unwrap();
            let damage = Bytes::from(format!("damaged {path}"));
            if !is_lost {
                fixture.put(path, damage.clone()).await;
            }

            assert_eq!(fixture.verify().await, 1, "{path}");
            assert_eq!(fixture.repair().await, (1, 0), "{path}");
            assert_eq!(fixture.verify().await, 0, "{path}");
            assert_eq!(fixture.restorable().await, rows, "{path}");
            assert_eq!(
                fixture
                    .contents()
                    .await
                    .values()
                    .any(|bytes| *bytes == damage),
                !is_lost
            );
        }
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn each_lost_or_damaged_row_is_restored_and_never_replaces_its_backup() {
    let fixture = Fixture::new().await;
    let rows = fixture.rows().await;
    for sql in [
        "DELETE FROM subscriptions",
        "UPDATE subscriptions SET paid_until = paid_until + 64",
        "UPDATE subscriptions SET details = x'00'",
        "DELETE FROM ledger_entries",
        "UPDATE ledger_entries SET entry = x'00'",
        "UPDATE ledger_entries SET entry = CAST(replace(CAST(entry AS TEXT), '500', '700') AS BLOB)",
        "DELETE FROM balances",
        "UPDATE balances SET state = x'00'",
        "DELETE FROM recipients",
        "UPDATE recipients SET sealed = x'00'",
        "UPDATE recipients SET unsubscribe_key = zeroblob(32)",
    ] {
        fixture.tamper(sql).await;
        assert!(fixture.verify().await > 0, "{sql}");
        assert_matches!(fixture.repair().await, (1.., 0), "{sql}");
        fixture.back_up().await;
        assert_eq!(fixture.verify().await, 0, "{sql}");
        assert_eq!(fixture.rows().await, rows, "{sql}");
        assert_eq!(fixture.restorable().await, rows, "{sql}");
    }
}

#[tokio::test]
async fn an_altered_head_changes_no_row() {
    let fixture = Fixture::new().await;
    let rows = fixture.rows().await;
    let path = Path::parse(document_name(&id(0))).unwrap();
    let head = String::from_utf8(fixture.contents().await[&path].to_vec()).unwrap();
    fixture
        .put(&path, head.replace(r#""paidUntil":1"#, r#""paidUntil":2"#))
        .await;
    assert_eq!(fixture.restorable().await, rows);
    assert_eq!(fixture.repair().await, (1, 0));
    assert_eq!(fixture.rows().await, rows);
}

#[tokio::test]
async fn faulty_reads_destroy_no_backup_even_if_the_rows_are_damaged() {
    let fixture = Fixture::new().await;
    let before = fixture.contents().await;
    fixture
        .tamper("UPDATE subscriptions SET paid_until = 1; UPDATE recipients SET sealed = x'00'")
        .await;
    fixture.objects.corrupt_reads(usize::MAX);
    assert_eq!(fixture.repair().await, (0, 4));
    let after = fixture.contents().await;
    for (path, bytes) in before {
        assert!(after.values().any(|kept| *kept == bytes), "{path}");
    }
}

#[tokio::test]
async fn faulty_reads_do_not_remove_a_lost_entry_from_the_balance() {
    let fixture = Fixture::new().await;
    let rows = fixture.rows().await;
    fixture
        .tamper("DELETE FROM ledger_entries WHERE key = 'a'")
        .await;
    fixture.objects.corrupt_reads(usize::MAX);
    assert!(fixture.repair().await.1 > 0);
    assert_eq!(fixture.store.ledger_state(&id(0)).await.unwrap(), rows.2);
    fixture.objects.corrupt_reads(0);
    assert_eq!(fixture.repair().await.1, 0);
    assert_eq!(fixture.rows().await, rows);
}

#[tokio::test]
async fn a_deletion_removes_damaged_and_quarantined_copies() {
    let fixture = Fixture::new().await;
    let mut paths = fixture.contents().await;
    paths.retain(|path, _| !path.as_ref().starts_with("host/ledger/"));
    for should_repair in [true, false] {
        for path in paths.keys() {
            fixture.put(path, "damaged").await;
        }
        if should_repair {
            assert_eq!(fixture.repair().await, (2, 0));
        }
    }
    fixture.delete().await;
    fixture.back_up().await;
    fixture.assert_deleted().await;
}

#[tokio::test]
async fn an_outdated_bucket_revives_no_deleted_record() {
    let fixture = Fixture::new().await;
    let outdated = fixture.contents().await;
    fixture.delete().await;
    fixture.back_up().await;
    for path in fixture.contents().await.keys() {
        fixture.memory.delete(path).await.unwrap();
    }
    for (path, bytes) in outdated {
        fixture.put(&path, bytes).await;
    }
    assert_eq!(fixture.repair().await, (2, 0));
    fixture.assert_deleted().await;
}

#[tokio::test]
async fn an_old_tombstone_does_not_delete_a_recreated_subscription_whose_row_is_lost() {
    let fixture = Fixture::new().await;
    fixture.subscribe(0).await;
    fixture.delete().await;
    fixture.back_up().await;
    fixture.subscribe(0).await;
    fixture.back_up().await;
    let rows = fixture.rows().await;
    fixture.tamper("DELETE FROM subscriptions").await;
    assert_eq!(fixture.repair().await, (1, 0));
    assert_eq!(fixture.rows().await, rows);
}

#[tokio::test]
async fn a_tombstone_removes_a_rolled_back_recipient_and_renumbers_a_subscription() {
    let fixture = Fixture::new().await;
    let stale = Fixture::on(Arc::clone(&fixture.memory)).await;
    assert_eq!(stale.repair().await, (4, 0));
    fixture.subscribe(0).await;
    fixture.delete().await;
    fixture.back_up().await;
    assert_eq!(stale.repair().await, (2, 0));
    stale.back_up().await;
    assert_matches!(stale.restorable().await, (Some(_), _, _, None));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_crash_at_any_request_of_a_backup_a_repair_or_a_deletion_is_completed_later() {
    for step in ["backup", "repair", "deletion"] {
        for requests in 0.. {
            let fixture = Fixture::new().await;
            let old = fixture.rows().await;
            match step {
                "backup" => fixture.subscribe(0).await,
                "deletion" => fixture.delete().await,
                _ => {
                    for path in fixture.contents().await.keys().skip(2) {
                        fixture.put(path, "damaged").await;
                    }
                }
            }
            let new = fixture.rows().await;

            fixture.objects.hang_after(requests, true);
            let work = async {
                if step == "repair" {
                    fixture.repair().await;
                } else {
                    fixture.back_up().await;
                }
            };
            tokio::select! {
                () = Box::pin(work) => break,
                () = fixture.objects.until_hung() => {}
            }

            if step == "backup" {
                assert!(
                    [&old, &new].contains(&&fixture.restorable().await),
                    "{requests}"
                );
            }

            let objects = FlakyBucket::without_faults(Arc::clone(&fixture.memory));
            let bucket = HostBucket::new(Arc::new(objects), "").unwrap();
            let fixture = Fixture { bucket, ..fixture };
            fixture.back_up().await;
            assert_eq!(fixture.repair().await.1, 0, "{step} {requests}");
            assert_eq!(fixture.verify().await, 0, "{step} {requests}");
            assert_eq!(fixture.restorable().await, new, "{step} {requests}");
        }
    }
}

impl Fixture {
    /// Adds payments to the ledger of subscription 0, and backs them up.
    async fn pay(&self, sequences: std::ops::Range<u64>) {
        let entry = |sequence| Entry {
            at: NOW,
            sequence,
            key: format!("payment {sequence}"),
            event: Event::Payment(Money::from_cents(1)),
        };
        let entries: Vec<_> = sequences.map(entry).collect();
        let id = id(0);
        let state = store::BackupState::BackedUp;
        let merge = self.store.merge_into_ledger(&id, &entries, state);
        merge.await.unwrap();
        for entry in &entries {
            let put = self.bucket.put_ledger_entry(&id, entry, &self.secret);
            put.await.unwrap();
        }
    }

    /// Runs a scheduled scrub. Returns the number of ledger entries whose backups it read intact,
    /// and the number of records that it repaired.
    async fn scheduled_scrub(&self, number: u64) -> (u64, u64) {
        let mut pass = RecordPass::scheduled(number);
        let records = self.records();
        while pass.next_page(&records, RecordMode::Repair).await.unwrap() {}
        assert_eq!(pass.total(|counts| counts.damaged + counts.failed), 0);
        let read = pass.counts(store::RecordKind::LedgerEntry).backed_up;
        (read, pass.total(|counts| counts.repaired))
    }
}

#[tokio::test]
async fn a_scheduled_scrub_reads_only_the_changed_backups_of_a_ledger() {
    let fixture = Fixture::new().await;
    // More than a page.
    fixture.pay(100..308).await;
    let is_full = |number: &u64| backup::is_full_scrub(id(0).to_string().as_bytes(), *number);
    let full = (0..8).find(is_full).unwrap();
    let scrub = async || fixture.scheduled_scrub(full + 1).await;
    assert_eq!(scrub().await, (210, 0));
    assert_eq!(scrub().await, (0, 0));
    assert_eq!(fixture.scheduled_scrub(full).await, (210, 0));

    fixture.pay(308..309).await;
    assert_eq!(scrub().await, (1, 0));

    let rows = fixture.rows().await;
    let mut objects = fixture.contents().await;
    objects.retain(|path, _| path.as_ref().starts_with("host/ledger/"));
    let (replaced, bytes) = objects.pop_first().unwrap();
    fixture.put(&replaced, vec![0; bytes.len()]).await;
    let (missing, _) = objects.pop_last().unwrap();
    fixture.memory.delete(&missing).await.unwrap();
    let lose_row = "DELETE FROM ledger_entries WHERE key = 'payment 200'";
    fixture.tamper(lose_row).await;
    assert_eq!(scrub().await.1, 3);
    assert_eq!(fixture.verify().await, 0);

    // The balance must not be recomputed from a row that only looks intact.
    let alter_row = "UPDATE ledger_entries SET entry = CAST(replace(CAST(entry AS TEXT), '5', '7') \
        AS BLOB) WHERE key = 'a'";
    fixture.tamper(alter_row).await;
    assert_ne!(fixture.rows().await, rows);
    scrub().await;
    assert_eq!(fixture.rows().await, rows);
}

#[tokio::test]
async fn scheduled_scrubs_take_turns_and_a_requested_one_reads_every_ledger() {
    let fixture = Fixture::new().await;
    fixture.pay(100..150).await;
    fixture.repair().await;
    let reads_the_ledger = async |milestone| {
        fixture.store.set_milestone(milestone, 1).await.unwrap();
        fixture.objects.take_counts();
        let interval = std::time::Duration::from_secs(3_600);
        let service = fixture.service().with_scrub_interval(interval);
        while service.scrub_page().await.unwrap() {}
        fixture.objects.take_counts().gets > 50
    };

    assert!(reads_the_ledger(Milestone::ScrubRequest).await);
    let mut full = 0;
    for _ in 0..backup::SCRUBS_PER_FULL_SCRUB {
        full += u64::from(reads_the_ledger(Milestone::RecordScrub).await);
    }
    assert_eq!(full, 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_failing_record_blocks_neither_later_records_nor_the_end_of_the_scrub() {
    let fixture = Fixture::on(Arc::default()).await;
    // More than a page.
    let count = 210;
    for number in 0..count {
        fixture.subscribe(number).await;
    }
    fixture.tamper("DELETE FROM pending_backups").await;
    let first = fixture.store.subscriptions(None, 1).await.unwrap()[0].id;
    fixture
        .objects
        .break_puts(&first.to_string().replace("space:", ""), PutFault::Error);
    let scrubs = <prometheus::IntCounterVec as instrumentation::Metric>::register(
        &instrumentation::Registry::new(),
        "scrubs_total",
        "Scrubs.",
        &[("result", &["unreadable"])],
    );
    let scrubs = scrubs.unwrap();
    fixture
        .store
        .set_milestone(Milestone::ScrubRequest, 1)
        .await
        .unwrap();
    // Each page has a new service, as if the leader had changed.
    while fixture
        .service()
        .with_scrub_counter(scrubs.clone())
        .scrub_page()
        .await
        .unwrap()
    {}
    let result = fixture.store.record_scrub().await.unwrap().unwrap();
    assert_eq!((result.repaired, result.damaged), (u64::from(count) - 1, 1));
    assert_eq!(scrubs.with_label_values(&["unreadable"]).get(), 1);
}

#[tokio::test]
async fn without_hosting_the_leader_backs_up_records_and_serves_each_scrub_request() {
    let fixture = Fixture::new().await;
    let store = &fixture.store;
    let rows = fixture.rows().await;
    let metrics = jobs::JobMetrics::register(&instrumentation::Registry::new()).unwrap();
    let (_leadership, lease) = watch::channel(Some(super::acquire_leadership(store).await));
    fixture.subscribe(1).await;
    let jobs = LeaderJobs::start_without_hosting(Arc::new(fixture.service()), lease, metrics);
    eventually!(
        store
            .pending_backup(&RecordKey::subscription(&id(1)))
            .await
            .unwrap()
            .is_none()
    );
    // The second request usually comes in the same second as the start of the first pass.
    for _ in 0..2 {
        fixture.tamper("DELETE FROM recipients").await;
        store.request_scrub().await.unwrap();
        let requested_at = store
            .milestone(Milestone::ScrubRequest)
            .await
            .unwrap()
            .unwrap();
        eventually!(
            store
                .record_scrub()
                .await
                .unwrap()
                .is_some_and(|scrub| scrub.started_at > requested_at)
        );
        assert_eq!(fixture.rows().await, rows);
    }
    jobs.stop().await;
}
