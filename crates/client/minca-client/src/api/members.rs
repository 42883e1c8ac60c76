//! [`Members`], which lists, invites and removes the members of one space.

use std::collections::BTreeMap;
use std::time::Duration;

use minca_record::did::Did;
use minca_record::version::Version;

use super::handle::SpaceHandle;
use crate::api::components::Components;
use crate::api::membership::{Closing, CreatedInvite, identify_invite};
use crate::replica::reduction::Reduction;
use crate::replica::{Member, OpenInvite, Profile, Role, access};
use crate::reports::Result;
use crate::sync::space::{ReduceOptions, Reduced, Reducer};

/// The members of one space, from [`SpaceHandle::members`]. A change that takes access away is
/// uploaded at once, as [`ReduceOptions`] describes. Any other change reaches the others with the
/// next sync.
#[derive(Clone, Copy, Debug)]
pub struct Members<'a> {
    space: &'a SpaceHandle,
    parts: &'a Components,
}

impl SpaceHandle {
    /// Returns the calls that list, invite and remove members.
    pub fn members(&self) -> Members<'_> {
        Members {
            space: self,
            parts: self.parts(),
        }
    }
}

impl Members<'_> {
    /// Returns the founders and the accounts that have a role. Viewers are not members.
    ///
    /// # Errors
    /// A local failure.
    pub fn list(self) -> Result<Vec<Member>> {
        self.space.inspect(|replica| replica.roster().members())
    }

    /// Returns the space's roles, ordered by name. If members have defined a role concurrently, the
    /// role has what their definitions have in common.
    ///
    /// # Errors
    /// A local failure.
    pub fn roles(self) -> Result<Vec<Role>> {
        self.space.inspect(|replica| replica.roster().roles())
    }

    /// Returns all members' open invites and links to roles. An expired link is listed until its
    /// creator syncs. View-only invites are not listed, because the space has no record of them.
    ///
    /// # Errors
    /// A local failure.
    pub fn open_invites(self) -> Result<Vec<OpenInvite>> {
        self.space
            .inspect(|replica| replica.roster().open_invites())
    }

    /// Defines a role, or replaces its definition for all members who have it. Their existing
    /// records stay.
    ///
    /// **Fewer grants do not bind those members** (03 §4.3). Only [`unassign`](Members::unassign)
    /// or [`remove`](Members::remove) takes a permission away.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`], also if the role exceeds the limits that [`Role`]
    /// states.
    pub fn define_role(self, role: &Role) -> Result<Version> {
        let issuer = self.parts.spaces.folder().account().did();
        self.space.change(|replica, now| {
            let write = access::define_role(self.space.id(), &issuer, role, replica.randomness())?;
            replica.write(write, now)
        })
    }

    /// Gives an account a role, in addition to those that it has. An account that lacks the space
    /// also needs a view-only [link](Members::invite_link).
    ///
    /// To replace a role, assign the new one first. An account that loses its last role is no
    /// longer a member.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`], also if the role is undefined or the account is
    /// another founder.
    pub fn assign(self, account: &Did, role: &str) -> Result<Version> {
        self.space.write(access::assign(&account.to_string(), role))
    }

    /// Returns the profile of each account that has a readable one, including former members.
    ///
    /// # Errors
    /// A local failure.
    pub fn profiles(self) -> Result<BTreeMap<Did, Profile>> {
        self.space.inspect(|replica| replica.profiles())
    }

    /// Publishes this account's display name in the space.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`].
    pub fn set_profile(self, name: &str) -> Result<Version> {
        self.space
            .change(|replica, now| replica.set_profile(name, now))
    }

    /// Creates a long, self-contained invite for `role`, or a view-only one. This needs no network,
    /// but a role invite works only after the next sync. It stays open until it is closed.
    ///
    /// The invite lists the space's hosts, so sync a new space once before this call.
    ///
    /// # Errors
    /// [`ClientError::Write`](crate::ClientError::Write) if the account may not assign the role or
    /// lacks the current key.
    pub fn invite(self, role: Option<&str>) -> Result<CreatedInvite> {
        self.parts.invites.invite(self.space.id(), role)
    }

    /// Creates a short link for `role`, or a view-only one, and syncs so that it works while this
    /// device is offline. It ends after `lifetime` or at the next key change.
    ///
    /// For a viewer, pass `None`. A viewer gets the space's key but is not a member: it cannot
    /// write, and has no profile. Viewers cannot be removed one by one. **Every
    /// [key change](Members::change_key), including the one after a member's removal, ends all
    /// viewers' access**, and they then need a new link.
    ///
    /// # Errors
    /// The errors of [`invite`](Members::invite), a sync error, or
    /// [`ClientError::NoMailbox`](crate::ClientError::NoMailbox) if none of the space's hosts and
    /// relays stores the link.
    pub async fn invite_link(
        self,
        role: Option<&str>,
        lifetime: Duration,
    ) -> Result<CreatedInvite> {
        Box::pin(
            self.parts
                .invites
                .invite_link(self.space.id(), role, lifetime),
        )
        .await
    }

    /// Closes an invite, given as its text, its short link or its key. The accounts that have
    /// joined with it stay members, unless only a place that was not read has their join (03 §4.3).
    ///
    /// The call also changes a private space's key, unless that has changed since the invite was
    /// opened. **All viewers and open invites then need new links.** If the call keeps the key, as
    /// with [`ReduceOptions::keep_key`], [`Reduced::kept_key`] says why.
    ///
    /// # Errors
    /// The errors of [`remove`](Members::remove), or an error about `invite`.
    pub async fn close_invite(
        self,
        invite: &str,
        options: ReduceOptions,
    ) -> Result<(Closing, Reduced)> {
        let space = self.space.id();
        let invite = identify_invite(space, invite)?;
        let close =
            |reducer: &mut Reducer<'_>| self.parts.invites.close_invite(reducer, space, invite);
        Box::pin(self.parts.reductions.reduce(space, None, options, close)).await
    }

    /// Removes an account, closes the invites that it joined with, and changes a private space's
    /// key.
    ///
    /// The member's records stay. Its writes that have not reached this device are withdrawn, and
    /// become [lost edits](crate::LostEdit) on the devices of their account.
    ///
    /// # Errors
    /// [`ClientError::Obstructed`](crate::ClientError::Obstructed), or the errors of
    /// [`SpaceHandle::write`]. Nothing is changed. **A failed upload is no error**, and is listed
    /// in [`Reduced::unconfirmed_by`].
    pub async fn remove(self, account: &Did, options: ReduceOptions) -> Result<Reduced> {
        self.reduce(Reduction::Remove(*account), options).await
    }

    /// Takes a role from an account, which may be this one. If the account stays a member, its
    /// devices write their withdrawn writes again as far as its other roles allow.
    ///
    /// The call also [closes](Reduced::closed_invites) each invite that another account joined
    /// with, if that account loses a grant of the invite's role. An invite that this account may
    /// not close [stays open](Members::open_invites).
    ///
    /// # Errors
    /// The errors of [`remove`](Members::remove).
    pub async fn unassign(
        self,
        account: &Did,
        role: &str,
        options: ReduceOptions,
    ) -> Result<Reduced> {
        self.reduce(Reduction::Unassign(*account, role.to_owned()), options)
            .await
    }

    /// Ends this account's founder status for good. The account stays a member only if it has a
    /// role.
    ///
    /// # Errors
    /// The errors of [`remove`](Members::remove).
    pub async fn step_down(self, options: ReduceOptions) -> Result<Reduced> {
        self.reduce(Reduction::StepDown, options).await
    }

    /// Revokes one of this account's device keys in this space. If it is this device's key, the
    /// device takes a new one. A holder of the account's seed can authorize another key.
    ///
    /// # Errors
    /// The errors of [`remove`](Members::remove).
    pub async fn revoke_key(self, key: &Did, options: ReduceOptions) -> Result<Reduced> {
        self.reduce(Reduction::Revoke(*key), options).await
    }

    /// Changes a private space's key, which ends all viewers' access. The next sync closes this
    /// account's short links.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`].
    pub fn change_key(self) -> Result<Vec<Version>> {
        self.space
            .change(|replica, now| replica.key_writer().change_key(now))
    }

    /// Shares a private space's current key with the readers that lack it. Every sync does this.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`].
    pub fn share_key(self) -> Result<Vec<Version>> {
        self.space
            .change(|replica, now| replica.key_writer().share_key(now))
    }

    async fn reduce(self, reduction: Reduction, options: ReduceOptions) -> Result<Reduced> {
        let target = reduction.account(self.parts.spaces.folder().account().did());
        let reduce = || {
            let write = |reducer: &mut Reducer<'_>| reducer.write(&reduction);
            Box::pin(
                self.parts
                    .reductions
                    .reduce(self.space.id(), target, options, write),
            )
        };
        let ((), reduced) = reduce().await?;
        let has_access = |member: &Member| match &reduction {
            Reduction::Remove(account) => member.account == *account,
            Reduction::Unassign(account, role) => {
                member.account == *account && member.roles.contains(role)
            }
            _ => false,
        };
        // A host that was not read before the upload may have had a later join or assignment.
        if reduced.is_repeat && self.list()?.iter().any(has_access) {
            let ((), mut again) = reduce().await?;
            again.written.splice(..0, reduced.written);
            again.closed_invites.extend(reduced.closed_invites);
            return Ok(again);
        }
        Ok(reduced)
    }
}
