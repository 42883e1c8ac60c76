//! Devices that serve files badly, or ask for them badly: nobody else waits for them.

use std::io::Cursor;
use std::time::Duration;

use member::access;
use member::client::pushing::{self, Answers, Pusher};
use member::client::{Caller, Connection, ConnectionError};
use member::cutoff;
use member::files::SealedFile;
use member::identity::Account;
use member::randomness::{SystemRandomness, random_bytes};
use member::replica::{Replica, Write};
use member::sync::ServesFiles;
use minca_record::derive::invite_key;
use minca_record::files::{NamedFile, chunk_count};
use minca_sync::envelope::write_sync;
use minca_sync::handshake::Nonce;
use minca_sync::message::{Asked, RequestId, write_want_file};
use tokio::task::JoinHandle;

use crate::files::{Adding, content};
use crate::kit::{WAIT, body, now, texts};

/// Gives a device the bytes of a file that another has.
fn copy(file: &NamedFile, from: &mut Replica, to: &mut Replica) {
    let from = from.sync_mut().files_mut();
    let to = to.sync_mut().files_mut();
    to.begin(&from.list(&file.id).unwrap().unwrap()).unwrap();
    for index in 0..u32::try_from(chunk_count(file.size).unwrap()).unwrap() {
        let chunk = from.chunk(&file.id, index).unwrap().unwrap();
        to.put(&file.id, index, &chunk).unwrap();
    }
}

/// Has a device serve the host for as long as the test takes.
fn serve_on(mut device: Replica, mut connection: Connection) -> JoinHandle<()> {
    tokio::spawn(async move {
        // Whether the host lets it go is the host's affair.
        let _ = connection
            .drive(&mut device, Duration::from_secs(600), |_| false)
            .await;
    })
}

