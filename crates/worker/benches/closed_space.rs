//! Latency of a closed space on SQLite: the first hello, and reconciling a million items with one
//! difference. Only the host's work is timed.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    unreachable_pub,
    dead_code
)]

mod host;

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use engine::rows::{Batch, VersionRow};
use engine::{Effect, Engine, EngineConfig, Event, Judge, PeerId, PeerMessage};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::envelope::{Envelope, Kind};
use minca_sync::frame::Frame;
use minca_sync::item::Item;
use minca_sync::message::{
    Hello, Holds, Message, Reconcile, ReconcileReply, Reconciled, RequestId,
};
use minca_sync::negentropy::{
    FrameLimit, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::shallow::Depth;
use store::{Lease, NewSpace, SpaceBatch, SqlStore, Store, VersionStore};
use testkit::signer::{key, space};

const ITEMS: u64 = 1_000_000;
/// The one item that the peer lacks.
const MISSING_ITEM: u64 = 654_321;
const PER_COMMIT: u64 = 20_000;
const ROUNDS: usize = 9;
const PEERS: u64 = 1_000;
/// If set, only session memory is measured, on the database in this folder.
const SESSIONS_DIR_VAR: &str = "HOLDFAST_BENCH_SESSIONS_IN";
const COLLECTION: &str = "app.note";

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    match std::env::var_os(SESSIONS_DIR_VAR) {
        Some(folder) => runtime.block_on(measure_sessions(Path::new(&folder))),
        None => runtime.block_on(measure()),
    }
}

async fn measure() {
    let folder = tempfile::tempdir().unwrap();
    let large = large_space();
    let wide = space(&[&key(2)], &[]);
    let store = SqlStore::open_sqlite(folder.path()).await.unwrap();
    let lease = host::acquire_lease(&store).await;
    fill(
        &store,
        &lease,
        &large,
        (0..ITEMS).map(|n| row(n, COLLECTION)),
    )
    .await;
    let names: Vec<String> = (0..50).map(|n| format!("app.c{n}")).collect();
    let rows = (0..100_000).map(|n| row(n, &names[n as usize % names.len()]));
    fill(&store, &lease, &wide, rows).await;
    store.close().await;

    let mut hellos = Vec::new();
    for _ in 0..ROUNDS {
        let mut host = Host::open(folder.path(), &wide).await;
        host.join(1, key(3).did()).await;
        assert_eq!(host.items_read + host.runs_read, 0);
        hellos.push(host.elapsed);
        host.store.close().await;
    }
    print_timing(
        "first hello for 100000 versions in 50 collections",
        hellos,
        5.0,
    );

    let peer: SortedItems = (0..ITEMS)
        .filter(|n| *n != MISSING_ITEM)
        .map(item)
        .collect();
    for host_initiates in [false, true] {
        let mut times = Vec::new();
        let mut read = (0, 0);
        for _ in 0..ROUNDS {
            let mut host = Host::open(folder.path(), &large).await;
            host.join(1, peer_did(host_initiates)).await;
            if host_initiates {
                host.run_as_initiator(&peer).await;
            } else {
                host.run_as_responder(&peer).await;
            }
            times.push(host.elapsed);
            read = (host.items_read, host.runs_read);
            host.store.close().await;
        }
        let label = if host_initiates {
            "host as initiator"
        } else {
            "host as responder"
        };
        print_timing(
            &format!("{label}, {ITEMS} items with one difference"),
            times,
            20.0,
        );
        let (items, runs) = read;
        let ratio = items as f64 / 5_000.0;
        println!("  {runs} runs and {items} items read, {ratio:.2} of the 5000-item target");
    }
    // A fresh process, so that earlier allocations do not affect the measurement.
    let mut sessions = Command::new(std::env::current_exe().unwrap());
    let status = sessions
        .env(SESSIONS_DIR_VAR, folder.path())
        .status()
        .unwrap();
    assert!(status.success());
}

fn large_space() -> Constitution {
    space(&[&key(1)], &[])
}

