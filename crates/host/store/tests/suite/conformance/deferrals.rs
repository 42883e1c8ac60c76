//! Spaces and host records that a restore has deferred.

use store::{
    BackedUpSpace, DeferredPart, Deletion, Doubt, FailedObject, Lease, NewSpace, Purpose,
    RecordKey, SpacesToRestore, Store,
};

use super::hosting_helpers::attach_and_lease;
use super::model::did;
use super::subscriptions::id;
use super::{host_space, lease_for, new_space, space};

pub(crate) fn failed(key: &str) -> FailedObject {
    FailedObject {
        key: key.to_owned(),
        cause: "500".to_owned(),
    }
}

/// A backup of space 1 with a new read key.
pub(crate) fn backup(revision: u64) -> BackedUpSpace {
    BackedUpSpace {
        space: NewSpace {
            read_key: Some(did(7)),
            ..new_space(1)
        },
        revision,
        last_written_at: 0,
        by_operator: true,
    }
}

pub(crate) async fn defer_metadata(store: &Store, lease: &Lease) {
    let space = space(1);
    let object = failed("document");
    let deferred = store.defer_space(lease, &space, DeferredPart::Metadata, &object);
    deferred.await.unwrap();
}

async fn is_deferred(store: &Store, number: u32) -> bool {
    let permit = store.permit(Purpose::UseSubscription(id(number))).await;
    permit.unwrap().is_err()
}

async fn may_hide_references(store: &Store) -> bool {
    store.permit(Deletion::SharedSpace).await.unwrap().is_err()
}

async fn may_open(store: &Store) -> bool {
    let size = store.load_size(&space(1)).await.unwrap();
    size.is_some_and(|size| !size.is_deferred)
}

async fn has_new_key(store: &Store) -> bool {
    let policy = store.read_policy(&space(1)).await.unwrap();
    policy.unwrap().read_key == Some(did(7))
}

pub(crate) async fn a_deferred_space_stays_closed_and_delays_no_restore(store: &Store) {
    let (space, lease) = host_space(store, 1).await;
    let revision = store.space_revision(&space).await.unwrap().unwrap();
    defer_metadata(store, &lease).await;
    assert!(!may_open(store).await);
    assert!(store.needs_restore(&space).await.unwrap());
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::SpacesToRestore)
    );
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::PendingPasses)
    );
    assert!(!may_hide_references(store).await);
    assert_eq!(store.spaces_to_restore(lease.shard, 9).await.unwrap(), []);
    assert_eq!(
        store.deferred_spaces(lease.shard, 9).await.unwrap(),
        [space]
    );

    // Only a merge of the metadata opens the space.
    let object = failed("segment");
    let deferred = store.defer_space(&lease, &space, DeferredPart::Contents, &object);
    deferred.await.unwrap();
    store.mark_restored(&lease, &space, &[]).await.unwrap();
    store.end_space_deferral(&space).await.unwrap();
    assert!(!may_open(store).await);
    assert_eq!(store.deferred_objects(9).await.unwrap(), [object]);

    let merged = store.merge_deferred_metadata(&lease, &space, Some(backup(revision + 1)));
    merged.await.unwrap();
    assert!(may_open(store).await && has_new_key(store).await);
    store.end_space_deferral(&space).await.unwrap();
    let deferred = store.deferred_space(&space).await.unwrap().unwrap();
    assert_eq!(deferred.part, DeferredPart::Contents);

    store.mark_restored(&lease, &space, &[]).await.unwrap();
    assert_eq!(store.deferred_objects(9).await.unwrap(), []);
}

pub(crate) async fn a_deferred_backup_is_compared_with_the_row_as_it_was(store: &Store) {
    let (space, lease) = host_space(store, 1).await;
    for is_newer in [false, true] {
        let revision = store.space_revision(&space).await.unwrap().unwrap();
        defer_metadata(store, &lease).await;
        for _ in 0..3 {
            store.unhost_space(&lease, &space).await.unwrap();
            store.host_space(&lease, &new_space(1)).await.unwrap();
        }
        // A further failure must not move the revision to compare with.
        defer_metadata(store, &lease).await;

        let backup = Some(backup(revision + u64::from(is_newer)));
        let merged = store.merge_deferred_metadata(&lease, &space, backup);
        merged.await.unwrap();
        assert_eq!(has_new_key(store).await, is_newer);
        assert!(
            store
                .pending_metadata_backup(&space)
                .await
                .unwrap()
                .is_some()
        );
    }
}

pub(crate) async fn a_row_that_is_created_during_a_deferral_takes_the_backups_key(store: &Store) {
    let space = space(1);
    let lease = lease_for(store, space).await;
    defer_metadata(store, &lease).await;
    store.host_space(&lease, &new_space(1)).await.unwrap();
    assert!(!may_open(store).await);

    let merged = store.merge_deferred_metadata(&lease, &space, Some(backup(1)));
    merged.await.unwrap();
    assert!(has_new_key(store).await);
    assert!(store.needs_restore(&space).await.unwrap());
}

pub(crate) async fn a_deferred_backup_does_not_undo_an_erasure(store: &Store) {
    let (space, lease) = host_space(store, 1).await;
    let revision = store.space_revision(&space).await.unwrap().unwrap();
    defer_metadata(store, &lease).await;
    store.erase_space(&space, "operator", 1).await.unwrap();

    let merged = store.merge_deferred_metadata(&lease, &space, Some(backup(revision + 5)));
    merged.await.unwrap();
    assert_eq!(store.read_policy(&space).await.unwrap(), None);
    assert_eq!(
        store.spaces_to_delete(lease.shard, 9).await.unwrap(),
        [space]
    );
    assert_eq!(store.deferred_space(&space).await.unwrap(), None);
}

pub(crate) async fn a_deferred_carry_space_defers_its_subscription(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    let backups = [backup(1)];
    let scheduled = store.schedule_restores(&lease, &backups, SpacesToRestore::UnknownAndKept);
    scheduled.await.unwrap();
    assert!(!is_deferred(store, 1).await);

    defer_metadata(store, &lease).await;
    assert!(is_deferred(store, 1).await);
    assert!(!is_deferred(store, 2).await);
    assert!(may_hide_references(store).await);
}

pub(crate) async fn a_deferred_record_is_listed_until_it_is_merged(store: &Store) {
    attach_and_lease(store, 9_001, 9_001).await;
    // The passes of a subscription are known if it has a row.
    for (number, may_hide) in [(9_001, false), (9_002, true)] {
        let key = RecordKey::subscription(&id(number));
        for object in [failed("first"), failed("second")] {
            store.defer_record(&key, &object).await.unwrap();
        }
        assert_eq!(store.deferred_objects(9).await.unwrap(), [failed("second")]);
        assert_eq!(
            store.deferred_records(9).await.unwrap(),
            std::slice::from_ref(&key)
        );
        assert!(is_deferred(store, number).await);
        assert_eq!(may_hide_references(store).await, may_hide);

        store.end_record_deferral(&key).await.unwrap();
        assert!(!is_deferred(store, number).await);
    }
}
