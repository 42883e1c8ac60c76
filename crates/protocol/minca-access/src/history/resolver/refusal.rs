//! The grant rule: whether an event's root may make its change in a given state (03 §4.5).

use std::collections::HashSet;

use minca_record::json::{Object, Text, Value};
use minca_record::requirement::{COLLECTION_DEFINE, RECORD_DELETE, RECORD_WRITE};
use thiserror::Error;

use super::arena::{Change, PlacedEvent};
use super::permission::Invocation;
use super::view::{DefinitionState, View};
use super::work::Work;
use crate::event::Kind;
use crate::event::relays::check_relays;
use crate::history::collections::interner::Name;

pub(crate) const ROLE_DEFINE: &str = "/role/define";
pub(crate) const ROLE_ASSIGN: &str = "/role/assign";
pub(crate) const ROLE_UNASSIGN: &str = "/role/unassign";
pub(crate) const MEMBER_REMOVE: &str = "/member/remove";
pub(crate) const KEY_CHANGE: &str = "/key/change";
pub(crate) const SPACE_RELAYS: &str = "/space/relays";
pub(crate) const SPACE_KEEPERS: &str = "/space/keepers";
pub(crate) const SPACE_SUCCEED: &str = "/space/succeed";

/// The commands that peers check (03 §2.3). Grants may also name application-defined commands.
pub const COMMANDS: [&str; 11] = [
    RECORD_WRITE,
    RECORD_DELETE,
    COLLECTION_DEFINE,
    ROLE_DEFINE,
    ROLE_ASSIGN,
    ROLE_UNASSIGN,
    MEMBER_REMOVE,
    KEY_CHANGE,
    SPACE_RELAYS,
    SPACE_KEEPERS,
    SPACE_SUCCEED,
];

/// The rule of 03 §4.5 that a change violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[non_exhaustive]
pub enum Refusal {
    /// None of the author's roles holds the command with these arguments.
    #[error("no role of the author grants this change")]
    NotGranted,
    /// The assignee is a role rather than an account.
    #[error("roles can only be assigned to accounts, not to roles")]
    TargetIsRole,
    /// A join has `assigned: false`.
    #[error("a join cannot unassign a role")]
    JoinUnassigns,
    /// A join's author is not the joining account.
    #[error("an account cannot join on behalf of another")]
    JoinForAnother,
    /// There is no such invite.
    #[error("there is no such invite")]
    InviteUnknown,
    /// The invite is closed.
    #[error("the invite is closed")]
    InviteClosed,
    /// The invite grants a different role.
    #[error("the invite is for a different role")]
    InviteRoleMismatch,
    /// The account already has the role.
    #[error("the account already has the role")]
    AlreadyHeld,
    /// The account does not have the role.
    #[error("the account does not have the role")]
    NotHeld,
    /// There is no such role.
    #[error("there is no such role")]
    RoleUnknown,
    /// An opener of the invite may not assign its role to the joining account.
    #[error("the invite's creator is not allowed to assign the role to this account")]
    OpenerNotGranted,
    /// Only a founder itself can change its roles or membership.
    #[error("a founder cannot be removed or have its roles changed by another account")]
    TargetIsFounder,
    /// The account to remove is not a member.
    #[error("the account is not a member")]
    TargetNotMember,
    /// The author is not a member.
    #[error("the author is not a member")]
    NotMember,
    /// The author of a stepdown is not the founder that it names.
    #[error("only a founder can step down, and only on its own behalf")]
    NotFounder,
    /// The collection's definition is contested, and the author lacks `/collection/define` for it.
    #[error(
        "the collection has conflicting definitions, and no role of the author allows defining it"
    )]
    Contested,
    /// The deleted definition is neither in force nor contested (02 §6.3).
    #[error("the collection has no definition to delete")]
    DefinitionUnknown,
    /// A public space has no keys.
    #[error("a public space has no keys")]
    PublicSpace,
    /// The key id or read key has been used before.
    #[error("the space has already used this key or its read key")]
    KeyUsed,
    /// The relay list is invalid.
    #[error("the list of relays is invalid")]
    InvalidRelays,
}

