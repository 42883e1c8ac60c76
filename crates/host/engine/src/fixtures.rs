//! Fixtures for testing one component without an engine.

use std::sync::Arc;

use minca_record::constitution::Constitution;
use minca_record::did::Did;
use minca_sync::envelope::Envelope;
use minca_sync::frame::Frame;
use minca_sync::message::Message;
use testkit::signer::{key, space};

use crate::access::{Judge, ReadAccess};
use crate::config::EngineConfig;
use crate::connection::{Connection, Connections, PeerIo};
use crate::event::{Effect, Millis, PeerId};
use crate::ingest::Ingest;
use crate::limits::CpuLimiter;
use crate::outbox::Outbox;
use crate::reads::StoreReads;
use rows::IngestPolicy;

pub(crate) const PEER: PeerId = PeerId(1);

pub(crate) fn host() -> Did {
    key(900).did()
}

/// A public space founded by key 1.
pub(crate) fn constitution() -> Constitution {
    space(&[&key(1)], &[])
}

pub(crate) fn idle_ingest(config: &Arc<EngineConfig>) -> Ingest {
    Ingest::new(host(), IngestPolicy::default(), false, Arc::clone(config))
}

/// Takes the effects produced so far.
pub(crate) fn effects(out: &mut Outbox) -> Vec<Effect> {
    let mut effects = Vec::new();
    out.flush(&mut effects);
    effects
}

/// The collaborators of a component: an empty public space with its founder connected as [`PEER`].
pub(crate) struct Bench {
    pub(crate) judge: Judge,
    pub(crate) cpu: CpuLimiter,
    pub(crate) reads: StoreReads,
    pub(crate) out: Outbox,
    pub(crate) connection: Connection,
}

impl Bench {
    pub(crate) fn new(config: &EngineConfig) -> Bench {
        let presence = ReadAccess::new(None).admit(PEER, key(1).did(), None, 0);
        Bench {
            judge: Judge::open(constitution(), &[]).unwrap(),
            cpu: CpuLimiter::per_minute(config.cpu_micros_per_minute),
            reads: StoreReads::new(config),
            out: Outbox::default(),
            connection: Connection::new(PEER, host(), 1, presence),
        }
    }

    pub(crate) fn io(&mut self, now: Millis) -> PeerIo<'_> {
        self.cpu.set_time(now);
        self.connection
            .io(&self.judge, &mut self.cpu, &mut self.out, now)
    }

    /// Takes the sync messages sent so far, and drops all other effects.
    pub(crate) fn sent(&mut self) -> Vec<Message> {
        let sent = effects(&mut self.out).into_iter().filter_map(|effect| {
            let (Effect::Send { message, .. } | Effect::SendPriority { message, .. }) = effect
            else {
                return None;
            };
            let envelope = Envelope::parse(Frame::Binary(&message)).unwrap().unwrap();
            Message::from_json(envelope.payload).ok()
        });
        sent.collect()
    }
}

impl Connections for Connection {
    fn connection(&mut self, _: PeerId) -> Option<&mut Connection> {
        Some(self)
    }
}
