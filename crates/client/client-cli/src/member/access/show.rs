//! `holdfast member access`: prints a space's members, roles, invites and keys from the local
//! access history.

use std::collections::BTreeSet;

use anyhow::Result;
use minca_access::history::State;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Text, Value};

use crate::member::FolderArgs;
use crate::member::args::{CommonArgs, inspect};
use crate::member::output::{Output, describe_space, print_json, print_line, warn_if_key_due};
use crate::member::program::working_state;
use minca_client::MemberFolder;
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::replica::Replica;

/// The sections that are printed even if they are empty.
const ALWAYS_SHOWN: [&str; 4] = ["Members", "Roles", "Invites", "Heads"];

/// The keys with which this machine signs.
#[derive(Clone, Copy)]
struct LocalKeys {
    /// The key of the state directory that the flags select.
    device: Did,
    /// The key with which the current hub working directory signs its changes.
    working: Option<Did>,
}

pub(crate) fn show(
    folder: &MemberFolder,
    location: &FolderArgs,
    args: &CommonArgs,
    out: Output<'_>,
) -> Result<()> {
    let mut keys = LocalKeys {
        device: folder.device().did(),
        working: None,
    };
    if let Some(path) = working_state() {
        // `folder` may be either of the two devices.
        keys.device = folder.device_in(&location.state()?)?.unwrap_or(keys.device);
        keys.working = folder.device_in(path)?;
    }

    let entry = args.selector.find(folder)?;
    let mut text = Vec::new();
    inspect(folder, &entry, |replica| {
        print_access(folder, &entry, replica, keys, args.json, &mut text)
    })??;
    Ok(out.write_all(&text)?)
}

fn print_access(
    folder: &MemberFolder,
    entry: &SpaceEntry,
    replica: &Replica,
    keys: LocalKeys,
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    let state = replica.gatekeeper().history().current();
    let known_spaces = folder.spaces()?;

    if json {
        let mut json = to_json(replica, keys, &state, &known_spaces);
        if let Some(key) = keys.working {
            json.insert("workingDirectory", key.to_string());
        }
        return print_json(out, &json);
    }

    writeln!(out, "{}", describe_space(entry))?;
    writeln!(out, "  id       {}", entry.space.id())?;

    let heads = replica.gatekeeper().history().heads();
    let relays = state.relays.iter().map(text);
    let keepers = match state.copies {
        None => "Keepers".to_owned(),
        Some(copies) => format!("Keepers (copies: {copies})"),
    };
    let sections = [
        ("Members", members(replica)),
        ("Roles", roles(&state)),
        ("Invites", invites(&state)),
        ("Keys", space_keys(&state, replica)),
        (
            "Signing keys of this account",
            marked_signing_keys(replica, keys),
        ),
        ("Relays", relays.map(str::to_owned).collect()),
        (&keepers, keeper_lines(&state)),
        ("Successors", successors(&state, replica, &known_spaces)),
        ("Revoked keys", revoked_keys(replica)),
        ("Forked lines", forks(replica)),
        ("Heads", heads.iter().map(ContentId::to_string).collect()),
    ];

    for (heading, lines) in sections {
        if !lines.is_empty() {
            writeln!(out, "{heading}")?;
        } else if ALWAYS_SHOWN.contains(&heading) {
            writeln!(out, "{heading}: none")?;
        }
        for line in lines {
            print_line(out, &format!("  {line}"))?;
        }
    }

    warn_if_key_due(replica, out)
}

