//! `holdfast member key`: rotates and shares a private space's key, and revokes device keys.

use std::io::Write;

use anyhow::bail;
use clap::{Args, Subcommand};
use clock::UnixTime;

use super::SpaceSelector;
use super::access_change::{
    Action, SpaceEditor, parse_did, print_written, warn_if_key_due, with_hint,
};
use super::caveats;
use super::membership::ChangeArgs;
use crate::folder::MemberFolder;
use crate::identity::randomness::SystemRandomness;
use crate::replica::{access, cutoff};

/// `holdfast member key`
#[derive(Clone, Debug, Subcommand)]
pub enum KeyCommand {
    /// Rotate a private space's key and share the new key with every reader.
    Change(ChangeArgs),
    /// Share the current key with readers that lack it. `sync` also does this.
    Share(ChangeArgs),
    /// Revoke one of this account's keys, such as a lost device's, in a space.
    Revoke(RevokeArgs),
}

/// `holdfast member key revoke`
#[derive(Clone, Debug, Args)]
pub struct RevokeArgs {
    /// The DID of the device key to revoke.
    pub key: String,
    /// Also withdraw everything that the key has signed, for example after a theft.
    #[arg(long)]
    pub without_cutoff: bool,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(super) fn run(
    folder: &mut MemberFolder,
    command: &KeyCommand,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    match command {
        KeyCommand::Change(args) => change(folder, args, out),
        KeyCommand::Share(args) => share(folder, args, out),
        KeyCommand::Revoke(args) => revoke(folder, args, out),
    }
}

fn change(
    folder: &MemberFolder,
    args: &ChangeArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let action = Action("Changed", "changing", "the space's key".to_owned());
    let written = action.add_context(editor.replica.change_key(UnixTime::now()))?;
    print_written("Changed the space's key", &written, args.json, out)?;
    if args.json {
        return Ok(());
    }
    let missing = editor.replica.readers_without_box().len();
    if missing > 0 {
        writeln!(
            out,
            "Readers without the new key: {missing}. They receive it at a sync after they publish a member key."
        )?;
    }
    warn_if_key_due(&editor.replica, out)
}

fn share(
    folder: &MemberFolder,
    args: &ChangeArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let written = with_hint(editor.replica.share_key(UnixTime::now()))?;
    let message = match written.len() {
        0 => "Every reader that has published a member key has the current key.".to_owned(),
        count => format!("Shared the current key with {count} more readers"),
    };
    if written.is_empty() && !args.json {
        writeln!(out, "{message}")?;
        return Ok(());
    }
    print_written(&message, &written, args.json, out)
}

fn revoke(
    folder: &mut MemberFolder,
    args: &RevokeArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let key = parse_did(&args.key)?;
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let account = folder.account().did();
    if let Some(owner) = caveats::foreign_key_owner(&editor.replica, &key, &account) {
        bail!(
            "only this account's keys can be revoked, and {key} is {}",
            match owner == key {
                true => "another account".to_owned(),
                false => format!("a key of {owner}"),
            }
        );
    }
    let caveat = caveats::for_revocation(&editor.replica, &key, &account);
    editor.caveats.extend(caveat);
    let cutoff = match args.without_cutoff {
        true => Default::default(),
        false => cutoff::for_key(&editor.replica, &key),
    };
    let write = access::revoke(&key, &account, cutoff);
    let action = Action("Revoked", "revoking", key.to_string());
    if key == folder.device().did() {
        // Check that the revocation is allowed before discarding the current key.
        action.add_context(editor.replica.prepare(write.clone(), UnixTime::now()))?;
        folder.rotate_device_key(&mut SystemRandomness)?;
        editor.replica.set_device(folder.device());
        if !args.json {
            writeln!(
                out,
                "That was this device's key; the device now uses a new one."
            )?;
        }
    }
    editor.apply(&action, write, args.json, out)
}
