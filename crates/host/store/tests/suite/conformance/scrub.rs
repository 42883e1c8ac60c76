//! Scrub bookkeeping, and the repairs: flushing again and quarantine.

use minca_record::content_id::ContentId;
use store::{SegmentRow, Store, StoreError};

use super::model::{commit, insert_batch, version};
use super::{AN_HOUR, holder, host_space, lease_for_holder, space};

fn segment(versions: &[ContentId]) -> SegmentRow {
    SegmentRow {
        writer: [5; 16],
        counter: 1,
        name: "000001-0011223344556677.seg".to_owned(),
        bytes: 1000,
        versions: versions.to_vec(),
    }
}

pub(crate) async fn space_counters_report_totals_and_unflushed_versions(store: &Store) {
    assert_eq!(store.space_counters(&space(1)).await.unwrap(), None);
    let (space_id, lease) = host_space(store, 1).await;
    let empty = store.space_counters(&space_id).await.unwrap();
    assert_eq!(empty, Some(Default::default()));

    let rows = vec![version(1), version(2)];
    let bytes = rows.iter().map(|row| row.stored_bytes()).sum();
    let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
    commit(store, &lease, space_id, insert_batch(rows)).await;
    let unflushed = async || {
        let mut counters = store.space_counters(&space_id).await.unwrap().unwrap();
        assert_eq!((counters.bytes, counters.versions), (bytes, 2));
        counters
            .unflushed
            .sort_by_key(|id| ids.iter().position(|other| other == id));
        counters.unflushed
    };
    assert_eq!(unflushed().await, ids);
    let row = segment(&ids);
    store.record_segment(&lease, &space_id, &row).await.unwrap();
    assert_eq!(unflushed().await, []);

    // Requeueing ignores unknown versions and is idempotent.
    let requeued = [ids[1], ContentId::of(b"unknown")];
    for _ in 0..2 {
        store
            .requeue_for_flush(&lease, &space_id, &requeued)
            .await
            .unwrap();
    }
    assert_eq!(unflushed().await, ids[1..]);
    let pending = store.spaces_to_flush(lease.shard, 9).await.unwrap();
    assert_eq!(pending, [space_id]);
    let pending = store
        .unflushed_versions(&space_id, usize::MAX)
        .await
        .unwrap();
    assert_eq!(pending.len(), 1);
}

pub(crate) async fn a_quarantined_space_is_hosted_empty_and_needs_a_restore(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let rows = vec![version(1), version(2)];
    let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
    commit(store, &lease, space_id, insert_batch(rows.clone())).await;
    let row = segment(&ids);
    store.record_segment(&lease, &space_id, &row).await.unwrap();
    let before = store.hosted_spaces(None, 9).await.unwrap();

    // Twice, because an existing quarantined copy must not block or be replaced by another.
    for _ in 0..2 {
        store.quarantine(&lease, &space_id).await.unwrap();
        let now = store.hosted_spaces(None, 9).await.unwrap();
        assert_eq!(now.len(), 1);
        assert_eq!((now[0].bytes, now[0].versions), (0, 0));
        assert_eq!(now[0].constitution, before[0].constitution);
        let opened = store.open_space(&space_id).await.unwrap().unwrap();
        assert!(opened.needs_restore && opened.sums.is_empty());
        assert_eq!(store.segments(&space_id).await.unwrap(), []);
        let to_restore = store.spaces_to_restore(lease.shard, 9).await.unwrap();
        assert_eq!(to_restore, [space_id]);
        commit(store, &lease, space_id, insert_batch(rows.clone())).await;
        store.record_segment(&lease, &space_id, &row).await.unwrap();
        store.mark_restored(&lease, &space_id).await.unwrap();
        assert_eq!(
            store
                .space_counters(&space_id)
                .await
                .unwrap()
                .unwrap()
                .unflushed,
            []
        );
    }

    store.release_lease(&lease).await.unwrap();
    lease_for_holder(store, space_id, holder(2)).await;
    let fenced = store.quarantine(&lease, &space_id).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
    let fenced = store.requeue_for_flush(&lease, &space_id, &ids).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
}

