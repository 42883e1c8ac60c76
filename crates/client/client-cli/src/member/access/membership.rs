//! Membership commands: `remove`, `leave`, `step-down`, `succeed` and `profile`.

use anyhow::{Context, Result, ensure};
use clap::Args;
use clock::UnixTime;
use minca_record::json::Object;

use super::editor::{Action, SpaceEditor};
use super::warnings;
use crate::member::args::{CommonArgs, parse_account, parse_space_id};
use crate::member::hints::print_notices;
use crate::member::output::{Output, display_name, print_json};
use minca_client::advanced::replica::cutoff;
use minca_client::error::WriteError;
use minca_client::{Client, ClientError, MemberFolder, Members, Removal, Removed, Version, access};

/// `holdfast member remove`
#[derive(Clone, Debug, Args)]
pub(crate) struct RemoveArgs {
    /// The account's DID.
    account: String,
    #[command(flatten)]
    options: RemovalArgs,
}

/// The options of a command that takes access from another account.
#[derive(Clone, Debug, Args)]
pub(super) struct RemovalArgs {
    /// Also withdraw everything that the account wrote before seeing this change.
    #[arg(long)]
    without_cutoff: bool,
    /// Do not sync first. The account's writes that this device lacks are withdrawn.
    #[arg(long)]
    no_sync: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl RemovalArgs {
    /// Calls `reduce` on the selected space. Returns the space, opened for the report, and the new versions.
    pub(super) async fn apply(
        &self,
        client: &Client,
        reduce: impl AsyncFnOnce(Members<'_>, Removal) -> Result<Removed, ClientError>,
        out: Output<'_>,
    ) -> Result<(SpaceEditor, Result<Vec<Version>, WriteError>)> {
        let folder = client.folder();
        let space = client.space(self.common.selector.find(folder)?.space.id())?;
        let options = Removal {
            skip_sync: self.no_sync,
            withdraw_all_writes: self.without_cutoff,
        };
        let removed = reduce(space.members(), options).await;
        drop(space);
        print_notices(client, self.common.json, out)?;
        let mut editor = SpaceEditor::open(folder, &self.common)?;
        let result = match removed {
            Ok(removed) => {
                if !removed.was_synced && !self.no_sync {
                    editor.warn([NOT_SYNCED.to_owned()]);
                }
                Ok(removed.written)
            }
            Err(ClientError::Write(error)) => Err(error),
            Err(error) => {
                return Err(error).context("nothing was changed: try again, or pass --no-sync");
            }
        };
        Ok((editor, result))
    }
}

const NOT_SYNCED: &str = "This device could not sync first, so the account's writes that it lacks are \
    withdrawn. A removal also undoes the joins with that account's invite that this device lacks";

/// `holdfast member leave`
#[derive(Clone, Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if no host confirms it, or if the space has no other members.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// The options of a command with which the account gives up a role or its founder status.
#[derive(Clone, Debug, Args)]
pub(crate) struct ResignArgs {
    /// Do not sync first. The writes of the account's other devices that this device lacks are withdrawn.
    #[arg(long)]
    pub(crate) no_sync: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl ResignArgs {
    /// Syncs the space, unless the options forbid that, and opens it.
    pub(super) async fn open(&self, client: &Client, out: Output<'_>) -> Result<SpaceEditor> {
        if !self.no_sync {
            let space = self.common.selector.find(client.folder())?.space.id();
            let synced = client.space(space)?.catch_up().await;
            print_notices(client, self.common.json, out)?;
            synced.context(
                "nothing was changed: try again, or pass --no-sync, which withdraws the account's \
                 writes that this device has not received",
            )?;
        }
        SpaceEditor::open(client.folder(), &self.common)
    }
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
    let remove = async |members: Members<'_>, options| members.remove(&account, options).await;
    let (mut editor, result) = args.options.apply(client, remove, out).await?;
    let written = result.as_deref().unwrap_or_default();
    editor.warn(warnings::for_removal(&editor.state(), written));
    editor.report(&Action::new("Removed", "removing", account), result, out)
}

pub(crate) async fn leave(client: Client, args: &LeaveArgs, out: Output<'_>) -> Result<()> {
    let entry = args.common.selector.find(client.folder())?;
    let space = entry.space.id();
    let account = client.folder().account().did();
    let handle = client.space(space)?;
    let state = handle.inspect(|replica| replica.gatekeeper().history().current())?;
    let left = handle.leave(args.force).await;
    print_notices(&client, args.common.json, out)?;
    left?;
    if args.common.json {
        return print_json(out, &Object::from([("space", space.to_string())]));
    }
    writeln!(
        out,
        "Left {:?} and deleted its records and keys here.",
        display_name(&entry)
    )?;
    if let Some(warning) = warnings::for_departing_founder(&state, &account) {
        writeln!(out, "{warning}.")?;
    }
    Ok(())
}

pub(crate) async fn step_down(client: &Client, args: &ResignArgs, out: Output<'_>) -> Result<()> {
    let folder = client.folder();
    let mut editor = args.open(client, out).await?;
    let account = folder.account().did();
    let state = editor.state();
    editor.warn(warnings::for_departing_founder(&state, &account));
    let cutoff = cutoff::for_account(&editor.replica, &account);
    let write = access::step_down(&account.to_string(), cutoff);
    let action = Action::new("Stepped down", "stepping down", "as a founder");
    editor.apply(&action, write, out)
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
