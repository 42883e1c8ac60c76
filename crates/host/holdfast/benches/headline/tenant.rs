//! A simulated account with one private space, whose device writes as the reference client does.

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::time::Duration;

use clock::UnixTime;
use futures::{StreamExt, stream};
use minca_client::advanced::connection::push_only::{batch, live_push};
use minca_client::advanced::identity::Device;
use minca_client::advanced::space::draft::{Draft, Position, new_record_key};
use minca_client::advanced::storage::files::files_entry;
use minca_client::{Account, Space, SystemRandomness};
use minca_record::constitution::Visibility;
use minca_record::files::FileRef;
use minca_record::json::Object;
use minca_record::version::{LogPosition, Version};
use minca_record::{base64url, hex};
use minca_sync::envelope::{write_sync, write_who};
use minca_sync::handshake::Nonce;
use minca_sync::message::{Holds, write_hello};
use minca_sync::sum::Sum;
use testkit::raw_client::{BINARY, RawFrame, RawHello, RawSocket, UpgradeRequest};
use tokio::net::TcpSocket;

use crate::client::{Request, TIMEOUT};
use crate::host::{Host, Storage};

pub(crate) const COLLECTION: &str = "app.note";
/// The number of tenants that are set up concurrently.
pub(crate) const CONCURRENCY: usize = 32;
/// A timeout that no scenario reaches.
const NO_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone)]
pub(crate) struct Tenant {
    pub(crate) space: Space,
    pub(crate) device: Device,
    /// Each tenant has its own loopback address, so that per-address limits apply as in production.
    source: Ipv4Addr,
    log: LogPosition,
    /// The sum of all versions written.
    pub(crate) sum: Sum,
    /// The key and next position of each live record.
    pub(crate) records: Vec<(String, Position)>,
}

impl Tenant {
    pub(crate) fn new(number: usize) -> Tenant {
        Tenant::with_visibility(number, Visibility::Private)
    }

    pub(crate) fn with_visibility(number: usize, visibility: Visibility) -> Tenant {
        let random = &mut SystemRandomness;
        let account = Account::new(random).unwrap();
        let founder = account.did().to_string();
        let now = UnixTime::now();
        let space = Space::found("Bench", visibility, &founder, now, random).unwrap();
        Tenant::in_space(number, &account, space)
    }

    /// A device of another account, which is not a member of this tenant's space.
    pub(crate) fn stranger(&self, number: usize) -> Tenant {
        let account = Account::new(&mut SystemRandomness).unwrap();
        Tenant::in_space(number, &account, self.space.clone())
    }

    pub(crate) fn in_space(number: usize, account: &Account, space: Space) -> Tenant {
        Tenant {
            space,
            device: new_device(account),
            source: Ipv4Addr::from_bits(0x7f01_0001 + number as u32),
            log: LogPosition { n: 0, prev: None },
            sum: Sum::default(),
            records: Vec::new(),
        }
    }

    /// Another device of the same account, at the same address, with the same versions.
    pub(crate) fn other_device(&self) -> Tenant {
        Tenant {
            device: new_device(self.device.account()),
            log: LogPosition { n: 0, prev: None },
            ..self.clone()
        }
    }

    /// Signs a new record or, one time in four, an edit of an earlier one.
    pub(crate) fn write(&mut self) -> Version {
        if !self.records.is_empty() && rand::random_ratio(1, 4) {
            let index = rand::random_range(..self.records.len());
            let (key, position) = self.records.swap_remove(index);
            self.write_record(key, position)
        } else {
            self.write_new_record()
        }
    }

    /// Signs the first version of a new record.
    pub(crate) fn write_new_record(&mut self) -> Version {
        let key = new_record_key(
            &self.device.account().did(),
            COLLECTION,
            &mut SystemRandomness,
        );
        self.write_record(key.unwrap(), Position::FIRST)
    }

