//! Tests of a connection on a simulated link of 64 kbit/s, in paused time.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::json::Object;
use minca_sync::message::{write_push_update, write_versions, write_want};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::sleep;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::stream::Counted;
use super::*;
use crate::model::identity::Account;
use crate::model::identity::randomness::SeededRandomness;
use crate::model::space::{Space, Visibility};
use crate::replica::Write;
use crate::storage::files::files_entry;
use crate::storage::local_store::LocalStore;

const BYTES_PER_SECOND: usize = 8_000;

/// The link accepts this much at once, which it then needs 16 s to deliver.
const BUFFER_BYTES: usize = 128_000;

/// Shorter than the time that the link needs for its buffer.
const TIMEOUT: Duration = Duration::from_secs(10);

const HOUR: Duration = Duration::from_secs(3_600);

/// Two devices of one account. The first's DID sorts first, so it initiates.
fn two_devices() -> [Replica; 2] {
    let account = Account::from_seed([5; 16]);
    let mut randomness = SeededRandomness::new(1);
    let founder = account.did().to_string();
    let space = Space::found(
        "Notes",
        Visibility::Public,
        &founder,
        now(),
        &mut randomness,
    );
    let space = space.unwrap();

    let mut pair = [2, 3].map(|seed| {
        let device = account.new_device(&mut randomness).unwrap();
        let randomness = Box::new(SeededRandomness::new(seed));
        Replica::new(space.clone(), device, LocalStore::in_memory(), randomness)
    });
    pair.sort_by_key(|replica| replica.device().did());
    pair
}

fn now() -> UnixTime {
    UnixTime::from_milliseconds(1_790_424_000_000)
}

fn write_note(replica: &mut Replica, bytes: usize) -> Version {
    let body = Object::from([("text", "x".repeat(bytes))]).into();
    replica.create("app.note", body, now()).unwrap()
}

/// Stores a file of two chunks, and a record that references it.
fn write_file(replica: &mut Replica) -> FileRef {
    let content = vec![7; 2 * CHUNK_SIZE as usize - 1_000];
    let file = replica.files_mut().add_file(&mut &content[..]).unwrap();
    let reference = file.reference;
    let write = Write {
        files: vec![files_entry(&reference)],
        ..Write::new("app.note", None, Some(Object::default().into()))
    };
    replica.write(write, now()).unwrap();
    reference
}

/// Returns both ends of a link, and the count of the bytes that it has delivered.
async fn slow_link() -> ([Socket; 2], Arc<AtomicUsize>) {
    let delivered = Arc::new(AtomicUsize::new(0));
    let (first, first_link) = duplex(BUFFER_BYTES);
    let (second, second_link) = duplex(BUFFER_BYTES);
    let (from_first, to_first) = tokio::io::split(first_link);
    let (from_second, to_second) = tokio::io::split(second_link);

    for (mut from, mut to) in [(from_first, to_second), (from_second, to_first)] {
        let delivered = Arc::clone(&delivered);
        tokio::spawn(async move {
            let mut packet = [0; BYTES_PER_SECOND / 4];
            while let Ok(length @ 1..) = from.read(&mut packet).await {
                sleep(Duration::from_secs(length as u64) / BYTES_PER_SECOND as u32).await;
                delivered.fetch_add(length, Ordering::Relaxed);
                if to.write_all(&packet[..length]).await.is_err() {
                    break;
                }
            }
        });
    }

    let open = |stream: DuplexStream, role| {
        Socket::from_raw_socket(Counted::new(Box::new(stream)), role, None)
    };
    let client = open(first, Role::Client).await;
    ([client, open(second, Role::Server).await], delivered)
}

fn start(socket: Socket, replica: &mut Replica, node: Did) -> Connection {
    let handshake = Handshake {
        socket: Box::new(socket),
        node,
        session: replica.device().did(),
        note: None,
    };
    Connection::start(handshake, replica, None)
}

