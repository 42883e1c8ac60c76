//! A worker that is killed at any write of a repair loses nothing, and its successor finishes.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use testkit::eventually;
use tokio::runtime::Runtime;

use super::world::{World, flip_bit, segments};
use crate::support::file_source::file_contents;

/// Returns whether the repair got as far as the crash.
fn crash_and_recover(steps: usize, takes_effect: bool) -> bool {
    let file = file_contents(1_000, 1);
    let runtime = Runtime::new().unwrap();
    let (folder, ids, is_killed) = runtime.block_on(async {
        let mut world = World::start(0).await;
        let ids = BTreeSet::from([
            world.write_record(&file).await,
            world.write_record(&[]).await,
        ]);

        // One version is only in the database, and the other only in the bucket.
        flip_bit(&segments(world.root())[0]);
        world
            .sql("UPDATE versions SET envelope = x'00' WHERE no = (SELECT max(no) FROM versions)")
            .await;
        fs::remove_file(world.copies_of(&file)[0].with_extension("list")).unwrap();
        fs::remove_file(world.document()).unwrap();

        let faults = Arc::clone(&world.host.store.middleware);
        faults
            .last_takes_effect
            .store(takes_effect, Ordering::SeqCst);
        faults.steps_left.store(steps, Ordering::SeqCst);
        let is_killed = tokio::select! {
            () = faults.killed.notified() => true,
            _ = world.repair() => false,
        };
        (world.host.folder, ids, is_killed)
    });
    runtime.shutdown_timeout(Duration::from_secs(60));

    Runtime::new().unwrap().block_on(async {
        let mut world = World::open(folder, 0).await;
        let context = format!("step {steps}, {takes_effect}");
        assert_eq!(
            world.repair().await.remaining,
            Default::default(),
            "{context}"
        );

        world.host.control.flush().await.unwrap();
        assert_eq!(
            (&world.served().await, &world.backed_up()),
            (&ids, &ids),
            "{context}"
        );
        assert!(
            world.download(&file).await == file && world.document().exists(),
            "{context}"
        );
    });
    is_killed
}

#[test]
#[ignore = "slow"]
fn a_repair_survives_a_crash_at_each_write() {
    // The runs mostly wait for the clock.
    let killed: Vec<bool> = std::thread::scope(|scope| {
        let points = (0..30).flat_map(|steps| [(steps, false), (steps, true)]);
        let runs: Vec<_> = points
            .map(|(steps, effect)| scope.spawn(move || crash_and_recover(steps, effect)))
            .collect();
        runs.into_iter().map(|run| run.join().unwrap()).collect()
    });
    assert!(killed[..20].iter().all(|is_killed| *is_killed));
    assert_eq!(
        killed.last(),
        Some(&false),
        "the repair has more steps than were tried"
    );
}

#[tokio::test]
async fn a_repair_continues_if_the_space_closes_as_its_restore_commits() {
    let mut world = World::start(0).await;
    let id = world.write_record(&[]).await;
    world.sql("UPDATE versions SET envelope = x'00'").await;
    let faults = &world.host.store.middleware;
    faults.hangs_after_restore.store(true, Ordering::SeqCst);
    let close_space = async {
        faults.killed.notified().await;
        let control = &world.host.control;
        control.unhost_space(world.space.id()).await.unwrap();
    };
    let (result, ()) = tokio::join!(world.repair(), close_space);
    assert!(!result.found.is_empty() && result.remaining.is_empty());
    assert_eq!(world.served().await, BTreeSet::from([id]));
}

#[tokio::test]
async fn a_restore_that_missed_a_segment_is_scrubbed_even_if_the_worker_stops_as_it_commits() {
    let mut world = World::start(0).await;
    world.write_record(&[]).await;
    flip_bit(&segments(world.root())[0]);
    let faults = Arc::clone(&world.host.store.middleware);
    faults.hangs_after_restore.store(true, Ordering::SeqCst);
    let lose_rows = "DELETE FROM segments; UPDATE spaces SET restore_priority = 0";
    world.sql(lose_rows).await;
    // Hosting a space makes the worker look for spaces to restore.
    let control = &world.host.control;
    control.unhost_space(world.space.id()).await.unwrap();
    world.host_space().await;
    faults.killed.notified().await;

    let world = world.restart(async |_| {}).await;
    eventually!(world.scrubs("repaired") + world.scrubs("damaged") > 0);
}
