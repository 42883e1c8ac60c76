//! The queue of passes that were committed to carry spaces but not yet applied.

use std::assert_matches;

use rows::{Batch, VersionRow};
use store::{Doubt, Lease, Store, StoreError};

use super::hosting_helpers::{
    DEFAULT_DELETE_AT, apply_pass, attach_and_lease, changed_pass, detach, hosted_numbers,
    pass_target, pass_version,
};
use super::model::{commit, insert_batch, stub, version};
use super::{holder, host_space, lease_for, lease_for_holder, space};

async fn queued_passes(store: &Store, lease: &Lease) -> Vec<store::ChangedPass> {
    store.changed_passes(lease.shard, 9).await.unwrap()
}

pub(crate) async fn a_commit_queues_passes_only_in_attached_carry_spaces(store: &Store) {
    let (other, lease) = host_space(store, 1).await;
    commit(store, &lease, other, insert_batch(vec![pass_version(7, 1)])).await;
    assert_eq!(
        queued_passes(store, &lease).await,
        [],
        "the space is not attached"
    );
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::PendingPasses)
    );

    let lease = attach_and_lease(store, 1, 2).await;
    let carry_space = space(2);
    let write = async |rows| commit(store, &lease, carry_space, insert_batch(rows)).await;
    write(vec![version(2)]).await;
    assert_eq!(
        queued_passes(store, &lease).await,
        [],
        "the version is not a pass"
    );
    write(vec![pass_version(8, 3)]).await;
    write(vec![pass_version(7, 4)]).await;
    let expected = [changed_pass(2, 8, 3), changed_pass(2, 7, 4)];
    assert_eq!(queued_passes(store, &lease).await, expected);
    let first = store.changed_passes(lease.shard, 1).await.unwrap();
    assert_eq!(first, expected[..1]);
    assert!(
        store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::PendingPasses)
    );
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::SpacesToRestore)
    );

    // A pass that was overwritten stays queued, and applying its old version has no effect.
    write(vec![VersionRow {
        seq: 1,
        ..pass_version(8, 5)
    }])
    .await;
    apply_pass(store, &lease, &expected[0], Some(pass_target(8))).await;
    assert_eq!(hosted_numbers(store).await, [1, 2]);
    assert_eq!(
        queued_passes(store, &lease).await,
        [changed_pass(2, 8, 5), changed_pass(2, 7, 4)]
    );
    for changed in [changed_pass(2, 8, 5), changed_pass(2, 7, 4)] {
        apply_pass(store, &lease, &changed, None).await;
    }
    assert_eq!(queued_passes(store, &lease).await, []);
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::PendingPasses)
    );
}

pub(crate) async fn a_pass_is_queued_again_when_its_body_arrives(store: &Store) {
    let lease = attach_and_lease(store, 1, 2).await;
    let stub_pass = VersionRow {
        body: None,
        ..pass_version(7, 1)
    };
    commit(
        store,
        &lease,
        space(2),
        insert_batch(vec![stub_pass, stub(2)]),
    )
    .await;
    // The body arrives after the pass was read but before it is applied.
    let fill = Batch {
        add_bodies: vec![
            (version(1).id, b"body".to_vec()),
            (version(2).id, b"body".to_vec()),
        ],
        ..Batch::default()
    };
    commit(store, &lease, space(2), fill).await;
    let changed = changed_pass(2, 7, 1);
    for _ in 0..2 {
        assert_eq!(
            queued_passes(store, &lease).await,
            std::slice::from_ref(&changed)
        );
        apply_pass(store, &lease, &changed, None).await;
    }
    assert_eq!(queued_passes(store, &lease).await, []);
}

pub(crate) async fn a_version_that_is_not_current_is_listed_and_queues_its_pass(store: &Store) {
    let lease = attach_and_lease(store, 1, 2).await;
    let carry_space = space(2);
    let current = VersionRow {
        seq: 1,
        ..pass_version(7, 3)
    };
    let rows = vec![pass_version(8, 2), current];
    commit(store, &lease, carry_space, insert_batch(rows)).await;
    for changed in queued_passes(store, &lease).await {
        apply_pass(store, &lease, &changed, None).await;
    }
    let superseded = Batch {
        inserts: vec![VersionRow {
            body: None,
            ..pass_version(7, 1)
        }],
        ..Batch::default()
    };
    commit(store, &lease, carry_space, superseded).await;
    let changed = changed_pass(2, 7, 3);
    let keys = [changed.key.clone()];
    assert_eq!(queued_passes(store, &lease).await, [changed]);

    let mut after = None;
    for row in [version(1), version(3)] {
        let page = store.pass_versions(&carry_space, &keys, after, 1).await;
        assert_eq!(page.unwrap(), [(row.timestamp, row.id)]);
        after = Some((row.timestamp, row.id));
    }
    let page = store.pass_versions(&carry_space, &keys, after, 1).await;
    assert!(page.unwrap().is_empty());
}

