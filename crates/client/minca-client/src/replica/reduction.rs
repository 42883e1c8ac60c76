//! Builds, previews and writes the changes that take access away (03 §4.3).

use std::collections::BTreeSet;

use clock::UnixTime;
use minca_access::history::{State, Verdict};
use minca_access::{Event, Kind};
use minca_record::did::{Did, DidCache};
use minca_record::json::{Object, Text};
use minca_record::version::{VerifiedVersion, Version};

use super::{Replica, Write, WriteError, access, cutoff};
use crate::sync::gatekeeper::{Gatekeeper, is_access_change};
use crate::sync::lost_edits::is_restorable;

/// A change that takes access away. It withdraws the versions that its writer has not received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reduction {
    /// Removes another account, and closes the invites that it joined with.
    Remove(Did),
    /// Removes this account.
    Leave,
    /// Takes a role from an account, which may be this one.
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

/// Writes the changes that take access away, with the key changes that they need. These calls neither download nor
/// upload, unlike those of [`Members`](crate::Members).
#[derive(Debug)]
pub struct Reductions<'a> {
    replica: &'a mut Replica,
}

impl Reductions<'_> {
    /// Replays `reduction` on a copy of the history. Nothing is stored.
    pub(crate) fn preview(
        &mut self,
        reduction: &Reduction,
        keep: Keep,
        now: UnixTime,
    ) -> Result<Preview, WriteError> {
        let write = reduction.to_write(self.replica, keep);
        let version = self.replica.drafter().prepare(write, now)?;
        let replica = &*self.replica;
        let store = &replica.store;
        let own = replica.device.account().did();
        let after = Gatekeeper::new(replica.space().clone(), store);
        after.add_to_history(&VerifiedVersion {
            version,
            author: replica.device.did(),
            root: own,
        });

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
            if Some(member) != reduction.account(own)
                && !roles(&state_before, &member).is_subset(&roles(&state_after, &member))
            {
                preview.members.push(member);
            }
        }
        preview.ends_own_membership =
            replica.gatekeeper().history().is_member(&own) && !after.history().is_member(&own);
        Ok(preview)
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
        let write = reduction.to_write(self.replica, keep);
        let mut written = Vec::new();
        if let Reduction::Remove(account) = reduction {
            self.replica.drafter().prepare(write.clone(), now)?;
            // These come first, because nothing would retry them after a crash.
            for closing in self.invite_closings(&account.to_string()) {
                match self.replica.write(closing, now) {
                    Ok(version) => written.push(version),
                    Err(WriteError::ChangeNotGranted { .. } | WriteError::ChangeRefused(_)) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        written.push(self.replica.write(write, now)?);
        written.extend(self.change_key_if_needed(now)?);
        Ok(written)
    }

    /// Returns the writes that close the open invites that `account` has joined with.
    fn invite_closings(&self, account: &str) -> Vec<Write> {
        let mut dids = DidCache::default();
        let own = self.replica.key_exposure().membership_changes();
        let own = own.filter(|(target, _)| **target == *account);
        let used = own.filter_map(|(_, change)| {
            let change = VerifiedVersion::from_stored(change.clone(), &mut dids)?;
            match self.replica.gatekeeper().parse_event(&change)? {
                Ok(Event {
                    kind: Kind::Assign { via_invite, .. },
                    ..
                }) => via_invite,
                _ => None,
            }
        });
        let used: BTreeSet<String> = used.map(|invite| invite.to_string()).collect();
        let invites = self.replica.gatekeeper().history().current().invites;
        let closings = used.iter().filter_map(|key| {
            let invite = invites
                .get(&Text::from(&**key))
                .filter(|invite| invite.open)?;
            Some(access::invite(key, invite.role.as_str()?, false))
        });
        closings.collect()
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
