//! Hosting and unhosting spaces, and host properties.

use store::{HostedSpace, ReadPolicy, Store};

use super::model::{Model, commit, did, insert_batch, version};
use super::{host_space, lease_for, new_space, space};

pub(crate) async fn hosting_a_space_is_idempotent(store: &Store) {
    let new = new_space(1);
    let lease = lease_for(store, new.space).await;
    assert_eq!(store.read_policy(&new.space).await.unwrap(), None);
    assert_eq!(store.open_space(&new.space).await.unwrap(), None);
    assert_eq!(store.hosted_spaces(None, 10).await.unwrap(), []);

    let hosted = store.host_space(&lease, &new).await.unwrap();
    let expected = HostedSpace {
        space: new.space,
        constitution: new.constitution.clone(),
        read_key: None,
        revision: hosted.revision,
        bytes: 0,
        versions: 0,
        file_bytes: 0,
        by_operator: true,
    };
    assert_eq!(hosted, expected);
    assert_eq!(store.host_space(&lease, &new).await.unwrap(), expected);
    assert_eq!(store.hosted_spaces(None, 10).await.unwrap(), [expected]);
    assert_eq!(
        store.read_policy(&new.space).await.unwrap(),
        Some(ReadPolicy { read_key: None })
    );
    let opened = store.open_space(&new.space).await.unwrap().unwrap();
    assert_eq!(opened.constitution, new.constitution);
    assert_eq!((opened.sums.len(), opened.access.len()), (0, 0));
}

pub(crate) async fn a_changed_read_key_raises_the_revision(store: &Store) {
    let mut new = new_space(1);
    new.read_key = Some(did(0));
    let lease = lease_for(store, new.space).await;
    let first = store.host_space(&lease, &new).await.unwrap().revision;
    let policy = store.read_policy(&new.space).await.unwrap().unwrap();
    assert_eq!(policy.read_key, Some(did(0)));

    new.read_key = Some(did(1));
    let changed = store.host_space(&lease, &new).await.unwrap();
    assert_eq!(
        (changed.revision, changed.read_key),
        (first + 1, Some(did(1)))
    );
    let same = store.host_space(&lease, &new).await.unwrap();
    assert_eq!(same.revision, first + 1);
    let policy = store.read_policy(&new.space).await.unwrap().unwrap();
    assert_eq!(policy.read_key, Some(did(1)));
}

pub(crate) async fn an_unhosted_space_keeps_its_versions(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let first = store.hosted_spaces(None, 1).await.unwrap()[0].revision;
    let batch = insert_batch(vec![version(1), version(2)]);
    let mut model = Model::default();
    model.apply(&batch);
    commit(store, &lease, space_id, batch).await;

    assert!(store.unhost_space(&lease, &space_id).await.unwrap());
    assert!(!store.unhost_space(&lease, &space_id).await.unwrap());
    assert!(!store.unhost_space(&lease, &space(2)).await.unwrap());
    assert_eq!(store.read_policy(&space_id).await.unwrap(), None);
    assert_eq!(store.open_space(&space_id).await.unwrap(), None);
    assert_eq!(store.hosted_spaces(None, 10).await.unwrap(), []);
    let to_flush = store.spaces_to_flush(lease.shard, 10).await.unwrap();
    assert_eq!(to_flush, [space_id], "retained data must reach the bucket");

    // Unhosting and hosting again each raise the revision.
    let again = store.host_space(&lease, &new_space(1)).await.unwrap();
    assert_eq!(again.revision, first + 2);
    model.check(store, space_id).await;
    assert_eq!(
        store.spaces_to_flush(lease.shard, 10).await.unwrap(),
        [space_id]
    );
}

pub(crate) async fn hosted_spaces_are_paginated_by_digest(store: &Store) {
    let mut expected = Vec::new();
    for number in 0..25 {
        let (space_id, lease) = host_space(store, number).await;
        if number % 5 == 0 {
            store.unhost_space(&lease, &space_id).await.unwrap();
        } else {
            expected.push(space_id);
        }
    }
    expected.sort_by_key(|id| *id.digest());

    let mut found = Vec::new();
    loop {
        let page = store.hosted_spaces(found.last().copied(), 7).await.unwrap();
        assert!(page.len() <= 7);
        if page.is_empty() {
            break;
        }
        found.extend(page.iter().map(|row| row.space));
    }
    assert_eq!(found, expected);
    assert_eq!(store.hosted_spaces(None, 0).await.unwrap(), []);
}

pub(crate) async fn host_properties_are_write_once(store: &Store) {
    assert_eq!(store.host_property("did").await.unwrap(), None);
    assert_eq!(store.init_host_property("did", "one").await.unwrap(), "one");
    assert_eq!(
        store.init_host_property("did", "another").await.unwrap(),
        "one"
    );
    assert_eq!(
        store.host_property("did").await.unwrap().as_deref(),
        Some("one")
    );
    assert_eq!(store.init_host_property("name", "x").await.unwrap(), "x");
    assert_eq!(
        store.host_property("did").await.unwrap().as_deref(),
        Some("one")
    );
}
