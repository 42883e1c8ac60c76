//! `holdfast member role`: defines, assigns and unassigns roles.

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use minca_record::command::is_command;
use minca_record::constitution::is_role_name;
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};
use minca_record::policy::Policy;

use super::editor::{Action, SpaceEditor};
use super::reduction::{CutoffArgs, ReduceArgs};
use super::warnings;
use crate::member::args::{CommonArgs, parse_account};
use crate::member::output::Output;
use minca_client::{Client, Grant, MemberFolder, Role, SystemRandomness, access};

/// `holdfast member role`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Define a role, replacing any earlier definition.
    Define(DefineArgs),
    /// Assign a role to an account.
    Assign(AssignArgs),
    /// Remove a role from an account.
    Unassign(UnassignArgs),
    /// Give up one of this account's roles.
    Leave(LeaveRoleArgs),
}

/// `holdfast member role define`
#[derive(Clone, Debug, Args)]
pub(crate) struct DefineArgs {
    /// The role's name.
    name: String,
    /// The role's display name.
    #[arg(long)]
    title: Option<String>,
    /// A command to permit, such as `/record`, optionally with a policy on its arguments, such as
    /// `/role/assign=[["==",".role","editor"]]`. Omit to remove all grants.
    #[arg(long)]
    grant: Vec<String>,
    /// Another role whose permissions this role includes.
    #[arg(long)]
    nest: Vec<String>,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member role assign`
#[derive(Clone, Debug, Args)]
pub(crate) struct AssignArgs {
    /// The account's DID, or `me`.
    account: String,
    /// The role.
    role: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member role unassign`
#[derive(Clone, Debug, Args)]
pub(crate) struct UnassignArgs {
    /// The account's DID.
    account: String,
    /// The role.
    role: String,
    #[command(flatten)]
    pub(crate) options: CutoffArgs,
}

/// `holdfast member role leave`
#[derive(Clone, Debug, Args)]
pub(crate) struct LeaveRoleArgs {
    /// The role.
    role: String,
    #[command(flatten)]
    pub(crate) options: ReduceArgs,
}

pub(crate) async fn run(client: &Client, command: &RoleCommand, out: Output<'_>) -> Result<()> {
    let folder = client.folder();
    match command {
        RoleCommand::Define(args) => define(folder, args, out),
        RoleCommand::Assign(args) => assign(folder, args, out),
        RoleCommand::Unassign(args) => unassign(client, args, out).await,
        RoleCommand::Leave(args) => leave(client, args, out).await,
    }
}

fn define(folder: &MemberFolder, args: &DefineArgs, out: Output<'_>) -> Result<()> {
    for name in args.nest.iter().chain([&args.name]) {
        ensure!(
            is_role_name(name),
            "invalid role name {name:?}: use at most 40 characters of a-z, 0-9, `.`, `_` and `-`"
        );
    }
    ensure!(
        !args.nest.contains(&args.name),
        "the role {} cannot be nested in itself",
        args.name
    );
    let mut editor = SpaceEditor::open(folder, &args.common)?;
    let grants = args.grant.iter().map(|input| parse_grant(input));
    let role = Role {
        name: args.name.clone(),
        title: args.title.clone(),
        grants: grants.collect::<Result<_>>()?,
        nests: args.nest.clone(),
    };
    let state = editor.state();
    editor.warn(warnings::for_role_definition(&state, &role));
    let space = editor.entry.space.id();
    let issuer = folder.account().did();
    let write = access::define_role(space, &issuer, &role, &mut SystemRandomness)?;
    let action = Action::new("Defined", "defining", format!("the role {}", args.name));
    editor.apply(&action, write, out)
}

/// Parses `/command` or `/command=policy`.
fn parse_grant(input: &str) -> Result<Grant> {
    let (command, policy) = match input.split_once('=') {
        None => (input, Vec::new()),
        Some((command, policy)) => {
            let policy = from_slice(policy.as_bytes(), MAX_MESSAGE_DEPTH);
            let policy = policy.with_context(|| format!("invalid policy in {input:?}"))?;
            Policy::from_json(&policy).with_context(|| format!("invalid policy in {input:?}"))?;
            (command, policy.as_array().unwrap_or_default().to_vec())
        }
    };
    ensure!(
        is_command(&command.into()),
        "expected a command such as /record/write in {input:?}"
    );
    let command = command.to_owned();
    Ok(Grant { command, policy })
}

fn assign(folder: &MemberFolder, args: &AssignArgs, out: Output<'_>) -> Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.common)?;
    let account = parse_account(folder, &args.account)?;
    let state = editor.state();
    editor.warn(warnings::for_assignment(&state, &account, &args.role));
    let write = access::assign(&account.to_string(), &args.role);
    let action = Action::new(
        "Assigned",
        "assigning",
        format!("{} to {account}", args.role),
    );
    editor.apply(&action, write, out)
}

async fn unassign(client: &Client, args: &UnassignArgs, out: Output<'_>) -> Result<()> {
    let account = parse_account(client.folder(), &args.account)?;
    let reduce = &args.options.reduce;
    let space = reduce.space(client)?;
    let action = Action::new(
        "Unassigned",
        "unassigning",
        format!("{} from {account}", args.role),
    );
    let members = space.members();
    let reduced = members
        .unassign(&account, &args.role, args.options.options())
        .await;
    let reduced = reduce.check(client, &action, reduced, out)?;
    reduce.report(&space, &action, &reduced, Vec::new(), out)
}

async fn leave(client: &Client, args: &LeaveRoleArgs, out: Output<'_>) -> Result<()> {
    let reduce = &args.options;
    let space = reduce.space(client)?;
    let action = Action::new("Left", "leaving", format!("the role {}", args.role));
    let account = client.account().did();
    let reduced = space
        .members()
        .unassign(&account, &args.role, reduce.options())
        .await;
    let reduced = reduce.check(client, &action, reduced, out)?;
    reduce.report(&space, &action, &reduced, Vec::new(), out)
}
