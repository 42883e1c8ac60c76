//! Whether the key is due to change (03 §4.4, §9.2).

use std::collections::BTreeSet;

use minca_access::Kind;
use minca_record::json::Text;

use super::Model;

impl Model {
    pub fn key_due(&self) -> bool {
        self.is_private && (self.was_reading_taken() || self.reads_a_holder_no_more())
    }

    /// The event of the current key, unless it is the constitution's.
    fn current_key(&self) -> Option<usize> {
        let current = self.current.keys.last()?;
        self.by_id.get(&current.event).copied()
    }

    fn saw_current_key(&self, event: usize) -> bool {
        self.current_key()
            .is_some_and(|key| self.did_see(key, event))
    }

    /// Whether some valid event that the current key had not seen took reading
    /// from someone: a reader in its own view and not with it merged in.
    fn was_reading_taken(&self) -> bool {
        let took = |event: usize| {
            let before = self.own_views[&event].members();
            !before.is_subset(&self.members_after(event))
        };
        let mut events = self.valid.iter().copied();
        events.any(|event| !self.saw_current_key(event) && took(event))
    }

    /// The members in an event's own view, with the event applied.
    fn members_after(&self, event: usize) -> BTreeSet<Text> {
        let mut with = &self.saw[&event] & &self.allowed;
        with.insert(event);
        self.merge(&with, &self.own_views).members()
    }

    /// Whether a holder of the current key is no longer a reader.
    fn reads_a_holder_no_more(&self) -> bool {
        let mut holders = match self.current_key() {
            Some(key) => self.members_after(key),
            None => self.start.members(),
        };
        for &event in &self.valid {
            if let Kind::Assign { did, .. } = self.kind(event)
                && self.members_after(event).contains(did)
                && !self.saw_current_key(event)
            {
                holders.insert(did.clone());
            }
        }
        !holders.is_subset(&self.current.members())
    }
}