impl Refusal {
    /// A stable machine-readable name.
    pub fn as_str(self) -> &'static str {
        match self {
            Refusal::NotGranted => "not-granted",
            Refusal::TargetIsRole => "target-is-role",
            Refusal::JoinUnassigns => "join-unassigns",
            Refusal::JoinForAnother => "join-for-another",
            Refusal::InviteUnknown => "invite-unknown",
            Refusal::InviteClosed => "invite-closed",
            Refusal::InviteRoleMismatch => "invite-role",
            Refusal::AlreadyHeld => "already-held",
            Refusal::NotHeld => "not-held",
            Refusal::RoleUnknown => "role-unknown",
            Refusal::OpenerNotGranted => "opener-not-granted",
            Refusal::TargetIsFounder => "target-is-founder",
            Refusal::TargetNotMember => "target-not-member",
            Refusal::NotMember => "not-member",
            Refusal::NotFounder => "not-founder",
            Refusal::Contested => "contested",
            Refusal::DefinitionUnknown => "definition-unknown",
            Refusal::PublicSpace => "public-space",
            Refusal::KeyUsed => "key-used",
            Refusal::InvalidRelays => "relays",
        }
    }
}

/// `refusal(e, S)` from 03 §4.5. Returns `None` if the event's root may make the change in `view`.
pub(crate) fn refusal(view: View<'_>, event: &PlacedEvent, work: &mut Work) -> Option<Refusal> {
    check(view, event, work).err()
}

fn check(view: View<'_>, event: &PlacedEvent, work: &mut Work) -> Result<(), Refusal> {
    let account = event.root;
    work.spent += 1;
    match &event.change {
        Change::Role { role, .. } => {
            let arguments = Object::from([("role", view.text(*role).clone())]);
            check_command(view, account, ROLE_DEFINE, &arguments, work)
        }
        Change::Assign {
            did,
            role,
            assigned,
            via_invite,
        } => {
            if view.text(*did).as_wtf8().starts_with(b"role:") {
                return Err(Refusal::TargetIsRole);
            }

            let assignment = Assignment {
                author: account,
                target: *did,
                role: *role,
            };
            match via_invite {
                Some(invite) if *assigned => assignment.check_join(view, *invite, work),
                Some(_) => Err(Refusal::JoinUnassigns),
                None if *assigned => assignment.check_assign(view, work),
                None => assignment.check_unassign(view, work),
            }
        }
        Change::Remove { did } => check_remove(view, account, *did, work),
        Change::StepDown { did } => {
            let is_own = account == *did && view.is_founder(account);
            is_own.then_some(()).ok_or(Refusal::NotFounder)
        }
        Change::Succeed => check_succeed(view, account, work),
        Change::Invite { invite, role, open } => {
            match view.invite(*invite) {
                Some(existing) => check_assigns(view, account, existing.role, work)?,
                None if !open => return Err(Refusal::InviteUnknown),
                None => {}
            }
            if *open {
                check_assigns(view, account, *role, work)
            } else {
                Ok(())
            }
        }
        Change::Revoke { .. } | Change::Fork { .. } => check_member(view, account, work),
        Change::Definition { name, deleted } => {
            if *deleted && view.definition(*name, work) == DefinitionState::None {
                return Err(Refusal::DefinitionUnknown);
            }
            check_definition(view, account, *name, work)
        }
        Change::Key => check_key(view, event, work),
        Change::Relays => {
            check_command(view, account, SPACE_RELAYS, &Object::new(), work)?;
            match &event.event.kind {
                Kind::Relays { relays } if check_relays(relays).is_ok() => Ok(()),
                _ => Err(Refusal::InvalidRelays),
            }
        }
        // The list was validated when the event was parsed.
        Change::Keepers => check_command(view, account, SPACE_KEEPERS, &Object::new(), work),
    }
}

