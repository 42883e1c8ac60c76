//! Admission checks for events received from peers (03 §3.4).

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::event::{Event, Kind};
use crate::history::History;

/// Whether a well-formed event from a peer may be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The event may be stored.
    Admitted,
    /// These ids in its `seen` are missing or waiting.
    SeenMissing(Vec<ContentId>),
    /// The history does not name the event's root, and the event is not a join through a known
    /// invite.
    RootNotNamed,
}

impl History {
    /// Checks conditions 3 and 4 of 03 §3.4. Conditions 1 and 2 were checked when the event was
    /// parsed.
    pub fn admit(&self, event: &Event) -> Admission {
        let missing: Vec<ContentId> = self.pending.missing(&self.arena, event).collect();
        if !missing.is_empty() {
            return Admission::SeenMissing(missing);
        }
        let joins_known_invite = match &event.kind {
            Kind::Assign {
                via_invite: Some(invite),
                ..
            } => self.is_known_invite(invite),
            _ => false,
        };
        if joins_known_invite || self.is_named(&event.root) {
            return Admission::Admitted;
        }
        Admission::RootNotNamed
    }

    /// Whether the history names an account (03 §3.4): it is a current or former founder, or the
    /// constitution or any added event assigns it a role, regardless of that event's status.
    pub fn is_named(&self, account: &Did) -> bool {
        let account = self.arena.names.get_did(account);
        account.is_some_and(|account| self.named.contains(account))
    }

    /// The number of accounts for which [`History::is_named`] holds.
    pub fn named_count(&self) -> usize {
        self.named_count
    }

    /// Whether any added `invite` event names this invite key.
    pub fn is_known_invite(&self, invite: &Did) -> bool {
        let invite = self.arena.names.get_did(invite);
        invite.is_some_and(|invite| self.known_invites.contains(invite))
    }
}
