//! For how long the bucket has lacked what it lacks.

use std::time::Duration;

use engine::rows::Batch;
use store::{Behind, Replacement, SegmentRow, Shard, Store};

use super::files::{dropping, naming};
use super::files_model::file;
use super::model::{commit, keeping, version};
use super::{AN_HOUR, carry, new_space};

/// How far it is behind once some time has passed.
async fn some_time_later(store: &dyn Store, shards: &[Shard]) -> Behind {
    tokio::time::sleep(Duration::from_millis(5)).await;
    let behind = store.behind(shards, 9).await.unwrap();
    assert!(behind.to_write < AN_HOUR && behind.to_rewrite < AN_HOUR);
    behind
}

pub(crate) async fn the_bucket_is_behind_by_what_waits_longest_in_the_shards_asked_for(
    store: &dyn Store,
) {
    let (held, lease) = carry(store, 1).await;
    let all: Vec<Shard> = (0..store.shards()).map(Shard).collect();
    let others: Vec<Shard> = all
        .iter()
        .copied()
        .filter(|it| *it != lease.shard)
        .collect();
    let nothing = Behind::default();
    assert_eq!(some_time_later(store, &all).await, nothing);

    commit(store, &lease, held, keeping(vec![version(1), version(2)])).await;
    let before = some_time_later(store, &all).await;
    assert!(!before.to_write.is_zero() && before.to_rewrite.is_zero());
    commit(store, &lease, held, keeping(vec![version(3)])).await;
    let after = some_time_later(store, &all).await;
    assert!(after.to_write > before.to_write, "the oldest counts");
    assert_eq!(some_time_later(store, &others).await, nothing);

    let segment = SegmentRow {
        writer: [5; 16],
        counter: 1,
        name: "000001-0011223344556677.seg".to_owned(),
        bytes: 1_000,
        versions: vec![version(1).id, version(2).id, version(3).id],
    };
    let recorded = store.record_segment(&lease, &held, &segment).await;
    recorded.unwrap();
    assert_eq!(some_time_later(store, &all).await, nothing);

    let drops = Batch {
        drop_bodies: vec![version(1).id],
        ..Batch::default()
    };
    commit(store, &lease, held, drops).await;
    let dropped = some_time_later(store, &all).await;
    assert!(dropped.to_write.is_zero() && !dropped.to_rewrite.is_zero());
    let rewritten = Replacement {
        dropped: vec![version(1).id],
        ..Replacement::default()
    };
    let replaced = store.replace_segments(&lease, &held, &rewritten).await;
    replaced.unwrap();
    store.mark_compacted(&lease, &held).await.unwrap();
    assert_eq!(some_time_later(store, &all).await, nothing);
}

pub(crate) async fn files_that_no_device_brings_are_counted_in_the_shards_asked_for(
    store: &dyn Store,
) {
    let (held, lease) = carry(store, 1).await;
    let all: Vec<Shard> = (0..store.shards()).map(Shard).collect();
    let others = all.iter().copied().filter(|it| *it != lease.shard);
    let others: Vec<Shard> = others.collect();
    let waiting = async |shards: &[Shard], most| {
        let behind = store.behind(shards, most).await.unwrap();
        assert!(behind.to_fetch < AN_HOUR);
        (behind.files_to_fetch, behind.to_fetch > Duration::ZERO)
    };
    commit(store, &lease, held, naming(1, &[file(1), file(2)])).await;
    // It is told in whole seconds.
    while waiting(&all, 9).await != (2, true) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    commit(store, &lease, held, naming(2, &[file(3)])).await;
    assert_eq!(waiting(&all, 9).await, (3, true), "the oldest counts");
    assert_eq!(waiting(&all, 2).await, (2, true));
    assert_eq!(waiting(&others, 9).await, (0, false));

    let kept = store.keep_file(&lease, &held, &file(3), [7; 16]).await;
    assert!(kept.unwrap());
    assert_eq!(waiting(&all, 9).await, (2, true));
    store.stop_carrying(&lease, &held).await.unwrap();
    assert_eq!(waiting(&all, 9).await, (0, false), "nobody brings them");
    store.carry(&lease, &new_space(1)).await.unwrap();
    assert_eq!(waiting(&all, 9).await, (2, true));
    commit(store, &lease, held, dropping(1)).await;
    assert_eq!(waiting(&all, 9).await, (0, false));
}
