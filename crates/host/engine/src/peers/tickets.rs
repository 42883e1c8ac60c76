//! Issues and withdraws one peer's ticket.
//!
//! A front-end that holds a ticket may move the socket to another engine at any moment, and then
//! loses whatever is in transit. The ticket is therefore withdrawn before any effect of the event
//! that outdates it, and issued again only after the messages that end the exchange.

use crate::event::{Effect, PeerId};
use crate::outbox::Outbox;
use crate::ticket::Ticket;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Withdrawn,
    /// The front-end holds a valid ticket.
    Issued,
    /// The front-end holds a ticket that the current event has outdated.
    Outdated,
    /// No ticket was issued, because it would be too large.
    Oversized,
}

/// The state of one peer's ticket.
#[derive(Debug)]
pub(crate) struct TicketIssuer {
    state: State,
    /// The number of the latest ticket or withdrawal.
    number: u64,
}

impl TicketIssuer {
    pub(crate) fn new(presented: Option<&Ticket>) -> TicketIssuer {
        let state = match presented {
            Some(_) => State::Issued,
            None => State::Withdrawn,
        };
        TicketIssuer { state, number: 0 }
    }

    /// Whether the front-end holds a valid ticket.
    pub(crate) fn is_issued(&self) -> bool {
        self.state == State::Issued
    }

    /// Records that the ticket's contents have changed, or that the peer now waits for a reply.
    pub(crate) fn invalidate(&mut self) {
        self.state = match self.state {
            State::Issued | State::Outdated => State::Outdated,
            State::Oversized | State::Withdrawn => State::Withdrawn,
        };
    }

    /// Brings the ticket up to date at the end of an event. `can_move` is whether the peer may have
    /// a ticket now.
    pub(crate) fn update(
        &mut self,
        peer: PeerId,
        can_move: bool,
        ticket: impl FnOnce(&Outbox) -> Ticket,
        out: &mut Outbox,
    ) {
        if !can_move {
            self.invalidate();
        }
        if self.state == State::Outdated {
            self.state = State::Withdrawn;
            self.number += 1;
            out.push_first(Effect::Ticket {
                peer,
                number: self.number,
                ticket: None,
            });
        }
        if self.state == State::Withdrawn && can_move {
            let Some(ticket) = ticket(out).encode() else {
                self.state = State::Oversized;
                return;
            };
            self.state = State::Issued;
            self.number += 1;
            out.push(Effect::Ticket {
                peer,
                number: self.number,
                ticket: Some(ticket),
            });
        }
    }
}