/// A device adds a file, writes a note, and another has both, whatever else goes on.
async fn others_go_on(adding: &mut Adding, text: &str) {
    let mut other = adding.kit.device(&adding.account, &adding.space, false);
    let mut connection = adding.kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    let bytes = content(6 << 20);
    let file = adding.add(&bytes).await;
    assert!(adding.fetched(&file).await == bytes);
    let note = adding.device.create("app.note", body(text), now()).unwrap();
    let pushed = adding.connection.push(&mut adding.device, &note);
    pushed.await.unwrap();
    let heard = |other: &Replica| texts(other).iter().any(|it| it == text);
    connection.drive(&mut other, WAIT, heard).await.unwrap();
    connection.close(&mut other).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_that_serve_files_badly_hold_up_no_other() {
    let mut adding = Adding::start(&[]).await;
    let mut serving = Vec::new();
    let mut garbled = None;
    for how in [
        ServesFiles::AByteATick,
        ServesFiles::Never,
        ServesFiles::Garbage,
    ] {
        let mut device = adding.kit.device(&adding.account, &adding.space, true);
        device.sync_mut().serve_files(how);
        let mut connection = adding.kit.connect(&mut device).await;
        for _ in 0..3 {
            let bytes = content(700_000);
            let written = device.write_file("app.file", "bad", &mut Cursor::new(bytes), now());
            let (version, file) = written.unwrap();
            if how == ServesFiles::Garbage {
                copy(&file.named, &mut device, &mut adding.device);
                garbled = Some(file);
            }
            connection.push(&mut device, &version).await.unwrap();
        }
        serving.push(serve_on(device, connection));
    }
    others_go_on(&mut adding, "beside those who serve badly").await;
    // What one of them garbles is had of whoever has it as well.
    let file: SealedFile = garbled.unwrap();
    let connection = &mut adding.connection;
    let synced = connection.sync_until_level(&mut adding.device, WAIT);
    synced.await.unwrap();
    let kept = connection.serve_until_kept(&mut adding.device, file.named, WAIT, |_| {});
    kept.await.unwrap();
    assert!(adding.fetched(&file).await == content(700_000));
    serving.iter().for_each(JoinHandle::abort);
    adding.kit.finish().await;
}

/// A connection on which a device says what it likes, and hears only what it listens to.
async fn speaks(adding: &mut Adding) -> (Replica, Pusher, Answers) {
    let mut device = adding.kit.device(&adding.account, &adding.space, true);
    let note = device.note(now()).unwrap();
    let id = adding.space.id().to_string();
    let caller = Caller {
        space: &id,
        session: device.device().key(),
        read_keys: adding.space.read_keys().collect(),
        nonce: Nonce(random_bytes(&mut SystemRandomness).unwrap()),
        extra_roots: Vec::new(),
    };
    let opened = pushing::open(&adding.kit.url(), &caller, note.as_ref()).await;
    let (pusher, answers) = opened.unwrap();
    (device, pusher, answers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_that_ask_for_files_badly_hold_up_no_other() {
    let mut adding = Adding::start(&[]).await;
    let file = adding.add(&content(40 << 20)).await;
    let want = |device: &Replica, id: u32, asked: Asked| {
        write_sync(&device.device().did(), |out| {
            write_want_file(out, RequestId::from(id), &file.named.id, &asked);
        })
    };

    // One asks for more than its socket holds, and never reads.
    let (deaf, mut to_host, _unheard) = speaks(&mut adding).await;
    for id in 0..16 {
        let asked = Asked::Chunks(id * 8..=id * 8 + 60);
        to_host.send(want(&deaf, id, asked)).await.unwrap();
    }
    // One asks on and on, and reads what comes.
    let (greedy, mut to_host, mut answers) = speaks(&mut adding).await;
    let asks: Vec<Vec<u8>> = (0..100_000)
        .map(|id| want(&greedy, id, Asked::List))
        .collect();
    let asking = tokio::spawn(async move {
        for ask in asks {
            if to_host.send(ask).await.is_err() {
                return;
            }
        }
    });
    let hearing = tokio::spawn(async move { while answers.stored().await.is_ok() {} });
    // One leaves in the middle of a chunk.
    for _ in 0..3 {
        let mut leaver = adding.kit.device(&adding.account, &adding.space, false);
        let mut connection = adding.kit.connect(&mut leaver).await;
        let synced = connection.sync_until_level(&mut leaver, WAIT);
        synced.await.unwrap();
        let moment = Duration::from_millis(5);
        let fetched = connection.fetch_file(&mut leaver, file.named, None, moment, |_| {});
        fetched.await.expect_err("it takes longer");
        connection.drop_silently(&mut leaver);
    }

    others_go_on(&mut adding, "beside those who ask badly").await;
    assert!(!asking.is_finished(), "it was let ask as it liked");
    asking.abort();
    hearing.abort();
    adding.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_gets_nothing_more_of_a_file() {
    let mut adding = Adding::start(&[]).await;
    let secret = random_bytes(&mut SystemRandomness).unwrap();
    let invite = invite_key(&secret).did().to_string();
    write(&mut adding, access::invite(&invite, "editor", true)).await;
    let file = adding.add(&content(40 << 20)).await;

    let account = Account::new(&mut SystemRandomness).unwrap();
    let mut member = adding.kit.device(&account, &adding.space, true);
    let mut connection = adding.kit.connect(&mut member).await;
    connection
        .sync_until_level(&mut member, WAIT)
        .await
        .unwrap();
    let join = access::join(adding.space.id(), &account.did(), "editor", &secret);
    let join = member.write(join, now()).unwrap();
    connection.push(&mut member, &join).await.unwrap();
    let joined = member.create("app.note", body("joined"), now()).unwrap();
    connection.push(&mut member, &joined).await.unwrap();
    connection
        .sync_until_level(&mut member, WAIT)
        .await
        .unwrap();
    let node = connection.node();
    let moment = Duration::from_millis(1);
    let fetched = connection.fetch_file(&mut member, file.named, None, moment, |_| {});
    fetched.await.expect_err("it takes longer");
    let is_begun = |member: &Replica| member.sync().chunks_fetched(&node, &file.named.id) > 9;
    connection.drive(&mut member, WAIT, is_begun).await.unwrap();

    // It reads nothing while it is removed: then what its socket held is all it gets.
    let heard = |founder: &Replica| texts(founder) == ["joined"];
    let driven = adding.connection.drive(&mut adding.device, WAIT, heard);
    driven.await.unwrap();
    let cutoff = cutoff::of_account(&adding.device, &account.did());
    write(
        &mut adding,
        access::remove(&account.did().to_string(), cutoff),
    )
    .await;
    let ended = connection.drive(&mut member, WAIT, |_| false).await;
    assert!(
        matches!(ended, Err(ConnectionError::Closed { .. })),
        "{ended:?}"
    );
    let files = member.sync_mut().files_mut();
    assert!(
        !files.has(&file.named.id, 40).unwrap(),
        "requested after the removal"
    );
    adding.kit.finish().await;
}

async fn write(adding: &mut Adding, write: Write) {
    let version = adding.device.write(write, now()).unwrap();
    let connection = &mut adding.connection;
    let pushed = connection.push(&mut adding.device, &version);
    pushed.await.unwrap();
    let synced = connection.sync_until_level(&mut adding.device, WAIT);
    synced.await.unwrap();
}
