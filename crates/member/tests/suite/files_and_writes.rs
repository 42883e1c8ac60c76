//! A file being served doesn't hold up a write on the same socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{Manner, admit};
use futures::{SinkExt, StreamExt};
use member::client::{Connection, ConnectionError, Options, Seen};
use member::clock::UnixTime;
use member::holdings::Holdings;
use member::identity::Account;
use member::randomness::FixedRandomness;
use member::replica::Replica;
use member::space::{Space, Visibility};
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_record::url::NodeUrl;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::handshake::Held;
use minca_sync::message::{Asked, MAX_FILE_BYTES, Message as SyncMessage, write_want_file};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Message;

/// Asks for 16 MiB of a file and reads nothing until told; then says how many bytes came before the
/// first push.
async fn read_late(
    listener: TcpListener,
    space: String,
    file: FileId,
    written: oneshot::Receiver<()>,
) -> usize {
    let key = Account::from_seed([200; 16]).root_key().clone();
    let (stream, _) = listener.accept().await.unwrap();
    let socket = tokio_tungstenite::accept_async(stream).await.unwrap();
    let admitted = admit(socket, &space, Held::Public, &key, Manner::Well).await;
    let (mut socket, _) = admitted.unwrap();
    for id in 0..16 {
        let want = write_sync(&key.did(), |out| {
            write_want_file(out, id.into(), &file, &Asked::Chunks(4 * id..=4 * id + 3));
        });
        socket.send(Message::binary(want)).await.unwrap();
    }
    written.await.unwrap();
    let mut before = 0;
    loop {
        let Message::Binary(bytes) = socket.next().await.unwrap().unwrap() else {
            continue;
        };
        let envelope = Envelope::read(Frame::Binary(&bytes)).unwrap().unwrap();
        if let Ok(SyncMessage::PushUpdate(_)) = SyncMessage::read(envelope.payload) {
            return before;
        }
        before += bytes.len();
    }
}

#[tokio::test]
async fn little_of_a_file_is_ahead_of_a_write() {
    let account = Account::from_seed([5; 16]);
    let (founder, now) = (account.did().to_string(), UnixTime::now());
    let mut randomness = FixedRandomness::new(1);
    let space = Space::found("Films", Visibility::Public, &founder, now, &mut randomness).unwrap();
    let device = account.new_device(&mut randomness).unwrap();
    let id = space.id().to_string();
    let mut replica = Replica::new(space, device, Holdings::in_memory(), Box::new(randomness));
    let content = vec![7; 17 * 1024 * 1024];
    let written = replica.write_file("app.film", "film", &mut &content[..], now);
    let (_, file) = written.unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // What the host's own socket takes in isn't the device's to bound.
    let socket = socket2::SockRef::from(&listener);
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    let node: Did = Account::from_seed([200; 16]).did();
    let url = format!("ws://{}/peer#{node}", listener.local_addr().unwrap());
    let (tell, written) = oneshot::channel();
    let host = tokio::spawn(read_late(listener, id, file.named.id, written));

    let url = NodeUrl::parse(&url).unwrap();
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&sent);
    let watch = move |_, seen: &Seen| {
        if let Seen::Sent(bytes) = seen {
            counted.fetch_add(bytes.len(), Ordering::Relaxed);
        }
    };
    let options = Options {
        watch: Some(Box::new(watch)),
        ..Options::default()
    };
    let mut connection = Connection::open(&url, &mut replica, options).await.unwrap();
    // Until the socket takes no more of the file.
    loop {
        let before = sent.load(Ordering::Relaxed);
        let moment = Duration::from_millis(200);
        let driven = connection.drive(&mut replica, moment, |_| false).await;
        assert!(matches!(driven, Err(ConnectionError::TimedOut { .. })));
        if before > MAX_FILE_BYTES && sent.load(Ordering::Relaxed) == before {
            break;
        }
    }
    let version = replica.create("app.note", "now".into(), now).unwrap();
    tell.send(()).unwrap();
    connection.push(&mut replica, &version).await.unwrap();
    let before = host.await.unwrap();
    assert!(before < 1024 * 1024, "{before} bytes came before the write");
}
