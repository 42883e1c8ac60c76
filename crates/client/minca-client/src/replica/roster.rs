//! Lists a space's members, roles and open invites from its access history (03 §4.1).

use std::collections::BTreeSet;

use minca_access::{Event, Kind};
use minca_record::did::{Did, DidCache};
use minca_record::json::Text;
use minca_record::version::{VerifiedVersion, Version};

use super::roles::includes_role;
use super::{Replica, Role};
use crate::replica::protocol::gatekeeper::parse_did;

/// A founder, or an account that has a role.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's account.
    pub account: Did,
    /// The display name from the member's profile. It is untrusted and not unique.
    pub name: Option<String>,
    /// A founder may do everything, and no other member can remove a founder.
    pub is_founder: bool,
    /// The names of the assigned roles, sorted. Nested roles are not listed.
    pub roles: Vec<String>,
}

/// An invite with which anyone who has its text can still join.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenInvite {
    /// The invite's public key, which [`Members::close_invite`](crate::Members::close_invite)
    /// accepts.
    pub key: String,
    /// The role that the invite assigns.
    pub role: String,
    /// The account that opened the invite. There are several after concurrent changes.
    pub opened_by: Vec<Did>,
}

impl Replica {
    /// Borrows the replica as [`Roster`].
    pub fn roster(&self) -> Roster<'_> {
        Roster { replica: self }
    }

    /// Parses the access changes among `versions`, which must be stored or signed by this device.
    pub(crate) fn access_events<'a>(
        &self,
        versions: impl IntoIterator<Item = &'a Version>,
    ) -> Vec<Event> {
        let mut dids = DidCache::default();
        let events = versions.into_iter().filter_map(|version| {
            let version = VerifiedVersion::from_stored(version.clone(), &mut dids)?;
            self.gatekeeper().parse_event(&version)?.ok()
        });
        events.collect()
    }
}

/// The members, roles and invites that a replica knows.
#[derive(Clone, Copy, Debug)]
pub struct Roster<'a> {
    replica: &'a Replica,
}

impl Roster<'_> {
    /// Returns the members, ordered by the text of their DIDs.
    pub fn members(self) -> Vec<Member> {
        let state = self.replica.gatekeeper().history().current();
        let mut profiles = self.replica.profiles();
        let mut members = Vec::new();
        for account in self.replica.keys().readers() {
            let did = Text::from(account.to_string());
            let roles = state.assigned.get(&did).into_iter().flatten();
            members.push(Member {
                account,
                name: profiles.remove(&account).map(|profile| profile.name),
                is_founder: state.founders.contains(&did),
                roles: roles
                    .map(|(role, _)| role.to_string_lossy().into_owned())
                    .collect(),
            });
        }
        members.sort_by_cached_key(|member| member.account.to_string());
        members
    }

    /// Returns the roles, ordered by name.
    pub fn roles(self) -> Vec<Role> {
        let state = self.replica.gatekeeper().history().current();
        state
            .roles
            .iter()
            .filter_map(|(name, definitions)| Role::merge(name.as_str()?, definitions))
            .collect()
    }

    /// Returns the open invites, ordered by key.
    pub fn open_invites(self) -> Vec<OpenInvite> {
        let state = self.replica.gatekeeper().history().current();
        let open = state.invites.iter().filter(|(_, invite)| invite.open);
        open.map(|(key, invite)| OpenInvite {
            key: key.to_string_lossy().into_owned(),
            role: invite.role.to_string_lossy().into_owned(),
            opened_by: invite.by.iter().filter_map(parse_did).collect(),
        })
        .collect()
    }

    /// Returns the stored assignments, removals and stepdowns that affect `account`.
    pub(super) fn membership_events(self, account: &Did) -> Vec<Event> {
        let account = Text::from(account.to_string());
        let changes = self.replica.key_exposure().membership_changes();
        let changes = changes.filter(|(target, _)| **target == account);
        self.replica
            .access_events(changes.map(|(_, change)| change))
    }

    /// Returns the keys of the invites that `account` has joined with.
    pub(super) fn invites_used_by(self, account: &Did) -> BTreeSet<String> {
        let events = self.membership_events(account).into_iter();
        let used = events.filter_map(|event| match event.kind {
            Kind::Assign { via_invite, .. } => via_invite,
            _ => None,
        });
        used.map(|invite| invite.to_string()).collect()
    }

    /// Returns whether the account has all that the role `invited` gives while it has `role`, but
    /// not without `role`.
    pub(super) fn loses_with(self, account: &Did, role: &str, invited: &str) -> bool {
        let state = self.replica.gatekeeper().history().current();
        let assigned = state.assigned.get(&Text::from(account.to_string()));
        let names = assigned
            .into_iter()
            .flatten()
            .filter_map(|(name, _)| name.as_str());
        let after: Vec<&str> = names.filter(|name| *name != role).collect();
        let mut before = after.clone();
        before.push(role);
        let roles = self.roles();
        includes_role(&roles, before, invited) && !includes_role(&roles, after, invited)
    }

    /// Returns the standing changes that open or close an invite.
    pub(super) fn invite_events(self) -> Vec<Event> {
        let changes = self
            .replica
            .store
            .resident_in("sys.invite")
            .map(|change| &**change);
        self.replica
            .access_events(changes.filter(|change| self.replica.stands(change)))
    }

    /// Returns whether the space's key is still the one with which an invite was opened.
    pub(crate) fn has_current_key(self, invite: &str) -> bool {
        let Some(key_change) = self
            .replica
            .gatekeeper()
            .state()
            .keys
            .last()
            .map(|key| key.event)
        else {
            return false;
        };
        let events = self.invite_events();
        let mut history = self.replica.gatekeeper().history();
        let mut openings = events.iter().filter(|event| {
            matches!(&event.kind, Kind::Invite { invite_key, open: true, .. } if invite_key == invite)
        });
        key_change == self.replica.space().id()
            || openings.any(|opening| history.saw(&opening.id, &key_change))
    }

    /// Returns whether this account joined with an invite, and its inviters and a founder are among
    /// the other members.
    pub(crate) fn has_inviter_and_founder(self) -> bool {
        let own = self.replica.device.account().did();
        let used = self.invites_used_by(&own);
        let mut openings = self.invite_events();
        openings.retain(|event| match &event.kind {
            Kind::Invite {
                invite_key, open, ..
            } => *open && used.contains(&*invite_key.to_string_lossy()),
            _ => false,
        });
        let mut others = self.replica.keys().readers();
        others.retain(|member| *member != own);
        !openings.is_empty()
            && openings
                .iter()
                .all(|opening| others.contains(&opening.root))
            && others.iter().any(|member| self.replica.is_founder(member))
    }
}
