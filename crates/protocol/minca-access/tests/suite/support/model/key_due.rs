//! Reference model: whether the key is due for a change (03 §4.4, §9.2).

use std::collections::BTreeSet;

use minca_access::Kind;
use minca_record::json::Text;

use super::Model;

impl Model {
    pub fn key_due(&self) -> bool {
        self.is_private && (self.has_unseen_reader_removal() || self.has_former_key_holder())
    }

    /// The event that introduced the current key, or `None` for the constitution's key.
    fn current_key(&self) -> Option<usize> {
        let current = self.current.keys.last()?;
        self.by_id.get(&current.event).copied()
    }

    fn seen_by_current_key(&self, event: usize) -> bool {
        self.current_key().is_some_and(|key| self.saw(key, event))
    }

    /// Whether a valid event that the current key change had not seen removed a reader from its own
    /// view.
    fn has_unseen_reader_removal(&self) -> bool {
        let removes_reader = |event: usize| {
            let before = self.own_views[&event].members();
            !before.is_subset(&self.members_after(event))
        };
        let mut events = self.valid.iter().copied();
        events.any(|event| !self.seen_by_current_key(event) && removes_reader(event))
    }

    /// The members in an event's own view, with the event applied.
    fn members_after(&self, event: usize) -> BTreeSet<Text> {
        let mut events = &self.ancestors[&event] & &self.allowed;
        events.insert(event);
        self.merge(&events, &self.own_views).members()
    }

    /// Whether a holder of the current key is no longer a reader.
    fn has_former_key_holder(&self) -> bool {
        let mut holders = match self.current_key() {
            Some(key) => self.members_after(key),
            None => self.start.members(),
        };
        for &event in &self.valid {
            if let Kind::Assign { did, .. } = self.kind(event)
                && self.members_after(event).contains(did)
                && !self.seen_by_current_key(event)
            {
                holders.insert(did.clone());
            }
        }
        !holders.is_subset(&self.current.members())
    }
}
