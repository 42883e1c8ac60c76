//! [`Journal`], which lists what the users did, and derives what they may expect.

use std::collections::{BTreeMap, BTreeSet};

use super::snapshot::Content;
use super::steps::{Change, Device, Mode, RoleName, User};
use crate::{ContentId, Did};

/// A create, an edit, a delete or a restore by a user. Only a restore repeats a text.
pub(super) struct UserWrite {
    pub(super) id: ContentId,
    pub(super) device: Device,
    pub(super) device_key: Did,
    pub(super) key: String,
    pub(super) content: Content,
    /// The content that the user saw and replaced.
    pub(super) replaced: Content,
    /// The versions that the device had at the time.
    pub(super) known: BTreeSet<ContentId>,
    /// Whether the device has left the space since, which erases its copy.
    pub(super) has_left: bool,
    pub(super) is_restore: bool,
}

/// A reduction that a user's call has written.
pub(super) struct UserReduction {
    pub(super) id: ContentId,
    pub(super) change: Change,
    pub(super) mode: Mode,
    /// The account that loses access, unless the change names a key or an invite.
    pub(super) user: Option<User>,
    pub(super) revoked_key: Option<Did>,
    /// Whether the account could no longer write afterwards, on the device that wrote the change.
    pub(super) ends_write_access: bool,
    /// Whether the change skipped the sync, and took the only writing role that its device knew of.
    /// An assignment that arrives during the upload is concurrent, so it does not let the account
    /// write throughout.
    pub(super) takes_last_known_role: bool,
    /// The versions that a host had confirmed when the call began.
    pub(super) confirmed: BTreeSet<ContentId>,
    /// The versions that the device had when the call ended.
    pub(super) known: BTreeSet<ContentId>,
}

impl UserReduction {
    /// Returns whether only a user may bring `write` back while this reduction stands.
    pub(super) fn excludes(&self, write: &UserWrite) -> bool {
        let is_unseen = !self.known.contains(&write.id);
        if self.revoked_key == Some(write.device_key) {
            return is_unseen;
        }
        self.user == Some(write.device.user())
            && !write.known.contains(&self.id)
            && (self.mode.options().withdraw_all_writes || (self.ends_write_access && is_unseen))
    }
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) writes: Vec<UserWrite>,
    pub(super) reductions: Vec<UserReduction>,
    /// The record keys in the order of creation.
    pub(super) keys: Vec<String>,
    /// The versions that a device had when it first offered a lost edit.
    pub(super) known_at_loss: BTreeMap<(Device, ContentId), BTreeSet<ContentId>>,
}

impl Journal {
    /// Returns the writes that gave a record this content. Only deletes and restores can be
    /// several.
    pub(super) fn writes_of(&self, key: &str, content: &Content) -> Vec<&UserWrite> {
        let writes = self.writes.iter();
        writes
            .filter(|write| write.key == key && write.content == *content)
            .collect()
    }

    /// Returns whether a user saw the text of `write`, and then edited or deleted it.
    pub(super) fn is_replaced(&self, write: &UserWrite) -> bool {
        write.content != Content::Absent
            && self
                .writes
                .iter()
                .any(|later| later.replaced == write.content)
    }

    /// Returns whether a user has restored the content of `write`, or other content while `write`
    /// showed no text.
    pub(super) fn is_settled_by_restore(&self, write: &UserWrite) -> bool {
        self.writes.iter().any(|later| {
            later.is_restore
                && later.key == write.key
                && later.known.contains(&write.id)
                && (later.content == write.content || !matches!(later.replaced, Content::Text(_)))
        })
    }

    /// Returns whether all other writes to the record led up to `write`.
    pub(super) fn is_uncontested(&self, write: &UserWrite) -> bool {
        let mut chain_length = 1;
        let mut link = write;
        while let Content::Text(_) = link.replaced {
            link = self.writes_of(&write.key, &link.replaced)[0];
            chain_length += 1;
        }
        let rivals = self.writes.iter().filter(|other| other.key == write.key);
        rivals.count() == chain_length
    }

    /// Returns whether every reduction was unforced, and began after a host had confirmed `write`.
    pub(super) fn is_protected(&self, write: &UserWrite) -> bool {
        self.reductions.iter().all(|reduction| {
            !reduction.mode.accepts_loss() && reduction.confirmed.contains(&write.id)
        })
    }

    /// Returns whether the author of `write` certainly kept a role and the key, and every cutoff
    /// was present.
    pub(super) fn has_kept_access(&self, write: &UserWrite) -> bool {
        let user = write.device.user();
        let mut lost_roles = BTreeSet::new();
        let mut may_strike_assignment = false;
        for reduction in &self.reductions {
            let is_target = reduction.user == Some(user);
            let has_no_cutoff = reduction.mode.options().withdraw_all_writes;
            if reduction.revoked_key == Some(write.device_key)
                || (is_target && reduction.takes_last_known_role)
                || (is_target && (reduction.ends_write_access || has_no_cutoff))
            {
                return false;
            }
            if let Change::Unassign(_, role) = reduction.change
                && is_target
                && role != RoleName::Reader
            {
                lost_roles.insert(role);
            }
            // Only Alice assigns roles.
            may_strike_assignment |=
                reduction.revoked_key.is_some() || reduction.user == Some(User::Alice);
        }
        match user {
            User::Guest => false,
            // Bob's second role is not in the constitution.
            User::Bob if may_strike_assignment => !lost_roles.contains(&RoleName::Editor),
            _ => lost_roles.len() < 2,
        }
    }
}