/// Measures the memory of a session that waits for its peer.
async fn measure_sessions(folder: &Path) {
    let mut host = Host::open(folder, &large_space()).await;
    host.join(1, peer_did(true)).await;
    host.receive(1, hello()).await;
    let before = resident_bytes();
    let dids = (3_000..).map(|n| key(n).did()).filter(|did| *did > node());
    for (peer, did) in (2..).zip(dids.take(PEERS as usize)) {
        host.join(peer, did).await;
        host.receive(peer, hello()).await;
    }
    assert_eq!(host.outbox.len() as u64, PEERS + 1, "one session per peer");
    host.outbox.clear();
    let kib_per_session = resident_bytes().saturating_sub(before) as f64 / PEERS as f64 / 1024.0;
    println!(
        "memory per open session: {kib_per_session:.1} KiB, {:.2} of the 64 KiB target",
        kib_per_session / 64.0
    );
}

/// Prints the best time, and the median, which includes noise from other processes.
fn print_timing(label: &str, mut times: Vec<Duration>, target: f64) {
    times.sort_unstable();
    let (best, median) = (times[0], times[times.len() / 2]);
    let ratio = best.as_secs_f64() * 1e3 / target;
    println!("{label}: {best:.2?} (median {median:.2?}), {ratio:.2} of the {target} ms target");
}

fn node() -> Did {
    key(900).did()
}

/// The side whose DID sorts first initiates.
fn peer_did(host_initiates: bool) -> Did {
    let mut dids = (2_000..).map(|n| key(n).did());
    dids.find(|did| (*did > node()) == host_initiates).unwrap()
}

fn hello() -> Message {
    Message::Hello(Hello {
        holds: Holds::All,
        sums: [(COLLECTION.into(), Some([7; 16]))].into(),
        reply: false,
        depth: Depth::Full,
    })
}

fn item(number: u64) -> Item {
    Item {
        timestamp: 1_700_000_000 + number / 3,
        id: sha256(&number.to_be_bytes()),
    }
}

/// Cached, because deriving a key costs more than the rest of a row.
static ROOT: LazyLock<Did> = LazyLock::new(|| key(1).did());

fn row(number: u64, collection: &str) -> VersionRow {
    let Item { timestamp, id } = item(number);
    VersionRow {
        id: ContentId::from_digest(id),
        collection: collection.to_owned(),
        key: format!("{collection}:{number}"),
        seq: 0,
        genesis: None,
        root: *ROOT,
        retain: true,
        deleted: false,
        timestamp,
        envelope: vec![b'e'; 300],
        proof: None,
        body: Some(vec![b'b'; 100]),
    }
}

async fn fill(
    store: &dyn Store,
    lease: &Lease,
    constitution: &Constitution,
    mut rows: impl Iterator<Item = VersionRow>,
) {
    let space = constitution.id();
    let new = NewSpace {
        space,
        constitution: constitution.canonical(),
        read_key: None,
    };
    store.host_space(lease, &new).await.unwrap();
    loop {
        let inserts: Vec<VersionRow> = rows.by_ref().take(PER_COMMIT as usize).collect();
        if inserts.is_empty() {
            return;
        }
        let batch = Arc::new(Batch {
            inserts,
            ..Batch::default()
        });
        let results = store.commit(lease, &[SpaceBatch { space, batch }]).await;
        results.unwrap().remove(0).unwrap();
    }
}

/// A host that opens one space.
struct Host {
    store: SqlStore,
    space: ContentId,
    engine: Engine,
    elapsed: Duration,
    /// The reconciliation messages sent.
    outbox: Vec<Message>,
    /// The versions that the peer was found to lack.
    missing_at_peer: Vec<ContentId>,
    items_read: usize,
    runs_read: usize,
}

impl Host {
    async fn open(folder: &Path, constitution: &Constitution) -> Host {
        let store = SqlStore::open_sqlite(folder).await.unwrap();
        let space = constitution.id();
        let started = Instant::now();
        let opened = store.open_space(&space).await.unwrap().unwrap();
        let judge = Judge::open(constitution.clone(), &opened.access).unwrap();
        let engine = Engine::new(
            node(),
            opened.sums,
            judge,
            None,
            opened.policy,
            EngineConfig::default(),
        );
        Host {
            elapsed: started.elapsed(),
            store,
            space,
            engine,
            outbox: Vec::new(),
            missing_at_peer: Vec::new(),
            items_read: 0,
            runs_read: 0,
        }
    }

