//! `holdfast member key`: rotates and shares a private space's key, and revokes device keys.

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use clock::UnixTime;
use minca_record::json::Object;

use super::editor::{Action, SpaceEditor};
use super::warnings;
use crate::member::args::{CommonArgs, parse_did};
use crate::member::output::{Output, with_hint};
use minca_client::advanced::replica::cutoff;
use minca_client::{MemberFolder, SystemRandomness, access};

/// `holdfast member key`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Rotate a private space's key and share the new key with every reader.
    Change(CommonArgs),
    /// Share the current key with readers that lack it. `sync` also does this.
    Share(CommonArgs),
    /// Revoke one of this account's keys in a space.
    ///
    /// This stops only a key whose holder lacks the account's seed. Every `member` device
    /// has the seed and can authorize a new key. If the seed may be exposed, remove the account
    /// from the space and change the space's key.
    Revoke(RevokeArgs),
}

/// `holdfast member key revoke`
#[derive(Clone, Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The DID of the device key to revoke.
    key: String,
    /// Also withdraw everything that the key has signed, for example after a theft.
    #[arg(long)]
    without_cutoff: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) fn run(folder: &MemberFolder, command: &KeyCommand, out: Output<'_>) -> Result<()> {
    match command {
        KeyCommand::Change(args) => change(folder, args, out),
        KeyCommand::Share(args) => share(folder, args, out),
        KeyCommand::Revoke(args) => revoke(folder, args, out),
    }
}

fn change(folder: &MemberFolder, args: &CommonArgs, out: Output<'_>) -> Result<()> {
    let mut editor = SpaceEditor::open(folder, args)?;
    let action = Action::new("Changed", "changing", "the space's key");
    let result = editor.replica.key_writer().change_key(UnixTime::now());
    editor.report(&action, result, out)
}

fn share(folder: &MemberFolder, args: &CommonArgs, out: Output<'_>) -> Result<()> {
    let mut editor = SpaceEditor::open(folder, args)?;
    let written = with_hint(editor.replica.key_writer().share_key(UnixTime::now()))?;
    let message = match written.len() {
        0 => "Every reader that has published a member key has the current key.".to_owned(),
        count => format!("Shared the current key with {count} more readers"),
    };
    if written.is_empty() && !args.json {
        writeln!(out, "{message}")?;
        return Ok(());
    }
    editor.print_written(&message, &written, out)
}

fn revoke(folder: &MemberFolder, args: &RevokeArgs, out: Output<'_>) -> Result<()> {
    let key = parse_did(&args.key)?;
    let mut editor = SpaceEditor::open(folder, &args.common)?;
    let account = folder.account().did();
    if let Some(owner) = warnings::foreign_key_owner(&editor.replica, &key, &account) {
        bail!(
            "only this account's keys can be revoked, and {key} is {}",
            if owner == key {
                "another account".to_owned()
            } else {
                format!("a key of {owner}")
            }
        );
    }
    editor.warn(warnings::for_revocation(&editor.replica, &key, &account));
    let cutoff = if args.without_cutoff {
        Object::new()
    } else {
        cutoff::for_key(&editor.replica, &key)
    };
    let write = access::revoke(&key, &account, cutoff);
    let action = Action::new("Revoked", "revoking", key);
    if key == folder.device().did() {
        // Check that the revocation is allowed before discarding the current key.
        action.add_context(
            editor
                .replica
                .drafter()
                .prepare(write.clone(), UnixTime::now()),
        )?;
        folder.rotate_device_key(&mut SystemRandomness)?;
        editor.replica.set_device(folder.device());
        if !args.common.json {
            writeln!(
                out,
                "That was this device's key; the device now uses a new one."
            )?;
        }
    }
    let result = editor
        .replica
        .reductions()
        .write_reduction(write, UnixTime::now());
    editor.report(&action, result, out)
}
