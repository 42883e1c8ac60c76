//! A single-threaded host for one space, on a real store, and helpers that the benchmarks share.

use std::time::Duration;

use bytes::Bytes;
use engine::{Effect, Engine, EngineConfig, Event, Judge, PeerId, PeerMessage, Validator};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json;
use minca_sync::envelope::{Envelope, Kind};
use minca_sync::frame::Frame;
use minca_sync::message::Message;
use rustix::time::{ClockId, clock_gettime};
use store::{AcquireOutcome, Holder, Lease, NewSpace, Shard, SpaceBatch, Store};

use testkit::signer::key;

pub const HOUR: Duration = Duration::from_secs(3_600);

/// This process's CPU time. `/proc` would lag by several milliseconds.
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap()
}

/// Acquires the store's only shard.
pub async fn acquire_lease(store: &dyn Store) -> Lease {
    let outcome = store.acquire_lease(Shard(0), Holder([1; 16]), HOUR).await;
    let AcquireOutcome::Acquired(lease) = outcome.unwrap() else {
        panic!("the lease is already held");
    };
    lease
}

/// Acquires the store's only shard and hosts the space.
pub async fn host_space(store: &dyn Store, constitution: &Constitution) -> Lease {
    let lease = acquire_lease(store).await;
    let new = NewSpace {
        space: constitution.id(),
        constitution: constitution.canonical(),
        read_key: None,
    };
    store.host_space(&lease, &new).await.unwrap();
    lease
}

pub struct Host<'a> {
    store: &'a dyn Store,
    lease: &'a Lease,
    space: ContentId,
    engine: Engine,
    validator: Validator,
    /// The number of versions committed.
    pub stored: usize,
    /// The messages sent to the peer.
    pub outbox: Vec<Bytes>,
}

impl<'a> Host<'a> {
    /// Opens the space and joins its first peer.
    pub async fn open(store: &'a dyn Store, lease: &'a Lease, id: ContentId) -> Host<'a> {
        let read_policy = store.read_policy(&id).await.unwrap().unwrap();
        let opened = store.open_space(&id).await.unwrap().unwrap();
        let parsed = json::from_slice(&opened.constitution, json::MAX_MESSAGE_DEPTH).unwrap();
        let mut constitution = parsed.as_object().unwrap().clone();
        constitution.insert("id", id.to_string());
        let constitution = Constitution::check(constitution.into()).unwrap();
        let judge = Judge::open(constitution, &opened.access).unwrap();
        // A DID that sorts after the peer's, so that the host does not initiate reconciliation.
        let node = (900..).map(|number| key(number).did());
        let node = node.into_iter().find(|did| *did > key(90).did()).unwrap();
        let config = EngineConfig::default();
        let mut host = Host {
            store,
            lease,
            space: id,
            engine: Engine::new(
                node,
                opened.sums,
                judge,
                read_policy.read_key,
                opened.policy,
                config,
            ),
            validator: Validator::default(),
            stored: 0,
            outbox: Vec::new(),
        };
        host.event(Event::PeerJoined {
            peer: PeerId(1),
            did: key(90).did(),
            address: 1,
        })
        .await;
        host
    }

    /// Handles a message from the peer and all resulting effects.
    pub async fn receive(&mut self, message: &[u8]) {
        let envelope = Envelope::parse(Frame::Binary(message)).unwrap().unwrap();
        assert!(matches!(envelope.kind, Kind::Sync));
        let parsed = Message::from_json(envelope.payload).unwrap();
        self.event(Event::Message {
            peer: PeerId(1),
            message: PeerMessage::Sync(parsed),
            bytes: message.len(),
        })
        .await;
    }

    async fn event(&mut self, event: Event) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let mut effects = Vec::new();
            self.engine.handle(1_000, event, &mut effects);
            for effect in effects {
                if let Some(event) = self.execute(effect).await {
                    events.push(event);
                }
            }
        }
    }

    async fn execute(&mut self, effect: Effect) -> Option<Event> {
        let id: ContentId = self.space;
        Some(match effect {
            Effect::Verify { job, versions, .. } => {
                let space = self.space;
                let outcomes = versions.into_iter();
                let outcomes = outcomes.map(|version| self.validator.validate(version, space));
                Event::Verified {
                    job,
                    outcomes: outcomes.collect(),
                    notes_checked: self.validator.take_notes_checked(),
                }
            }
            Effect::ReadRows { job, query } => Event::RowsRead {
                job,
                rows: Ok(self.store.read(&id, &query).await.unwrap()),
            },
            Effect::Commit { job, batch } => {
                self.stored += batch.inserts.len();
                let batch = SpaceBatch { space: id, batch };
                let results = self.store.commit(self.lease, &[batch]).await.unwrap();
                assert!(results[0].is_ok());
                Event::Committed {
                    job,
                    outcome: Ok(()),
                }
            }
            Effect::Send { peer, message } => {
                let bytes = message.len();
                self.outbox.push(message);
                Event::Credit { peer, bytes }
            }
            Effect::ReadVersions {
                job,
                ids,
                max_bytes,
                ..
            } => Event::VersionsRead {
                job,
                versions: Ok(self.store.versions(&id, &ids, max_bytes).await.unwrap()),
            },
            Effect::ReadRuns { .. } | Effect::ReadItems { .. } => {
                panic!("unexpected reconciliation")
            }
            _ => return None,
        })
    }
}