/// Connects `device` to `host`, which runs on its own task and fetches `file` once it can.
async fn connect(
    device: &mut Replica,
    mut host: Replica,
    file: Option<FileRef>,
) -> (Connection, Arc<AtomicUsize>) {
    let ([near, far], delivered) = slow_link().await;
    let connection = start(near, device, host.device().did());
    let mut peer = start(far, &mut host, device.device().did());

    tokio::spawn(async move {
        if let Some(file) = file {
            let knows_file = |host: &Replica| host.store().references_file(&file.id);
            peer.drive(&mut host, HOUR, knows_file).await?;
            peer.queue_fetch(&mut host, file, None);
        }
        peer.drive(&mut host, HOUR, |_| false).await
    });
    (connection, delivered)
}

/// Connects `device` to a host that reads everything, and sends `payloads` at `interval`.
async fn connect_to_script(
    device: &mut Replica,
    node: Did,
    interval: Duration,
    payloads: impl Iterator<Item = Vec<u8>> + Send + 'static,
) -> Connection {
    let ([near, far], _) = slow_link().await;
    let (mut sink, mut stream) = far.split();
    tokio::spawn(async move { while let Some(Ok(_)) = stream.next().await {} });
    tokio::spawn(async move {
        for payload in payloads {
            let message = write_sync(&node, |out| out.extend_from_slice(&payload));
            if sink.send(Message::binary(message)).await.is_err() {
                break;
            }
            sleep(interval).await;
        }
    });
    start(near, device, node)
}

fn encode(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut payload = Vec::new();
    write(&mut payload);
    payload
}

