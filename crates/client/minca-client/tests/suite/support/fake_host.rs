//! A fake host for one space, built from the host side of the handshake and the client's sync state
//! machine. It has no space keys, shares no code with the real host, and fetches the files that
//! versions reference.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::advanced::sync::gatekeeper::Gatekeeper;
use minca_client::advanced::sync::{Effect, Event, SyncMachine};
use minca_client::{Account, Space};
use minca_record::constitution::Constitution;
use minca_record::did::Did;
use minca_record::files::{FileRef, file_refs};
use minca_record::json::Value;
use minca_record::signing::SigningKey;
use minca_sync::envelope::{Envelope, Kind, write_sync, write_who};
use minca_sync::frame::Frame;
use minca_sync::handshake::{
    HostView, Nonce, SpaceAccess, parse_hello, prepare_proof, welcome_label, write_challenge,
    write_welcome,
};
use minca_sync::message::{Holds, add_restoring};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// A fake host whose space persists across connections.
pub(crate) struct FakeHost {
    pub(crate) address: SocketAddr,
    pub(crate) node: Did,
    pub(crate) space: Arc<Mutex<Option<HostedSpace>>>,
}

/// The state of the hosted space.
pub(crate) struct HostedSpace {
    id: String,
    sync: SyncMachine,
    pub(crate) store: LocalStore,
    /// Sync messages received across all connections.
    pub(crate) messages_received: usize,
    /// The number of admitted connections so far.
    pub(crate) connections: usize,
    /// Whether the hellos say that the space is being restored.
    pub(crate) is_restoring: bool,
}

/// Faults that the host can simulate.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Behavior {
    Normal,
    /// Signs its welcome with another key.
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
}

impl HostedSpace {
    /// Creates an empty space on the host `node`.
    pub(crate) fn new(constitution: Constitution, node: Did) -> HostedSpace {
        let id = constitution.id().to_string();
        let store = LocalStore::in_memory();
        let gatekeeper = Gatekeeper::new(Space::with_keys(constitution, []), &store);
        HostedSpace {
            id,
            sync: SyncMachine::new(node, gatekeeper, Holds::All),
            store,
            messages_received: 0,
            connections: 0,
            is_restoring: false,
        }
    }

    /// Requires the read key of the history's current key.
    fn read_policy(&self) -> SpaceAccess {
        let keys = self.sync.gatekeeper().history().current().keys;
        match keys.last() {
            None => SpaceAccess::Public,
            Some(key) => SpaceAccess::Private {
                current_read_key: Did::parse(key.read_key.as_str().unwrap()).unwrap(),
            },
        }
    }

    /// Fetches the missing files from a client.
    fn fetch_files(&mut self, from: Did) -> Vec<Effect> {
        let whole = self.store.versions().filter(|version| !version.is_stub());
        let mut missing: Vec<FileRef> = whole.flat_map(|version| file_refs(&version)).collect();
        missing.retain(|file| !self.sync.files().is_complete(&file.id));
        missing
            .into_iter()
            .flat_map(|file| self.sync.fetch_file(from, file, None))
            .collect()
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
        let address = listener.local_addr().unwrap();
        let key = Account::from_seed([seed; 16]).root_key().clone();
        let node = key.did();
        let hosted: Arc<Mutex<Option<HostedSpace>>> = Arc::default();
        let shared = Arc::clone(&hosted);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let shared = Arc::clone(&shared);
                let key = key.clone();
                tokio::spawn(async move {
                    let socket = tokio_tungstenite::accept_async(stream).await.ok()?;
                    serve(socket, shared, key, behavior).await
                });
            }
        });
        FakeHost {
            address,
            node,
            space: hosted,
        }
    }

    /// Starts a host for the space with this constitution.
    pub(crate) async fn start(space: Value, behavior: Behavior) -> FakeHost {
        let host = FakeHost::empty(behavior).await;
        host.host_space(space).await;
        host
    }

    pub(crate) async fn host_space(&self, space: Value) {
        let constitution = Constitution::check(space).unwrap();
        *self.space.lock().await = Some(HostedSpace::new(constitution, self.node));
    }

    pub(crate) async fn forget_space(&self) {
        *self.space.lock().await = None;
    }

    pub(crate) async fn set_restoring(&self, is_restoring: bool) {
        self.space.lock().await.as_mut().unwrap().is_restoring = is_restoring;
    }

    /// Makes the host sync only `sys.*` from the next connection on, as it does for a carry space.
    pub(crate) async fn hold_only_the_access_history(&self) {
        let mut hosted = self.space.lock().await;
        let hosted = hosted.as_mut().unwrap();
        let space = hosted.sync.gatekeeper().space().clone();
        let gatekeeper = Gatekeeper::new(space, &hosted.store);
        hosted.sync = SyncMachine::new(self.node, gatekeeper, Holds::Only(BTreeSet::new()));
    }

    pub(crate) fn url(&self) -> String {
        format!("ws://{}/peer#{}", self.address, self.node)
    }
}

