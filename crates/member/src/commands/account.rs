//! `holdfast member init` and `join`: creates an account, or adds a space from a card or an invite.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use clock::UnixTime;
use minca_access::{Invite, check_invitation, extract_invite};
use minca_record::base64url;
use minca_record::json::{Object, Value};

use super::args::parse_node_url;
use super::hosts::uses_hosts;
use super::output::{Output, display_name, escape_control, print_json, visibility_label};
use crate::folder::entry::{SpaceEntry, pinned_url};
use crate::folder::{FolderError, MemberFolder, read_object};
use crate::identity::Account;
use crate::identity::randomness::SystemRandomness;
use crate::space::{Space, SpaceError};

/// `holdfast member init`
#[derive(Clone, Debug, Args)]
pub(super) struct InitArgs {
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// `holdfast member join`
#[derive(Clone, Debug, Args)]
pub(super) struct JoinArgs {
    /// A card file written by `holdfast member card`, or an invite as text, a link or a file.
    card: PathBuf,
    /// Node URL of a host to sync with, in addition to those in the card or invite.
    #[arg(long)]
    node: Vec<String>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn init(path: &Path, args: &InitArgs, out: Output<'_>) -> Result<()> {
    let account = Account::new(&mut SystemRandomness)?;
    let folder = MemberFolder::init(path, account, &mut SystemRandomness)?;
    let (account, device) = (folder.account().did(), folder.device().did());
    if args.json {
        let summary = Object::from([
            ("account", Value::from(account.to_string())),
            ("device", Value::from(device.to_string())),
        ]);
        return print_json(out, &summary);
    }
    writeln!(out, "Created an account and a device in {}", path.display())?;
    writeln!(out, "  account  {account}")?;
    writeln!(out, "  device   {device}")?;
    writeln!(
        out,
        "Keep this folder private: it contains the account's keys. Next: `holdfast member found <name>`"
    )?;
    Ok(())
}

pub(super) fn join(path: &Path, args: &JoinArgs, out: Output<'_>) -> Result<()> {
    if let Some(invite) = read_invite_arg(&args.card)? {
        return join_by_invite(path, &invite, args, out);
    }
    let card = read_object(&args.card, "a space card as JSON")?;
    let mut entry = SpaceEntry::from_card(&card)?;
    let account = match card.get("account") {
        None => None,
        Some(seed) => {
            let seed = seed
                .as_str()
                .and_then(|seed| base64url::decode_exact(seed).ok());
            Some(Account::from_seed(seed.ok_or(SpaceError::InvalidCard)?))
        }
    };
    let folder = open_or_init_folder(path, account)?;
    add_nodes(&mut entry, args)?;
    if add_or_merge_space(&folder, &mut entry)? {
        return print_merged(&entry, args.json, out);
    }
    if args.json {
        let summary = Object::from([
            ("space", Value::from(entry.space.id().to_string())),
            ("account", Value::from(folder.account().did().to_string())),
        ]);
        return print_json(out, &summary);
    }
    writeln!(
        out,
        "Joined {:?}, a {} space",
        display_name(&entry),
        visibility_label(&entry)
    )?;
    writeln!(out, "  id       {}", entry.space.id())?;
    writeln!(out, "  as       {}", folder.account().did())?;
    match entry.nodes.is_empty() && !uses_hosts(&folder)? {
        true => writeln!(out, "Next: `holdfast member sync --node <node URL>`")?,
        false => writeln!(out, "Next: `holdfast member sync`")?,
    }
    Ok(())
}

/// Input shorter than this many bytes was probably meant as a file name, because an invite contains
/// a whole constitution.
const MIN_INVITE_LEN: usize = 200;

fn join_by_invite(path: &Path, invite: &str, args: &JoinArgs, out: Output<'_>) -> Result<()> {
    let mut entry = match entry_from_invite(invite) {
        Ok(entry) => entry,
        Err(error) if args.card.exists() => {
            return Err(error.context(args.card.display().to_string()));
        }
        Err(error) if invite.len() < MIN_INVITE_LEN => {
            return Err(error.context(format!("file {invite:?} not found")));
        }
        Err(error) => return Err(error),
    };
    add_nodes(&mut entry, args)?;
    let folder = open_or_init_folder(path, None)?;
    if add_or_merge_space(&folder, &mut entry)? {
        return print_merged(&entry, args.json, out);
    }
    print_invited(&folder, &entry, args.json, out)
}

/// Adds a space to the folder, or merges its keys, hosts and invite secret into the existing entry.
/// Returns `true` if the space already existed.
///
/// Merging lets a member that was offline during a key change regain access with another member's
/// invite or card.
fn add_or_merge_space(folder: &MemberFolder, entry: &mut SpaceEntry) -> Result<bool> {
    let existing = match folder.space(entry.space.id()) {
        Err(FolderError::NoSpace(_)) => {
            folder.add_space(entry)?;
            return Ok(false);
        }
        existing => existing?,
    };
    let incoming = std::mem::replace(entry, existing);
    for key in incoming.space.space_keys() {
        entry.space.add_key(key.clone());
    }
    append_missing(&mut entry.nodes, &incoming.nodes);
    append_missing(&mut entry.invited_nodes, &incoming.invited_nodes);
    entry.invite_secret = incoming.invite_secret.or(entry.invite_secret);
    folder.save_space(entry)?;
    Ok(true)
}

/// Reads an invite from the file `input`, or treats `input` itself as the invite. Returns `None` if
/// the file contains JSON, which indicates a space card.
fn read_invite_arg(input: &Path) -> Result<Option<String>> {
    if !std::fs::exists(input).unwrap_or(false) {
        return Ok(input.to_str().map(|text| text.trim().to_owned()));
    }
    let text = std::fs::read_to_string(input);
    let text = text.with_context(|| format!("reading {}", input.display()))?;
    let text = text.trim();
    Ok((!text.starts_with('{')).then(|| text.to_owned()))
}

/// Validates an invite and converts it to a space entry.
fn entry_from_invite(text: &str) -> Result<SpaceEntry> {
    let invitation = Invite::parse(extract_invite(text))
        .and_then(|invite| check_invitation(invite, UnixTime::now().seconds()));
    let invitation = invitation.context(
        "expected a space card file or an invite (as text, in a file, or in a link after `invite=`)",
    )?;
    let nodes = invitation.nodes.iter();
    let nodes = nodes.filter_map(|url| Some(pinned_url(url, url.pin()?)));
    Ok(SpaceEntry {
        invited_nodes: nodes.collect(),
        invite_secret: invitation.secret,
        ..SpaceEntry::new(
            Space::with_keys(invitation.space, invitation.key),
            Vec::new(),
        )
    })
}

/// Prints a space that was added from an invite.
fn print_invited(
    folder: &MemberFolder,
    entry: &SpaceEntry,
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    if json {
        let summary = Object::from([
            ("space", Value::from(entry.space.id().to_string())),
            ("account", folder.account().did().to_string().into()),
            ("pendingJoin", entry.invite_secret.is_some().into()),
        ]);
        return print_json(out, &summary);
    }
    writeln!(
        out,
        "Invited to {:?}, a {} space",
        display_name(entry),
        visibility_label(entry)
    )?;
    writeln!(out, "  id       {}", entry.space.id())?;
    writeln!(out, "  as       {}", folder.account().did())?;
    for node in &entry.invited_nodes {
        writeln!(out, "  host     {}", escape_control(node))?;
    }
    let next_step = match entry.invite_secret {
        Some(_) => "which completes the join once the invite has synced",
        None => "which downloads the space for reading",
    };
    match entry.nodes.is_empty() && entry.invited_nodes.is_empty() {
        true => writeln!(
            out,
            "Next: `holdfast member sync --node <node URL>`, {next_step}"
        )?,
        false => writeln!(out, "Next: `holdfast member sync`, {next_step}")?,
    }
    Ok(())
}

fn print_merged(entry: &SpaceEntry, json: bool, out: Output<'_>) -> Result<()> {
    let keys = entry.space.space_keys().count();
    if json {
        let summary = Object::from([
            ("space", Value::from(entry.space.id().to_string())),
            ("keys", Value::from(keys as u64)),
        ]);
        return print_json(out, &summary);
    }
    writeln!(
        out,
        "Already a member of {:?}; merged any new keys and hosts (keys: {keys}).",
        display_name(entry)
    )?;
    Ok(writeln!(out, "Next: `holdfast member sync`")?)
}

/// Adds the `--node` arguments to the entry and validates all of its node URLs.
fn add_nodes(entry: &mut SpaceEntry, args: &JoinArgs) -> Result<()> {
    append_missing(&mut entry.nodes, &args.node);
    for node in &entry.nodes {
        parse_node_url(node)?;
    }
    Ok(())
}

fn append_missing(nodes: &mut Vec<String>, new: &[String]) {
    for node in new {
        if !nodes.contains(node) {
            nodes.push(node.clone());
        }
    }
}

/// Opens the folder at `path`. If it has no account yet, initializes it with `account` or a new
/// one.
fn open_or_init_folder(path: &Path, account: Option<Account>) -> Result<MemberFolder> {
    match MemberFolder::open(path) {
        Err(FolderError::NoAccount(_)) => {
            let account = match account {
                Some(account) => account,
                None => Account::new(&mut SystemRandomness)?,
            };
            Ok(MemberFolder::init(path, account, &mut SystemRandomness)?)
        }
        folder => {
            let folder = folder?;
            let is_other_account =
                account.is_some_and(|other| other.did() != folder.account().did());
            if is_other_account {
                bail!(
                    "the card belongs to a different account than {}: join with another --folder",
                    path.display()
                );
            }
            Ok(folder)
        }
    }
}