async fn assert_times_out(mut connection: Connection, device: &mut Replica) {
    let synced = connection.sync_until_level(device, TIMEOUT);
    let result = tokio::time::timeout(Duration::from_secs(200), synced).await;
    assert_matches!(result, Ok(Err(ConnectionError::TimedOut { .. })));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ./test core"]
async fn each_version_crosses_once_in_either_direction_and_either_role() {
    for (initiates, uploads) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut pair = two_devices();
        pair.rotate_left(usize::from(!initiates));
        let [mut device, mut host] = pair;
        let writer = if uploads { &mut device } else { &mut host };
        let sizes = (0..12).map(|_| write_note(writer, 100_000).encode().len());
        let size: usize = sizes.sum();

        let (mut connection, delivered) = connect(&mut device, host, None).await;
        let synced = connection.sync_until_level(&mut device, TIMEOUT).await;
        let case = format!("initiates: {initiates}, uploads: {uploads}");
        assert!(synced.is_ok(), "{case}: {synced:?}");
        assert_eq!(device.store().len(), 12, "{case}");

        // A repeat may still be queued.
        let drained = connection.drive(&mut device, TIMEOUT * 3, |_| false).await;
        assert_matches!(drained, Err(ConnectionError::TimedOut { .. }));
        let delivered = delivered.load(Ordering::Relaxed);
        assert!(delivered < size + 50_000, "{case}: {delivered} of {size}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_advances_until_its_last_byte_has_left_the_buffers() {
    let [mut device, host] = two_devices();
    let file = write_file(&mut device);
    let (mut connection, _) = connect(&mut device, host, Some(file)).await;
    let timeout = Duration::from_secs(4);
    connection
        .serve_until_stored(&mut device, &[file], timeout, |_| {})
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_file_that_the_host_does_not_request_times_out() {
    let [mut device, host] = two_devices();
    let file = write_file(&mut device);
    let (mut connection, _) = connect(&mut device, host, None).await;
    let files = [file];
    let stored = connection.serve_until_stored(&mut device, &files, TIMEOUT, |_| {});
    let result = tokio::time::timeout(TIMEOUT * 2, stored).await;
    assert_matches!(result, Ok(Err(ConnectionError::TimedOut { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_download_that_stalls_in_silence_has_lost_its_connection() {
    let [mut device, host] = two_devices();
    let file = FileRef {
        id: FileId::from_bytes([1; 32]),
        size: 1,
    };
    let write = Write {
        files: vec![files_entry(&file)],
        ..Write::new("app.note", None, Some(Object::default().into()))
    };
    device.write(write, now()).unwrap();
    let node = host.device().did();
    let mut connection = connect_to_script(&mut device, node, HOUR, std::iter::empty()).await;

    let fetched = connection.fetch_file(&mut device, file, None, HOUR, |_| {});

    let result = fetched.await;
    assert_matches!(
        result,
        Err(FetchError::Connection(ConnectionError::Silent(_)))
    );
}

#[tokio::test(start_paused = true)]
async fn a_download_outlasts_the_timeout() {
    let [mut device, mut host] = two_devices();
    let file = write_file(&mut host);
    let (mut connection, _) = connect(&mut device, host, None).await;
    connection
        .sync_until_level(&mut device, TIMEOUT)
        .await
        .unwrap();
    connection
        .fetch_file(&mut device, file, None, TIMEOUT, |_| {})
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_probe_waits_behind_an_upload() {
    let [mut device, host] = two_devices();
    let file = write_file(&mut device);
    let (mut connection, _) = connect(&mut device, host, None).await;
    connection
        .sync_until_level(&mut device, TIMEOUT)
        .await
        .unwrap();

    let version = write_note(&mut device, 600_000);
    connection.queue_versions(&mut device, &[version]);
    let missing = connection
        .missing_files(&mut device, &[file], TIMEOUT)
        .await;
    assert_eq!(missing.unwrap(), [file]);
}

#[tokio::test(start_paused = true)]
async fn a_host_is_not_unresponsive_while_a_ping_waits_behind_an_upload() {
    let [mut device, host] = two_devices();
    let node = host.device().did();
    let mut connection = connect_to_script(&mut device, node, HOUR, std::iter::empty()).await;
    let version = write_note(&mut device, BUFFER_BYTES);
    connection.queue_versions(&mut device, &[version]);

    connection
        .drive(&mut device, TIMEOUT / 5, |_| false)
        .await
        .unwrap_err();
    connection.ping();
    connection
        .drive(&mut device, TIMEOUT, |_| false)
        .await
        .unwrap_err();
    assert!(connection.unresponsive_at() > Some(Instant::now()));
}

#[tokio::test(start_paused = true)]
async fn a_host_that_repeats_a_long_message_times_out() {
    let [mut device, mut host] = two_devices();
    let version = write_note(&mut host, 100_000).encode();
    let batch = encode(|out| write_versions(out, None, [&version[..]]));
    let node = host.device().did();
    let payloads = std::iter::repeat(batch);
    let connection = connect_to_script(&mut device, node, Duration::ZERO, payloads).await;
    assert_times_out(connection, &mut device).await;
}

#[tokio::test(start_paused = true)]
async fn a_host_that_repeats_a_request_times_out() {
    let [mut device, host] = two_devices();
    let id = write_note(&mut device, 100_000).id();
    let wants = (1_u32..).map(move |number| encode(|out| write_want(out, number.into(), &[id])));
    let connection = connect_to_script(&mut device, host.device().did(), TIMEOUT / 2, wants).await;
    assert_times_out(connection, &mut device).await;
}

#[tokio::test(start_paused = true)]
async fn other_members_writes_do_not_keep_an_unanswered_request_open() {
    let [mut device, mut host] = two_devices();
    let pushes: Vec<_> = (0..20)
        .map(|_| write_note(&mut host, 3_000).encode())
        .map(|version| encode(|out| write_push_update(out, &version)))
        .collect();
    let file = write_file(&mut device);
    let node = host.device().did();
    let interval = Duration::from_secs(3);
    let mut connection = connect_to_script(&mut device, node, interval, pushes.into_iter()).await;

    connection.queue_probe(&mut device, file);
    let has_expired = |device: &Replica| !device.sync().is_probing(&node);
    let limit = Duration::from_secs(40);
    connection
        .drive(&mut device, limit, has_expired)
        .await
        .unwrap();
    assert!(device.store().len() > 5);
}
