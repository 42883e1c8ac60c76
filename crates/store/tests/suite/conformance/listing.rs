//! Which spaces' records the bucket is to have anew.

use minca_record::content_id::ContentId;
use store::{Lease, LostSpace, Store, StoreError, UnlistedSpace};

use super::model::did;
use super::{carry, holder, lease_by, lease_for, new_space, space};

async fn unlisted(store: &dyn Store, lease: &Lease) -> Vec<UnlistedSpace> {
    let all = store.spaces_to_list(lease.shard, 10).await.unwrap();
    for id in [space(1), space(2)] {
        let expected = all.iter().find(|it| it.row.space == id);
        assert_eq!(store.unlisted(&id).await.unwrap().as_ref(), expected);
    }
    all
}

/// Revisions of what is to be listed, and whether it is held.
async fn brief(store: &dyn Store, lease: &Lease) -> Vec<(ContentId, u64, bool)> {
    let found = unlisted(store, lease).await.into_iter();
    let brief = found.map(|it| (it.row.space, it.row.revision, it.is_held));
    brief.collect()
}

pub(crate) async fn a_space_is_to_be_listed_anew_whenever_its_row_changed(store: &dyn Store) {
    let lease = lease_for(store, space(1)).await;
    assert_eq!(unlisted(store, &lease).await, []);
    let mut new = new_space(1);
    new.read_key = Some(did(0));
    let row = store.carry(&lease, &new).await.unwrap();
    let first = row.revision;
    let is_held = true;
    assert_eq!(
        unlisted(store, &lease).await,
        [UnlistedSpace { row, is_held }]
    );
    assert_eq!(store.spaces_to_list(lease.shard, 0).await.unwrap(), []);
    store.mark_listed(&lease, &new.space, first).await.unwrap();
    assert_eq!(unlisted(store, &lease).await, []);

    // What changes while its record is on the way to the bucket is to be written once more.
    new.read_key = Some(did(1));
    store.carry(&lease, &new).await.unwrap();
    store.mark_listed(&lease, &new.space, first).await.unwrap();
    assert_eq!(brief(store, &lease).await, [(new.space, first + 1, true)]);
    store
        .mark_listed(&lease, &new.space, first + 1)
        .await
        .unwrap();
    store.stop_carrying(&lease, &new.space).await.unwrap();
    assert_eq!(brief(store, &lease).await, [(new.space, first + 2, false)]);
    store
        .mark_listed(&lease, &new.space, first + 2)
        .await
        .unwrap();
    assert_eq!(unlisted(store, &lease).await, []);

    let unknown = store.mark_listed(&lease, &space(2), 1).await;
    // It may be of another shard.
    let is_refused = matches!(unknown, Err(StoreError::NotHeld | StoreError::Fenced));
    assert!(is_refused, "{unknown:?}");
    store.release_lease(&lease).await.unwrap();
    lease_by(store, new.space, holder(2)).await;
    let fenced = store.mark_listed(&lease, &new.space, 4).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
}

pub(crate) async fn what_was_known_from_the_bucket_is_listed_there(store: &dyn Store) {
    let lease = lease_for(store, space(1)).await;
    let lost = LostSpace {
        space: new_space(1),
        revision: 7,
        written: 1,
        by_operator: true,
    };
    store.carry_lost(&lease, &[lost], false).await.unwrap();
    assert_eq!(unlisted(store, &lease).await, []);
    store.stop_carrying(&lease, &space(1)).await.unwrap();
    assert_eq!(brief(store, &lease).await, [(space(1), 8, false)]);

    // A space set aside leaves no record behind, and has its own written anew.
    let (held, lease) = carry(store, 1).await;
    store.mark_listed(&lease, &held, 9).await.unwrap();
    store.set_aside(&lease, &held).await.unwrap();
    assert_eq!(brief(store, &lease).await, [(held, 9, true)]);
}