/// Performs the host side of the handshake. Returns the socket and the client's DID.
pub(crate) async fn admit(
    mut socket: WebSocketStream<TcpStream>,
    space: &str,
    read_policy: SpaceAccess,
    key: &SigningKey,
    behavior: Behavior,
) -> Option<(WebSocketStream<TcpStream>, Did)> {
    let node = key.did();
    let nonce = Nonce([9; 16]);
    let challenge = Message::text(write_challenge(&node, &nonce, None));
    socket.send(challenge).await.ok()?;

    let message = tokio::time::timeout(Duration::from_secs(10), socket.next())
        .await
        .ok()??
        .ok()?;
    let hello = parse_hello(Frame::Text(message.to_text().ok()?.as_bytes())).ok()?;
    let host = HostView {
        node: &node,
        nonce: &nonce,
        space,
        access: read_policy,
    };
    let admitted = match prepare_proof(&hello, &host).verify() {
        Ok(admitted) => admitted,
        Err(close) => {
            close_with(&mut socket, close.code(), close.reason()).await?;
            return None;
        }
    };

    let signer = match behavior {
        Behavior::WrongWelcome => Account::from_seed([201; 16]).root_key().clone(),
        _ => key.clone(),
    };
    let signature = signer.sign(&welcome_label(space, &node, &hello.nonce));
    let welcome = Message::text(write_welcome(&node, &signature));
    socket.send(welcome).await.ok()?;

    if let Behavior::ClosesWith(code) = behavior {
        close_with(&mut socket, code, "injected fault").await?;
        return None;
    }

    let who = Message::binary(write_who(&node, None));
    socket.send(who).await.ok()?;
    Some((socket, admitted.client))
}

async fn close_with(
    socket: &mut WebSocketStream<TcpStream>,
    code: u16,
    reason: &str,
) -> Option<()> {
    let frame = CloseFrame {
        code: CloseCode::from(code),
        reason: reason.to_owned().into(),
    };
    socket.close(Some(frame)).await.ok()
}

/// Serves one client until either side disconnects.
pub(crate) async fn serve(
    socket: WebSocketStream<TcpStream>,
    hosted: Arc<Mutex<Option<HostedSpace>>>,
    key: SigningKey,
    behavior: Behavior,
) -> Option<()> {
    let node = key.did();
    let (space, read_policy) = match &*hosted.lock().await {
        None => (String::new(), SpaceAccess::NotHosted),
        Some(hosted) => (hosted.id.clone(), hosted.read_policy()),
    };
    let (mut socket, client) = admit(socket, &space, read_policy, &key, behavior).await?;

    let fetches_files = behavior != Behavior::WithoutFiles;
    let mut effects = match &mut *hosted.lock().await {
        None => return None,
        Some(hosted) => {
            hosted.connections += 1;
            let mut effects = hosted.sync.on_connected(client, &hosted.store);
            if fetches_files {
                effects.extend(hosted.fetch_files(client));
            }
            effects
        }
    };

    loop {
        for effect in effects {
            if let Effect::Send { mut payload, .. } = effect {
                let is_hello = payload.windows(7).any(|bytes| bytes == b"\"sums\":");
                if is_hello && hosted.lock().await.as_ref()?.is_restoring {
                    add_restoring(&mut payload);
                }
                send(&mut socket, &node, &payload).await?;
            }
        }
        while let Some(payload) = hosted.lock().await.as_mut()?.sync.next_file_message(client) {
            send(&mut socket, &node, &payload).await?;
        }

        effects = Vec::new();
        let Message::Binary(bytes) = socket.next().await?.ok()? else {
            continue;
        };
        let envelope = Envelope::parse(Frame::Binary(&bytes)).ok()??;
        if envelope.kind != Kind::Sync {
            continue;
        }

        let mut hosted = hosted.lock().await;
        let hosted = hosted.as_mut()?;
        hosted.messages_received += 1;
        let is_dropped = match behavior {
            Behavior::DropsAfter(count) => hosted.messages_received == count,
            Behavior::DropsEvery(count) | Behavior::ForgetsFilesEvery(count) => {
                hosted.messages_received.is_multiple_of(count)
            }
            _ => false,
        };
        if is_dropped {
            if let Behavior::ForgetsFilesEvery(_) = behavior {
                let files = hosted.sync.files_mut();
                for version in hosted.store.versions() {
                    for file in file_refs(&version) {
                        files.remove(&file.id).unwrap();
                    }
                }
            }
            hosted.sync.on_disconnected(client);
            return None;
        }

        let HostedSpace { sync, store, .. } = hosted;
        effects = sync.on_message(client, envelope.payload, store).ok()?;
        let is_ingest = |effect: &Effect| matches!(effect, Effect::Event(Event::Ingested { .. }));
        if fetches_files && effects.iter().any(is_ingest) {
            effects.extend(hosted.fetch_files(client));
        }
    }
}

async fn send(socket: &mut WebSocketStream<TcpStream>, from: &Did, payload: &[u8]) -> Option<()> {
    let bytes = write_sync(from, |out| out.extend_from_slice(payload));
    socket.send(Message::binary(bytes)).await.ok()
}
