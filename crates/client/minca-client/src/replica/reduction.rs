//! Builds, previews and writes the changes that take access away (03 §4.3).
//!
//! A closing strikes each join that it has not seen, and `seen` lists at most 64 heads (03 §3.2).
//! With more heads, a closing therefore follows changes that merge them. Those changes open and
//! close a *spare* invite, whose secret nobody keeps.

use std::collections::BTreeSet;

use clock::UnixTime;
use minca_access::history::{State, Verdict};
use minca_access::{BOXES, Cutoff, Event, Kind, parse_event};
use minca_record::content_id::ContentId;
use minca_record::derive::invite_key;
use minca_record::did::Did;
use minca_record::json::{Object, Text};
use minca_record::version::{MAX_SEEN, VerifiedVersion, Version};

use super::{Replica, Write, WriteError, access, cutoff};
use crate::model::identity::randomness::random_bytes;
use crate::replica::protocol::gatekeeper::{Gatekeeper, is_access_change};
use crate::replica::protocol::lost_edits::is_restorable;

/// The collections to which a reduction and its key change write, in the order of writing.
const COLLECTIONS: [&str; 7] = [
    "sys.invite",
    "sys.assign",
    "sys.remove",
    "sys.stepdown",
    "sys.revoke",
    "sys.key",
    BOXES,
];

/// A change that takes access away. It withdraws the versions that its writer has not received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reduction {
    /// Removes another account, and closes the invites that it joined with.
    Remove(Did),
    /// Removes this account.
    Leave,
    /// Takes a role from an account, which may be this one. This closes the invites that another
    /// account joined with, if that account loses a grant of the invite's role.
    Unassign(Did, String),
    /// Ends this account's founder status.
    StepDown,
    /// Revokes one of this account's keys.
    Revoke(Did),
    /// Closes an open invite.
    CloseInvite {
        /// The invite's public key.
        key: String,
        /// The role that the invite assigns.
        role: String,
    },
}

/// Which versions of the affected account or key keep standing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Those that this device has, as far as a cutoff can list them.
    Stored,
    /// None. The change has no cutoff.
    Nothing,
}

/// The changes of one reduction, in the order of writing. The preview and the write both use it.
/// It is valid until the replica stores another version.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The account that the reduction names.
    account: Option<Did>,
    /// Each write, with the event that it would yield if it came first.
    changes: Vec<(Write, Event)>,
}

impl Plan {
    /// Returns the role and the `seen` of the first closing, if there is one.
    fn first_closing(&self) -> Option<(&Text, &[ContentId])> {
        self.changes
            .iter()
            .find_map(|(_, event)| match &event.kind {
                Kind::Invite { role, .. } => Some((role, event.seen.as_slice())),
                _ => None,
            })
    }
}

/// What stands now, and would not stand after a reduction.
#[derive(Debug, Default)]
pub(crate) struct Preview {
    /// The keys of the records that would lose a version with a body, or a delete.
    pub(crate) records: BTreeSet<String>,
    /// The accounts that would lose a role, other than the one that the reduction names.
    pub(crate) members: Vec<Did>,
    /// The number of access changes that would be struck.
    pub(crate) access_changes: usize,
    /// Whether this account would no longer be a member.
    pub(crate) ends_own_membership: bool,
}

impl Reduction {
    /// Returns the account that loses access, if the reduction names one.
    pub(crate) fn account(&self, own: Did) -> Option<Did> {
        match self {
            Reduction::Remove(account) | Reduction::Unassign(account, _) => Some(*account),
            Reduction::Leave | Reduction::StepDown => Some(own),
            Reduction::Revoke(_) | Reduction::CloseInvite { .. } => None,
        }
    }

