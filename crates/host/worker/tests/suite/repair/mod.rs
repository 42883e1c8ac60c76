//! A repair only adds, covers everything that the host keeps, and reports what it could not repair.

mod crashes;
mod random;
pub(crate) mod world;

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::Ordering;

use backup::HostBucket;
use billing::document::BucketSecret;
use testkit::flaky_bucket::PutFault;
use testkit::signer::{Draft, key, version_id};
use testkit::{eventually, eventually_eq};

use crate::support::file_source::{file_contents, named_file};
use crate::support::files;
use world::{World, copy_back, flip_bit, kinds, run_sql, segments, snapshot};

/// Larger than the files that are read as a whole.
const LARGE: usize = (1 << 20) + 100_000;

async fn is_stored(world: &World, file: &[u8]) -> bool {
    let space = world.space.id();
    let id = named_file(file).id;
    world
        .host
        .store
        .stored_file(&space, &id)
        .await
        .unwrap()
        .is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_segment_that_cannot_be_restored_blocks_no_other_repair() {
    let mut world = World::start(0).await;
    let first = world.record(&[]);
    let edit = world.signer.write(&Draft::after(&first, Some("edited")));
    for version in [&first, &edit] {
        world.write(version, &[]).await;
    }
    let other = world.write_record(&[]).await;
    let mut world = world
        .restart(async |root| {
            let has_first = |path: &_| world::segment_ids(path).contains(&version_id(&first));
            for segment in segments(root).iter().filter(|path| has_first(path)) {
                fs::remove_file(segment).unwrap();
            }
            fs::remove_dir_all(root.join("db")).unwrap();
        })
        .await;
    world.repair().await;
    assert_eq!(world.served().await, BTreeSet::from([other]));
    let restores = world.host.metrics.restored.get();

    fs::remove_file(world.document()).unwrap();
    let has_other = |path: &_| world::segment_ids(path).contains(&other);
    flip_bit(
        segments(world.root())
            .iter()
            .find(|path| has_other(path))
            .unwrap(),
    );
    for _ in 0..2 {
        let result = world.repair().await;
        assert_eq!(kinds(&result.remaining), ["segment-not-in-store/devices"]);
    }
    assert!(world.document().exists());
    assert_eq!(
        world.backed_up(),
        BTreeSet::from([version_id(&edit), other])
    );
    assert_eq!(
        (world.host.metrics.restored.get(), world.scrubs("repaired")),
        (restores, 0)
    );

    world.write(&first, &[]).await;
    assert!(world.repair().await.remaining.is_empty());
    assert_eq!(world.served().await.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_write_blocks_no_other_repair_and_is_not_called_repaired() {
    let mut world = World::start(0).await;
    let id = world.write_record(&[]).await;
    fs::remove_file(world.document()).unwrap();
    flip_bit(&segments(world.root())[0]);
    world.provider.break_puts("host/carried", PutFault::Error);
    assert_eq!(
        kinds(&world.repair().await.remaining),
        ["missing-metadata/store"]
    );
    assert_eq!(world.backed_up(), BTreeSet::from([id]));
    eventually_eq!((world.scrubs("damaged"), world.scrubs("repaired")), (1, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn an_earlier_deletion_does_not_delete_a_space_whose_row_is_lost() {
    for has_old_document in [false, true] {
        let mut world = World::start(0).await;
        world.write_record(&[]).await;
        let old_document = fs::read(world.document()).unwrap();
        world.delete_space().await;
        world.host_space().await;
        let id = world.write_record(&[]).await;
        let document = world.document();
        let world = world
            .restart(async |root| {
                run_sql(root, "DELETE FROM spaces").await;
                if has_old_document {
                    fs::write(document, old_document).unwrap();
                }
            })
            .await;
        assert!(world.repair().await.remaining.is_empty());
        assert_eq!(world.served().await, BTreeSet::from([id]));
        assert_eq!(world.backed_up(), BTreeSet::from([id]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn deleted_data_in_an_outdated_bucket_is_deleted_again_and_never_adopted() {
    for (is_hosted_again, had_document) in [(true, true), (false, true), (false, false)] {
        let mut world = World::start(0).await;
        let file = file_contents(1_000, 1);
        world.write_record(&file).await;
        let mut old = snapshot(world.root());
        old.retain(|(path, _)| had_document || *path != world.document());
        world.delete_space().await;
        let mut live = BTreeSet::new();
        if is_hosted_again {
            world.host_space().await;
            live.insert(world.write_record(&[]).await);
        }
        // The rebuild restores the space from a bucket that has the old objects.
        let world = world
            .restart(async |root| {
                copy_back(&old);
                run_sql(root, "DELETE FROM versions").await;
            })
            .await;
        assert!(world.repair().await.remaining.is_empty());
        eventually!(world.backed_up() == live && world.copies_of(&file).is_empty());
        assert_eq!(world.served().await, live);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_rebuild_keeps_the_versions_that_only_the_database_has() {
    let mut world = World::start(0).await;
    let mut all = BTreeSet::new();
    for _ in 0..12 {
        all.insert(world.write_record(&[]).await);
    }
    let mut world = world
        .restart(async |root| {
            fs::remove_file(&segments(root)[2]).unwrap();
            run_sql(
                root,
                "DELETE FROM versions WHERE no = (SELECT max(no) FROM versions);
                DELETE FROM records WHERE key = (SELECT key FROM versions ORDER BY no DESC LIMIT 1)",
            )
            .await;
        })
        .await;
    // Opening the space finds that its newest version has no record.
    all.insert(world.write_record(&[]).await);
    eventually_eq!(world.scrubs("repaired"), 1);
    assert_eq!(world.served().await, all);
    world.host.control.flush().await.unwrap();
    assert_eq!(world.backed_up(), all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_that_loses_a_version_is_damage_and_keeps_what_depends_on_it() {
    let mut world = World::start(0).await;
    let first = world.record(&[]);
    let edit = world.signer.write(&Draft::after(&first, Some("edited")));
    for version in [&first, &edit] {
        assert!(world.try_write(version, &[], testkit::poll::TIMEOUT).await);
    }
    world.sql("DELETE FROM versions WHERE seq = 0").await;
    let remaining = kinds(&world.repair().await.remaining);
    assert_eq!(remaining, ["lost-versions/devices", "quarantined/devices"]);
    eventually_eq!((world.scrubs("damaged"), world.scrubs("repaired")), (1, 0));

    let reader = store::Store::observe_sqlite(&world.root().join("db")).await;
    let space = world.space.id();
    let export = store::SpaceExport::start(&reader.unwrap(), &space).await;
    let export = export.unwrap();
    let mut exported: Vec<_> = futures::TryStreamExt::try_collect(export.versions())
        .await
        .unwrap();
    // The quarantined versions follow the space's own.
    exported.drain(..export.row().versions as usize);
    assert_eq!(
        exported
            .iter()
            .map(|version| version.id)
            .collect::<Vec<_>>(),
        [version_id(&edit)]
    );

    world.write(&first, &[]).await;
    assert!(world.repair().await.remaining.is_empty());
    assert_eq!(world.served().await.len(), 2);
    eventually_eq!(
        world.host.store.quarantined_copies(&space).await.unwrap(),
        0
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_damaged_file_stays_until_a_device_has_replaced_it() {
    for size in [1_000, LARGE] {
        let mut world = World::start(0).await;
        let file = file_contents(size, 1);
        world.write_record(&file).await;
        let copy = world.copies_of(&file).remove(0);
        flip_bit(&copy);
        let damaged = fs::read(&copy).unwrap();
        // The download finds the damage, and sends no damaged chunk.
        let received = world.download(&file).await;
        assert!(received.len() < file.len() && file.starts_with(&received));
        eventually!(!is_stored(&world, &file).await);
        assert_eq!(kinds(&world.repair().await.remaining), ["file/devices"]);
        let mut world = world.restart(async |_| ()).await;
        assert_eq!(kinds(&world.repair().await.remaining), ["file/devices"]);
        assert!(fs::read(&copy).unwrap() == damaged);

        world.write_record(&file).await;
        assert!(world.download(&file).await == file);
        assert_eq!(world.copies_of(&file), [copy]);
        assert!(world.repair().await.remaining.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn corrupted_reads_delete_nothing() {
    let mut world = World::start(0).await;
    let file = file_contents(1_000, 1);
    let id = world.write_record(&file).await;
    world.provider.flip_bits(usize::MAX);
    assert!(world.download(&file).await.is_empty());
    eventually!(!is_stored(&world, &file).await);
    let before = segments(world.root());
    assert!(!world.repair().await.remaining.is_empty());
    assert!(before.iter().all(|segment| segment.exists()));

    world.provider.flip_bits(0);
    assert!(world.download(&file).await == file);
    assert!(world.repair().await.remaining.is_empty());
    assert_eq!(world.backed_up(), BTreeSet::from([id]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_file_that_reappears_is_served_at_the_next_request() {
    for is_database_lost in [false, true] {
        let mut world = World::start(0).await;
        let file = file_contents(1_000, 1);
        world.write_record(&file).await;
        let objects = snapshot(world.root());
        let mut world = world
            .restart(async |root| {
                fs::remove_dir_all(root.join("bucket/files")).unwrap();
                if is_database_lost {
                    fs::remove_dir_all(root.join("db")).unwrap();
                }
            })
            .await;
        world.repair().await;
        assert!(world.download(&file).await.is_empty());
        copy_back(&objects);
        assert!(world.download(&file).await == file);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn lookups_for_a_lost_file_are_limited() {
    let mut world = World::start(0).await;
    let file = file_contents(1_000, 1);
    world.write_record(&file).await;
    let objects = snapshot(world.root());
    let started = std::time::Instant::now();
    let lookups = |world: &World| {
        world
            .host
            .store
            .middleware
            .file_checks
            .load(Ordering::SeqCst) as u64
    };
    fs::remove_dir_all(world.root().join("bucket/files")).unwrap();
    for _ in 0..100 {
        assert!(world.download(&file).await.is_empty());
    }
    // A lookup reads the row twice. The allowance is a burst of 30, and one more every two seconds.
    let allowed = 2 * (35 + started.elapsed().as_secs() / 2);
    assert!(
        (30..allowed).contains(&lookups(&world)),
        "{}",
        lookups(&world)
    );
    copy_back(&objects);
    eventually!(world.download(&file).await == file);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retained_space_is_scrubbed_rewritten_rebuilt_and_rehearsed() {
    let mut world = World::start(0).await;
    let ids = BTreeSet::from([world.write_record(&[]).await, world.write_record(&[]).await]);
    world
        .host
        .control
        .unhost_space(world.space.id())
        .await
        .unwrap();
    let mut world = world
        .restart(async |root| {
            snapshot(root)
                .iter()
                .for_each(|(path, _)| fs::remove_file(path).unwrap())
        })
        .await;
    let result = world.repair().await;
    assert!(!result.found.is_empty() && result.remaining.is_empty());
    assert_eq!(world.backed_up(), ids);
    assert!(!world.document().exists());

    world.sql("UPDATE versions SET envelope = x'00'").await;
    let result = world.repair().await;
    assert!(!result.found.is_empty() && result.remaining.is_empty());
    assert_eq!(world.served().await, ids);
    world
        .host
        .front
        .admit(99, world.space.id(), key(1).did())
        .await;
    assert_eq!(
        world.host.front.next_code(99).await,
        minca_sync::close::Close::NotAReader.code()
    );

    let bucket = HostBucket::new(std::sync::Arc::new(world.provider.clone()), "").unwrap();
    let secret = BucketSecret::from_host_seed(&[1; 32]);
    let found = bucket
        .rehearse_restore(&secret, &backup::RestoreProgress::default())
        .await
        .unwrap();
    assert_eq!(
        (found.spaces, found.unlisted_spaces, found.versions),
        (0, 1, 2)
    );
    flip_bit(&segments(world.root())[0]);
    assert_eq!(
        bucket
            .rehearse_restore(&secret, &backup::RestoreProgress::default())
            .await
            .unwrap()
            .unreadable_segments,
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_damaged_constitution_or_read_key_is_restored_from_the_bucket() {
    for change in [
        "constitution = CAST(constitution || ' ' || 'x' AS BLOB)",
        "read_key = 'did:key:z'",
    ] {
        let mut world = World::start(0).await;
        world.write_record(&[]).await;
        let document = fs::read(world.document()).unwrap();
        let sql = format!("UPDATE spaces SET {change}");
        let mut world = world.restart(async |root| run_sql(root, &sql).await).await;
        // Opening the space finds the damage.
        world.write_record(&[]).await;
        eventually_eq!(world.scrubs("repaired"), 1);
        assert_eq!(fs::read(world.document()).unwrap(), document);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deliberate_deletion_removes_damaged_and_quarantined_copies() {
    let mut world = World::start(0).await;
    let file = file_contents(1_000, 1);
    world.write_record(&file).await;
    let root = world.root().to_owned();
    flip_bit(&world.document());
    flip_bit(&world.copies_of(&file)[0]);
    flip_bit(&segments(&root)[0]);
    world.sql("UPDATE versions SET envelope = x'00'").await;
    assert!(!world.repair().await.remaining.is_empty());
    assert_eq!(files(root.join("bucket/host/quarantine")).len(), 1);
    assert_eq!(
        world
            .host
            .store
            .quarantined_copies(&world.space.id())
            .await
            .unwrap(),
        1
    );

    flip_bit(&world.document());
    world.delete_space().await;
    let database = world::connect(&root);
    eventually_eq!(
        database.value::<i64>("SELECT count(*) FROM spaces").await,
        0
    );
    assert_eq!(
        snapshot(&root)
            .into_iter()
            .map(|(path, _)| path)
            .collect::<Vec<_>>(),
        [] as [std::path::PathBuf; 0]
    );
}