pub(crate) async fn a_pass_whose_key_another_collection_took_is_queued(store: &Store) {
    let lease = attach_and_lease(store, 1, 2).await;
    let usurper = VersionRow {
        collection: "sys.other".to_owned(),
        seq: 2,
        ..pass_version(7, 4)
    };
    // As in a restore, the pass has no row, and its versions arrive already superseded.
    let mut batch = insert_batch(vec![usurper]);
    batch
        .inserts
        .extend([pass_version(7, 1), pass_version(7, 2)]);
    commit(store, &lease, space(2), batch).await;
    commit(
        store,
        &lease,
        space(2),
        insert_batch(vec![pass_version(8, 3)]),
    )
    .await;
    let expected = [changed_pass(2, 7, 4), changed_pass(2, 8, 3)];
    assert_eq!(queued_passes(store, &lease).await, expected);

    detach(store, 1, DEFAULT_DELETE_AT).await;
    assert_eq!(queued_passes(store, &lease).await, []);
    attach_and_lease(store, 2, 2).await;
    assert_eq!(queued_passes(store, &lease).await, expected);
    // The record is queued once, although it has two versions in the collection of passes.
    for changed in &expected {
        apply_pass(store, &lease, changed, None).await;
    }
    assert_eq!(queued_passes(store, &lease).await, []);
}

pub(crate) async fn a_displaced_pass_without_a_body_or_a_row_is_queued_again(store: &Store) {
    let lease = attach_and_lease(store, 1, 2).await;
    let carry_space = space(2);
    // Commits a pass without a body, supersedes it with `current`, and processes it without adding
    // a row.
    let supersede = async |passed: u32, number: u64, current: VersionRow| {
        let stub_pass = VersionRow {
            body: None,
            ..pass_version(passed, number)
        };
        for row in [stub_pass, current] {
            commit(store, &lease, carry_space, insert_batch(vec![row])).await;
        }
        for changed in queued_passes(store, &lease).await {
            apply_pass(store, &lease, &changed, None).await;
        }
        assert_eq!(queued_passes(store, &lease).await, []);
    };

    let deletion = VersionRow {
        seq: 1,
        deleted: true,
        ..pass_version(8, 2)
    };
    supersede(8, 1, deletion).await;
    store.queue_unrecorded_passes(&carry_space).await.unwrap();
    assert_eq!(
        queued_passes(store, &lease).await,
        [],
        "a deleted pass needs no row"
    );

    let usurper = VersionRow {
        collection: "sys.other".to_owned(),
        seq: 1,
        ..pass_version(7, 4)
    };
    supersede(7, 3, usurper).await;
    store.queue_unrecorded_passes(&carry_space).await.unwrap();
    let expected = [changed_pass(2, 8, 2), changed_pass(2, 7, 4)];
    assert_eq!(queued_passes(store, &lease).await, expected);

    apply_pass(store, &lease, &expected[0], None).await;
    apply_pass(store, &lease, &expected[1], Some(pass_target(7))).await;
    store.queue_unrecorded_passes(&carry_space).await.unwrap();
    assert_eq!(
        queued_passes(store, &lease).await,
        [],
        "the displaced pass has a row again"
    );
}

pub(crate) async fn passes_are_queued_again_when_access_changes(store: &Store) {
    let (carry_space, lease) = host_space(store, 2).await;
    // The queue is ordered by timestamp, not by insertion.
    let passes = [3, 1, 2].map(|number| pass_version(number + 6, number.into()));
    commit(store, &lease, carry_space, insert_batch(passes.to_vec())).await;
    let superseded = VersionRow {
        seq: 1,
        ..pass_version(7, 4)
    };
    commit(store, &lease, carry_space, insert_batch(vec![superseded])).await;
    attach_and_lease(store, 1, 2).await;
    let all = [
        changed_pass(2, 8, 2),
        changed_pass(2, 9, 3),
        changed_pass(2, 7, 4),
    ];
    assert_eq!(queued_passes(store, &lease).await, all);
    let apply_all = async || {
        for changed in &all {
            apply_pass(store, &lease, changed, None).await;
        }
    };
    apply_all().await;
    // Another attachment may bring an invite that opens more passes.
    attach_and_lease(store, 2, 2).await;
    assert_eq!(queued_passes(store, &lease).await, all);
    apply_all().await;
    assert_eq!(queued_passes(store, &lease).await, []);

    let change = VersionRow {
        collection: "sys.role".to_owned(),
        ..version(5)
    };
    commit(store, &lease, carry_space, insert_batch(vec![change])).await;
    assert_eq!(queued_passes(store, &lease).await, all);
    for subscription in [1, 2] {
        assert_eq!(queued_passes(store, &lease).await, all);
        detach(store, subscription, DEFAULT_DELETE_AT).await;
    }
    assert_eq!(queued_passes(store, &lease).await, []);
}

pub(crate) async fn applying_a_pass_requires_a_current_lease_and_an_attached_space(store: &Store) {
    let lease = lease_for(store, space(2)).await;
    let write = async |lease: &Lease| {
        let changed = changed_pass(2, 7, 1);
        store
            .apply_pass(lease, &changed, Some(&pass_target(7)), DEFAULT_DELETE_AT)
            .await
    };
    write(&lease).await.unwrap();
    assert_eq!(
        hosted_numbers(store).await,
        [0; 0],
        "the space is not attached"
    );
    attach_and_lease(store, 1, 2).await;
    write(&lease).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [2, 7]);
    store.release_lease(&lease).await.unwrap();
    lease_for_holder(store, space(2), holder(2)).await;
    let fenced = write(&lease).await;
    assert_matches!(fenced, Err(StoreError::Fenced));
}
