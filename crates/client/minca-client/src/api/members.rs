//! [`Members`], which lists, invites and removes the members of one space.

use std::collections::BTreeMap;
use std::time::Duration;

use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::version::Version;

use super::invites::{Invites, identify_invite};
use super::shared::Shared;
use super::{ClientError, Closing, CreatedInvite, Notice, Result, SpaceHandle};
use crate::replica::access::{self, RoleDraft};
use crate::replica::{Member, OpenInvite, Profile, Replica, Role, cutoff};

/// Options for [`Members::remove`] and [`Members::unassign`]. The default keeps all of the member's work.
#[derive(Clone, Copy, Debug, Default)]
pub struct Removal {
    /// Do not sync first. The member's writes that have not reached this device are then withdrawn. A removal
    /// also undoes other accounts' joins with the member's invite, if this device lacks them.
    pub skip_sync: bool,
    /// Also withdraw the member's writes that this device has. Records that the member has edited then lose
    /// their content, unless their earlier versions were retained.
    pub withdraw_all_writes: bool,
}

impl Removal {
    fn cutoff(self, replica: &Replica, account: &Did) -> Object {
        if self.withdraw_all_writes {
            Object::new()
        } else {
            cutoff::for_account(replica, account)
        }
    }
}

/// The result of [`Members::remove`] and [`Members::unassign`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Removed {
    /// The new versions in order: closed invites, the change itself, and a key change.
    pub written: Vec<Version>,
    /// Whether a sync with a host succeeded first. If not, the member's latest writes may be withdrawn.
    pub was_synced: bool,
}

/// The members of one space, from [`SpaceHandle::members`]. A change reaches the others with the next sync.
#[derive(Clone, Copy, Debug)]
pub struct Members<'a> {
    space: &'a SpaceHandle,
    shared: &'a Shared,
}