    fn to_write(&self, replica: &Replica, keep: Keep) -> Write {
        let own = replica.device.account().did();
        let account = self.account(own).unwrap_or(own);
        let cutoff = || match (keep, self) {
            (Keep::Nothing, _) => Object::new(),
            (Keep::Stored, Reduction::Revoke(key)) => cutoff::for_key(replica, key),
            (Keep::Stored, _) => cutoff::for_account(replica, &account),
        };
        let account = account.to_string();
        match self {
            Reduction::Remove(_) | Reduction::Leave => access::remove(&account, cutoff()),
            Reduction::Unassign(_, role) => access::unassign(&account, role, cutoff()),
            Reduction::StepDown => access::step_down(&account, cutoff()),
            Reduction::Revoke(key) => access::revoke(key, &own, cutoff()),
            Reduction::CloseInvite { key, role } => access::invite(key, role, false),
        }
    }
}

impl Replica {
    /// Borrows the replica as [`Reductions`].
    pub fn reductions(&mut self) -> Reductions<'_> {
        Reductions { replica: self }
    }
}

/// Writes the changes that take access away, with the key changes that they need. These calls
/// neither download nor upload, unlike those of [`Members`](crate::Members).
#[derive(Debug)]
pub struct Reductions<'a> {
    replica: &'a mut Replica,
}

