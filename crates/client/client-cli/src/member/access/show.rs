//! `holdfast member access`: prints a space's members, roles, invites and keys from the local
//! access history.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use minca_access::history::{RoleState, State};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};

use crate::member::args::{CommonArgs, inspect};
use crate::member::output::{
    Output, display_name, escape_control, print_json, visibility_label, warn_if_key_due,
};
use crate::member::program::working_state;
use minca_client::MemberFolder;
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::replica::Replica;

pub(crate) fn show(folder: &MemberFolder, args: &CommonArgs, out: Output<'_>) -> Result<()> {
    let entry = args.selector.find(folder)?;
    let mut text = Vec::new();
    inspect(folder, &entry, |replica| {
        print_access(folder, &entry, replica, args.json, &mut text)
    })??;
    Ok(out.write_all(&text)?)
}

fn print_access(
    folder: &MemberFolder,
    entry: &SpaceEntry,
    replica: &Replica,
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    let state = replica.gatekeeper().history().current();
    let known_spaces = folder.spaces()?;
    let working_key = match working_state() {
        Some(path) => folder.device_in(path)?,
        None => None,
    };
    if json {
        let mut json = to_json(replica, &state, &known_spaces);
        if let Some(key) = working_key {
            json.insert("workingDirectory", key.to_string());
        }
        return print_json(out, &json);
    }
    writeln!(
        out,
        "{:?}, a {} space",
        display_name(entry),
        visibility_label(entry)
    )?;
    writeln!(out, "  id       {}", entry.space.id())?;
    print_members(replica, out)?;
    print_roles(&state, out)?;
    print_invites(&state, out)?;
    print_space_keys(&state, replica, out)?;
    print_signing_keys(replica, working_key, out)?;
    print_network(&state, out)?;
    print_successors(&state, replica, &known_spaces, out)?;
    print_revocations_and_forks(replica, out)?;
    let heads = replica.gatekeeper().history().heads();
    print_heading(out, "Heads", heads.is_empty())?;
    for head in heads {
        writeln!(out, "  {head}")?;
    }
    warn_if_key_due(replica, out)
}

/// Returns the state's JSON plus `members`, `names`, `successorStatus`, `heads`, `localKeys`,
/// `revoked`, `forks` and `malformedKeys`. `account`, `device` and `devices` are this member's
/// account, its device key, and every key known to sign for the account.
fn to_json(replica: &Replica, state: &State, known_spaces: &[SpaceEntry]) -> Object {
    let mut json = state.to_json();
    json.insert("names", names(replica).into_iter().collect::<Object>());
    let successors = state.successors.keys();
    let successors = successors.map(|id| (id.clone(), successor_status(replica, id, known_spaces)));
    json.insert("successorStatus", successors.collect::<Object>());
    let members = replica.roster().members().into_iter();
    let members = members.map(|member| (member.account.to_string(), Value::array(member.roles)));
    let members: Object = members.collect();
    json.insert("members", members);
    json.insert("account", replica.device().account().did().to_string());
    json.insert("device", replica.device().did().to_string());
    let devices = signing_keys(replica).into_iter().map(Value::from);
    json.insert("devices", devices.collect::<Vec<Value>>());
    json.insert("space", replica.space().id().to_string());
    let mut history = replica.gatekeeper().history();
    json.insert("heads", ids_to_json(&history.heads()));
    let revoked = history.revokes().into_iter().map(|(key, account, event)| {
        Value::from(Object::from([
            ("key", Value::from(key)),
            ("account", account.into()),
            ("event", event.to_string().into()),
        ]))
    });
    json.insert("revoked", revoked.collect::<Vec<Value>>());
    let forks = history
        .forks()
        .into_iter()
        .map(|(key, collection, from, event)| {
            Value::from(Object::from([
                ("writer", Value::from(key)),
                ("collection", collection.into()),
                ("from", from.into()),
                ("event", event.to_string().into()),
            ]))
        });
    json.insert("forks", forks.collect::<Vec<Value>>());
    drop(history);
    let key_ids = replica.space().space_keys().map(|key| key.key_id().into());
    json.insert("localKeys", key_ids.collect::<Vec<Value>>());
    json.insert(
        "malformedKeys",
        ids_to_json(&replica.keys().malformed_key_changes()),
    );
    json
}