fn check_command(
    view: View<'_>,
    account: Name,
    cmd: &str,
    arguments: &Object,
    work: &mut Work,
) -> Result<(), Refusal> {
    let invocation = Invocation::new(cmd, arguments);
    let is_allowed = view.may(account, invocation, work);
    is_allowed.then_some(()).ok_or(Refusal::NotGranted)
}

fn check_member(view: View<'_>, account: Name, work: &mut Work) -> Result<(), Refusal> {
    let is_member = view.is_member(account, work);
    is_member.then_some(()).ok_or(Refusal::NotMember)
}

/// Builds the arguments of `/role/assign`, `/role/unassign` or `/member/remove` (03 §2.3).
pub(crate) fn target_arguments(
    view: View<'_>,
    role: Option<Name>,
    is_self: bool,
    roles: &[Name],
) -> Object {
    let names = roles.iter().map(|role| view.text(*role).clone());
    let mut arguments = Object::new();
    if let Some(role) = role {
        arguments.insert("role", view.text(role).clone());
    }
    arguments.insert("self", is_self);
    arguments.insert("roles", Value::array(names));
    arguments
}

/// An assignment, join or unassignment.
struct Assignment {
    author: Name,
    target: Name,
    role: Name,
}

impl Assignment {
    fn check_join(&self, view: View<'_>, invite: Name, work: &mut Work) -> Result<(), Refusal> {
        if self.author != self.target {
            return Err(Refusal::JoinForAnother);
        }
        let invite = view.invite(invite).ok_or(Refusal::InviteUnknown)?;
        if !invite.is_open {
            return Err(Refusal::InviteClosed);
        }
        if invite.role != self.role {
            return Err(Refusal::InviteRoleMismatch);
        }

        if view.has_role(self.target, self.role, work) {
            return Err(Refusal::AlreadyHeld);
        }
        if !view.role_exists(self.role) {
            return Err(Refusal::RoleUnknown);
        }

        let roles = view.assigned_roles(self.target, work);
        // The arguments differ only in `self`, so openers with the same `self` and roles need only
        // one check.
        let mut checked = HashSet::new();
        for opener in invite.openers(view.arena) {
            let is_self = opener == self.target;
            if !view.is_founder(opener)
                && !checked.insert((is_self, view.assigned_roles(opener, work)))
            {
                continue;
            }
            let arguments = target_arguments(view, Some(self.role), is_self, &roles);
            let invocation = Invocation::new(ROLE_ASSIGN, &arguments);
            if !view.may(opener, invocation, work) {
                return Err(Refusal::OpenerNotGranted);
            }
        }
        Ok(())
    }

    fn check_assign(&self, view: View<'_>, work: &mut Work) -> Result<(), Refusal> {
        self.check_target(view)?;
        self.check_granted(view, ROLE_ASSIGN, work)
    }

    fn check_unassign(&self, view: View<'_>, work: &mut Work) -> Result<(), Refusal> {
        let is_held = view.has_role(self.target, self.role, work);
        if self.author == self.target {
            return is_held.then_some(()).ok_or(Refusal::NotHeld);
        }
        self.check_target(view)?;
        if !is_held {
            return Err(Refusal::NotHeld);
        }
        self.check_granted(view, ROLE_UNASSIGN, work)
    }

    fn check_target(&self, view: View<'_>) -> Result<(), Refusal> {
        if self.author != self.target && view.is_founder(self.target) {
            return Err(Refusal::TargetIsFounder);
        }
        let exists = view.role_exists(self.role);
        exists.then_some(()).ok_or(Refusal::RoleUnknown)
    }

    fn check_granted(&self, view: View<'_>, cmd: &str, work: &mut Work) -> Result<(), Refusal> {
        if view.is_founder(self.author) {
            return Ok(());
        }
        let roles = view.assigned_roles(self.target, work);
        let arguments = target_arguments(view, Some(self.role), self.author == self.target, &roles);
        check_command(view, self.author, cmd, &arguments, work)
    }
}