impl Reductions<'_> {
    /// Plans `reduction`, after the closings that it needs. Nothing is stored.
    pub(crate) fn plan(
        &mut self,
        reduction: &Reduction,
        keep: Keep,
        now: UnixTime,
    ) -> Result<Plan, WriteError> {
        let change = self.prepare(reduction.to_write(self.replica, keep), now)?;
        let mut plan = self.plan_closings(reduction, now)?;
        // The closings come first, because nothing would retry them after a crash.
        plan.changes.push(change);
        Ok(plan)
    }

    /// Plans only the closings that `reduction` needs. This skips the invites that this account may
    /// not close, so that they never block a reduction.
    pub(crate) fn plan_closings(
        &mut self,
        reduction: &Reduction,
        now: UnixTime,
    ) -> Result<Plan, WriteError> {
        let mut changes = Vec::new();
        for closing in self.invite_closings(reduction) {
            match self.prepare(closing, now) {
                Ok(change) => changes.push(change),
                Err(WriteError::ChangeNotGranted { .. } | WriteError::ChangeRefused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let account = reduction.account(self.replica.device.account().did());
        Ok(Plan { account, changes })
    }

    /// Checks that this account may make a change, and returns the change with its event.
    fn prepare(&mut self, write: Write, now: UnixTime) -> Result<(Write, Event), WriteError> {
        let verified = VerifiedVersion {
            version: self.replica.drafter().prepare(write.clone(), now)?,
            author: self.replica.device.did(),
            root: self.replica.device.account().did(),
        };
        Ok((write, parse_event(&verified, self.replica.space().id())?))
    }

    /// Replays `plan` on a copy of the history. Nothing is stored.
    pub(crate) fn preview(&self, plan: &Plan) -> Preview {
        if plan.changes.is_empty() {
            return Preview::default();
        }
        let replica = &*self.replica;
        let store = &replica.store;
        let own = replica.device.account().did();
        let after = Gatekeeper::new(replica.space().clone(), store);
        // After a merge, each change sees the whole history.
        let is_merged = plan.first_closing().is_some();
        for (_, event) in &plan.changes {
            let mut history = after.history();
            let mut event = event.clone();
            if is_merged {
                event.seen = history.heads();
            }
            history.add(event);
        }

        let mut preview = Preview::default();
        for version in store.versions() {
            if version.is_stub()
                || after.verdict(&version, store) == Verdict::Stands
                || !replica.stands(&version)
            {
                continue;
            }
            if is_access_change(&version) {
                preview.access_changes += 1;
            } else if is_restorable(&version) {
                preview.records.insert(version.key().to_owned());
            }
        }
        let state_before = replica.gatekeeper().history().current();
        let state_after = after.history().current();
        for member in replica.keys().readers() {
            if Some(member) != plan.account
                && !roles(&state_before, &member).is_subset(&roles(&state_after, &member))
            {
                preview.members.push(member);
            }
        }
        preview.ends_own_membership =
            replica.gatekeeper().history().is_member(&own) && !after.history().is_member(&own);
        preview
    }

    /// Writes `reduction`, and then changes a private space's key if that is needed and this device
    /// [can](crate::replica::KeyExposure::can_change_key). Returns the new versions in order.
    ///
    /// # Errors
    /// [`WriteError`]. If only the key change failed, the next sync retries it.
    pub fn write(
        &mut self,
        reduction: &Reduction,
        keep: Keep,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        let plan = self.plan(reduction, keep, now)?;
        self.write_plan(plan, now)
    }

    /// Like [`write`](Reductions::write), for changes that are already planned.
    pub(crate) fn write_plan(
        &mut self,
        plan: Plan,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        let mut written = match plan.first_closing() {
            Some((role, seen)) => self.merge_heads(&role.to_string_lossy(), seen, now)?,
            None => Vec::new(),
        };
        for (write, _) in plan.changes {
            written.push(self.replica.write(write, now)?);
        }
        written.extend(self.change_key_if_needed(now)?);
        Ok(written)
    }

    /// Writes changes to a spare invite until one `seen` can list all heads. As of `seen`, this
    /// account must be allowed to close an invite to `role`, which also allows these changes.
    ///
    /// An existing invite cannot serve as the spare. Closing it would strike joins, and opening it
    /// again would make this account its opener.
    fn merge_heads(
        &mut self,
        role: &str,
        seen: &[ContentId],
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        let is_merged =
            |replica: &Replica| replica.gatekeeper().history().heads().len() <= MAX_SEEN;
        if is_merged(self.replica) {
            return Ok(Vec::new());
        }

        let spare = invite_key(&random_bytes(self.replica.randomness())?);
        let spare = spare.did().to_string();
        let opening = Write {
            seen: Some(seen.to_vec()),
            ..access::invite(&spare, role, true)
        };
        let mut written = vec![self.replica.write(opening, now)?];

        // Each closing replaces 64 heads with one, so the loop ends.
        loop {
            let closing = access::invite(&spare, role, false);
            written.push(self.replica.write(closing, now)?);
            if is_merged(self.replica) {
                return Ok(written);
            }
        }
    }

    /// If the access is already gone, returns the changes that took it away. Returns `None` if the
    /// access exists or never existed, or if `reduction` would withdraw more than those changes
    /// did.
    pub(crate) fn earlier_changes(
        &mut self,
        reduction: &Reduction,
        keep: Keep,
        now: UnixTime,
    ) -> Option<Vec<ContentId>> {
        let earlier = match reduction {
            Reduction::Revoke(key) => self.earlier_revocations(key, keep, now),
            Reduction::CloseInvite { key, .. } => self.earlier_closings(key),
            _ => self.earlier_membership_changes(reduction),
        }?;
        let is_as_strict =
            keep == Keep::Stored || earlier.iter().any(|event| event.cutoff.is_empty());
        (is_as_strict && !earlier.is_empty())
            .then(|| earlier.iter().map(|event| event.id).collect())
    }

    /// Returns the revocations of `key` that leave no more standing than a new one would.
    fn earlier_revocations(&mut self, key: &Did, keep: Keep, now: UnixTime) -> Option<Vec<Event>> {
        let own = self.replica.device.account().did();
        let ids = self.replica.gatekeeper().history().revoked(key, &own);
        if ids.is_empty() {
            return None;
        }
        let write = Reduction::Revoke(*key).to_write(self.replica, keep);
        let (_, new) = self.prepare(write, now).ok()?;
        let versions: Vec<_> = ids
            .iter()
            .filter_map(|id| self.replica.store.get(id))
            .collect();
        let mut events = self
            .replica
            .access_events(versions.iter().map(|version| &**version));
        events.retain(|event| is_within(&event.cutoff, &new.cutoff));
        Some(events)
    }

    fn earlier_closings(&self, key: &str) -> Option<Vec<Event>> {
        let key = Text::from(key);
        let state = self.replica.gatekeeper().history().current();
        if state.invites.get(&key)?.open {
            return None;
        }
        let mut events = self.replica.roster().invite_events();
        events.retain(|event| matches!(&event.kind, Kind::Invite { invite_key, open: false, .. } if *invite_key == key));
        Some(events)
    }

    /// Returns the latest applied changes that took away the role, founder status or membership
    /// that `reduction` ends.
    fn earlier_membership_changes(&self, reduction: &Reduction) -> Option<Vec<Event>> {
        let account = reduction.account(self.replica.device.account().did())?;
        let has_access = |state: &State| {
            let is_founder = state.founders.contains(&Text::from(account.to_string()));
            let roles = roles(state, &account);
            match reduction {
                Reduction::Unassign(_, role) => roles.contains(&Text::from(role.as_str())),
                Reduction::StepDown => is_founder,
                _ => is_founder || !roles.is_empty(),
            }
        };
        let mut events = self.replica.roster().membership_events(&account);
        let mut history = self.replica.gatekeeper().history();
        if has_access(&history.current()) {
            return None;
        }
        let applied = history.reductions();
        events.retain(|event| {
            applied.contains(&event.id)
                && history
                    .seen_as(&event.seen)
                    .is_ok_and(|before| has_access(&before))
        });
        let ids: Vec<ContentId> = events.iter().map(|event| event.id).collect();
        events.retain(|event| {
            !ids.iter()
                .any(|later| *later != event.id && history.saw(later, &event.id))
        });
        Some(events)
    }

    /// Writes what an earlier change has left undone: the `closings`, and its key change.
    pub(crate) fn finish(
        &mut self,
        closings: Plan,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        let mut written = self.write_plan(closings, now)?;
        written.extend(self.replica.key_writer().share_key(now)?);
        Ok(written)
    }

    /// Returns this device's standing membership changes, revocations and key changes that `node`
    /// has not confirmed.
    pub(crate) fn unconfirmed_at(&self, node: &Did) -> Vec<Version> {
        let store = &self.replica.store;
        COLLECTIONS
            .iter()
            .flat_map(|collection| store.confirmations().versions_not_at(node, collection))
            .filter_map(|id| store.get(&id))
            .filter(|version| !version.is_stub() && self.replica.stands(version))
            .map(|version| Version::clone(&version))
            .collect()
    }

    /// Returns the writes that close the open invites that the account has joined with, and that
    /// would undo `reduction`.
    fn invite_closings(&self, reduction: &Reduction) -> Vec<Write> {
        let roster = self.replica.roster();
        let own = self.replica.device.account().did();
        let (account, role) = match reduction {
            Reduction::Remove(account) => (account, None),
            Reduction::Unassign(account, role) if *account != own => (account, Some(role)),
            _ => return Vec::new(),
        };
        let used = roster.invites_used_by(account);
        let mut invites = roster.open_invites();
        invites.retain(|invite| {
            used.contains(&invite.key)
                && role.is_none_or(|role| roster.loses_with(account, role, &invite.role))
        });
        invites
            .iter()
            .map(|invite| access::invite(&invite.key, &invite.role, false))
            .collect()
    }

    /// Changes the key if it is exposed or its change is malformed, and this device can.
    pub(super) fn change_key_if_needed(
        &mut self,
        now: UnixTime,
    ) -> Result<Vec<Version>, WriteError> {
        let state = self.replica.gatekeeper().history().current();
        let is_malformed = state
            .keys
            .last()
            .is_some_and(|key| self.replica.keys().is_malformed(key));
        if (is_malformed || self.replica.key_exposure().is_key_exposed())
            && self.replica.key_exposure().can_change_key()
        {
            self.replica.key_writer().change_key(now)
        } else {
            Ok(Vec::new())
        }
    }
}

fn roles<'a>(state: &'a State, account: &Did) -> BTreeSet<&'a Text> {
    let roles = state.assigned.get(&Text::from(account.to_string()));
    roles.into_iter().flat_map(|roles| roles.keys()).collect()
}

/// Returns whether `outer` covers every version that `inner` covers.
fn is_within(inner: &Cutoff, outer: &Cutoff) -> bool {
    inner.keys().all(|(key, lines)| {
        lines
            .iter()
            .all(|(collection, last)| outer.covers(key, collection, *last))
    })
}
