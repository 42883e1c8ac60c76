//! Randomized runs against a faulty bucket, followed by database loss. A restore must recover
//! exactly the committed data.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, acquire_lease, files, objects, open};
use backup::{HostBucket, SpaceMetadata};
use futures::TryStreamExt;
use link::ToFront;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rows::{RowQuery, RowSet};
use store::{BackedUpSpace, NewSpace, Shard, SpacesToRestore};
use testkit::flaky_bucket::{FlakyBucket, SeedGuard};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

const SEEDS: std::ops::Range<u64> = 0..6;
const WRITES: usize = 80;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        idle_timeout: Duration::from_millis(50),
        flush_after: Duration::from_millis(5),
        compact_after: Duration::ZERO,
        segment_bytes: 8_000,
        ..WorkerConfig::default()
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_recovers_all_commits_and_no_deleted_space() {
    for seed in SEEDS {
        let _seed_guard = SeedGuard(seed);
        run(seed).await;
    }
}

async fn run(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let kept = space(&[&key(1)], &[]);
    let deleted = space(&[&key(3)], &[]);
    let folder = tempfile::tempdir().unwrap();
    let provider = FlakyBucket::new(objects(&folder).await, seed);
    provider.fail_one_in(60);
    let start = |folder, database| {
        let objects = Arc::new(provider.clone());
        TestWorker::start_with_bucket(folder, config(), database, objects)
    };

    let mut host = start(folder, "old").await;
    host.host_space(&kept).await;
    host.host_space(&deleted).await;
    let mut other = VersionSigner::new(key(3), &deleted);
    host.front.join(2, deleted.id(), key(3).did()).await;
    for number in 0..5 {
        let version = other.write(&Draft::first(&number.to_string(), "to be deleted"));
        host.front.push(2, &version).await;
        host.front.next_stored(2).await;
    }
    host.control.flush().await.ok();
    assert!(host.control.delete(deleted.id()).await.unwrap());

    let mut signer = VersionSigner::new(key(1), &kept);
    let mut versions = Vec::new();
    for round in 0..4 {
        host.front.join(1, kept.id(), key(1).did()).await;
        write_random(&mut host, &mut signer, &mut versions, &mut rng).await;
        if round < 3 {
            let (_, store, folder) = host.stop().await;
            store.close().await;
            host = start(folder, "old").await;
        }
    }

    provider.disable_faults();
    while host.control.flush().await.is_err() {}
    let pending = || host.store.spaces_to_delete(Shard(0), 1);
    eventually!(pending().await.unwrap().is_empty());
    let before = stored(&host, &kept, &versions).await;
    assert_eq!(before.versions.len(), versions.len());
    let (is_flushed, store, folder) = host.stop().await;
    assert!(is_flushed);
    store.close().await;

    restore(&folder, &kept, &deleted, SpacesToRestore::Unknown).await;
    provider.enable_faults();
    let mut host = start(folder, "new").await;
    for connection in 1.. {
        host.front.admit(connection, kept.id(), key(1).did()).await;
        if matches!(host.front.next(connection).await, ToFront::Admitted { .. }) {
            break;
        }
    }
    let (_, store, folder) = host.stop().await;
    store.close().await;

    // Segments that were corrupted on every read are still intact in the bucket.
    provider.disable_faults();
    restore(&folder, &kept, &deleted, SpacesToRestore::UnknownAndKept).await;
    let mut host = start(folder, "new").await;
    host.front.join_with_redial(kept.id(), key(1).did()).await;
    eventually_eq!(
        stored(&host, &kept, &versions).await.versions,
        before.versions
    );
    let tally = host
        .store
        .space_counters(&kept.id())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(tally.versions, versions.len() as u64);
}

/// Creates, edits and deletes records at random.
async fn write_random(
    host: &mut TestWorker,
    signer: &mut VersionSigner,
    versions: &mut Vec<Object>,
    rng: &mut StdRng,
) {
    let mut heads: Vec<Object> = Vec::new();
    for _ in 0..WRITES / 4 {
        let name = versions.len().to_string();
        let text = "some words ".repeat(rng.random_range(1..40));
        let index = rng.random_range(0..=heads.len() * 2);
        let version = match heads.get(index) {
            Some(head) => {
                let body = rng.random_ratio(4, 5).then_some(text.as_str());
                let next = signer.write(&Draft::after(head, body));
                match body {
                    Some(_) => heads[index] = next.clone(),
                    None => drop(heads.swap_remove(index)),
                }
                next
            }
            None => {
                let first = signer.write(&Draft::first(&name, &text));
                heads.push(first.clone());
                first
            }
        };
        host.front.push(1, &version).await;
        host.front.next_stored(1).await;
        versions.push(version);
        if rng.random_ratio(1, 5) {
            host.control.flush().await.ok();
        }
    }
}

async fn stored(host: &TestWorker, space: &Constitution, versions: &[Object]) -> RowSet {
    let query = RowQuery {
        versions: versions.iter().map(version_id).collect(),
        ..RowQuery::default()
    };
    host.store.read(&space.id(), &query).await.unwrap()
}

/// Registers the bucket's spaces in a new database, as `holdfast restore` does.
async fn restore(
    folder: &tempfile::TempDir,
    kept: &Constitution,
    deleted: &Constitution,
    selection: SpacesToRestore,
) {
    let leftover = files(folder.path().join("bucket"))
        .into_iter()
        .find(|path| path.to_str().unwrap().contains(&deleted.id().to_string()));
    assert_eq!(leftover, None);
    let bucket = HostBucket::new(objects(folder).await, "").unwrap();
    let listed = bucket
        .list_metadata()
        .map_ok(|listed| listed.into_valid().unwrap());
    let listed: Vec<SpaceMetadata> = listed.try_collect().await.unwrap();
    let spaces: Vec<ContentId> = listed.iter().map(|metadata| metadata.space).collect();
    assert_eq!(spaces, [kept.id()]);
    let lost = listed.into_iter().map(|metadata| BackedUpSpace {
        space: NewSpace {
            space: metadata.space,
            constitution: metadata.constitution,
            read_key: metadata.read_key,
        },
        revision: metadata.revision,
        last_written_at: 1,
        by_operator: metadata.by_operator,
    });
    let store = open(folder, "new").await;
    let lease = acquire_lease(&store).await;
    let lost: Vec<BackedUpSpace> = lost.collect();
    let count = store.schedule_restores(&lease, &lost, selection).await;
    assert_eq!(count.unwrap(), 1);
    store.release_lease(&lease).await.unwrap();
    store.close().await;
}
