//! Serves one space of the library's in-memory host over TCP, through a relay that injects faults.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use futures::{SinkExt, StreamExt};
use minca_client::Account;
use minca_client::advanced::memory_host::{self, HostedSpace};
use minca_client::advanced::sync::SyncMachine;
use minca_client::advanced::sync::gatekeeper::Gatekeeper;
use minca_record::constitution::Constitution;
use minca_record::did::Did;
use minca_record::files::file_refs;
use minca_record::json::Value;
use minca_record::signing::SigningKey;
use minca_sync::envelope::{Envelope, Kind, write_sync, write_who};
use minca_sync::frame::Frame;
use minca_sync::handshake::{Nonce, write_challenge, write_welcome};
use minca_sync::message::{Holds, add_restoring};
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};

/// A fake host whose space persists across connections.
pub(crate) struct FakeHost {
    pub(crate) address: SocketAddr,
    pub(crate) node: Did,
    slot: Arc<Mutex<Option<Arc<Hosted>>>>,
}

/// A hosted space, and what its connections share.
pub(crate) struct Hosted {
    pub(crate) space: Mutex<HostedSpace>,
    /// Sync messages received across all connections.
    pub(crate) messages_received: AtomicUsize,
    /// The number of admitted connections so far.
    pub(crate) connections: AtomicUsize,
    /// Whether the hellos say that the space is being restored.
    pub(crate) is_restoring: AtomicBool,
    is_forgotten: AtomicBool,
}

/// Faults that the host can simulate.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Behavior {
    Normal,
    /// Sends a welcome with a wrong signature.
    WrongWelcome,
    /// Closes with this code as soon as it has sent its welcome.
    ClosesWith(u16),
    /// Drops its first connection after receiving this many messages.
    DropsAfter(usize),
    /// Drops each connection after receiving this many messages.
    DropsEvery(usize),
    /// Like `DropsEvery`, and discards its files too.
    ForgetsFilesEvery(usize),
    /// Fetches no files.
    WithoutFiles,
    /// States this sync version in its messages.
    Speaks(u64),
}

impl Hosted {
    /// Creates an empty space on the host `node`.
    pub(crate) fn new(constitution: &Constitution, node: Did) -> Arc<Hosted> {
        Arc::new(Hosted {
            space: Mutex::new(HostedSpace::new(constitution, node)),
            messages_received: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            is_restoring: AtomicBool::new(false),
            is_forgotten: AtomicBool::new(false),
        })
    }

    /// Counts a client's sync message, and returns whether it ends the connection.
    fn drops_next_message(&self, behavior: Behavior) -> bool {
        let received = self.messages_received.fetch_add(1, SeqCst) + 1;
        match behavior {
            Behavior::DropsAfter(count) => received == count,
            Behavior::DropsEvery(count) | Behavior::ForgetsFilesEvery(count) => {
                received.is_multiple_of(count)
            }
            _ => self.is_forgotten.load(SeqCst),
        }
    }

    fn forget_files(&self) {
        let HostedSpace { store, sync, .. } = &mut *self.space.lock();
        for file in store.versions().flat_map(|version| file_refs(&version)) {
            sync.files_mut().remove(&file.id).unwrap();
        }
    }
}

impl FakeHost {
    /// Starts a host without a space.
    pub(crate) async fn empty(behavior: Behavior) -> FakeHost {
        FakeHost::with_key_seed(200, behavior).await
    }

    /// Starts a host without a space. Hosts with different seeds have different keys.
    pub(crate) async fn with_key_seed(seed: u8, behavior: Behavior) -> FakeHost {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let key = Account::from_seed([seed; 16]).root_key().clone();
        let host = FakeHost {
            address: listener.local_addr().unwrap(),
            node: key.did(),
            slot: Arc::default(),
        };
        let slot = Arc::clone(&host.slot);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let hosted = slot.lock().clone();
                let key = key.clone();
                tokio::spawn(async move {
                    if let Ok(socket) = tokio_tungstenite::accept_async(stream).await {
                        serve(socket, hosted.as_deref(), &key, behavior).await;
                    }
                });
            }
        });
        host
    }

    /// Starts a host for the space with this constitution.
    pub(crate) async fn start(space: Value, behavior: Behavior) -> FakeHost {
        let host = FakeHost::empty(behavior).await;
        host.host_space(space);
        host
    }

    pub(crate) fn host_space(&self, space: Value) {
        let constitution = Constitution::check(space).unwrap();
        *self.slot.lock() = Some(Hosted::new(&constitution, self.node));
    }

    pub(crate) fn hosted(&self) -> Arc<Hosted> {
        self.slot.lock().clone().unwrap()
    }

    pub(crate) fn forget_space(&self) {
        let hosted = self.slot.lock().take().unwrap();
        hosted.is_forgotten.store(true, SeqCst);
    }

    /// Makes the host sync only `sys.*` from the next connection on, as it does for a carry space.
    pub(crate) fn hold_only_the_access_history(&self) {
        let hosted = self.hosted();
        let HostedSpace { store, sync, .. } = &mut *hosted.space.lock();
        let gatekeeper = Gatekeeper::new(sync.gatekeeper().space().clone(), store);
        *sync = SyncMachine::new(self.node, gatekeeper, Holds::Only(BTreeSet::new()));
    }

    pub(crate) fn url(&self) -> String {
        format!("ws://{}/peer#{}", self.address, self.node)
    }
}

