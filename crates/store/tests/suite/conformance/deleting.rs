//! Deleting everything of a space that is held no more.

use store::{Store, StoreError};

use super::model::{commit, keeping, stored, version};
use super::{carry, new_space, space};

pub(crate) async fn a_space_held_no_more_is_deleted_and_others_are_not(store: &dyn Store) {
    let (held, lease) = carry(store, 1).await;
    let other = (2..).find(|it| store.shard_of(&space(*it)) == lease.shard);
    let (other, _) = carry(store, other.unwrap()).await;
    let rows: Vec<_> = (0..50).map(version).collect();
    commit(store, &lease, held, keeping(rows.clone())).await;
    commit(store, &lease, other, keeping(rows.clone())).await;
    store.store_writer(&lease, &held, [1; 16]).await.unwrap();

    let before = store.carried(None, 9).await.unwrap()[0].revision;
    assert!(!store.begin_deleting(&lease, &held).await.unwrap());
    // What is held loses nothing.
    store.delete_some(&lease, &held).await.unwrap();
    assert_eq!(store.carried(None, 9).await.unwrap()[0].versions, 50);
    assert!(store.stop_carrying(&lease, &held).await.unwrap());
    assert!(store.begin_deleting(&lease, &held).await.unwrap());
    assert!(store.begin_deleting(&lease, &held).await.unwrap());
    let waiting = store.spaces_to_delete(lease.shard, 9).await.unwrap();
    assert_eq!(waiting, [held]);
    let early = store.carry(&lease, &new_space(1)).await;
    assert!(matches!(early, Err(StoreError::Deleting)), "{early:?}");

    while !store.delete_some(&lease, &held).await.unwrap() {}
    store.end_deleting(&lease, &held).await.unwrap();
    assert_eq!(store.spaces_to_delete(lease.shard, 9).await.unwrap(), []);
    let carried = store.carry(&lease, &new_space(1)).await.unwrap();
    assert_eq!(carried.versions, 0);
    assert!(carried.revision >= before, "what the bucket has is older");
    assert_eq!(store.unsegmented(&held, usize::MAX).await.unwrap(), []);
    let left = store.versions(&other, &[rows[0].id], 1_000).await.unwrap();
    assert_eq!(left, [stored(&rows[0])]);
}
