//! Membership commands: `remove`, `leave`, `step-down`, `succeed` and `profile`.

use anyhow::{Result, ensure};
use clap::Args;
use minca_record::json::Object;
use terminal::progress;

use super::change::AccessChange;
use super::reduction::{CutoffArgs, ReduceArgs, print_overridden};
use super::warnings;
use crate::member::args::{CommonArgs, parse_account, parse_space_id};
use crate::member::hints::print_notices;
use crate::member::output::{Output, display_name, print_json, print_line};
use minca_client::{Client, access};

/// `holdfast member remove`
#[derive(Clone, Debug, Args)]
pub(crate) struct RemoveArgs {
    /// The account's DID.
    account: String,
    #[command(flatten)]
    pub(crate) options: CutoffArgs,
}

/// `holdfast member leave`
#[derive(Clone, Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if a host or mirror cannot be read, this device cannot send its writes, or the
    /// space may lose its last host, founder or member.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// `holdfast member succeed`
#[derive(Clone, Debug, Args)]
pub(crate) struct SucceedArgs {
    /// The id of the successor space, created with `found --succeeds`.
    successor: String,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// `holdfast member profile`
#[derive(Clone, Debug, Args)]
pub(crate) struct ProfileArgs {
    /// The display name. `access` shows each member's.
    name: String,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

pub(crate) async fn remove(client: &Client, args: &RemoveArgs, out: Output<'_>) -> Result<()> {
    let folder = client.folder();
    let account = parse_account(folder, &args.account)?;
    ensure!(
        account != folder.account().did(),
        "cannot remove your own account: use `holdfast member leave`"
    );
    let reduce = &args.options.reduce;
    let mut change = AccessChange::open(client, &reduce.common, ("Removed", "removing"), account)?;
    let members = change.space().members();
    let removed = change.check(members.remove(&account, args.options.options()).await, out)?;
    let risk = "The account can join again";
    change.warn(warnings::for_invites(&change.state()?, &removed, risk));
    reduce.report(&change, &removed, out)
}

pub(crate) async fn leave(client: &Client, args: &LeaveArgs, out: Output<'_>) -> Result<()> {
    let entry = args.common.selector.find(client.folder())?;
    let space = entry.space.id();
    let left = client.space(space)?.leave(args.force).await;
    print_notices(client, args.common.json, out)?;
    let left = left?;
    if args.common.json {
        print_json(out, &Object::from([("space", space.to_string())]))?;
    } else {
        let name = display_name(&entry);
        writeln!(out, "Left {name:?} and deleted its records and keys here.")?;
    }
    let mut stderr = progress::stderr();
    let out: Output<'_> = if args.common.json { &mut stderr } else { out };
    print_overridden(&left.overridden, out)?;
    for (url, cause) in &left.unconfirmed_by {
        let warning = format!(
            "Warning: the departure has not reached {url} ({cause}). Ask another member to remove this account."
        );
        print_line(out, &warning)?;
    }
    Ok(())
}

pub(crate) async fn step_down(client: &Client, args: &ReduceArgs, out: Output<'_>) -> Result<()> {
    let verb = ("Stepped down", "stepping down");
    let mut change = AccessChange::open(client, &args.common, verb, "as a founder")?;
    let members = change.space().members();
    let reduced = change.check(members.step_down(args.options()).await, out)?;
    change.warn(warnings::for_step_down(&change.state()?));
    args.report(&change, &reduced, out)
}

pub(crate) fn succeed(client: &Client, args: &SucceedArgs, out: Output<'_>) -> Result<()> {
    let successor = parse_space_id(&args.successor)?;
    let object = format!("{successor} as successor");
    let change = AccessChange::open(client, &args.common, ("Named", "naming"), object)?;
    let space = change.space().id();
    ensure!(successor != space, "a space cannot be its own successor");
    let known = client.folder().spaces()?;
    if let Some(known) = known.iter().find(|entry| entry.space.id() == successor) {
        ensure!(
            known.space.constitution().succeeds() == Some(space),
            "that space does not name this one as its predecessor: create a successor with \
             `holdfast member found <name> --succeeds {space}`"
        );
    }
    change.write(access::succeed(successor), out)
}

pub(crate) fn profile(client: &Client, args: &ProfileArgs, out: Output<'_>) -> Result<()> {
    let name = args.name.trim();
    ensure!(!name.is_empty(), "the name cannot be empty");
    let object = format!("this account's name to {name}");
    let change = AccessChange::open(client, &args.common, ("Set", "setting"), object)?;
    let written = change.check(change.space().members().set_profile(name), out)?;
    change.save(&[written], out)
}
