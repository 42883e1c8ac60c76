//! Fixtures for a host that has lost its database.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bucket::ObjectBackend;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use rows::RowQuery;
use store::{BackedUpSpace, NewSpace, Shard};
use worker::WorkerConfig;

use crate::support::{TestWorker, acquire_lease, files, objects, open};
use testkit::eventually;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

/// One segment per version, so that they can be restored in any order.
pub(crate) fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        idle_timeout: Duration::from_millis(50),
        segment_bytes: 1,
        ..WorkerConfig::default()
    }
}

/// The contents of the lost database.
pub(crate) struct LostData {
    pub(crate) space: Constitution,
    pub(crate) versions: Vec<ContentId>,
    /// A superseded version and its successor.
    pub(crate) superseded: (ContentId, ContentId),
}

pub(crate) async fn simulate_database_loss() -> (tempfile::TempDir, LostData) {
    simulate_database_loss_with(10, 30).await
}

/// Writes role assignments, records that depend on a role, and one edit.
pub(crate) async fn simulate_database_loss_with(
    guests: u64,
    notes: usize,
) -> (tempfile::TempDir, LostData) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut founder = VersionSigner::new(founder, &space);
    let mut member = VersionSigner::new(key(2), &space);
    let mut versions = Vec::new();
    let mut seen = Vec::new();
    for number in 10..10 + guests {
        let change = founder.assign(&key(number).did(), "guest", true, &seen);
        seen = vec![version_id(&change)];
        versions.push(change);
    }
    let membership = founder.assign(&key(2).did(), "guest", true, &seen);
    seen = vec![version_id(&membership)];
    versions.push(membership);
    let draft = Draft::first("", "one");
    let protocol = minca_record::protocol::Protocol::LATEST;
    let owner = protocol.owner_part(&key(2).did().to_string(), draft.collection);
    for number in 0..notes {
        versions.push(member.write_with(&draft, |version| {
            version.insert("key", format!("{owner}.{number}"));
            version.insert("seen", vec![seen[0].to_string().into()]);
        }));
    }
    let first = founder.write(&Draft::first("changes", "to be superseded"));
    let second = founder.write(&Draft::after(&first, Some("two")));
    let superseded = (version_id(&first), version_id(&second));
    versions.extend([first, second]);

    let mut host = TestWorker::start(config()).await;
    host.host_space(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    for version in &versions {
        host.front.push(1, version).await;
        host.front.next_stored(1).await;
        // Flush each version, so that the superseded body reaches the bucket.
        host.control.flush().await.unwrap();
    }
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    store.close().await;
    let lost = LostData {
        space,
        versions: versions.iter().map(version_id).collect(),
        superseded,
    };
    (folder, lost)
}

/// The space as `holdfast restore` finds it.
pub(crate) fn backed_up_space(lost: &LostData) -> BackedUpSpace {
    BackedUpSpace {
        space: NewSpace {
            space: lost.space.id(),
            constitution: lost.space.canonical(),
            read_key: None,
        },
        revision: 1,
        last_written_at: 1,
        by_operator: true,
    }
}

/// Starts a worker on a new database in which the space awaits a restore.
pub(crate) async fn start_restoring(
    folder: tempfile::TempDir,
    lost: &LostData,
    config: WorkerConfig,
) -> TestWorker {
    let bucket = objects(&folder).await;
    start_restoring_with_bucket(folder, lost, config, bucket).await
}

/// Like [`start_restoring`], with the given object store.
pub(crate) async fn start_restoring_with_bucket(
    folder: tempfile::TempDir,
    lost: &LostData,
    config: WorkerConfig,
    bucket: Arc<dyn ObjectBackend>,
) -> TestWorker {
    schedule_restore(&folder, lost).await;
    TestWorker::start_with_bucket(folder, config, "new", bucket).await
}

/// Creates a database in which the space awaits a restore.
pub(crate) async fn schedule_restore(folder: &tempfile::TempDir, lost: &LostData) {
    let store = open(folder, "new").await;
    let lease = acquire_lease(&store).await;
    assert_eq!(
        store
            .schedule_restores(
                &lease,
                &[backed_up_space(lost)],
                store::SpacesToRestore::Unknown
            )
            .await
            .unwrap(),
        1
    );
    store.release_lease(&lease).await.unwrap();
    store.close().await;
}

pub(crate) async fn wait_until_restored(host: &TestWorker) {
    let pending = || host.store.spaces_to_restore(Shard(0), 1);
    eventually!(pending().await.unwrap().is_empty());
}

pub(crate) async fn assert_restored(host: &TestWorker, lost: &LostData) {
    let query = RowQuery {
        versions: lost.versions.clone(),
        ..RowQuery::default()
    };
    let rows = host.store.read(&lost.space.id(), &query).await.unwrap();
    assert_eq!(rows.versions.len(), lost.versions.len());
    let (first, second) = lost.superseded;
    assert!(!rows.versions[&first].whole, "its body stays dropped");
    assert!(rows.versions[&second].whole);
    let unflushed = host
        .store
        .unflushed_versions(&lost.space.id(), 1)
        .await
        .unwrap();
    assert_eq!(unflushed, [], "every version is in the bucket");
}

/// The texts of all bodies in a bucket's segments.
pub(crate) fn bucket_text(folder: &tempfile::TempDir) -> String {
    // A segment may have been deleted since it was listed.
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    segments(folder).into_iter().map(read).collect()
}

/// The segments of a bucket.
pub(crate) fn segments(folder: &tempfile::TempDir) -> Vec<PathBuf> {
    let mut segments = files(folder.path().join("bucket"));
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    segments.sort();
    segments
}