    async fn join(&mut self, peer: u64, did: Did) {
        let joined = Event::PeerJoined {
            peer: PeerId(peer),
            did,
            address: peer,
        };
        self.event(joined).await;
    }

    async fn receive(&mut self, peer: u64, message: Message) {
        self.event(Event::Message {
            peer: PeerId(peer),
            message: PeerMessage::Sync(message),
            bytes: 1,
        })
        .await;
    }

    async fn event(&mut self, event: Event) {
        let started = Instant::now();
        let mut events = vec![event];
        let mut sent = Vec::new();
        while let Some(event) = events.pop() {
            let mut effects = Vec::new();
            self.engine.handle(1_000, event, &mut effects);
            for effect in effects {
                match effect {
                    Effect::ReadRuns {
                        job,
                        collections,
                        depth,
                    } => {
                        let runs = self
                            .store
                            .runs(&self.space, &collections, depth)
                            .await
                            .unwrap();
                        self.runs_read += runs.iter().map(Vec::len).sum::<usize>();
                        events.push(Event::RunsRead {
                            job,
                            runs: Ok(runs),
                        });
                    }
                    Effect::ReadItems {
                        job,
                        collection,
                        depth,
                        spans,
                    } => {
                        let items = self
                            .store
                            .items(&self.space, &collection, depth, &spans)
                            .await;
                        let items = items.unwrap();
                        self.items_read += items.iter().map(Vec::len).sum::<usize>();
                        events.push(Event::ItemsRead {
                            job,
                            items: Ok(items),
                        });
                    }
                    Effect::Send { peer, message } => {
                        let bytes = message.len();
                        events.push(Event::Credit { peer, bytes });
                        sent.push(message);
                    }
                    // Sending the missing versions is not measured.
                    Effect::ReadRows { query, .. } => self.missing_at_peer.extend(query.versions),
                    _ => {}
                }
            }
        }
        self.elapsed += started.elapsed();
        for message in sent {
            let envelope = Envelope::parse(Frame::Binary(&message)).unwrap().unwrap();
            if envelope.kind != Kind::Sync {
                continue;
            }
            let message = Message::from_json(envelope.payload).unwrap();
            if matches!(message, Message::Reconcile(_) | Message::Reconciled(_)) {
                self.outbox.push(message);
            }
        }
    }

    /// Runs a session that the peer initiates.
    async fn run_as_responder(&mut self, peer: &SortedItems) {
        let mut next = Some(initiate(peer).unwrap());
        let mut needed = Vec::new();
        while let Some(message) = next.take() {
            self.receive(
                1,
                Message::Reconcile(Reconcile {
                    id: RequestId::from(1),
                    collection: Some(COLLECTION.into()),
                    message: Some(message),
                    depth: Depth::Full,
                }),
            )
            .await;
            let Some(Message::Reconciled(Reconciled {
                reply: ReconcileReply::Message(reply),
                ..
            })) = self.outbox.pop()
            else {
                panic!("the host did not reply");
            };
            let mut round = Initiator::new(reply, FrameLimit::SYNC).unwrap();
            if let InitiatorStep::Done {
                diff: found,
                next: following,
            } = round.step(peer)
            {
                needed.extend(found.need);
                next = following;
            }
        }
        assert_eq!(needed, [item(MISSING_ITEM).id]);
    }

    /// Runs a session that the host initiates.
    async fn run_as_initiator(&mut self, peer: &SortedItems) {
        self.receive(1, hello()).await;
        while let Some(Message::Reconcile(reconcile)) = self.outbox.pop() {
            let message = reconcile.message.unwrap();
            let mut responder = Responder::new(message, FrameLimit::SYNC).unwrap();
            let ResponderStep::Done(reply) = responder.step(peer) else {
                panic!("an in-memory item set never needs loading");
            };
            self.receive(
                1,
                Message::Reconciled(Reconciled {
                    id: reconcile.id,
                    reply: ReconcileReply::Message(reply),
                }),
            )
            .await;
        }
        assert_eq!(
            self.missing_at_peer,
            [ContentId::from_digest(item(MISSING_ITEM).id)]
        );
    }
}

/// Resident set size in bytes.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.unwrap().trim().trim_end_matches(" kB");
    kilobytes.parse::<usize>().unwrap() * 1024
}