fn ids_to_json(ids: &[ContentId]) -> Vec<Value> {
    ids.iter().map(|id| id.to_string().into()).collect()
}

/// Maps each account with a profile to its name.
fn names(replica: &Replica) -> BTreeMap<Text, String> {
    let profiles = replica.profiles().into_iter();
    let names = profiles.map(|(account, profile)| (account.to_string().into(), profile.name));
    names.collect()
}

fn print_members(replica: &Replica, out: Output<'_>) -> Result<()> {
    let own_account = replica.device().account().did();
    let members = replica.roster().members();
    print_heading(out, "Members", members.is_empty())?;
    for member in members {
        let founder = member.is_founder.then(|| "founder".to_owned());
        let roles = founder
            .into_iter()
            .chain(member.roles.iter().map(String::as_str).map(display_role));
        let roles = roles.collect::<Vec<_>>().join(", ");
        let is_own = member.account == own_account;
        let marker = if is_own { " (this member)" } else { "" };
        // Quoted and escaped, so that a name cannot imitate the rest of the output.
        let name = member.name.map(|name| format!("  {name:?}"));
        let name = name.unwrap_or_default();
        writeln!(out, "  {}  {roles}{marker}{name}", member.account)?;
    }
    Ok(())
}

fn print_roles(state: &State, out: Output<'_>) -> Result<()> {
    print_heading(out, "Roles", state.roles.is_empty())?;
    for (role, definitions) in &state.roles {
        let conflict_note = match definitions.len() {
            1 => String::new(),
            count => {
                format!(" ({count} conflicting definitions; only permissions common to all apply)")
            }
        };
        writeln!(out, "  {}{conflict_note}", display_text(role))?;
        for definition in definitions {
            print_role_definition(definition, out)?;
        }
    }
    Ok(())
}

fn print_role_definition(definition: &RoleState, out: Output<'_>) -> Result<()> {
    if let Some(title) = &definition.title {
        writeln!(out, "    {:?}", display_text(title))?;
    }
    for grant in &definition.grants {
        // The canonical form of a grant is always UTF-8.
        writeln!(
            out,
            "    {}",
            escape_control(&String::from_utf8_lossy(&grant.canonical))
        )?;
    }
    for nested in &definition.nests {
        writeln!(
            out,
            "    includes the permissions of {}",
            escape_control(nested)
        )?;
    }
    if let Some(by) = &definition.by {
        writeln!(out, "    defined by {by}")?;
    }
    Ok(())
}

fn print_invites(state: &State, out: Output<'_>) -> Result<()> {
    print_heading(out, "Invites", state.invites.is_empty())?;
    for (key, invite) in &state.invites {
        let status = if invite.open { "open" } else { "closed" };
        writeln!(
            out,
            "  {}  {}, {status}",
            display_text(key),
            display_text(&invite.role)
        )?;
    }
    Ok(())
}

fn print_space_keys(state: &State, replica: &Replica, out: Output<'_>) -> Result<()> {
    if state.keys.is_empty() {
        return Ok(());
    }
    print_heading(out, "Keys", false)?;
    let malformed = replica.keys().malformed_key_changes();
    for (index, key) in state.keys.iter().enumerate() {
        let key_id = key.key_id.as_str();
        let local_key = key_id.and_then(|key_id| replica.space().key_by_id(key_id));
        let location = if local_key.is_some() {
            "on this device"
        } else {
            "not on this device"
        };
        let is_last = index + 1 == state.keys.len();
        let current = if is_last { ", current" } else { "" };
        let malformed = if malformed.contains(&key.event) {
            ", malformed: earlier keys cannot be decrypted, so change the key again"
        } else {
            ""
        };
        writeln!(
            out,
            "  {}  {location}{current}{malformed}",
            display_text(&key.key_id)
        )?;
    }
    Ok(())
}

