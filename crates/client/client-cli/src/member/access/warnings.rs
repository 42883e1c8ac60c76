//! Warnings printed after an access change that is redundant, ineffective or irreversible.

use crate::member::program::MEMBER;
use minca_access::history::{COMMANDS, State};
use minca_record::command::covers;
use minca_record::did::Did;
use minca_record::json::Text;

use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::gatekeeper::author_account;
use minca_client::{Reduced, Role};

/// Warns about grants that peers do not enforce and nested roles that are undefined.
pub(super) fn for_role_definition(state: &State, role: &Role) -> Vec<String> {
    let unenforced = role.grants.iter().map(|grant| grant.command.as_str());
    let unenforced = unenforced.filter(|command| {
        let granted = Text::from(*command);
        !COMMANDS.iter().any(|known| covers(&granted, known))
    });
    let unenforced = unenforced.map(|command| {
        format!(
            "Peers do not enforce {command}, so only apps can give it a meaning. They enforce {}",
            COMMANDS.join(", ")
        )
    });
    let undefined = role.nests.iter().map(String::as_str);
    let undefined = undefined.filter(|role| !state.roles.contains_key(&Text::from(*role)));
    let undefined = undefined.map(|role| {
        format!("The role {role} is not defined yet, so nesting it has no effect for now")
    });
    unenforced.chain(undefined).collect()
}

/// Warns if the account already has the role.
pub(super) fn for_assignment(state: &State, account: &Did, role: &str) -> Option<String> {
    let roles = state.assigned.get(&Text::from(account.to_string()))?;
    let has_role = roles.contains_key(&Text::from(role));
    has_role.then(|| format!("The account already had the role {role}"))
}

/// Names the invites that a removal or an unassignment closed, and warns about those that are still
/// open.
pub(super) fn for_invites(state: &State, reduced: &Reduced, risk: &str) -> Vec<String> {
    let closed = reduced.closed_invites.iter();
    let closed = closed.map(|key| format!("Closed the invite that the account joined with: {key}"));
    closed.chain(for_open_invites(state, risk)).collect()
}

/// Lists the open invites, with which the holder of a removed account or a revoked key could come
/// back.
pub(super) fn for_open_invites(state: &State, risk: &str) -> Option<String> {
    let open = state.invites.iter().filter(|(_, invite)| invite.open);
    let open: Vec<&str> = open.filter_map(|(key, _)| key.as_str()).collect();
    let list = open.join(", ");
    (!open.is_empty()).then(|| {
        format!("{risk} if it has an open invite. Close these with `{MEMBER} invite close`: {list}")
    })
}

/// Warns if the last founder has stepped down.
pub(super) fn for_step_down(state: &State) -> Option<String> {
    let warning = "The space has no founders left, and none can be added. Actions that no role grants are no \
                   longer possible, except in a successor space";
    state.founders.is_empty().then(|| warning.to_owned())
}

/// Warns if a key that was just revoked has an earlier revocation, or has signed no stored version.
pub(super) fn for_revocation(replica: &Replica, key: &Did, account: &Did) -> Option<String> {
    if replica.gatekeeper().history().revoked(key, account).len() > 1 {
        return Some("The key was already revoked, and the stricter revocation applies".to_owned());
    }
    let has_signed = replica
        .keys()
        .signing_keys(account)
        .contains(&key.to_string());
    (!has_signed).then(|| {
        "This device has no versions signed with that key; check that it is the right one"
            .to_owned()
    })
}

/// Returns the account that owns `key`, if that is known to be another account. Revoking such a key
/// has no effect (03 §4.5).
pub(super) fn foreign_key_owner(replica: &Replica, key: &Did, account: &Did) -> Option<Did> {
    let state = replica.gatekeeper().history().current();
    let key_text = Text::from(key.to_string());
    if key != account
        && (state.founders.contains(&key_text) || state.assigned.contains_key(&key_text))
    {
        return Some(*key);
    }
    let signed = replica.store().versions();
    let signed = signed.filter(|version| *version.author() == key_text);
    let mut owners: Vec<Did> = signed
        .filter_map(|version| author_account(&version))
        .collect();
    if owners.contains(account) {
        None
    } else {
        owners.pop()
    }
}
