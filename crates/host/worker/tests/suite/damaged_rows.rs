//! A damaged row is never served, flushed or acknowledged, and the read that finds it starts the
//! repair.

use std::sync::atomic::Ordering;

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use minca_record::record_key::owned_key;
use minca_sync::message::{Message, RequestId, write_want};
use testkit::signer::{Draft, VersionSigner, key, note, space, version_id};
use testkit::sqlite::Database;
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

use crate::support::{TestWorker, decode_sync, files};

const VERSIONS: usize = 100;
/// The index of the version that the tests damage. Only this version has a note.
const DAMAGED: usize = 50;

/// A column of the damaged version, and a change to it.
struct Damage(&'static str, &'static str, fn(&mut Vec<u8>));

const FLIPPED_LENGTH: Damage = Damage("versions", "body", |body| {
    let run = body.iter().position(|byte| *byte == 0x04).unwrap();
    body[run + 1] ^= 0x10;
});
const ZEROED_CIPHERTEXT: Damage = Damage("versions", "body", |body| body[20..52].fill(0));
/// A note ends in its signature and a few bytes of JSON.
const NOTE_SIGNATURE: Damage = Damage("notes", "bytes", |note| {
    let index = note.len() - 20;
    note[index] ^= 1;
});
const SIGNATURE: Damage = Damage("versions", "envelope", |envelope| {
    let index = envelope.len() - 20;
    envelope[index] ^= 1;
});

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    }
}

/// Starts a worker, and stores the versions without flushing them.
async fn populate() -> (TestWorker, Constitution, Vec<Object>) {
    let space = space(&[&key(1)], &[]);
    let mut founder = VersionSigner::new(key(1), &space);
    let mut device = VersionSigner::new(key(2), &space);
    let ciphertext = "Ab_9".repeat(20);
    let write = |index: usize| {
        let name = format!("record{index}");
        let draft = Draft::first(&name, &ciphertext);
        if index != DAMAGED {
            return founder.write(&draft);
        }
        device.write_with(&draft, |version| {
            version.insert(
                "key",
                owned_key(&key(1).did().to_string(), draft.collection, &name),
            );
            version.insert("proof", note(&key(1), &key(2).did(), "/"));
        })
    };
    let versions: Vec<Object> = (0..VERSIONS).map(write).collect();
    let mut host = TestWorker::start(config()).await;
    host.host_space(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.send_versions(1, &versions).await;
    eventually_eq!(stored_versions(&host, &space).await, VERSIONS as u64);
    (host, space, versions)
}

async fn stored_versions(host: &TestWorker, space: &Constitution) -> u64 {
    let counters = host.store.space_counters(&space.id()).await.unwrap();
    counters.unwrap().versions
}

async fn restart(host: TestWorker) -> TestWorker {
    let (is_flushed, store, folder) = host.stop().await;
    assert!(is_flushed);
    store.close().await;
    TestWorker::restart(folder, config(), "db").await
}

async fn inflict(host: &TestWorker, Damage(table, column, change): Damage) {
    let database = Database::open(host.folder.path().join("db"));
    let select = format!("SELECT {column} FROM {table} WHERE note IS NOT NULL");
    let mut bytes: Vec<u8> = database.value(select).await;
    change(&mut bytes);
    let update = format!("UPDATE {table} SET {column} = $1 WHERE note IS NOT NULL");
    assert_eq!(database.change(update, [bytes]).await, 1);
}

/// Connects as a new device, and returns the answer to a `want` for `versions`.
async fn download(
    host: &mut TestWorker,
    connection: u64,
    space: &Constitution,
    versions: &[Object],
) -> Vec<Object> {
    let ids: Vec<ContentId> = versions.iter().map(version_id).collect();
    host.front.join(connection, space.id(), key(1).did()).await;
    let want = |out: &mut Vec<u8>| write_want(out, RequestId::from(1), &ids);
    host.front.send_sync(connection, want).await;
    loop {
        if let Message::Versions(answer) = host.front.next_sync(connection).await {
            let versions = answer.versions.into_iter();
            return versions.filter_map(Value::into_object).collect();
        }
    }
}

fn canonical(versions: &[Object]) -> Vec<Vec<u8>> {
    versions.iter().map(Object::canonical).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_device_gets_the_other_versions_at_once_and_all_after_the_repair() {
    for damage in [FLIPPED_LENGTH, ZEROED_CIPHERTEXT, NOTE_SIGNATURE] {
        let (host, space, versions) = populate().await;
        let mut host = restart(host).await;
        inflict(&host, damage).await;
        // The repair disconnects the device, so it could overtake the answer.
        host.store
            .middleware
            .delays_repairs
            .store(true, Ordering::SeqCst);
        let mut intact = versions.clone();
        intact.remove(DAMAGED);
        let received = download(&mut host, 1, &space, &versions).await;
        assert!(canonical(&received) == canonical(&intact));

        host.store
            .middleware
            .delays_repairs
            .store(false, Ordering::SeqCst);
        eventually_eq!(host.metrics.restored.get(), 1);
        let received = download(&mut host, 2, &space, &versions).await;
        assert!(canonical(&received) == canonical(&versions));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_signature_or_note_is_not_flushed() {
    for damage in [SIGNATURE, NOTE_SIGNATURE] {
        let (host, _, versions) = populate().await;
        inflict(&host, damage).await;
        let (_, _, folder) = host.stop().await;
        let mut segments = files(folder.path().join("bucket"));
        segments.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
        let read = |path| std::fs::read_to_string(path).unwrap();
        let backup: String = segments.iter().map(read).collect();
        for (index, version) in versions.iter().enumerate() {
            let is_flushed = backup.contains(&format!(r#""id":"{}""#, version_id(version)));
            assert_eq!(is_flushed, index != DAMAGED);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_is_sent_again_is_acknowledged_only_once_its_row_is_intact() {
    let (mut host, space, versions) = populate().await;
    inflict(&host, ZEROED_CIPHERTEXT).await;
    let id = version_id(&versions[DAMAGED]);
    host.front.join(2, space.id(), key(1).did()).await;
    host.front.push(2, &versions[DAMAGED]).await;
    loop {
        match host.front.next(2).await {
            link::ToFront::Close { .. } => break,
            other => assert!(!matches!(decode_sync(other), Some(Message::Stored(_)))),
        }
    }
    eventually!(host.metrics.restored.get() == 1);
    host.front.join(3, space.id(), key(1).did()).await;
    host.front.push(3, &versions[DAMAGED]).await;
    assert_eq!(host.front.next_stored(3).await, [id]);
    let received = download(&mut host, 4, &space, &versions).await;
    assert!(canonical(&received) == canonical(&versions));
}
