//! A public body keeps the member order of its first whole copy (02 §3.1).

use std::fs;
use std::time::Duration;

use backup::{HostBucket, InconsistencyKind, scrub_space};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::segment::SegmentName;
use minca_sync::message::{Message, RequestId, write_want};
use testkit::eventually;
use testkit::signer::{Draft, VersionSigner, key, space, to_stub, version_id};
use testkit::sqlite::Database;
use worker::WorkerConfig;

use crate::restore::fixture::{
    LostData, bucket_text, segments, start_restoring, wait_until_restored,
};
use crate::support::{TestWorker, objects};

const WRITTEN: &str = r#"{"title":"a","fields":[{"start":1,"end":{"2":0,"10":0}}]}"#;
const REORDERED: &str = r#"{"title":"a","fields":[{"end":{"2":0,"10":0},"start":1}]}"#;
const CANONICAL: &str = r#"{"fields":[{"end":{"10":0,"2":0},"start":1}],"title":"a"}"#;

const WRITER: u64 = 1;
const READER: u64 = 2;

fn parse(text: &str) -> Value {
    json::from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap()
}

fn with_body(version: &Object, body: &str) -> Object {
    let mut copy = version.clone();
    copy.insert("body", parse(body));
    copy
}

fn body_text(version: &Object) -> String {
    String::from_utf8(version.get("body").unwrap().ordered()).unwrap()
}

/// Signs `draft` with the body [`WRITTEN`].
fn sign(signer: &mut VersionSigner, draft: &Draft<'_>) -> Object {
    let version = signer.write_with(draft, |version| {
        version.insert("bodyHash", ContentId::of(CANONICAL.as_bytes()).to_string());
    });
    with_body(&version, WRITTEN)
}

/// Starts a worker with a public space, to which [`WRITER`] is connected.
async fn start(config: WorkerConfig) -> (TestWorker, Constitution, VersionSigner) {
    let space = space(&[&key(1)], &[]);
    let mut host = TestWorker::start(config).await;
    host.host_space(&space).await;
    host.front.join(WRITER, space.id(), key(1).did()).await;
    let signer = VersionSigner::new(key(1), &space);
    (host, space, signer)
}

async fn store(host: &mut TestWorker, version: &Object) {
    host.front.push(WRITER, version).await;
    assert_eq!(host.front.next_stored(WRITER).await, [version_id(version)]);
}

/// The body that a new connection, [`READER`], receives when it requests `version`.
async fn download(host: &mut TestWorker, space: &Constitution, version: &Object) -> String {
    host.front.join(READER, space.id(), key(2).did()).await;
    let ids = [version_id(version)];
    let want = |out: &mut Vec<u8>| write_want(out, RequestId::from(1), &ids);
    host.front.send_sync(READER, want).await;
    loop {
        if let Message::Versions(answer) = host.front.next_sync(READER).await {
            return body_text(answer.versions[0].as_object().unwrap());
        }
    }
}