/// Returns this device's key and every key that signed a stored version for this account. These are
/// the keys that `key revoke` accepts.
fn signing_keys(replica: &Replica) -> BTreeSet<String> {
    let mut keys = replica
        .keys()
        .signing_keys(&replica.device().account().did());
    keys.insert(replica.device().did().to_string());
    keys
}

/// `working_key` is the key with which the current hub working directory signs its changes.
fn print_signing_keys(replica: &Replica, working_key: Option<Did>, out: Output<'_>) -> Result<()> {
    print_heading(out, "Signing keys of this account", false)?;
    let device = replica.device().did().to_string();
    let working_key = working_key.map(|key| key.to_string());
    let mut keys = signing_keys(replica);
    keys.extend(working_key.clone());
    for key in keys {
        let marker = match &working_key {
            Some(working_key) if key == *working_key => "  (this working directory)",
            Some(_) if key == device => "  (`hub member` commands on this device)",
            None if key == device => "  (this device)",
            _ => "",
        };
        writeln!(out, "  {key}{marker}")?;
    }
    Ok(())
}

fn print_network(state: &State, out: Output<'_>) -> Result<()> {
    if !state.relays.is_empty() {
        print_heading(out, "Relays", false)?;
        for relay in &state.relays {
            writeln!(out, "  {}", display_text(relay))?;
        }
    }
    if !state.keepers.is_empty() {
        let copies = match state.copies {
            None => String::new(),
            Some(copies) => format!(" (copies: {copies})"),
        };
        print_heading(out, &format!("Keepers{copies}"), false)?;
        for keeper in &state.keepers {
            writeln!(
                out,
                "  {}  {}",
                display_text(&keeper.did),
                display_text(&keeper.name)
            )?;
        }
    }
    Ok(())
}

/// Checks a named successor against its constitution, if the folder has it (03 §2.7).
fn successor_status(replica: &Replica, id: &Text, known_spaces: &[SpaceEntry]) -> &'static str {
    let mut known = known_spaces.iter().map(|entry| entry.space.constitution());
    match known.find(|constitution| *id == *constitution.id().to_string()) {
        Some(constitution) if replica.is_succeeded_by(constitution) => "verified",
        Some(_) => "not a successor",
        None => "unknown",
    }
}

fn print_successors(
    state: &State,
    replica: &Replica,
    known_spaces: &[SpaceEntry],
    out: Output<'_>,
) -> Result<()> {
    if !state.successors.is_empty() {
        print_heading(out, "Successors", false)?;
    }
    for (id, by) in &state.successors {
        let status = successor_status(replica, id, known_spaces);
        let by: Vec<String> = by.iter().map(display_text).collect();
        writeln!(
            out,
            "  {}  {status}, named by {}",
            display_text(id),
            by.join(", ")
        )?;
    }
    Ok(())
}

/// Prints revoked keys and proven forks.
fn print_revocations_and_forks(replica: &Replica, out: Output<'_>) -> Result<()> {
    let (revoked, forks) = {
        let mut history = replica.gatekeeper().history();
        (history.revokes(), history.forks())
    };
    if !revoked.is_empty() {
        print_heading(out, "Revoked keys", false)?;
        for (key, account, _) in revoked {
            writeln!(
                out,
                "  {}  of {}",
                display_text(&key),
                display_text(&account)
            )?;
        }
    }
    if !forks.is_empty() {
        print_heading(out, "Forked lines", false)?;
        for (key, collection, from, _) in forks {
            writeln!(
                out,
                "  {}  {} from position {from}",
                display_text(&key),
                display_text(&collection)
            )?;
        }
    }
    Ok(())
}

fn print_heading(out: Output<'_>, heading: &str, is_empty: bool) -> Result<()> {
    let suffix = if is_empty { ": none" } else { "" };
    Ok(writeln!(out, "{heading}{suffix}")?)
}

/// Formats a role name. A role called `founder` is marked, because it does not make its holder a
/// founder.
fn display_role(role: &str) -> String {
    if role == "founder" {
        "founder (role name only)".to_owned()
    } else {
        escape_control(role)
    }
}

/// Formats untrusted text with control characters escaped.
fn display_text(text: &Text) -> String {
    escape_control(text.as_str().unwrap_or("(unreadable)"))
}
