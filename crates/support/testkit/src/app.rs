//! Runs the models of upstream's client on a real socket, as an app with one public space does.
//!
//! Records, uploads, requests and pongs share one unbounded, ordered queue.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId, FileRef};
use minca_record::json::{Object, Value};
use minca_record::protocol::Protocol;
use minca_record::signing::SigningKey;
use minca_sync::envelope::{Envelope, Kind, write_sync, write_who};
use minca_sync::frame::Frame;
use minca_sync::handshake::Nonce;
use minca_sync::message::{
    MAX_CHUNKS_PER_REPLY, MAX_FILE_BYTES, Message, Part, WantFile, in_version, stated_version,
    write_file_bytes, write_file_done, write_want_file,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::file_client::FileClient;
use crate::raw_client::{
    BINARY, CLOSE, RawChallenge, RawFrame, RawHello, RawSocket, SocketEvent, UpgradeRequest,
};
use crate::signer::note;
use crate::sync_client::{ClientConfig, Millis, SyncClient};

/// The resolution of the client's timers.
const TICK: Duration = Duration::from_millis(50);

/// The client has no timeout for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(600);

/// The delays before the redials, in seconds. Each varies by a quarter, and the last one repeats.
const REDIAL_DELAYS: [f64; 6] = [1.0, 2.0, 4.0, 8.0, 16.0, 30.0];

/// Where an app connects, and as whom.
pub struct Session {
    pub address: SocketAddr,
    pub host: Did,
    pub space: ContentId,
    pub account: SigningKey,
    pub key: SigningKey,
    /// The only version that the app speaks.
    pub protocol: Protocol,
}

/// An app's state.
pub struct Device {
    pub records: SyncClient,
    pub files: FileClient,
    pub welcomes: usize,
    own_files: HashMap<FileId, (ChunkList, Vec<u8>)>,
    started: Instant,
}

/// A running app, which redials for ever. Dropping it stops it.
pub struct App {
    device: Arc<Mutex<Device>>,
    task: JoinHandle<()>,
}

impl App {
    pub fn start(session: Session) -> App {
        let mut records = SyncClient::new(session.key.did(), session.host, ClientConfig::default());
        records.protocol = session.protocol;
        let device = Arc::new(Mutex::new(Device {
            records,
            files: FileClient::default(),
            welcomes: 0,
            own_files: HashMap::new(),
            started: Instant::now(),
        }));
        let task = tokio::spawn(run(session, Arc::clone(&device)));
        App { device, task }
    }

    pub fn device(&self) -> MutexGuard<'_, Device> {
        assert!(!self.task.is_finished(), "the app has crashed");
        self.device.lock().unwrap()
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Device {
    pub fn now(&self) -> Millis {
        self.started.elapsed().as_millis() as Millis
    }

    /// Keeps a file for the host, which requests it once a record names it.
    pub fn add_file(&mut self, contents: Vec<u8>) -> FileRef {
        let list = ChunkList::from_file(&contents).unwrap();
        let file = FileRef {
            id: list.id(),
            size: list.size(),
        };
        self.files.add(file);
        self.own_files.insert(file.id, (list, contents));
        file
    }

    /// Makes the user open a file now.
    pub fn open(&mut self, file: FileRef) {
        self.files.open(file, self.now());
    }

    /// Handles a message from the host, and returns the reply to a `want-file`.
    fn receive(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        let envelope = Envelope::parse(Frame::Binary(bytes)).unwrap().unwrap();
        if envelope.kind != Kind::Sync
            || stated_version(bytes) != Some(self.records.protocol.number)
        {
            return Vec::new();
        }

        let now = self.now();
        match Message::from_json(envelope.payload).unwrap() {
            Message::WantFile(want) => return self.serve(&want),
            message @ (Message::File(_) | Message::FileDone(_)) => self.files.receive(message, now),
            message => {
                let files = files_named_in(&message);
                let before = self.records.version_count();
                self.records.receive(message, now);
                if self.records.version_count() > before {
                    self.files.on_records(files, now);
                }
            }
        }
        Vec::new()
    }

    fn serve(&self, want: &WantFile) -> Vec<Vec<u8>> {
        let did = self.records.did();
        let mut messages = Vec::new();
        let mut missing = Vec::new();
        for (count, part) in (0..).zip(want.selection.parts()) {
            let own = self.own_files.get(&want.file);
            let bytes = own.and_then(|(list, contents)| match part {
                Part::List => Some(list.as_bytes()),
                Part::Chunk(index) => contents.chunks(CHUNK_SIZE as usize).nth(index as usize),
            });
            let Some(bytes) = bytes.filter(|_| count < MAX_CHUNKS_PER_REPLY) else {
                missing.push(part);
                continue;
            };
            let offsets = (0..).step_by(MAX_FILE_BYTES);
            for (offset, piece) in offsets.zip(bytes.chunks(MAX_FILE_BYTES)) {
                messages.push(write_sync(&did, |out| {
                    write_file_bytes(out, want.id, &want.file, part, offset, piece)
                }));
            }
        }

        messages.push(write_sync(&did, |out| {
            write_file_done(out, want.id, &want.file, &missing)
        }));
        messages
    }

    /// Runs the timers, and returns the messages to send.
    fn poll(&mut self) -> Vec<Vec<u8>> {
        let now = self.now();
        let did = self.records.did();
        self.records.tick(now);
        let mut messages = self.records.take_encoded();
        for want in self.files.poll(now) {
            messages.push(write_sync(&did, |out| {
                write_want_file(out, want.id, &want.file, &want.selection)
            }));
        }
        messages
    }
}

/// The value of a version's `files` member.
pub fn files_member(files: &[FileRef]) -> Value {
    let entry = |file: &FileRef| {
        Value::from(Object::from([
            ("hash", Value::from(file.id.to_string())),
            ("size", Value::from(file.size)),
        ]))
    };
    Value::from(files.iter().map(entry).collect::<Vec<_>>())
}

fn files_named_in(message: &Message) -> Vec<FileRef> {
    let versions: Vec<&Object> = match message {
        Message::PushUpdate(push) => vec![&push.version],
        Message::Versions(batch) => batch.versions.iter().filter_map(Value::as_object).collect(),
        _ => Vec::new(),
    };
    let lists = versions
        .into_iter()
        .filter_map(|version| version.get("files")?.as_array());
    let parse = |entry: &Value| {
        let entry = entry.as_object()?;
        Some(FileRef {
            id: FileId::parse(entry.str_member("hash")?)?,
            size: entry.get("size")?.as_u64()?,
        })
    };
    lists.flatten().filter_map(parse).collect()
}

async fn run(session: Session, device: Arc<Mutex<Device>>) {
    let mut redials = None;
    loop {
        let mut dialling = pin!(dial(&session, redials));
        let socket = loop {
            tokio::select! {
                socket = &mut dialling => break socket,
                () = sleep(TICK) => drop(device.lock().unwrap().poll()),
            }
        };

        redials = match socket {
            Some(socket) => {
                converse(socket, &session, &device).await;
                Some(0)
            }
            None => Some(redials.map_or(0, |count| count + 1)),
        };
    }
}

/// `redials` is the number of failed dials since the last welcome, or `None` for the first dial.
async fn dial(session: &Session, redials: Option<usize>) -> Option<RawSocket> {
    if let Some(count) = redials {
        let delay = REDIAL_DELAYS[count.min(REDIAL_DELAYS.len() - 1)];
        sleep(Duration::from_secs_f64(
            delay * rand::random_range(0.75..1.25),
        ))
        .await;
    }

    let space = session.space.to_string();
    let upgrade = UpgradeRequest::for_space(&space);
    let opened = RawSocket::open(session.address, &upgrade, HANDSHAKE_TIMEOUT).await;
    let mut socket = opened.ok()?;
    let hello = |challenge: &RawChallenge| {
        let RawChallenge { node, nonce } = challenge;
        RawHello::new(&space, node, nonce, &session.key, &Nonce(rand::random()))
    };
    socket.handshake(HANDSHAKE_TIMEOUT, hello).await.ok()?;
    Some(socket)
}

/// Serves a welcomed socket until it ends.
async fn converse(mut socket: RawSocket, session: &Session, device: &Mutex<Device>) {
    let did = session.key.did();
    let who = write_who(&did, Some(&note(&session.account, &did, "/")));
    socket.queue(&RawFrame::new(BINARY, who));
    {
        let mut device = device.lock().unwrap();
        let now = device.now();
        device.welcomes += 1;
        device.records.connect(now);
        device.files.on_welcome(now);
    }

    loop {
        let mut messages = match socket.recv(TICK).await.map(|timed| timed.event) {
            Some(SocketEvent::Binary(bytes)) => device.lock().unwrap().receive(&bytes),
            None | Some(SocketEvent::Ping(_)) => Vec::new(),
            Some(_) => break,
        };
        messages.extend(device.lock().unwrap().poll());
        for message in messages {
            let message = in_version(&message, session.protocol).unwrap_or(message);
            socket.queue(&RawFrame::new(BINARY, message));
        }
    }

    socket.queue(&RawFrame::new(CLOSE, Vec::new()));
    socket.recv(TICK).await;
    let mut device = device.lock().unwrap();
    device.records.disconnect();
    device.files.on_close();
}