impl<'a> Members<'a> {
    pub(super) fn new(space: &'a SpaceHandle, shared: &'a Shared) -> Members<'a> {
        Members { space, shared }
    }

    /// Returns the founders and the accounts that have a role. Viewers are not members.
    ///
    /// # Errors
    /// A local failure.
    pub fn list(self) -> Result<Vec<Member>> {
        self.space.inspect(|replica| replica.roster().members())
    }

    /// Returns the space's roles, ordered by name. If members have defined a role concurrently, the role has what
    /// their definitions have in common.
    ///
    /// # Errors
    /// A local failure.
    pub fn roles(self) -> Result<Vec<Role>> {
        self.space.inspect(|replica| replica.roster().roles())
    }

    /// Returns all members' open invites and links to roles. An expired link is listed until its creator syncs.
    /// View-only invites are not listed, because the space has no record of them.
    ///
    /// # Errors
    /// A local failure.
    pub fn open_invites(self) -> Result<Vec<OpenInvite>> {
        self.space
            .inspect(|replica| replica.roster().open_invites())
    }

    /// Defines a role, or replaces its definition for all members who have it. Their existing records stay.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`], also if the role exceeds the limits that [`Role`] states.
    pub fn define_role(self, role: &Role) -> Result<Version> {
        let grants: Vec<access::Grant<'_>> = role
            .grants
            .iter()
            .map(|grant| (grant.command.as_str(), grant.policy.clone().into()))
            .collect();
        let nests: Vec<&str> = role.nests.iter().map(String::as_str).collect();
        let draft = RoleDraft {
            name: &role.name,
            title: role.title.as_deref(),
            grants: &grants,
            nests: &nests,
        };
        let issuer = self.shared.folder().account().did();
        self.space.change(|replica, now| {
            let write =
                access::define_role(self.space.id(), &issuer, &draft, replica.randomness())?;
            replica.write(write, now)
        })
    }

    /// Gives an account a role, in addition to those that it has. An account that lacks the space also needs a
    /// view-only [link](Members::invite_link).
    ///
    /// To replace a role, assign the new one first. An account that loses its last role is no longer a member.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`], also if the role is undefined or the account is another founder.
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
    /// [`ClientError::Write`] if the account may not assign the role or lacks the current key.
    pub fn invite(self, role: Option<&str>) -> Result<CreatedInvite> {
        Invites::new(self.shared).invite(self.space.id(), role)
    }

    /// Creates a short link for `role`, or a view-only one, and syncs so that it works while this
    /// device is offline. It ends after `lifetime` or at the next key change.
    ///
    /// For a viewer, pass `None`. A viewer gets the space's key but is not a member: it cannot write, and has no
    /// profile. Viewers cannot be removed one by one. **Every [key change](Members::change_key), including the
    /// one after a member's removal, ends all viewers' access**, and they then need a new link.
    ///
    /// # Errors
    /// The errors of [`invite`](Members::invite), a sync error, or [`ClientError::NoMailbox`] if none
    /// of the space's hosts and relays stores the link.
    pub async fn invite_link(
        self,
        role: Option<&str>,
        lifetime: Duration,
    ) -> Result<CreatedInvite> {
        Box::pin(Invites::new(self.shared).invite_link(self.space.id(), role, lifetime)).await
    }

    /// Closes an invite, given as its text, its short link or its key. The call syncs first, so that the accounts
    /// that have joined with the invite stay members. It then syncs again to send the closing, and reports a
    /// failure of that sync as a [notice](crate::Notice).
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::catch_up`] and of [`close_invite_without_sync`](Members::close_invite_without_sync).
    pub async fn close_invite(self, invite: &str) -> Result<Closing> {
        identify_invite(self.space.id(), invite)?;
        self.space.catch_up().await?;
        let closing = self.close_invite_without_sync(invite)?;
        if let Err(error) = self.space.catch_up().await {
            self.shared.notify(Notice::Failed(error));
        }
        Ok(closing)
    }

    /// Closes an invite without a network. **This undoes every join with the invite that this device has not
    /// received**, and withdraws those accounts' writes (03 §4.3).
    ///
    /// # Errors
    /// [`ClientError::Write`] if the account may not close the invite, or an error about `invite`.
    pub fn close_invite_without_sync(self, invite: &str) -> Result<Closing> {
        Invites::new(self.shared).close_invite(self.space.id(), invite)
    }

    /// Removes an account, closes the invites that it joined with, and changes a private space's key.
    ///
    /// The call syncs first, because the member's writes that this device lacks are withdrawn. It continues
    /// if no host answers. If a withdrawn write has displaced a record's content, a later sync on this device
    /// writes that content again, and **this account becomes its author**. A [notice](crate::Notice) names
    /// the records that stay without content.
    ///
    /// # Errors
    /// [`ClientError::Sync`] if a host answers but the download does not complete: repeat the call, or set
    /// [`Removal::skip_sync`]. Otherwise the errors of [`SpaceHandle::write`].
    pub async fn remove(self, account: &Did, options: Removal) -> Result<Removed> {
        let was_synced = self.sync_first(options).await?;
        let written = self.space.change(|replica, now| {
            let cutoff = options.cutoff(replica, account);
            replica.reductions().remove_member(account, cutoff, now)
        })?;
        Ok(Removed {
            written,
            was_synced,
        })
    }

    /// Takes a role from an account, with the precautions of [`remove`](Members::remove).
    ///
    /// # Errors
    /// The errors of [`remove`](Members::remove).
    pub async fn unassign(self, account: &Did, role: &str, options: Removal) -> Result<Removed> {
        let was_synced = self.sync_first(options).await?;
        let written = self.space.change(|replica, now| {
            let cutoff = options.cutoff(replica, account);
            replica
                .reductions()
                .unassign_role(account, role, cutoff, now)
        })?;
        Ok(Removed {
            written,
            was_synced,
        })
    }

    /// Changes a private space's key, which ends all viewers' access. The next sync closes this account's short links.
    ///
    /// # Errors
    /// The errors of [`SpaceHandle::write`].
    pub fn change_key(self) -> Result<Vec<Version>> {
        self.space
            .change(|replica, now| replica.key_writer().change_key(now))
    }

    /// Returns whether this device now has the records of a host.
    async fn sync_first(self, options: Removal) -> Result<bool> {
        if options.skip_sync {
            return Ok(false);
        }
        let mut incomplete = None;
        for outcome in self.space.sync().await? {
            match outcome.result {
                Ok(_) | Err(ClientError::FilesNotStored | ClientError::DamagedFile) => {
                    return Ok(true);
                }
                Err(
                    error @ ClientError::Sync {
                        unacknowledged: 0, ..
                    },
                ) if !error.is_not_served() => {
                    incomplete = Some(error);
                }
                // The member may be the reason that the host refuses writes, which must not prevent its removal.
                Err(_) => {}
            }
        }
        incomplete.map_or(Ok(false), Err)
    }
}
