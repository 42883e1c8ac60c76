//! Passes that were written to carry spaces and not read yet.

use engine::rows::{Batch, VersionRow};
use store::{Lease, StoreError};

use super::hosting::{LATER, asked, attached, detach, held, noted, pass, read};
use super::model::{commit, keeping, stub, version};
use super::{Database, carry, holder, lease_by, lease_for, space};

async fn changed(store: &dyn Database, lease: &Lease) -> Vec<store::ChangedPass> {
    store.changed_passes(lease.shard, 9).await.unwrap()
}

pub(crate) async fn a_commit_notes_the_passes_it_writes_where_they_count(store: &dyn Database) {
    let (other, lease) = carry(store, 1).await;
    commit(store, &lease, other, keeping(vec![pass(7, 1)])).await;
    assert_eq!(changed(store, &lease).await, [], "nobody attached it");
    assert!(store.knows_all_reasons().await.unwrap());

    let lease = attached(store, 1, 2).await;
    let carry_space = space(2);
    let write = async |rows| commit(store, &lease, carry_space, keeping(rows)).await;
    write(vec![version(2)]).await;
    assert_eq!(changed(store, &lease).await, [], "it is no pass");
    write(vec![pass(8, 3)]).await;
    write(vec![pass(7, 4)]).await;
    let expected = [noted(2, 8, 3), noted(2, 7, 4)];
    assert_eq!(changed(store, &lease).await, expected);
    let first = store.changed_passes(lease.shard, 1).await.unwrap();
    assert_eq!(first, expected[..1]);
    assert!(!store.knows_all_reasons().await.unwrap());
    assert!(store.is_restored().await.unwrap());

    // One that was written again meanwhile is yet to be read, and what it said before is over.
    write(vec![VersionRow {
        seq: 1,
        ..pass(8, 5)
    }])
    .await;
    read(store, &lease, &expected[0], Some(asked(8))).await;
    assert_eq!(held(store).await, [1, 2]);
    assert_eq!(
        changed(store, &lease).await,
        [noted(2, 8, 5), noted(2, 7, 4)]
    );
    for note in [noted(2, 8, 5), noted(2, 7, 4)] {
        read(store, &lease, &note, None).await;
    }
    assert_eq!(changed(store, &lease).await, []);
    assert!(store.knows_all_reasons().await.unwrap());
}

pub(crate) async fn a_pass_whose_body_comes_is_read_again(store: &dyn Database) {
    let lease = attached(store, 1, 2).await;
    let held_as_stub = VersionRow {
        body: None,
        ..pass(7, 1)
    };
    commit(
        store,
        &lease,
        space(2),
        keeping(vec![held_as_stub, stub(2)]),
    )
    .await;
    // Somebody reads it, and its body comes before they say so.
    let fill = Batch {
        fill: vec![
            (version(1).id, b"body".to_vec()),
            (version(2).id, b"body".to_vec()),
        ],
        ..Batch::default()
    };
    commit(store, &lease, space(2), fill).await;
    let note = noted(2, 7, 1);
    for _ in 0..2 {
        assert_eq!(changed(store, &lease).await, std::slice::from_ref(&note));
        read(store, &lease, &note, None).await;
    }
    assert_eq!(changed(store, &lease).await, []);
}

pub(crate) async fn passes_are_read_again_once_who_may_write_them_changes(store: &dyn Database) {
    let (carry_space, lease) = carry(store, 2).await;
    // In another order than they were written in: by when they say that they were.
    let passes = [3, 1, 2].map(|number| pass(number + 6, number.into()));
    commit(store, &lease, carry_space, keeping(passes.to_vec())).await;
    let superseded = VersionRow {
        seq: 1,
        ..pass(7, 4)
    };
    commit(store, &lease, carry_space, keeping(vec![superseded])).await;
    attached(store, 1, 2).await;
    let all = [noted(2, 8, 2), noted(2, 9, 3), noted(2, 7, 4)];
    assert_eq!(changed(store, &lease).await, all);
    let read_all = async || {
        for note in &all {
            read(store, &lease, note, None).await;
        }
    };
    read_all().await;
    // Another attach may bring an invite that opens more of them.
    attached(store, 2, 2).await;
    assert_eq!(changed(store, &lease).await, all);
    read_all().await;
    assert_eq!(changed(store, &lease).await, []);

    let change = VersionRow {
        collection: "sys.role".to_owned(),
        ..version(5)
    };
    commit(store, &lease, carry_space, keeping(vec![change])).await;
    assert_eq!(changed(store, &lease).await, all);
    for subscription in [1, 2] {
        assert_eq!(changed(store, &lease).await, all);
        detach(store, subscription, LATER).await;
    }
    assert_eq!(changed(store, &lease).await, []);
}

pub(crate) async fn a_pass_is_written_under_a_current_lease_and_in_an_attached_space(
    store: &dyn Database,
) {
    let lease = lease_for(store, space(2)).await;
    let write = async |lease: &Lease| {
        let note = noted(2, 7, 1);
        store.write_pass(lease, &note, Some(&asked(7)), LATER).await
    };
    write(&lease).await.unwrap();
    assert_eq!(held(store).await, [0; 0], "nobody attached it");
    attached(store, 1, 2).await;
    write(&lease).await.unwrap();
    assert_eq!(held(store).await, [2, 7]);
    store.release_lease(&lease).await.unwrap();
    lease_by(store, space(2), holder(2)).await;
    let fenced = write(&lease).await;
    assert!(matches!(fenced, Err(StoreError::Fenced)), "{fenced:?}");
}