/// Serves one client until either side disconnects.
pub(crate) async fn serve(
    mut client: WebSocketStream<TcpStream>,
    hosted: Option<&Hosted>,
    key: &SigningKey,
    behavior: Behavior,
) {
    // A wait for a delayed acknowledgement would last minutes on a test's fast clock.
    client.get_ref().set_nodelay(true).ok();
    // The pipe never fills, so the relay and the host cannot wait for each other.
    let (near, far) = tokio::io::duplex(usize::MAX);
    let near = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
    let far = WebSocketStream::from_raw_socket(far, Role::Server, None).await;
    tokio::join!(
        memory_host::serve(far, key, hosted.map(|hosted| &hosted.space)),
        relay(&mut client, near, hosted, key, behavior),
    );
    if let Behavior::ForgetsFilesEvery(_) = behavior {
        hosted.unwrap().forget_files();
    }
}

/// Passes messages between the client and the host. Returns `None` once the connection ends.
async fn relay(
    client: &mut WebSocketStream<TcpStream>,
    mut host: WebSocketStream<DuplexStream>,
    hosted: Option<&Hosted>,
    key: &SigningKey,
    behavior: Behavior,
) -> Option<()> {
    let first = host.next().await?.ok()?;
    let Some(hosted) = hosted else {
        // Unlike the in-memory host, a real one names its key before it refuses a client.
        let challenge = write_challenge(&key.did(), &Nonce([9; 16]), None);
        client.send(Message::text(challenge)).await.ok()?;
        client.next().await?.ok()?;
        return client.send(first).await.ok();
    };
    client.send(first).await.ok()?;
    loop {
        let message = tokio::select! {
            biased;
            message = host.next() => message?.ok()?,
            message = client.next() => {
                let message = message?.ok()?;
                if message.is_close() {
                    return client.flush().await.ok();
                }
                // The socket answers a ping itself.
                if message.is_ping() {
                    continue;
                }
                if sync_payload(&message).is_some() && hosted.drops_next_message(behavior) {
                    return None;
                }
                host.send(message).await.ok()?;
                // The host handles each message before the relay takes the next.
                tokio::task::yield_now().await;
                continue;
            }
        };

        let is_welcome = message.is_text();
        hosted.connections.fetch_add(is_welcome.into(), SeqCst);
        let payload = sync_payload(&message).unwrap_or(Value::Null);
        let kind = payload.as_object().and_then(|sent| sent.str_member("type"));
        let message = match (behavior, kind) {
            (Behavior::WithoutFiles, Some("want-file")) => continue,
            (Behavior::WrongWelcome, _) if is_welcome => {
                Message::text(write_welcome(&key.did(), &key.sign(b"another label")))
            }
            (Behavior::ClosesWith(code), _) if is_welcome => {
                client.send(message).await.ok()?;
                let frame = CloseFrame {
                    code: code.into(),
                    reason: "injected fault".into(),
                };
                Message::Close(Some(frame))
            }
            _ if is_welcome => {
                client.send(message).await.ok()?;
                Message::binary(write_who(&key.did(), None))
            }
            (Behavior::Speaks(version), Some(_)) => {
                let mut payload = payload.clone().into_object()?;
                payload.insert("v", version);
                Message::binary(write_sync(&key.did(), |out| {
                    out.extend(payload.canonical())
                }))
            }
            (_, Some("hello")) if hosted.is_restoring.load(SeqCst) => {
                let mut hello = payload.canonical();
                add_restoring(&mut hello);
                Message::binary(write_sync(&key.did(), |out| out.extend(hello)))
            }
            _ => message,
        };
        let is_close = message.is_close();
        client.send(message).await.ok()?;
        if is_close {
            // Unread data would reset the connection, and the client could lose the last messages.
            while let Some(Ok(_)) = client.next().await {}
            return None;
        }
    }
}

fn sync_payload(message: &Message) -> Option<Value> {
    let Message::Binary(bytes) = message else {
        return None;
    };
    let envelope = Envelope::parse(Frame::Binary(bytes)).ok()??;
    (envelope.kind == Kind::Sync).then_some(envelope.payload)
}
