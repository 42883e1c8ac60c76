//! Decides when a device changes a private space's key on its own (03 §9.2, §9.3).
//!
//! `keyDue` alone is not enough, because it can outlive every key change: once an assignment is
//! struck, each later change that descends from it still counts its target as a key holder. So the
//! key is changed only for a reason that the change removes. All reasons are read from stored
//! versions, so devices agree on them and a restart changes nothing.

use std::collections::{BTreeSet, HashSet};

use clock::UnixTime;
use minca_access::history::State;
use minca_access::{BOXES, KeyBox};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};
use minca_record::version::Version;

use super::{Replica, Write, WriteError, access};

/// The access collections whose changes add or remove readers.
const MEMBERSHIP_COLLECTIONS: [&str; 3] = ["sys.assign", "sys.remove", "sys.stepdown"];

impl Replica {
    /// Removes an account, then changes a private space's key if this device
    /// [can](Replica::can_change_key). Versions covered by `cutoff` keep standing. Returns the new
    /// versions in order.
    ///
    /// # Errors
    /// [`WriteError`]. If only the key change failed, [`maintain`](Replica::maintain) retries it.
    pub fn remove_member(
        &mut self,
        account: &Did,
        cutoff: Object,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        self.write_reduction(access::remove(&account.to_string(), cutoff), now)
    }

    /// Takes a role from an account. If it was the last one, the key changes as in
    /// [`remove_member`](Replica::remove_member).
    ///
    /// # Errors
    /// The errors of [`remove_member`](Replica::remove_member).
    pub fn unassign_role(
        &mut self,
        account: &Did,
        role: &str,
        cutoff: Object,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        self.write_reduction(access::unassign(&account.to_string(), role, cutoff), now)
    }

    fn write_reduction(&mut self, write: Write, now: UnixTime) -> Result<Vec<Version>, WriteError> {
        let mut written = vec![self.write(write, now)?];
        written.extend(self.change_key_if_needed(now)?);
        Ok(written)
    }

    /// Changes the key if it is exposed or its change is malformed, and this device can.
    pub(super) fn change_key_if_needed(
        &mut self,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        let state = self.gatekeeper().history().current();
        let earlier = state
            .keys
            .last()
            .and_then(|key| self.earlier_keys(&state, key));
        let is_malformed = matches!(earlier, Some(Err(_)));
        match (is_malformed || self.is_key_exposed()) && self.can_change_key() {
            true => self.change_key(now),
            false => Ok(Vec::new()),
        }
    }

    /// Returns whether this account may change the key, and this device has the first and current
    /// keys.
    pub fn can_change_key(&self) -> bool {
        let (space, account) = (self.space(), self.device.account().did());
        space.first_key().is_some()
            && space.current_key().is_some()
            && self
                .accounts_allowed_to_change_key(&[account].into())
                .contains(&account)
    }

    /// Returns the members that may change the key.
    pub fn key_managers(&self) -> BTreeSet<Did> {
        self.accounts_allowed_to_change_key(&self.readers())
    }

    /// Returns whether a former member may have the current key, and a key change would fix that.
    pub fn is_key_exposed(&self) -> bool {
        if !self.gatekeeper().history().is_key_due() {
            return false;
        }
        let state = self.gatekeeper().history().current();
        state.keys.last().is_some_and(|key| {
            self.has_unseen_departure(&state, key.event)
                || self.has_box_for_non_reader(&state, &key.key_id)
        })
    }

    /// Returns whether `key_change` has not seen an applied change that takes access away, or that
    /// gave access to a former member. The next key change sees all of them.
    fn has_unseen_departure(&self, state: &State, key_change: ContentId) -> bool {
        let (mut seen, mut stack) = (HashSet::new(), vec![key_change]);
        while let Some(id) = stack.pop() {
            if let Some(change) = self.store.get(&id).filter(|_| seen.insert(id)) {
                stack.extend(change.seen());
            }
        }
        let assigns_reader = |body: &Object| {
            let account = body.get("did").and_then(Value::as_text);
            body.get("assigned") == Some(&true.into())
                && account.is_some_and(|account| is_reader(state, account))
        };
        let changes = MEMBERSHIP_COLLECTIONS.iter();
        let mut changes = changes.flat_map(|collection| self.store.versions_in(collection));
        changes.any(|change| {
            let body = change.body().and_then(Value::as_object);
            let is_harmless =
                change.collection() == "sys.assign" && body.is_some_and(assigns_reader);
            !is_harmless && !seen.contains(&change.id()) && self.stands(change)
        })
    }

    /// Returns whether a manager shared the key with an account that is no longer a reader. This
    /// covers an account whose assignment a revoke struck, since no key change sees a revoke.
    fn has_box_for_non_reader(&self, state: &State, key_id: &Text) -> bool {
        let space = self.space().id();
        let mut boxes = self.standing_versions(BOXES);
        boxes.retain(|verified| {
            let key_box = verified.version.body();
            let key_box = key_box.and_then(|body| KeyBox::from_json(space, body));
            key_box.is_some_and(|key_box| {
                *key_id == key_box.key_id && !is_reader(state, &key_box.to.into())
            })
        });
        let senders: BTreeSet<Did> = boxes.iter().map(|verified| verified.root).collect();
        !senders.is_empty() && !self.accounts_allowed_to_change_key(&senders).is_empty()
    }
}

fn is_reader(state: &State, account: &Text) -> bool {
    state.founders.contains(account) || state.assigned.contains_key(account)
}