/// Returns the state's JSON plus `members`, `names`, `successorStatus`, `heads`, `localKeys`,
/// `revoked`, `forks` and `malformedKeys`. `account`, `device` and `devices` are this member's
/// account, its device key, and every key known to sign for the account.
fn to_json(
    replica: &Replica,
    keys: LocalKeys,
    state: &State,
    known_spaces: &[SpaceEntry],
) -> Object {
    let mut json = state.to_json();
    let profiles = replica.profiles().into_iter();
    let names = profiles.map(|(account, profile)| (account.to_string(), profile.name));
    json.insert("names", names.collect::<Object>());
    let successors = state.successors.keys();
    let successors = successors.map(|id| (id.clone(), successor_status(replica, id, known_spaces)));
    json.insert("successorStatus", successors.collect::<Object>());
    let members = replica.roster().members().into_iter();
    let members = members.map(|member| (member.account.to_string(), Value::array(member.roles)));
    json.insert("members", members.collect::<Object>());

    json.insert("account", replica.device().account().did().to_string());
    json.insert("device", keys.device.to_string());
    json.insert("devices", Value::array(signing_keys(replica, keys.device)));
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

fn members(replica: &Replica) -> Vec<String> {
    let own_account = replica.device().account().did();
    let mut lines = Vec::new();
    for member in replica.roster().members() {
        let founder = member.is_founder.then_some("founder");
        let roles = member.roles.iter().map(|role| match role.as_str() {
            // This role does not make its holder a founder.
            "founder" => "founder (role name only)",
            role => role,
        });
        let roles: Vec<&str> = founder.into_iter().chain(roles).collect();
        let roles = roles.join(", ");
        let is_own = member.account == own_account;
        let marker = if is_own { " (this member)" } else { "" };
        // Quoted and escaped, so that a name cannot imitate the rest of the output.
        let name = member.name.map(|name| format!("  {name:?}"));
        let name = name.unwrap_or_default();
        lines.push(format!("{}  {roles}{marker}{name}", member.account));
    }
    lines
}

fn roles(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for (role, definitions) in &state.roles {
        let role = text(role);
        lines.push(match definitions.len() {
            1 => role.to_owned(),
            count => format!(
                "{role} ({count} conflicting definitions; only permissions common to all apply)"
            ),
        });
        for definition in definitions {
            if let Some(title) = &definition.title {
                lines.push(format!("  {:?}", text(title)));
            }
            for grant in &definition.grants {
                // The canonical form of a grant is always UTF-8.
                lines.push(format!("  {}", String::from_utf8_lossy(&grant.canonical)));
            }
            for nested in &definition.nests {
                lines.push(format!("  includes the permissions of {nested}"));
            }
            lines.extend(definition.by.iter().map(|by| format!("  defined by {by}")));
        }
    }
    lines
}

fn invites(state: &State) -> Vec<String> {
    let lines = state.invites.iter().map(|(key, invite)| {
        let status = if invite.open { "open" } else { "closed" };
        format!("{}  {}, {status}", text(key), text(&invite.role))
    });
    lines.collect()
}

fn space_keys(state: &State, replica: &Replica) -> Vec<String> {
    let malformed = replica.keys().malformed_key_changes();
    let lines = state.keys.iter().enumerate().map(|(index, key)| {
        let key_id = text(&key.key_id);
        let location = match replica.space().key_by_id(key_id) {
            Some(_) => "on this device",
            None => "not on this device",
        };
        let is_last = index + 1 == state.keys.len();
        let current = if is_last { ", current" } else { "" };
        let malformed = if malformed.contains(&key.event) {
            ", malformed: earlier keys cannot be decrypted, so change the key again"
        } else {
            ""
        };
        format!("{key_id}  {location}{current}{malformed}")
    });
    lines.collect()
}

/// Returns this device's key and every key that signed a stored version for this account. These are
/// the keys that `key revoke` accepts.
fn signing_keys(replica: &Replica, device: Did) -> BTreeSet<String> {
    let mut keys = replica
        .keys()
        .signing_keys(&replica.device().account().did());
    keys.insert(device.to_string());
    keys
}

fn marked_signing_keys(replica: &Replica, local: LocalKeys) -> Vec<String> {
    let device = local.device.to_string();
    let working_key = local.working.map(|key| key.to_string());
    let mut keys = signing_keys(replica, local.device);
    keys.extend(working_key.clone());
    let lines = keys.iter().map(|key| {
        let marker = match &working_key {
            Some(working_key) if key == working_key => "  (this working directory)",
            Some(_) if *key == device => "  (other `hub member` commands on this device)",
            None if *key == device => "  (this device)",
            _ => "",
        };
        format!("{key}{marker}")
    });
    lines.collect()
}

fn keeper_lines(state: &State) -> Vec<String> {
    let keepers = state.keepers.iter();
    let lines = keepers.map(|keeper| format!("{}  {}", text(&keeper.did), text(&keeper.name)));
    lines.collect()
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

fn successors(state: &State, replica: &Replica, known_spaces: &[SpaceEntry]) -> Vec<String> {
    let lines = state.successors.iter().map(|(id, by)| {
        let status = successor_status(replica, id, known_spaces);
        let by: Vec<&str> = by.iter().map(text).collect();
        format!("{}  {status}, named by {}", text(id), by.join(", "))
    });
    lines.collect()
}

fn revoked_keys(replica: &Replica) -> Vec<String> {
    let revoked = replica.gatekeeper().history().revokes().into_iter();
    let lines = revoked.map(|(key, account, _)| format!("{}  of {}", text(&key), text(&account)));
    lines.collect()
}

fn forks(replica: &Replica) -> Vec<String> {
    let forks = replica.gatekeeper().history().forks().into_iter();
    let lines = forks.map(|(key, collection, from, _)| {
        format!("{}  {} from position {from}", text(&key), text(&collection))
    });
    lines.collect()
}

fn text(text: &Text) -> &str {
    text.as_str().unwrap_or("(unreadable)")
}
