//! `holdfast member init` and `join`: creates an account, or adds a space from a card or an invite.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use minca_record::base64url;
use minca_record::json::{Object, Value};

use super::hosts::uses_hosts;
use super::{display_name, invites, print_json, visibility_label};
use crate::folder::entry::SpaceEntry;
use crate::folder::{FolderError, MemberFolder, read_object};
use crate::identity::Account;
use crate::identity::randomness::SystemRandomness;
use crate::space::SpaceError;

/// `holdfast member init`
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member join`
#[derive(Clone, Debug, Args)]
pub struct JoinArgs {
    /// A card file written by `holdfast member card`, or an invite as text, a link or a file.
    pub card: PathBuf,
    /// Node URL of a host to sync with, in addition to those in the card or invite.
    #[arg(long)]
    pub node: Vec<String>,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(super) fn init(
    path: &Path,
    args: &InitArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut randomness = SystemRandomness;
    let account = Account::new(&mut randomness)?;
    let folder = MemberFolder::init(path, account, &mut randomness)?;
    print_account(&folder, path, args.json, out)
}

pub(super) fn join(
    path: &Path,
    args: &JoinArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    if let Some(invite) = invites::read_invite_arg(&args.card)? {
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

fn join_by_invite(
    path: &Path,
    invite: &str,
    args: &JoinArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut entry = match invites::entry_from_invite(invite) {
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
    invites::print_invited(&folder, &entry, args.json, out)
}

/// Adds a space to the folder, or merges its keys, hosts and invite secret into the existing entry.
/// Returns `true` if the space already existed.
///
/// Merging lets a member that was offline during a key change regain access with another member's
/// invite or card.
fn add_or_merge_space(folder: &MemberFolder, entry: &mut SpaceEntry) -> anyhow::Result<bool> {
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
    let new = incoming.nodes.into_iter();
    entry.nodes.extend(
        new.filter(|node| !entry.nodes.contains(node))
            .collect::<Vec<_>>(),
    );
    let new = incoming.invited_nodes.into_iter();
    let new = new.filter(|node| !entry.invited_nodes.contains(node));
    entry.invited_nodes.extend(new.collect::<Vec<_>>());
    entry.invite_secret = incoming.invite_secret.or(entry.invite_secret);
    folder.save_space(entry)?;
    Ok(true)
}

fn print_merged(
    entry: &SpaceEntry,
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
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
fn add_nodes(entry: &mut SpaceEntry, args: &JoinArgs) -> anyhow::Result<()> {
    for node in &args.node {
        if !entry.nodes.contains(node) {
            entry.nodes.push(node.clone());
        }
    }
    for node in &entry.nodes {
        super::sync::parse_node_url(node)?;
    }
    Ok(())
}

/// Opens the folder at `path`. If it has no account yet, initializes it with `account` or a new
/// one.
fn open_or_init_folder(path: &Path, account: Option<Account>) -> anyhow::Result<MemberFolder> {
    match MemberFolder::open(path) {
        Err(FolderError::NoAccount(_)) => {
            let mut randomness = SystemRandomness;
            let account = match account {
                Some(account) => account,
                None => Account::new(&mut randomness)?,
            };
            Ok(MemberFolder::init(path, account, &mut randomness)?)
        }
        folder => {
            let folder = folder?;
            let is_other_account =
                account.is_some_and(|other| other.did() != folder.account().did());
            if is_other_account {
                anyhow::bail!(
                    "the card belongs to a different account than {}: join with another --folder",
                    path.display()
                );
            }
            Ok(folder)
        }
    }
}

fn print_account(
    folder: &MemberFolder,
    path: &Path,
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let (account, device) = (folder.account().did(), folder.device().did());
    if json {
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