    /// Signs a new record that names `file`.
    pub(crate) fn write_file(&mut self, file: &FileRef) -> Version {
        let key = new_record_key(
            &self.device.account().did(),
            COLLECTION,
            &mut SystemRandomness,
        )
        .unwrap();
        let body = Object::from([("text", "a file")]).into();
        let body = self
            .space
            .seal(COLLECTION, &key, body, Vec::new(), &mut SystemRandomness);
        let files = vec![files_entry(file)];
        self.sign(&key, Position::FIRST, |draft| {
            draft.body(body.unwrap()).set("files", files)
        })
    }

    fn write_record(&mut self, key: String, position: Position) -> Version {
        let body = Object::from([("text", random_text())]).into();
        let body = self
            .space
            .seal(COLLECTION, &key, body, Vec::new(), &mut SystemRandomness);
        let version = self.sign(&key, position, |draft| draft.body(body.unwrap()));
        self.records.push((key, Position::after(&version)));
        version
    }

    fn sign(
        &mut self,
        key: &str,
        position: Position,
        content: impl FnOnce(Draft) -> Draft,
    ) -> Version {
        let now = UnixTime::now();
        let note = self.device.note(now, &mut SystemRandomness).unwrap();
        let draft = Draft::new(self.space.id(), COLLECTION, key, position, self.log, now);
        let draft = content(draft).set("proof", note.unwrap());
        let version = Version::from_json(draft.sign(self.device.key()).into()).unwrap();
        self.log = LogPosition {
            n: self.log.n + 1,
            prev: Some(version.id()),
        };
        self.sum.add(version.id().digest());
        version
    }

    /// Signs `count` versions, and returns the message that pushes them.
    pub(crate) fn push(&mut self, count: usize) -> Request {
        let versions: Vec<_> = (0..count).map(|_| self.write()).collect();
        self.request(&versions)
    }

    /// Like [`Tenant::push`], for versions by a new device. Also returns their size on the wire.
    pub(crate) fn push_with_new_note(&mut self, count: usize) -> (Request, usize) {
        let mut author = self.other_device();
        let versions: Vec<_> = (0..count).map(|_| author.write()).collect();
        (self.sum, self.records) = (author.sum, author.records);
        let bytes = versions.iter().map(|version| version.canonical().len());
        (self.request(&versions), bytes.sum())
    }

