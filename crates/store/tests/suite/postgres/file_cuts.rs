//! As `cuts`, for the steps that follow a file into the bucket and out of it.

use std::collections::BTreeMap;

use engine::rows::Batch;
use store::postgres::PostgresOptions;
use store::{FileUpload, Lease};

use super::cuts::Cuts;
use super::{migrated, opened};
use crate::conformance::files::{dropping, naming};
use crate::conformance::files_model::{file, other_size};
use crate::conformance::model::{Model, commit, keeping, version};
use crate::conformance::{AN_HOUR, Database, carry, space};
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

/// A space with two files that are wanted, the first in another size as well; of the first a
/// part is in the bucket.
async fn with_a_part(store: &dyn Database) -> (Lease, Model) {
    let (held, lease) = carry(store, 1).await;
    let mut model = Model::default();
    for batch in [
        naming(1, &[file(1), file(2)]),
        naming(2, &[other_size(file(1))]),
    ] {
        model.apply(&batch);
        commit(store, &lease, held, batch).await;
    }
    let one = file(1);
    let begun = store.begin_file(&lease, &held, &one, WRITER, Some(UPLOAD));
    assert!(begun.await.unwrap() && model.files.begin(file(1), upload()));
    let noted = store.note_file_part(&lease, &held, &one, UPLOAD, 0, "tag");
    assert!(noted.await.unwrap() && model.files.note_part(file(1), UPLOAD, 0, "tag"));
    (lease, model)
}

/// As [`with_a_part`], with that file whole since.
async fn with_a_file(store: &dyn Database) -> (Lease, Model) {
    let (lease, mut model) = with_a_part(store).await;
    let kept = store.keep_file(&lease, &space(1), &file(1), WRITER).await;
    assert!(kept.unwrap() && model.files.keep(file(1), WRITER));
    (lease, model)
}

#[tokio::test]
async fn what_is_put_of_a_file_cut_at_any_statement_is_noted_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        with_a_part,
        async |store, (lease, _)| {
            let (held, one) = (space(1), file(1));
            let begun = store.begin_file(lease, &held, &one, [6; 16], None);
            begun.await.map(drop)
        },
        async |store, (_, model)| {
            let mut files = model.files.clone();
            let anew = FileUpload {
                writer: [6; 16],
                upload: None,
                ..upload()
            };
            assert!(files.begin(file(1), anew));
            files.check(store, space(1)).await;
        },
    )
    .await;
    cuts.everywhere(
        with_a_part,
        async |store, (lease, _)| {
            let (held, one) = (space(1), file(1));
            let noted = store.note_file_part(lease, &held, &one, UPLOAD, 1, "tag");
            noted.await.map(drop)
        },
        async |store, (_, model)| {
            let mut files = model.files.clone();
            assert!(files.note_part(file(1), UPLOAD, 1, "tag"));
            files.check(store, space(1)).await;
        },
    )
    .await;
}

#[tokio::test]
async fn a_file_cut_at_any_statement_is_kept_and_lost_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        with_a_part,
        async |store, (lease, _)| {
            let kept = store.keep_file(lease, &space(1), &file(1), WRITER).await;
            kept.map(drop)
        },
        async |store, (_, model)| {
            let mut files = model.files.clone();
            assert!(files.keep(file(1), WRITER));
            files.check(store, space(1)).await;
        },
    )
    .await;
    cuts.everywhere(
        with_a_file,
        async |store, (lease, _)| store.lose_file(lease, &space(1), &file(1).id).await,
        async |store, (_, model)| {
            let mut files = model.files.clone();
            files.lose(file(1).id);
            files.check(store, space(1)).await;
        },
    )
    .await;
}

#[tokio::test]
async fn a_deletion_of_files_cut_at_any_statement_is_begun_and_ended_or_not() {
    let dropped = async |store: &dyn Database| {
        let (lease, mut model) = with_a_file(store).await;
        model.apply(&dropping(1));
        commit(store, &lease, space(1), dropping(1)).await;
        (lease, model)
    };
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        dropped,
        async |store, (lease, _)| {
            let begun = store
                .begin_deleting_files(lease, &space(1), u64::MAX, 9)
                .await;
            begun.map(|files| assert_eq!(files.len(), 1))
        },
        async |store, (_, model)| {
            let mut files = model.files.clone();
            files.begin_deleting(&files.dropped());
            files.check(store, space(1)).await;
        },
    )
    .await;
    cuts.everywhere(
        async |store| {
            let (lease, mut model) = dropped(store).await;
            let begun = store
                .begin_deleting_files(&lease, &space(1), u64::MAX, 9)
                .await;
            model.files.begin_deleting(&begun.unwrap());
            (lease, model)
        },
        async |store, (lease, _)| {
            let gone = [file(1)];
            store.end_deleting_files(lease, &space(1), &gone).await
        },
        async |store, (_, model)| {
            let mut files = model.files.clone();
            files.end_deleting(&[file(1)]);
            assert!(files.dropped().is_empty());
            files.check(store, space(1)).await;
        },
    )
    .await;
}

#[tokio::test]
async fn a_commit_looks_at_files_only_where_there_can_be_any() {
    let server = Server::start();
    migrated(&server, 1).await.close().await;
    let proxy = Proxy::start(&server);
    let options = PostgresOptions::new(&proxy.url(), 1, AN_HOUR).unwrap();
    let store = opened(&options).await;
    let (held, lease) = carry(&*store, 1).await;
    let keeping_and_dropping = |number| Batch {
        drop_bodies: vec![version(number - 1).id],
        ..keeping(vec![version(number)])
    };
    // What was never run on a connection takes a round trip more.
    commit(&*store, &lease, held, naming(1, &[file(1)])).await;
    for number in 2..4 {
        commit(&*store, &lease, held, keeping_and_dropping(number)).await;
    }
    for (what, batch, round_trips) in [
        ("keeps a version", keeping(vec![version(4)]), 10),
        (
            "drops a body where no file is named",
            keeping_and_dropping(5),
            11,
        ),
        ("names a file", naming(6, &[file(1)]), 12),
        ("drops the body that names it", keeping_and_dropping(7), 13),
    ] {
        proxy.cut_at(round_trips + 1, Cut::Before);
        commit(&*store, &lease, held, batch).await;
        assert!(!proxy.has_cut(), "{what}");
    }
}
