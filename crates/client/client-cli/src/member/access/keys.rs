//! `holdfast member key`: rotates and shares a private space's key, and revokes device keys.

use anyhow::{Result, bail};
use clap::{Args, Subcommand};

use super::change::AccessChange;
use super::reduction::CutoffArgs;
use super::warnings;
use crate::member::args::{CommonArgs, parse_did};
use crate::member::output::Output;
use minca_client::Client;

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
        KeyCommand::Change(args) => change(client, args, out),
        KeyCommand::Share(args) => share(client, args, out),
        KeyCommand::Revoke(args) => revoke(client, args, out).await,
    }
}

fn change(client: &Client, args: &CommonArgs, out: Output<'_>) -> Result<()> {
    let change = AccessChange::open(client, args, ("Changed", "changing"), "the space's key")?;
    let written = change.check(change.space().members().change_key(), out)?;
    change.save(&written, out)
}

fn share(client: &Client, args: &CommonArgs, out: Output<'_>) -> Result<()> {
    let space = args.selector.open(client)?;
    let written = space.members().share_key()?;
    if written.is_empty() && !args.json {
        return Ok(writeln!(
            out,
            "Every reader that has published a member key has the current key."
        )?);
    }
    let object = format!("the current key with {} more readers", written.len());
    AccessChange::open(client, args, ("Shared", "sharing"), object)?.save(&written, out)
}

async fn revoke(client: &Client, args: &RevokeArgs, out: Output<'_>) -> Result<()> {
    let key = parse_did(&args.key)?;
    let reduce = &args.options.reduce;
    let mut change = AccessChange::open(client, &reduce.common, ("Revoked", "revoking"), key)?;
    let space = change.space();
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
    let reduced = space
        .members()
        .revoke_key(&key, args.options.options())
        .await;
    let reduced = change.check(reduced, out)?;
    let warning = if is_own_key {
        Some("That was this device's key; the device now uses a new one".to_owned())
    } else if reduced.is_repeat {
        Some("The key was already revoked".to_owned())
    } else {
        space.inspect(|replica| warnings::for_revocation(replica, &key, &account))?
    };
    change.warn(warning);
    if !is_own_key {
        let risk = "The lost device can admit a new member";
        change.warn(warnings::for_open_invites(&change.state()?, risk));
    }
    reduce.report(&change, &reduced, out)
}