async fn scrub(host: &TestWorker, space: &Constitution) -> Vec<InconsistencyKind> {
    let bucket = HostBucket::new(objects(&host.folder).await, "").unwrap();
    let report = scrub_space(&host.store.handle, &bucket, &space.id()).await;
    let found = report.unwrap().unwrap().inconsistencies;
    found.into_iter().map(|finding| finding.kind).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_body_keeps_its_order() {
    let (mut host, space, mut signer) = start(WorkerConfig::default()).await;
    host.front.join(READER, space.id(), key(2).did()).await;
    let version = sign(&mut signer, &Draft::first("event", ""));
    store(&mut host, &version).await;
    loop {
        if let Message::PushUpdate(push) = host.front.next_sync(READER).await {
            assert_eq!(body_text(&push.version), WRITTEN);
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_copy_is_acknowledged_and_changes_nothing() {
    let (mut host, space, mut signer) = start(WorkerConfig::default()).await;
    let version = sign(&mut signer, &Draft::first("event", ""));
    for body in [WRITTEN, REORDERED, CANONICAL] {
        store(&mut host, &with_body(&version, body)).await;
    }
    assert_eq!(download(&mut host, &space, &version).await, WRITTEN);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stub_takes_the_order_of_the_first_whole_copy() {
    let (mut host, space, mut signer) = start(WorkerConfig::default()).await;
    let version = sign(&mut signer, &Draft::first("event", ""));
    store(&mut host, &to_stub(&version)).await;
    host.control.flush().await.unwrap();
    store(&mut host, &version).await;
    store(&mut host, &with_body(&version, REORDERED)).await;
    assert_eq!(download(&mut host, &space, &version).await, WRITTEN);
    host.control.flush().await.unwrap();
    assert!(bucket_text(&host.folder).contains(WRITTEN));
    assert_eq!(scrub(&host, &space).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_waited_keeps_the_order_of_its_first_whole_copy() {
    let (mut host, space, mut signer) = start(WorkerConfig::default()).await;
    let first = signer.write(&Draft::first("event", "text"));
    let edit = sign(&mut signer, &Draft::after(&first, Some("")));
    for copy in [to_stub(&edit), edit.clone(), with_body(&edit, REORDERED)] {
        host.front.push(WRITER, &copy).await;
    }
    host.front.push(WRITER, &first).await;
    while !host
        .front
        .next_stored(WRITER)
        .await
        .contains(&version_id(&edit))
    {}
    assert_eq!(download(&mut host, &space, &edit).await, WRITTEN);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_order_survives_backup_compaction_and_restore() {
    let (mut host, space, mut signer) = start(WorkerConfig::default()).await;
    let version = sign(&mut signer, &Draft::first("event", ""));
    let first = signer.write(&Draft::first("note", "superseded"));
    let edit = signer.write(&Draft::after(&first, Some("text")));
    let both = [version.clone(), first.clone()];
    host.front.send_versions(WRITER, &both).await;
    assert_eq!(host.front.next_stored(WRITER).await.len(), 2);
    host.control.flush().await.unwrap();
    store(&mut host, &edit).await;
    host.control.flush().await.unwrap();
    // The first segment now has a dropped body, so the scrub compares it version by version.
    assert!(bucket_text(&host.folder).contains("superseded"));
    assert_eq!(scrub(&host, &space).await, []);

    let (_, database, folder) = host.stop().await;
    database.close().await;
    let compacting = WorkerConfig {
        compact_after: Duration::ZERO,
        ..WorkerConfig::default()
    };
    let host = TestWorker::restart(folder, compacting, "db").await;
    eventually!(!bucket_text(&host.folder).contains("superseded"));
    let (_, database, folder) = host.stop().await;
    database.close().await;

    let lost = LostData {
        space,
        versions: [&version, &first, &edit].map(version_id).into(),
        superseded: (version_id(&first), version_id(&edit)),
    };
    let mut host = start_restoring(folder, &lost, WorkerConfig::default()).await;
    wait_until_restored(&host).await;
    assert_eq!(download(&mut host, &lost.space, &version).await, WRITTEN);
    assert_eq!(scrub(&host, &lost.space).await, []);
}

/// Replaces `old` in the bucket's only segment, and updates the segment's name and row to match.
async fn rewrite_segment(folder: &tempfile::TempDir, old: &str, new: &str) {
    let [path] = &segments(folder)[..] else {
        panic!("expected one segment");
    };
    let content = fs::read_to_string(path).unwrap();
    assert!(content.contains(old));
    let content = content.replace(old, new);
    let old_name = path.file_name().unwrap().to_str().unwrap();
    let counter = SegmentName::parse(old_name).unwrap().counter;
    let name = SegmentName::new(counter, content.as_bytes()).to_string();
    fs::remove_file(path).unwrap();
    fs::write(path.with_file_name(&name), content).unwrap();

    let database = Database::open(folder.path().join("db"));
    database
        .change("UPDATE segments SET name = ?", [name])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_accepts_a_backup_in_another_order_but_not_with_other_content() {
    for (in_database, in_bucket) in [
        (WRITTEN, REORDERED),
        (WRITTEN, CANONICAL),
        (CANONICAL, WRITTEN),
    ] {
        let (mut host, space, mut signer) = start(WorkerConfig::default()).await;
        let version = sign(&mut signer, &Draft::first("event", ""));
        store(&mut host, &with_body(&version, in_database)).await;
        host.control.flush().await.unwrap();
        rewrite_segment(&host.folder, in_database, in_bucket).await;
        assert_eq!(scrub(&host, &space).await, []);

        rewrite_segment(&host.folder, r#""start":1"#, r#""start":2"#).await;
        let version = version_id(&version);
        assert_eq!(
            scrub(&host, &space).await,
            [InconsistencyKind::NotInBucket { version }]
        );
    }
}
