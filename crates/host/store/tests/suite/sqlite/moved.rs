//! A store whose files are moved, replaced or deleted while it is open.

use std::assert_matches;
use std::fs;

use futures::future::join_all;
use store::{DATABASE_FILE, OpenError, Store};

use super::{Fixture, open, setup};
use crate::conformance::export::export;
use crate::conformance::model::{commit, insert_batch, stored, version};
use crate::conformance::{AN_HOUR, host_space};

#[tokio::test]
async fn no_write_is_acknowledged_until_the_file_is_back() {
    for (name, is_replaced) in [
        (DATABASE_FILE, false),
        (DATABASE_FILE, true),
        ("holdfast.sqlite-wal", false),
    ] {
        let Fixture { store, folder } = setup().await;
        let (space, lease) = host_space(&store, 1).await;
        commit(&store, &lease, space, insert_batch(vec![version(1)])).await;
        let file = folder.path().join(name);
        let aside = folder.path().join("aside");
        fs::rename(&file, &aside).unwrap();
        if is_replaced {
            fs::write(&file, "").unwrap();
        }

        // Concurrent reads need new connections.
        join_all([(); 8].map(|()| store.host_property("name"))).await;
        let batches = [store::SpaceBatch::new(
            space,
            insert_batch(vec![version(2)]),
        )];
        for refusal in [
            store.commit(&[lease], &batches).await.err(),
            store.set_host_property("name", Some("value")).await.err(),
            store.renew_lease(&lease, AN_HOUR).await.err(),
            store.probe().await.err(),
        ] {
            let refusal = refusal.unwrap().to_string();
            assert!(refusal.contains("was moved"), "{refusal}");
        }
        let size = file.metadata().ok().map(|file| file.len());
        assert_eq!(size, is_replaced.then_some(0), "{name}");

        fs::rename(&aside, &file).unwrap();
        commit(&store, &lease, space, insert_batch(vec![version(3)])).await;
        store.close().await;
        let store = open(folder.path()).await;
        let expected = [1, 3].map(|number| stored(&version(number)));
        assert_eq!(export(&store, &space).await, expected);
        assert_eq!(store.host_property("name").await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_moved_file_gets_the_commits_that_were_only_in_the_wal() {
    let Fixture { store, folder } = setup().await;
    let (space, lease) = host_space(&store, 1).await;
    commit(&store, &lease, space, insert_batch(vec![version(1)])).await;
    let elsewhere = tempfile::tempdir().unwrap();
    let [from, to] = [&folder, &elsewhere].map(|folder| folder.path().join(DATABASE_FILE));
    fs::rename(from, to).unwrap();
    store.close().await;

    let store = open(elsewhere.path()).await;
    assert_eq!(export(&store, &space).await, [stored(&version(1))]);
}

/// A move to another volume copies the file, and deletes the original.
#[tokio::test]
async fn the_wal_of_a_deleted_file_is_kept_for_its_copy() {
    let Fixture { store, folder } = setup().await;
    let (space, lease) = host_space(&store, 1).await;
    commit(&store, &lease, space, insert_batch(vec![version(1)])).await;
    let file = folder.path().join(DATABASE_FILE);
    let copy = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    for _ in 0..2 {
        store.reclaim_disk().await.unwrap_err();
    }
    store.close().await;
    let refusal = Store::open_sqlite(folder.path()).await.err();
    assert_matches!(refusal, Some(OpenError::MissingFile));
    assert!(!file.exists());

    fs::write(&file, copy).unwrap();
    let store = open(folder.path()).await;
    assert_eq!(export(&store, &space).await, [stored(&version(1))]);
}