pub(crate) async fn the_least_recently_scrubbed_space_comes_first(store: &Store) {
    let shard = store.shard_of(&space(1));
    let numbers = (1..).filter(|number| store.shard_of(&space(*number)) == shard);
    let numbers: Vec<u32> = numbers.take(3).collect();
    let mut lease = None;
    for number in &numbers {
        lease = Some(host_space(store, *number).await.1);
    }
    let lease = lease.unwrap();
    let order = async || {
        let found = store.spaces_to_scrub(shard, 9).await.unwrap();
        assert!(found.iter().all(|(_, age)| *age < AN_HOUR));
        found
            .into_iter()
            .map(|(space, _)| space)
            .collect::<Vec<_>>()
    };
    let all: Vec<_> = numbers.iter().map(|number| space(*number)).collect();
    assert_eq!(order().await, all);
    // One backend's clock has a resolution of one second, so retry until it ticks.
    while order().await[2] != all[0] {
        store.mark_scrubbed(&lease, &all[0], true).await.unwrap();
    }
    assert_eq!(order().await, [all[1], all[2], all[0]]);
    store.quarantine(&lease, &all[1]).await.unwrap();
    assert_eq!(
        order().await,
        [all[2], all[0]],
        "the space awaits its restore"
    );
    let first = store.spaces_to_scrub(shard, 1).await.unwrap();
    assert_eq!(first.len(), 1);
}

pub(crate) async fn a_quarantined_copy_is_deleted_after_a_clean_scrub(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    commit(
        store,
        &lease,
        space_id,
        insert_batch(vec![version(1), version(2)]),
    )
    .await;
    store.quarantine(&lease, &space_id).await.unwrap();
    let to_delete = async |is_intact| {
        store
            .mark_scrubbed(&lease, &space_id, is_intact)
            .await
            .unwrap();
        store.spaces_to_delete(lease.shard, 9).await.unwrap()
    };
    assert_eq!(to_delete(true).await, [], "the space awaits its restore");
    commit(store, &lease, space_id, insert_batch(vec![version(1)])).await;
    store.mark_restored(&lease, &space_id).await.unwrap();
    assert_eq!(
        to_delete(true).await,
        [],
        "the quarantined copy has more versions"
    );
    commit(store, &lease, space_id, insert_batch(vec![version(2)])).await;
    assert_eq!(to_delete(false).await, []);
    let quarantined = to_delete(true).await;
    assert_eq!(quarantined.len(), 1);
    assert_ne!(quarantined, [space_id]);

    while !store.delete_rows(&lease, &quarantined[0]).await.unwrap() {}
    store
        .finish_deleting(&lease, &quarantined[0])
        .await
        .unwrap();
    assert_eq!(to_delete(true).await, []);
    assert_eq!(
        store
            .space_counters(&space_id)
            .await
            .unwrap()
            .unwrap()
            .versions,
        2
    );
}

pub(crate) async fn only_an_intact_and_unchanged_space_skips_a_few_scrubs(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let skips = async |digest| {
        store
            .skip_scrub(&lease, &space_id, digest, 2)
            .await
            .unwrap()
    };
    let scrub = async |is_intact| {
        let marked = store.mark_scrubbed(&lease, &space_id, is_intact).await;
        marked.unwrap();
    };
    assert!(!skips(1).await, "it was never scrubbed");
    assert!(!skips(1).await, "that scrub did not finish");
    scrub(false).await;
    assert!(!skips(1).await, "that scrub found damage");
    scrub(true).await;
    assert_eq!([skips(1).await, skips(1).await], [true; 2]);
    assert!(!skips(1).await, "it has skipped enough");
    scrub(true).await;
    assert!(!skips(2).await, "it has changed");
    assert!(!skips(2).await, "the change was not scrubbed");
}
