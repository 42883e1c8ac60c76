//! Records what the front-ends of the test host's peers are sent, in order.

use bytes::Bytes;
use engine::{Effect, Event, PeerId, PeerMessage, Ticket};
use minca_record::did::Did;

use super::{Host, parse_message};

/// Something that the engine sends to a peer's front-end.
#[derive(Debug)]
pub enum Output {
    Message(PeerMessage),
    Credit,
    Ticket(Bytes),
    Withdrawal,
    Park,
}

impl Host {
    /// Connects a peer, and records its outputs from now on.
    pub fn join_and_record(&mut self, peer: u64, did: Did, ticket: Option<Ticket>) {
        self.outputs.insert(PeerId(peer), Vec::new());
        self.event(Event::PeerJoined {
            peer: PeerId(peer),
            did,
            read_key: self.current_read_key(),
            address: peer,
            ticket: ticket.map(Box::new),
        });
    }

    /// Takes the outputs for a peer that is [recorded](Host::join_and_record).
    pub fn take_outputs(&mut self, peer: u64) -> Vec<Output> {
        std::mem::take(self.outputs.get_mut(&PeerId(peer)).unwrap())
    }

    pub(super) fn record_output(&mut self, effect: &Effect) {
        let (Effect::Send { peer, .. }
        | Effect::SendPriority { peer, .. }
        | Effect::Handled { peer, .. }
        | Effect::Ticket { peer, .. }
        | Effect::Park { peer, .. }) = effect
        else {
            return;
        };
        let Some(outputs) = self.outputs.get_mut(peer) else {
            return;
        };
        outputs.push(match effect {
            Effect::Send { message, .. } | Effect::SendPriority { message, .. } => {
                Output::Message(parse_message(message))
            }
            Effect::Ticket { ticket, .. } => {
                ticket.clone().map_or(Output::Withdrawal, Output::Ticket)
            }
            Effect::Park { .. } => Output::Park,
            _ => Output::Credit,
        });
    }
}
