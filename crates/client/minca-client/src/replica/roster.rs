//! Lists a space's members, roles and open invites from its access history (03 §4.1).

use minca_record::did::Did;
use minca_record::json::Text;

use super::{Replica, Role};
use crate::sync::gatekeeper::parse_did;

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
    /// The invite's public key, which [`Members::close_invite`](crate::Members::close_invite) accepts.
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
}
