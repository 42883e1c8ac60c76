//! Membership commands: `remove`, `leave`, `step-down`, `succeed` and `profile`.

use anyhow::{Result, ensure};
use clap::Args;
use clock::UnixTime;
use minca_access::history::State;
use minca_record::json::Object;

use super::editor::{Action, SpaceEditor};
use super::reduction::{CutoffArgs, ReduceArgs, print_overridden};
use super::warnings;
use crate::member::args::{CommonArgs, parse_account, parse_space_id};
use crate::member::hints::print_notices;
use crate::member::output::{Output, display_name, escape_control, print_json};
use minca_client::{Client, MemberFolder, SpaceHandle, access};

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
    /// Leave even if a host or mirror cannot be read, this device cannot send its writes, or the space may lose its
    /// last host, founder or member.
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
    common: CommonArgs,
}

/// `holdfast member profile`
#[derive(Clone, Debug, Args)]
pub(crate) struct ProfileArgs {
    /// The display name. `access` shows each member's.
    name: String,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn remove(client: &Client, args: &RemoveArgs, out: Output<'_>) -> Result<()> {
    let folder = client.folder();
    let account = parse_account(folder, &args.account)?;
    ensure!(
        account != folder.account().did(),
        "cannot remove your own account: use `holdfast member leave`"
    );
    let reduce = &args.options.reduce;
    let space = reduce.space(client)?;
    let action = Action::new("Removed", "removing", account);
    let removed = space
        .members()
        .remove(&account, args.options.options())
        .await;
    let removed = reduce.check(client, &action, removed, out)?;
    let warnings = warnings::for_removal(&current_state(&space)?, &removed.written);
    reduce.report(&space, &action, &removed, warnings, out)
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
    let mut stderr = std::io::stderr();
    let out: Output<'_> = if args.common.json { &mut stderr } else { out };
    print_overridden(&left.overridden, out)?;
    for (url, cause) in &left.unconfirmed_by {
        let warning = format!(
            "Warning: the departure has not reached {url} ({cause}). Ask another member to remove this account."
        );
        writeln!(out, "{}", escape_control(&warning))?;
    }
    Ok(())
}

pub(crate) async fn step_down(client: &Client, args: &ReduceArgs, out: Output<'_>) -> Result<()> {
    let space = args.space(client)?;
    let action = Action::new("Stepped down", "stepping down", "as a founder");
    let reduced = space.members().step_down(args.options()).await;
    let reduced = args.check(client, &action, reduced, out)?;
    let warnings = warnings::for_step_down(&current_state(&space)?);
    args.report(&space, &action, &reduced, warnings, out)
}

fn current_state(space: &SpaceHandle) -> Result<State> {
    Ok(space.inspect(|replica| replica.gatekeeper().history().current())?)
}

pub(crate) fn succeed(folder: &MemberFolder, args: &SucceedArgs, out: Output<'_>) -> Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.common)?;
    let successor = parse_space_id(&args.successor)?;
    let space = editor.entry.space.id();
    ensure!(successor != space, "a space cannot be its own successor");
    let known = folder.spaces()?;
    if let Some(known) = known.iter().find(|entry| entry.space.id() == successor) {
        ensure!(
            known.space.constitution().succeeds() == Some(space),
            "that space does not name this one as its predecessor: create a successor with \
             `holdfast member found <name> --succeeds {space}`"
        );
    }
    let action = Action::new("Named", "naming", format!("{successor} as successor"));
    editor.apply(&action, access::succeed(successor), out)
}

pub(crate) fn profile(folder: &MemberFolder, args: &ProfileArgs, out: Output<'_>) -> Result<()> {
    let name = args.name.trim();
    ensure!(!name.is_empty(), "the name cannot be empty");
    let mut editor = SpaceEditor::open(folder, &args.common)?;
    let result = editor.replica.set_profile(name, UnixTime::now());
    let action = Action::new("Set", "setting", format!("this account's name to {name}"));
    editor.report(&action, result.map(|version| vec![version]), out)
}
