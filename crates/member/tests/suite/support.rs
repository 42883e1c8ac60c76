//! A blind host for one space: the host's part of the handshake around a device's sync machine.
//! It shares no code with the real one. It fetches the files that versions name.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use member::gatekeeper::Gatekeeper;
use member::holdings::Holdings;
use member::identity::Account;
use member::space::Space;
use member::sync::{Effect, Event, Sync};
use minca_record::constitution::Constitution;
use minca_record::did::Did;
use minca_record::files::{NamedFile, named_files};
use minca_record::json::Value;
use minca_record::signing::SigningKey;
use minca_sync::envelope::{Envelope, Kind, write_sync, write_who};
use minca_sync::frame::Frame;
use minca_sync::handshake::{
    Held, HostView, Nonce, proof, read_hello, welcome_label, write_challenge, write_welcome,
};
use minca_sync::message::Holds;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// A host. What it keeps outlives its connections.
pub(crate) struct Host {
    pub(crate) address: SocketAddr,
    pub(crate) node: Did,
    pub(crate) kept: Arc<Mutex<Option<Kept>>>,
}

/// The space a host keeps.
pub(crate) struct Kept {
    space: String,
    sync: Sync,
    pub(crate) holdings: Holdings,
    /// Messages that came, over all connections.
    came: usize,
}

/// How a host behaves.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Manner {
    Well,
    /// Signs its welcome with another key.
    WrongWelcome,
    /// Closes with this code as soon as it has sent its welcome.
    ClosesWith(u16),
    /// Drops its first connection once this many messages came.
    DropsAfter(usize),
    /// Fetches no files.
    WithoutFiles,
}

impl Kept {
    /// A space of which `node` holds nothing yet.
    pub(crate) fn new(constitution: Constitution, node: Did) -> Kept {
        let id = constitution.id().to_string();
        let holdings = Holdings::in_memory();
        let gatekeeper = Gatekeeper::new(Space::holding(constitution, []), &holdings);
        Kept {
            space: id,
            sync: Sync::new(node, gatekeeper, Holds::All),
            holdings,
            came: 0,
        }
    }

    /// The read key to prove is that of the key the history names as current.
    fn held(&self) -> Held {
        let keys = self.sync.gatekeeper().history().current().keys;
        match keys.last() {
            None => Held::Public,
            Some(key) => Held::Private {
                current_read_key: Did::parse(key.read_key.as_str().unwrap()).unwrap(),
            },
        }
    }

    /// Fetches from a client the files that aren't here.
    fn fetch_files(&mut self, from: Did) -> Vec<Effect> {
        let versions = self.holdings.versions().filter(|it| !it.is_stub());
        let named: Vec<NamedFile> = versions.flat_map(|it| named_files(it)).collect();
        let missing = named
            .into_iter()
            .filter(|it| !self.sync.files().is_whole(&it.id));
        let missing: Vec<NamedFile> = missing.collect();
        let each = missing.into_iter();
        each.flat_map(|file| self.sync.fetch_file(from, file, None))
            .collect()
    }
}

impl Host {
    /// A host that keeps nothing yet.
    pub(crate) async fn empty(manner: Manner) -> Host {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let key = Account::from_seed([200; 16]).root_key().clone();
        let node = key.did();
        let kept: Arc<Mutex<Option<Kept>>> = Arc::default();
        let served = Arc::clone(&kept);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (served, key) = (Arc::clone(&served), key.clone());
                tokio::spawn(async move {
                    let socket = tokio_tungstenite::accept_async(stream).await.ok()?;
                    serve(socket, served, key, manner).await
                });
            }
        });
        Host {
            address,
            node,
            kept,
        }
    }

    /// A host that keeps `space`, as it is handed around.
    pub(crate) async fn start(space: Value, manner: Manner) -> Host {
        let host = Host::empty(manner).await;
        host.keep(space).await;
        host
    }

    pub(crate) async fn keep(&self, space: Value) {
        let constitution = Constitution::check(space).unwrap();
        *self.kept.lock().await = Some(Kept::new(constitution, self.node));
    }

    pub(crate) fn url(&self) -> String {
        format!("ws://{}/peer#{}", self.address, self.node)
    }
}

