//! `holdfast member key`: rotates and shares a private space's key, and revokes device keys.

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use clock::UnixTime;

use super::editor::{Action, SpaceEditor};
use super::reduction::CutoffArgs;
use super::warnings;
use crate::member::args::{CommonArgs, parse_did};
use crate::member::output::{Output, with_hint};
use minca_client::{Client, MemberFolder};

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
    #[command(flatten)]
    pub(crate) options: CutoffArgs,
}

pub(crate) async fn run(client: &Client, command: &KeyCommand, out: Output<'_>) -> Result<()> {
    match command {
        KeyCommand::Change(args) => change(client.folder(), args, out),
        KeyCommand::Share(args) => share(client.folder(), args, out),
        KeyCommand::Revoke(args) => revoke(client, args, out).await,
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

async fn revoke(client: &Client, args: &RevokeArgs, out: Output<'_>) -> Result<()> {
    let key = parse_did(&args.key)?;
    let reduce = &args.options.reduce;
    let space = reduce.space(client)?;
    let account = client.account().did();
    if let Some(owner) =
        space.inspect(|replica| warnings::foreign_key_owner(replica, &key, &account))?
    {
        bail!(
            "only this account's keys can be revoked, and {key} is {}",
            if owner == key {
                "another account".to_owned()
            } else {
                format!("a key of {owner}")
            }
        );
    }
    let is_own_key = key == client.folder().device().did();
    let action = Action::new("Revoked", "revoking", key);
    let reduced = space
        .members()
        .revoke_key(&key, args.options.options())
        .await;
    let reduced = reduce.check(client, &action, reduced, out)?;
    let warning = if is_own_key {
        Some("That was this device's key; the device now uses a new one".to_owned())
    } else {
        space.inspect(|replica| warnings::for_revocation(replica, &key, &account))?
    };
    let state = space.inspect(|replica| replica.gatekeeper().history().current())?;
    let invites = warnings::for_open_invites(&state, "The lost device can admit a new member")
        .filter(|_| !is_own_key);
    reduce.report(
        &space,
        &action,
        &reduced,
        warning.into_iter().chain(invites).collect(),
        out,
    )
}
