//! Peers of the test host that use tickets, and the order of what their front-ends are sent.

use bytes::Bytes;
use engine::{Effect, Event, PeerId, PeerMessage, Tickets};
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
    /// Connects a peer whose socket can move, and records its outputs from now on.
    pub fn join_with_tickets(&mut self, peer: u64, did: Did, tickets: Tickets) {
        self.outputs.insert(PeerId(peer), Vec::new());
        self.event(Event::PeerJoined {
            peer: PeerId(peer),
            did,
            read_key: self.current_read_key(),
            address: peer,
            tickets,
        });
    }

    /// Takes the outputs for a peer that [uses tickets](Host::join_with_tickets).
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