fn check_remove(view: View<'_>, account: Name, did: Name, work: &mut Work) -> Result<(), Refusal> {
    if !view.is_member(did, work) {
        return Err(Refusal::TargetNotMember);
    }
    if account == did {
        return Ok(());
    }
    if view.is_founder(did) {
        return Err(Refusal::TargetIsFounder);
    }
    let roles = view.assigned_roles(did, work);
    let arguments = target_arguments(view, None, false, &roles);
    check_command(view, account, MEMBER_REMOVE, &arguments, work)
}

/// Requires `/space/succeed`. If no member holds it, any member may name a successor.
fn check_succeed(view: View<'_>, account: Name, work: &mut Work) -> Result<(), Refusal> {
    check_member(view, account, work)?;
    let arguments = Object::new();
    let invocation = Invocation::new(SPACE_SUCCEED, &arguments);
    if view.may(account, invocation, work) {
        return Ok(());
    }
    if view.founders().next().is_some() {
        return Err(Refusal::NotGranted);
    }
    // A member holds the command exactly if one of its roles does, so check each role once.
    let members = view.members(work);
    let roles = members
        .iter()
        .map(|member| view.assigned_roles(*member, work));
    let mut roles: Vec<Name> = roles.collect::<Vec<_>>().concat();
    roles.sort_unstable();
    roles.dedup();
    let any_member_may = view.any_role_holds(roles, invocation, work);
    (!any_member_may).then_some(()).ok_or(Refusal::NotGranted)
}

/// `assigns(x)` from 03 §4.5: whether the account may open or close invites to a role.
fn check_assigns(
    view: View<'_>,
    account: Name,
    role: Name,
    work: &mut Work,
) -> Result<(), Refusal> {
    if !view.role_exists(role) {
        return Err(Refusal::RoleUnknown);
    }
    let arguments = target_arguments(view, Some(role), false, &[]);
    check_command(view, account, ROLE_ASSIGN, &arguments, work)
}

fn check_definition(
    view: View<'_>,
    account: Name,
    name: Name,
    work: &mut Work,
) -> Result<(), Refusal> {
    let arguments = Object::from([("collection", view.text(name).clone())]);
    if check_command(view, account, COLLECTION_DEFINE, &arguments, work).is_ok() {
        return Ok(());
    }
    match view.definition(name, work) {
        DefinitionState::None => Err(Refusal::NotGranted),
        DefinitionState::Contested(_) => Err(Refusal::Contested),
        DefinitionState::InForce { defined_by, .. } => {
            let is_own = defined_by == Some(account) && view.is_member(account, work);
            is_own.then_some(()).ok_or(Refusal::NotGranted)
        }
    }
}

fn check_key(view: View<'_>, event: &PlacedEvent, work: &mut Work) -> Result<(), Refusal> {
    let Some(first) = &view.arena.first_key else {
        return Err(Refusal::PublicSpace);
    };
    check_command(view, event.root, KEY_CHANGE, &Object::new(), work)?;
    let Some(new) = key_change_fields(event) else {
        return Err(Refusal::KeyUsed);
    };
    let is_new = |(key_id, read_key): (&Text, &Text)| *key_id != *new.0 && *read_key != *new.1;
    let changes = view.key_changes(work);
    let mut changes = changes.into_iter().map(|change| view.arena.event(change));
    let is_new = is_new((&first.0, &first.1))
        && changes.all(|change| key_change_fields(change).is_none_or(is_new));
    is_new.then_some(()).ok_or(Refusal::KeyUsed)
}

/// The key id and read key of a key change.
pub(crate) fn key_change_fields(event: &PlacedEvent) -> Option<(&Text, &Text)> {
    match &event.event.kind {
        Kind::Key { key_id, read_key } => Some((key_id, read_key)),
        _ => None,
    }
}
