//! Background scrubbing.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, acquire_lease, files, objects, open};
use backup::{HostBucket, ScrubThrottle, scrub_space};
use bucket::FolderStore;
use minca_record::constitution::Constitution;
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{Draft, VersionSigner, key, space};
use testkit::sqlite::Database;
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        segment_bytes: 4_000,
        ..WorkerConfig::default()
    }
}

/// Scrubs continuously.
fn scrubbing() -> WorkerConfig {
    WorkerConfig {
        scrub_interval: Duration::ZERO,
        ..config()
    }
}

/// Stores some versions and stops the host.
async fn populate() -> (tempfile::TempDir, Constitution, VersionSigner) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut founder = VersionSigner::new(founder, &space);
    let mut host = TestWorker::start(config()).await;
    host.host_space(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    for number in 0..20 {
        let name = number.to_string();
        let version = founder.write(&Draft::first(&name, "text"));
        host.front.push(1, &version).await;
        host.front.next_stored(1).await;
    }
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    store.close().await;
    (folder, space, founder)
}

fn scrubs(host: &TestWorker, outcome: &str) -> u64 {
    host.metrics.scrubs.with_label_values(&[outcome]).get()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn concurrent_writes_cause_no_false_differences() {
    let (folder, space, mut founder) = populate().await;
    let mut host = TestWorker::restart(folder, config(), "db").await;
    host.front.join(1, space.id(), key(1).did()).await;
    let folder = host.folder.path().join("bucket");
    let objects = FolderStore::open(folder, "prover").await.unwrap();
    let bucket = HostBucket::new(Arc::new(objects), "").unwrap();
    let mut last = founder.write(&Draft::first("changes", "text"));
    for _ in 0..5 {
        let store = Arc::clone(&host.store);
        let id = space.id();
        let bucket = bucket.clone();
        let scrub = tokio::spawn(async move { scrub_space(&store.handle, &bucket, &id).await });
        // Drop bodies and write segments during the scrub.
        while !scrub.is_finished() {
            host.front.push(1, &last).await;
            host.front.next_stored(1).await;
            last = founder.write(&Draft::after(&last, Some("text")));
        }
        let report = scrub.await.unwrap().unwrap().unwrap();
        assert_eq!(report.inconsistencies, []);
        assert!(report.versions >= 20);
    }
    assert!(host.stop().await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_is_scrubbed_in_the_background_and_its_age_reported() {
    let (folder, _, _) = populate().await;
    let host = TestWorker::restart(folder, scrubbing(), "db").await;
    eventually!(scrubs(&host, "ok") >= 2);
    assert_eq!(scrubs(&host, "damaged") + scrubs(&host, "error"), 0);
    eventually!(host.metrics.oldest_scrub.get() < 600);
    assert!(host.stop().await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_scrub_lists_the_segments_once_and_the_markers_never() {
    let (folder, space, _) = populate().await;
    let bucket = FlakyBucket::without_faults(objects(&folder).await);
    run_sql(&folder, "UPDATE spaces SET scrubbed_at = 1").await;
    let host =
        TestWorker::start_with_bucket(folder, config(), "db", Arc::new(bucket.clone())).await;
    eventually_eq!(scrubs(&host, "ok"), 1);
    let mut listings = bucket.take_listings();
    listings.retain(|prefix| prefix.contains(&space.id().to_string()));
    listings.retain(|prefix| !prefix.starts_with("files/"));
    assert_eq!(listings.len(), 1, "{listings:?}");
    assert!(host.stop().await.0);
}

/// A host whose scheduled scrubs run when the test says so.
struct ScrubbedHost {
    folder: tempfile::TempDir,
    space: Constitution,
    founder: VersionSigner,
}

/// What one scrub did.
#[derive(Debug)]
struct Scrub {
    outcome: &'static str,
    bytes_read: u64,
}

impl ScrubbedHost {
    /// Stores some versions and scrubs them once.
    async fn new() -> (ScrubbedHost, Scrub) {
        let (folder, space, founder) = populate().await;
        let host = ScrubbedHost {
            folder,
            space,
            founder,
        };
        host.scrub().await
    }

    /// Stores one more version, in a segment of its own.
    async fn write(mut self, name: &str) -> ScrubbedHost {
        let mut host = TestWorker::restart(self.folder, config(), "db").await;
        host.front.join(1, self.space.id(), key(1).did()).await;
        let version = self.founder.write(&Draft::first(name, "text"));
        host.front.push(1, &version).await;
        host.front.next_stored(1).await;
        let (_, store, folder) = host.stop().await;
        store.close().await;
        ScrubbedHost { folder, ..self }
    }

    /// Makes the space due, and waits for its scrub.
    async fn scrub(self) -> (ScrubbedHost, Scrub) {
        run_sql(&self.folder, "UPDATE spaces SET scrubbed_at = 1").await;
        let bucket = FlakyBucket::without_faults(objects(&self.folder).await);
        let objects = Arc::new(bucket.clone());
        let host = TestWorker::start_with_bucket(self.folder, config(), "db", objects).await;
        let outcome = || {
            let outcomes = ["ok", "skipped", "repaired", "damaged"];
            outcomes.into_iter().find(|name| scrubs(&host, name) > 0)
        };
        eventually!(outcome().is_some());
        let scrub = Scrub {
            outcome: outcome().unwrap(),
            bytes_read: bucket.take_counts().bytes_read,
        };

        let (_, store, folder) = host.stop().await;
        store.close().await;
        (ScrubbedHost { folder, ..self }, scrub)
    }

    /// Keeps the next scheduled scrub from being the full one.
    async fn avoid_full_scrub(&self) {
        let sql = if backup::is_full_scrub(self.space.id().digest(), 0) {
            "UPDATE spaces SET skipped_scrubs = 1"
        } else {
            "UPDATE spaces SET skipped_scrubs = 0"
        };
        run_sql(&self.folder, sql).await;
    }

    fn first_segment(&self) -> std::path::PathBuf {
        let segments = files(self.folder.path().join("bucket")).into_iter();
        let segments = segments.filter(|path| path.extension().is_some_and(|end| end == "seg"));
        segments.min().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_that_changes_every_week_is_read_in_full_once_in_eight_scrubs() {
    let (mut host, first) = ScrubbedHost::new().await;
    let mut full = 0;
    for week in 0..backup::SCRUBS_PER_FULL_SCRUB {
        let scrub;
        (host, scrub) = host.write(&format!("week-{week}")).await.scrub().await;
        assert_eq!(scrub.outcome, "ok");
        if scrub.bytes_read > first.bytes_read {
            full += 1;
        } else {
            assert!(
                scrub.bytes_read < first.bytes_read / 4,
                "{scrub:?} {first:?}"
            );
        }
    }
    assert_eq!(full, 1);

    host.avoid_full_scrub().await;
    assert_eq!(host.scrub().await.1.outcome, "skipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incremental_scrub_finds_a_replaced_or_missing_segment() {
    let (host, _) = ScrubbedHost::new().await;

    let segment = host.first_segment();
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes.reverse();
    std::fs::write(&segment, bytes).unwrap();
    host.avoid_full_scrub().await;
    let (host, scrub) = host.write("new").await.scrub().await;
    assert_eq!(scrub.outcome, "repaired");

    std::fs::remove_file(host.first_segment()).unwrap();
    host.avoid_full_scrub().await;
    assert_eq!(host.scrub().await.1.outcome, "repaired");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_is_lost_again_after_its_repair_is_repaired_again() {
    let (mut host, _) = ScrubbedHost::new().await;
    let metadata = format!("bucket/host/carried/{}.json", host.space.id());
    for _ in 0..2 {
        std::fs::remove_file(host.folder.path().join(&metadata)).unwrap();
        host.avoid_full_scrub().await;
        let scrub;
        (host, scrub) = host.scrub().await;
        assert_eq!(scrub.outcome, "repaired");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incremental_scrub_restores_an_unrecorded_segment() {
    let (host, _) = ScrubbedHost::new().await;
    host.avoid_full_scrub().await;
    let database = host.folder.path().join("db").join(store::DATABASE_FILE);
    let backup = host.folder.path().join("backup");
    let target = [backup.to_str().unwrap().to_owned()];
    Database::open(host.folder.path().join("db"))
        .change("VACUUM INTO $1", target)
        .await;

    let host = host.write("lost").await;
    std::fs::remove_dir_all(database.parent().unwrap()).unwrap();
    std::fs::create_dir(database.parent().unwrap()).unwrap();
    std::fs::rename(backup, database).unwrap();
    let (host, scrub) = host.scrub().await;
    assert_eq!(scrub.outcome, "repaired");

    let store = open(&host.folder, "db").await;
    let counters = store.space_counters(&host.space.id()).await.unwrap();
    assert_eq!(counters.unwrap().versions, 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_requested_scrub_reads_everything() {
    let (mut host, first) = ScrubbedHost::new().await;
    let of_the_space = "UPDATE spaces SET scrub_started_at = 2";
    let of_the_host =
        "INSERT INTO host_properties (name, value) VALUES ('scrub_requested_at', '2')";
    for request in [of_the_space, of_the_host] {
        host.avoid_full_scrub().await;
        run_sql(&host.folder, request).await;
        let scrub;
        (host, scrub) = host.scrub().await;
        assert!(scrub.bytes_read >= first.bytes_read, "{request}: {scrub:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_after_a_clean_restart_adds_no_marker_and_no_compaction() {
    let (folder, space, mut founder) = populate().await;
    let mut host = TestWorker::restart(folder, config(), "db").await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front
        .push(1, &founder.write(&Draft::first("later", "text")))
        .await;
    host.front.next_stored(1).await;
    host.control.flush().await.unwrap();
    let store = &host.store.handle;
    let id = space.id();
    let due = store
        .spaces_to_compact(store.shard_of(&id), Duration::ZERO, 9)
        .await;
    assert_eq!(due.unwrap(), []);
    let bucket = HostBucket::new(objects(&host.folder).await, "").unwrap();
    assert_eq!(bucket.marked_writers(&id).await.unwrap().len(), 1);
    let report = scrub_space(store, &bucket, &id).await.unwrap().unwrap();
    assert_eq!((report.inconsistencies, report.versions), (vec![], 21));
    assert!(host.stop().await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_segment_is_rewritten() {
    let (folder, _, _) = populate().await;
    let mut segments = files(folder.path().join("bucket"));
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    assert!(segments.len() > 1);
    std::fs::write(&segments[0], "{}").unwrap();
    let host = TestWorker::restart(folder, scrubbing(), "db").await;
    eventually!(scrubs(&host, "ok") > 0);
    assert_eq!(
        (scrubs(&host, "repaired"), scrubs(&host, "damaged")),
        (1, 0)
    );
    assert!(!segments[0].exists());
    assert!(host.stop().await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_large_space_takes_turns_with_others_and_resumes_after_a_restart() {
    let (folder, large, _) = populate().await;
    let small = space(&[&key(2)], &[]);
    // A slice is a few segments, and takes two seconds.
    let slow = WorkerConfig {
        scrub_rate: 96 << 10,
        ..scrubbing()
    };
    let host = TestWorker::restart(folder, config(), "db").await;
    host.host_space(&small).await;
    let (_, store, folder) = host.stop().await;
    store.close().await;
    let host = TestWorker::restart(folder, slow, "db").await;
    eventually!(scrubs(&host, "ok") > 0);
    let cursor = async |store: &store::Store| {
        let row = store.kept_space(&large.id()).await.unwrap();
        row.unwrap().schedule.cursor
    };
    eventually!(
        cursor(&host.store.handle)
            .await
            .is_some_and(|cursor| cursor.contains("Segments") && !cursor.contains("],0]"))
    );
    let (_, store, folder) = host.stop().await;
    store.close().await;

    // The first segment is behind the cursor, so only the next scrub finds that it is gone.
    let mut segments = files(folder.path().join("bucket"));
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    segments.sort();
    std::fs::remove_file(&segments[0]).unwrap();
    let store = open(&folder, "db").await;
    let resumed = cursor(&store).await.unwrap();
    let position = serde_json::from_str::<serde_json::Value>(&resumed).unwrap()["position"].take();
    let bucket = HostBucket::new(objects(&folder).await, "").unwrap();
    let id = large.id();
    let scrubber = backup::Scrubber::new(&store, &bucket, &id, ScrubThrottle::unlimited());
    let rest = scrubber
        .slice(serde_json::from_value(position).unwrap())
        .await
        .unwrap()
        .unwrap();
    assert!(rest.inconsistencies.is_empty() && rest.next.is_none());
    assert!((1..segments.len() as u64).contains(&rest.segments));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_quarantined_copy_is_deleted_after_restore_and_scrub() {
    let (folder, space, _) = populate().await;
    let store = open(&folder, "db").await;
    let lease = acquire_lease(&store).await;
    let before = store.space_counters(&space.id()).await.unwrap().unwrap();
    store.quarantine(&lease, &space.id()).await.unwrap();
    store.release_lease(&lease).await.unwrap();
    store.close().await;

    let config = WorkerConfig {
        compact_after: Duration::ZERO,
        ..scrubbing()
    };
    let host = TestWorker::restart(folder, config, "db").await;
    eventually!(host.metrics.deletions.count(backup::DeletionKind::Space) > 0);
    eventually_eq!(host.metrics.restored.get(), 1);
    let after = host
        .store
        .space_counters(&space.id())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        (after.versions, after.bytes),
        (before.versions, before.bytes)
    );
    let good = scrubs(&host, "ok");
    eventually!(scrubs(&host, "ok") != good);
    assert_eq!(scrubs(&host, "damaged"), 0);
    // Neither compaction nor deleting the quarantined copy lost any data.
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    let bucket = HostBucket::new(objects(&folder).await, "").unwrap();
    let id = space.id();
    let report = scrub_space(&store.handle, &bucket, &id).await;
    assert_eq!(report.unwrap().unwrap().inconsistencies, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_rebuild_does_not_revive_a_stripped_version_that_a_segment_still_has() {
    let (folder, space, _) = populate().await;
    let store = open(&folder, "db").await;
    let stripped = store.segments(&space.id()).await.unwrap()[0].versions[1];
    store.close().await;
    // The sums still count it, which is what makes the scrub rebuild the space.
    let database = Database::open_unchecked(folder.path().join("db"));
    for sql in [
        "INSERT INTO removed_versions (space, since, id) SELECT space, 0, id FROM versions WHERE id = $1",
        "DELETE FROM versions WHERE id = $1",
    ] {
        assert_eq!(database.change(sql, [*stripped.digest()]).await, 1);
    }
    drop(database);

    let config = WorkerConfig {
        compact_after: Duration::ZERO,
        ..scrubbing()
    };
    let host = TestWorker::restart(folder, config, "db").await;
    eventually_eq!(host.metrics.restored.get(), 1);
    let id = space.id();
    assert_eq!(
        host.store
            .space_counters(&id)
            .await
            .unwrap()
            .unwrap()
            .versions,
        19
    );
    eventually!(host.store.removed_versions(&id).await.unwrap().is_empty());
    for segment in files(host.folder.path().join("bucket")) {
        let text = std::fs::read_to_string(segment).unwrap_or_default();
        assert!(!text.contains(&format!(r#""id":"{stripped}""#)));
    }
}

/// Runs SQL on the database of a running worker.
async fn run_sql(folder: &tempfile::TempDir, sql: &'static str) {
    assert_eq!(
        Database::open(folder.path().join("db")).execute(sql).await,
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_does_not_replace_a_good_copy_with_a_corrupt_row() {
    let space = space(&[&key(1)], &[]);
    let mut founder = VersionSigner::new(key(1), &space);
    let config = || WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    };
    let mut host = TestWorker::start(config()).await;
    host.host_space(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    let mut versions = vec![founder.write(&Draft::first("kept", "text"))];
    versions.push(founder.write(&Draft::first("edited", "one")));
    for text in ["two", "three"] {
        versions.push(founder.write(&Draft::after(versions.last().unwrap(), Some(text))));
    }
    let kept = [testkit::signer::version_id(&versions[0])];
    for version in &versions[..3] {
        host.front.push(1, version).await;
        host.front.next_stored(1).await;
    }
    let read = async |host: &TestWorker| host.store.versions(&space.id(), &kept, 1).await.ok();
    let original = read(&host).await;
    let (_, store, folder) = host.stop().await;
    store.close().await;

    let mut host = TestWorker::restart(folder, config(), "db").await;
    let corrupt = "UPDATE versions SET body = CAST('\"other\"' AS BLOB) WHERE key = \
        (SELECT key FROM versions GROUP BY key HAVING count(*) = 1)";
    run_sql(&host.folder, corrupt).await;
    assert_ne!(read(&host).await, original);
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.push(1, &versions[3]).await;
    eventually_eq!(read(&host).await, original);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_row_does_not_spoil_the_backup_of_its_neighbours() {
    let space = space(&[&key(1)], &[]);
    let mut founder = VersionSigner::new(key(1), &space);
    let mut host = TestWorker::start(config()).await;
    host.host_space(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    for name in ["corrupt", "healthy"] {
        host.front
            .push(1, &founder.write(&Draft::first(name, "text")))
            .await;
        host.front.next_stored(1).await;
    }
    let corrupt =
        "UPDATE versions SET envelope = x'04ff' WHERE no = (SELECT min(no) FROM versions)";
    run_sql(&host.folder, corrupt).await;
    let (_, _, folder) = host.stop().await;
    let mut segments = files(folder.path().join("bucket"));
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    assert_eq!(segments.len(), 1);
    let segment = std::fs::read(&segments[0]).unwrap();
    assert!(minca_record::json::from_slice(&segment, 64).is_ok());
    assert!(String::from_utf8_lossy(&segment).contains("healthy"));
}
