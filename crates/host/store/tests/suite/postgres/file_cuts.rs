//! Connection cuts (see `cuts`) during file upload and deletion bookkeeping.

use std::collections::BTreeMap;

use rows::Batch;
use store::postgres::PostgresOptions;
use store::{DeletionPermit, FileUpload, Lease, Store};

use super::cuts::CutHarness;
use super::{migrate_and_open, open_store};
use crate::conformance::files::{batch_with_files, drop_body_batch};
use crate::conformance::files_model::{file, with_wrong_size};
use crate::conformance::model::{Model, commit, insert_batch, version};
use crate::conformance::{AN_HOUR, host_space, space};
use testkit::postgres_server::Server;
use testkit::postgres_server::proxy::{Cut, Proxy};

const WRITER: [u8; 16] = [5; 16];
const UPLOAD: &str = "upload";

fn upload() -> FileUpload {
    FileUpload {
        writer: WRITER,
        upload: Some(UPLOAD.to_owned()),
        parts: BTreeMap::new(),
    }
}

/// Sets up a space with two wanted files. The first is also referenced with a wrong size, and has
/// one part uploaded.
async fn with_partial_upload(store: &Store) -> (Lease, Model) {
    let (space_id, lease) = host_space(store, 1).await;
    let mut model = Model::default();
    for batch in [
        batch_with_files(1, &[file(1), file(2)]),
        batch_with_files(2, &[with_wrong_size(file(1))]),
    ] {
        model.apply(&batch);
        commit(store, &lease, space_id, batch).await;
    }
    let one = file(1);
    let started = store.begin_file_upload(&lease, &space_id, &one, WRITER, Some(UPLOAD));
    assert!(started.await.unwrap() && model.files.begin_upload(file(1), upload()));
    let recorded = store.record_file_part(&lease, &space_id, &one, UPLOAD, 0, "tag");
    assert!(recorded.await.unwrap() && model.files.record_part(file(1), UPLOAD, 0, "tag"));
    (lease, model)
}

/// Like [`with_partial_upload`], with the upload finished.
async fn with_stored_file(store: &Store) -> (Lease, Model) {
    let (lease, mut model) = with_partial_upload(store).await;
    let stored = store
        .finish_file_upload(&lease, &space(1), &file(1), WRITER)
        .await;
    assert!(stored.unwrap() && model.files.finish_upload(file(1), WRITER));
    (lease, model)
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn upload_progress_writes_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            with_partial_upload,
            async |store, (lease, _)| {
                let space_id = space(1);
                let one = file(1);
                let started = store.begin_file_upload(lease, &space_id, &one, [6; 16], None);
                started.await.map(drop)
            },
            async |store, (_, model)| {
                let mut files = model.files.clone();
                let restarted = FileUpload {
                    writer: [6; 16],
                    upload: None,
                    ..upload()
                };
                assert!(files.begin_upload(file(1), restarted));
                files.check(store, space(1)).await;
            },
        )
        .await;

    harness
        .assert_atomic(
            with_partial_upload,
            async |store, (lease, _)| {
                let space_id = space(1);
                let one = file(1);
                let recorded = store.record_file_part(lease, &space_id, &one, UPLOAD, 1, "tag");
                recorded.await.map(drop)
            },
            async |store, (_, model)| {
                let mut files = model.files.clone();
                assert!(files.record_part(file(1), UPLOAD, 1, "tag"));
                files.check(store, space(1)).await;
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn finishing_an_upload_and_marking_a_file_lost_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            with_partial_upload,
            async |store, (lease, _)| {
                let stored = store
                    .finish_file_upload(lease, &space(1), &file(1), WRITER)
                    .await;
                stored.map(drop)
            },
            async |store, (_, model)| {
                let mut files = model.files.clone();
                assert!(files.finish_upload(file(1), WRITER));
                files.check(store, space(1)).await;
            },
        )
        .await;
    harness
        .assert_atomic(
            with_stored_file,
            async |store, (lease, _)| {
                store
                    .mark_file_lost(lease, &space(1), &file(1).id)
                    .await
                    .map(drop)
            },
            async |store, (_, model)| {
                let mut files = model.files.clone();
                files.mark_lost(file(1).id);
                files.check(store, space(1)).await;
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn file_deletion_steps_are_atomic_when_cut() {
    let dropped = async |store: &Store| {
        let (lease, mut model) = with_stored_file(store).await;
        model.apply(&drop_body_batch(1));
        commit(store, &lease, space(1), drop_body_batch(1)).await;
        (lease, model)
    };

    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            dropped,
            async |store, (lease, _)| {
                let started = store
                    .begin_deleting_files(DeletionPermit::FOR_TESTS, lease, &space(1), u64::MAX, 9)
                    .await;
                started.map(|files| assert_eq!(files.len(), 1))
            },
            async |store, (_, model)| {
                let mut files = model.files.clone();
                files.begin_deleting(&files.dropped());
                files.check(store, space(1)).await;
            },
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                let (lease, mut model) = dropped(store).await;
                let started = store
                    .begin_deleting_files(DeletionPermit::FOR_TESTS, &lease, &space(1), u64::MAX, 9)
                    .await;
                model.files.begin_deleting(&started.unwrap());
                (lease, model)
            },
            async |store, (lease, _)| {
                let deleted = [file(1)];
                store
                    .finish_deleting_files(lease, &space(1), &deleted)
                    .await
            },
            async |store, (_, model)| {
                let mut files = model.files.clone();
                files.finish_deleting(&[file(1)]);
                assert!(files.dropped().is_empty());
                files.check(store, space(1)).await;
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_commit_queries_files_only_when_needed() {
    let server = Server::start();
    migrate_and_open(&server, 1).await.close().await;
    let proxy = Proxy::start(&server);
    let options = PostgresOptions::new(&proxy.url(), 1, AN_HOUR).unwrap();
    let store = open_store(&options).await;
    let (space_id, lease) = host_space(&store, 1).await;
    let insert_and_drop = |number| Batch {
        drop_bodies: vec![version(number - 1).id],
        ..insert_batch(vec![version(number)])
    };
    // A statement's first use on a connection costs an extra round trip, so warm up first.
    commit(&store, &lease, space_id, batch_with_files(1, &[file(1)])).await;
    for number in 2..4 {
        commit(&store, &lease, space_id, insert_and_drop(number)).await;
    }
    for (case, batch, round_trips) in [
        ("inserts a version", insert_batch(vec![version(4)]), 10),
        (
            "drops a body while no file is referenced",
            insert_and_drop(5),
            11,
        ),
        ("references a file", batch_with_files(6, &[file(1)]), 12),
        ("drops the body that references it", insert_and_drop(7), 13),
    ] {
        proxy.cut_at(round_trips + 1, Cut::Before);
        commit(&store, &lease, space_id, batch).await;
        assert!(!proxy.take_has_cut(), "{case}");
    }
}
