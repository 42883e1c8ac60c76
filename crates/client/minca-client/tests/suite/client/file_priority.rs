//! Checks that serving a file does not delay a write on the same socket. The client limits the
//! kernel's send queue only on Linux.
#![cfg(target_os = "linux")]
use std::assert_matches;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clock::UnixTime;
use futures::{SinkExt, StreamExt};
use minca_client::advanced::connection::{Connection, ConnectionError, ConnectionEvent, Options};
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::memory_host::handshake;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::{Account, Space, Visibility};
use minca_record::constitution::Constitution;
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_record::url::NodeUrl;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::message::{MAX_FILE_BYTES, Message as SyncMessage, PartSelection, write_want_file};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Message;

use crate::support::fake_host::Hosted;
use crate::support::folders::write_file_record;

/// Requests 16 MiB of a file and reads nothing until `written` fires. Returns the number of bytes
/// received before the first push.
async fn slow_host(
    listener: TcpListener,
    space: Constitution,
    file: FileId,
    written: oneshot::Receiver<()>,
) -> usize {
    let key = Account::from_seed([200; 16]).root_key().clone();
    let (stream, _) = listener.accept().await.unwrap();
    let mut socket = tokio_tungstenite::accept_async(stream).await.unwrap();
    let hosted = Hosted::new(&space, key.did());
    handshake(&mut socket, &key, &hosted.space).await.unwrap();
    for id in 0..16 {
        let want = write_sync(&key.did(), |out| {
            write_want_file(
                out,
                id.into(),
                &file,
                &PartSelection::Chunks(4 * id..=4 * id + 3),
            );
        });
        socket.send(Message::binary(want)).await.unwrap();
    }
    written.await.unwrap();
    let mut before = 0;
    loop {
        let Message::Binary(bytes) = socket.next().await.unwrap().unwrap() else {
            continue;
        };
        let envelope = Envelope::parse(Frame::Binary(&bytes)).unwrap().unwrap();
        if let Ok(SyncMessage::PushUpdate(_)) = SyncMessage::from_json(envelope.payload) {
            return before;
        }
        before += bytes.len();
    }
}

#[tokio::test]
async fn write_is_not_queued_behind_file_data() {
    let account = Account::from_seed([5; 16]);
    let founder = account.did().to_string();
    let now = UnixTime::now();
    let mut randomness = SeededRandomness::new(1);
    let space = Space::found("Films", Visibility::Public, &founder, now, &mut randomness).unwrap();
    let device = account.new_device(&mut randomness).unwrap();
    let constitution = space.constitution().clone();
    let mut replica = Replica::new(space, device, LocalStore::in_memory(), Box::new(randomness));
    let content = vec![7; 17 * 1024 * 1024];
    let (_, file) = write_file_record(&mut replica, "app.film", "film", &mut &content[..], now);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // Limit the host's receive buffer, which the device cannot control.
    let socket = socket2::SockRef::from(&listener);
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    let node: Did = Account::from_seed([200; 16]).did();
    let url = format!("ws://{}/peer#{node}", listener.local_addr().unwrap());
    let (written_tx, written) = oneshot::channel();
    let host = tokio::spawn(slow_host(
        listener,
        constitution,
        file.reference.id,
        written,
    ));

    let url = NodeUrl::parse(&url).unwrap();
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&sent);
    let observer = move |_, event: &ConnectionEvent| {
        if let ConnectionEvent::Sent(bytes) = event {
            counted.fetch_add(bytes.len(), Ordering::Relaxed);
        }
    };
    let options = Options {
        observer: Some(Box::new(observer)),
        ..Options::default()
    };
    let mut connection = Connection::open(&url, &mut replica, options).await.unwrap();
    // Drive the connection until the socket accepts no more file data.
    loop {
        let before = sent.load(Ordering::Relaxed);
        let interval = Duration::from_millis(200);
        let result = connection.drive(&mut replica, interval, |_| false).await;
        assert_matches!(result, Err(ConnectionError::TimedOut { .. }));
        if before > MAX_FILE_BYTES && sent.load(Ordering::Relaxed) == before {
            break;
        }
    }
    let version = replica.create("app.note", "now".into(), now).unwrap();
    written_tx.send(()).unwrap();
    connection.push(&mut replica, &version).await.unwrap();
    let before = host.await.unwrap();
    assert!(
        before < 1024 * 1024,
        "{before} bytes arrived before the write"
    );
}