/// Does the host's part of the handshake; gives the socket and who is there.
pub(crate) async fn admit(
    mut socket: WebSocketStream<TcpStream>,
    space: &str,
    held: Held,
    key: &SigningKey,
    manner: Manner,
) -> Option<(WebSocketStream<TcpStream>, Did)> {
    let node = key.did();
    let nonce = Nonce([9; 16]);
    let challenge = Message::text(write_challenge(&node, &nonce, None));
    socket.send(challenge).await.ok()?;
    let message = tokio::time::timeout(Duration::from_secs(10), socket.next())
        .await
        .ok()??
        .ok()?;
    let hello = read_hello(Frame::Text(message.to_text().ok()?.as_bytes())).ok()?;
    let host = HostView {
        node: &node,
        nonce: &nonce,
        space,
        held,
    };
    let admitted = match proof(&hello, &host).verify() {
        Ok(admitted) => admitted,
        Err(close) => {
            close_with(&mut socket, close.code(), close.reason()).await?;
            return None;
        }
    };
    let signer = match manner {
        Manner::WrongWelcome => Account::from_seed([201; 16]).root_key().clone(),
        _ => key.clone(),
    };
    let signature = signer.sign(&welcome_label(space, &node, &hello.nonce));
    let welcome = Message::text(write_welcome(&node, &signature));
    socket.send(welcome).await.ok()?;
    if let Manner::ClosesWith(code) = manner {
        close_with(&mut socket, code, "as told").await?;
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

/// Serves one client until it or the host goes.
pub(crate) async fn serve(
    socket: WebSocketStream<TcpStream>,
    kept: Arc<Mutex<Option<Kept>>>,
    key: SigningKey,
    manner: Manner,
) -> Option<()> {
    let node = key.did();
    let (space, held) = match &*kept.lock().await {
        None => (String::new(), Held::Nothing),
        Some(kept) => (kept.space.clone(), kept.held()),
    };
    let (mut socket, client) = admit(socket, &space, held, &key, manner).await?;
    let fetches = manner != Manner::WithoutFiles;
    let mut effects = match &mut *kept.lock().await {
        None => return None,
        Some(kept) => {
            let mut effects = kept.sync.connected(client, &kept.holdings);
            if fetches {
                effects.extend(kept.fetch_files(client));
            }
            effects
        }
    };
    loop {
        for effect in effects {
            if let Effect::Send { payload, .. } = effect {
                send(&mut socket, &node, &payload).await?;
            }
        }
        while let Some(payload) = kept.lock().await.as_mut()?.sync.next_file_message(client) {
            send(&mut socket, &node, &payload).await?;
        }
        effects = Vec::new();
        let Message::Binary(bytes) = socket.next().await?.ok()? else {
            continue;
        };
        let envelope = Envelope::read(Frame::Binary(&bytes)).ok()??;
        if envelope.kind != Kind::Sync {
            continue;
        }
        let mut kept = kept.lock().await;
        let kept = kept.as_mut()?;
        kept.came += 1;
        if manner == Manner::DropsAfter(kept.came) {
            kept.sync.disconnected(client);
            return None;
        }
        let Kept { sync, holdings, .. } = kept;
        effects = sync.received(client, envelope.payload, holdings).ok()?;
        let took_in = |effect: &Effect| matches!(effect, Effect::Event(Event::TookIn { .. }));
        if fetches && effects.iter().any(took_in) {
            effects.extend(kept.fetch_files(client));
        }
    }
}

async fn send(socket: &mut WebSocketStream<TcpStream>, from: &Did, payload: &[u8]) -> Option<()> {
    let bytes = write_sync(from, |out| out.extend_from_slice(payload));
    socket.send(Message::binary(bytes)).await.ok()
}
