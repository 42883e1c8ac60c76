//! Reading all of a space beside whoever writes it.

use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use store::{SpaceReader, Store, StoreError};

use super::model::{commit, keeping, stored, stub, version};
use super::{carry, new_space};

/// More than the driver reads ahead.
const MANY: u64 = 3_000;

/// `open` gives a reader of the store's database.
pub(crate) async fn all_of_a_space_is_read_as_it_was<R: SpaceReader>(
    store: &dyn Store,
    open: impl AsyncFn() -> R,
) {
    let (other, other_lease) = carry(store, 2).await;
    let (held, lease) = carry(store, 1).await;
    // Not in the order of ids or times, and another space's in between.
    let mut written = Vec::new();
    for part in [2, 0, 1] {
        let rows = (part * MANY..(part + 1) * MANY).map(version);
        let rows: Vec<_> = rows.collect();
        written.extend(rows.iter().map(stored));
        commit(store, &lease, held, keeping(rows)).await;
        commit(store, &other_lease, other, keeping(vec![version(part)])).await;
    }
    let last = stub(9 * MANY);
    written.push(stored(&last));
    commit(store, &lease, held, keeping(vec![last])).await;

    let mut reader = open().await;
    let row = reader.held(&held).await.unwrap().unwrap();
    assert!(!row.is_lost);
    assert_eq!(row.row.constitution, new_space(1).constitution);
    assert_eq!(row.row.versions, written.len() as u64);
    let mut versions = reader.all_versions(&held).await.unwrap();
    let first = versions.try_next().await.unwrap().unwrap();
    // What is written meanwhile isn't in it, and waits for nothing.
    commit(store, &lease, held, keeping(vec![version(10 * MANY)])).await;
    let mut read = vec![first];
    read.extend(versions.try_collect::<Vec<_>>().await.unwrap());
    let same = read
        .iter()
        .zip(&written)
        .take_while(|(a, b)| a == b)
        .count();
    assert_eq!((same, read.len()), (written.len(), written.len()));

    let unknown = ContentId::of(b"unknown");
    assert_eq!(reader.held(&unknown).await.unwrap(), None);
    let none = reader.all_versions(&unknown).await.err().unwrap();
    assert!(matches!(none, StoreError::NotHeld), "{none}");
    drop(reader);

    store.set_aside(&lease, &held).await.unwrap();
    let lost = open().await.held(&held).await.unwrap().unwrap();
    assert!(lost.is_lost);
    store.stop_carrying(&lease, &held).await.unwrap();
    assert_eq!(open().await.held(&held).await.unwrap(), None);
}