    /// The message that pushes `versions`.
    pub(crate) fn request(&self, versions: &[Version]) -> Request {
        let count = versions.len();
        let encoded: Vec<_> = versions.iter().map(Version::canonical).collect();
        let message = match encoded.as_slice() {
            [version] => live_push(&self.device.did(), version),
            _ => batch(&self.device.did(), encoded.iter().map(Vec::as_slice)),
        };
        Request {
            frame: RawFrame::new(BINARY, message).encode(),
            response: (r#""type":"stored""#, versions[count - 1].id().to_string()),
            writes: count,
        }
    }

    /// A hello, whose response must show that the host has exactly the versions signed so far.
    pub(crate) fn hello(&self) -> Request {
        let fingerprint = (self.sum.count() > 0).then(|| self.sum.fingerprint());
        let sums = fingerprint.map(|fingerprint| (COLLECTION, fingerprint));
        let message = write_sync(&self.device.did(), |out| {
            write_hello(out, &Holds::All, sums, false);
        });
        let expected = fingerprint.map(|fingerprint| hex::encode(&fingerprint));
        Request {
            frame: RawFrame::new(BINARY, message).encode(),
            response: (r#""type":"hello""#, expected.unwrap_or_default()),
            writes: 0,
        }
    }

    /// Dials, and waits until the host confirms that it has exactly the versions signed so far.
    pub(crate) async fn connect(&self, host: SocketAddr) -> Result<RawSocket, String> {
        let mut socket = self.dial(host).await?;
        self.hello().call(&mut socket).await?;
        Ok(socket)
    }

    /// Connects, completes the handshake and sends `who`.
    pub(crate) async fn dial(&self, host: SocketAddr) -> Result<RawSocket, String> {
        self.dial_with(host, |upgrade| upgrade).await
    }

    /// Like [`Tenant::dial`], with a changed upgrade request.
    pub(crate) async fn dial_with(
        &self,
        host: SocketAddr,
        change: impl FnOnce(UpgradeRequest) -> UpgradeRequest,
    ) -> Result<RawSocket, String> {
        self.dial_within(TIMEOUT, host, change).await
    }

    /// Like [`Tenant::dial`], but waits for the host indefinitely, as the reference client does.
    pub(crate) async fn dial_without_timeout(&self, host: SocketAddr) -> Result<RawSocket, String> {
        self.dial_within(NO_TIMEOUT, host, |upgrade| upgrade).await
    }

    async fn dial_within(
        &self,
        timeout: Duration,
        host: SocketAddr,
        change: impl FnOnce(UpgradeRequest) -> UpgradeRequest,
    ) -> Result<RawSocket, String> {
        let space = self.space.id().to_string();
        let tcp = TcpSocket::new_v4().unwrap();
        tcp.bind((self.source, 0).into()).unwrap();
        let stream = tcp.connect(host).await.map_err(|e| e.to_string())?;
        let upgrade = change(UpgradeRequest::for_space(&space));
        let opened = RawSocket::open_on(stream, &upgrade, timeout).await;
        let mut socket = opened.map_err(|e| e.to_string())?;
        let key = self.device.key();
        let nonce = Nonce(rand::random());
        let handshake = socket.handshake(timeout, |challenge| {
            let hello = RawHello::new(&space, &challenge.node, &challenge.nonce, key, &nonce);
            match self.space.read_key() {
                Some(read_key) => hello.with_read_key(read_key),
                None => hello,
            }
        });
        handshake.await.map_err(|end| format!("{end:?}"))?;
        let mut device = self.device.clone();
        let note = device.note(UnixTime::now(), &mut SystemRandomness).unwrap();
        let who = write_who(&device.did(), note.as_ref());
        socket.send_binary(&who).await.map_err(|e| e.to_string())?;
        Ok(socket)
    }
}

fn new_device(account: &Account) -> Device {
    let mut device = account.new_device(&mut SystemRandomness).unwrap();
    // Signs the note in advance.
    device.note(UnixTime::now(), &mut SystemRandomness).unwrap();
    device
}

/// 500 bytes of text.
pub(crate) fn random_text() -> String {
    let mut bytes = [0; 375];
    rand::fill(&mut bytes[..]);
    base64url::encode(&bytes)
}

/// Creates tenants and adds their spaces to the host.
pub(crate) async fn enroll(host: &Host, count: usize) -> Vec<Tenant> {
    let tenants = stream::iter(0..count).map(|number| async move {
        let tenant = Tenant::new(number);
        host.add(&tenant.space).await;
        tenant
    });
    tenants.buffered(CONCURRENCY).collect().await
}

/// Runs a host until it has `count` tenants with `versions` versions each, all backed up.
pub(crate) async fn populate(storage: &Storage, count: usize, versions: usize) -> Vec<Tenant> {
    let host = storage.serve(&[]);
    let mut tenants = enroll(&host, count).await;
    let pushes = parallel_map(&mut tenants, |tenant| tenant.push(versions));
    let uploads = stream::iter(tenants.iter().zip(pushes));
    let uploads = uploads.for_each_concurrent(CONCURRENCY, async |(tenant, push)| {
        let mut socket = tenant.dial(host.address).await.unwrap();
        push.call(&mut socket).await.unwrap();
    });
    uploads.await;
    host.stop();
    tenants
}

/// Maps `items` on all cores, for signing.
pub(crate) fn parallel_map<T: Send, U: Send>(
    items: &mut [T],
    map: impl Fn(&mut T) -> U + Sync,
) -> Vec<U> {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    std::thread::scope(|scope| {
        let chunks = items.chunks_mut(items.len().div_ceil(cores));
        let threads: Vec<_> = chunks
            .map(|chunk| scope.spawn(|| chunk.iter_mut().map(&map).collect::<Vec<_>>()))
            .collect();
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        results.flatten().collect()
    })
}
