//! `holdfast member role`: defines, assigns and unassigns roles.

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use minca_record::command::is_command;
use minca_record::constitution::is_role_name;
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};
use minca_record::policy::Policy;

use super::change::AccessChange;
use super::reduction::{CutoffArgs, ReduceArgs};
use super::warnings;
use crate::member::args::{CommonArgs, parse_account};
use crate::member::output::Output;
use minca_client::{Client, Grant, Role, access};

/// `holdfast member role`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Define a role, replacing any earlier definition.
    ///
    /// Fewer grants do not bind those who already have the role. Only `role unassign` or `remove`
    /// takes a permission away.
    Define(DefineArgs),
    /// Assign a role to an account.
    Assign(AssignArgs),
    /// Remove a role from an account.
    ///
    /// An account that could once write can still erase records and files, unless their collection
    /// is defined with `"history": "all"`, or they are hub's. `remove` stops that, but only in a
    /// private space.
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
    /// `/role/assign=[["==",".role","editor"]]`. Omit for a read-only role.
    #[arg(long)]
    grant: Vec<String>,
    /// Another role whose permissions this role includes.
    #[arg(long)]
    nest: Vec<String>,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// `holdfast member role assign`
#[derive(Clone, Debug, Args)]
pub(crate) struct AssignArgs {
    /// The account's DID, or `me`.
    account: String,
    /// The role.
    role: String,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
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
    match command {
        RoleCommand::Define(args) => define(client, args, out),
        RoleCommand::Assign(args) => assign(client, args, out),
        RoleCommand::Unassign(args) => unassign(client, args, out).await,
        RoleCommand::Leave(args) => leave(client, args, out).await,
    }
}

fn define(client: &Client, args: &DefineArgs, out: Output<'_>) -> Result<()> {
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
    let grants = args.grant.iter().map(|input| parse_grant(input));
    let role = Role {
        name: args.name.clone(),
        title: args.title.clone(),
        grants: grants.collect::<Result<_>>()?,
        nests: args.nest.clone(),
    };
    let object = format!("the role {}", role.name);
    let mut change = AccessChange::open(client, &args.common, ("Defined", "defining"), object)?;
    change.warn(warnings::for_role_definition(&change.state()?, &role));
    let written = change.check(change.space().members().define_role(&role), out)?;
    change.save(&[written], out)
}

/// Parses `/command` or `/command=policy`.
fn parse_grant(input: &str) -> Result<Grant> {
    let (command, policy) = input.split_once('=').unwrap_or((input, "[]"));
    let context = || format!("invalid policy in {input:?}");
    let policy = from_slice(policy.as_bytes(), MAX_MESSAGE_DEPTH).with_context(context)?;
    Policy::from_json(&policy).with_context(context)?;
    ensure!(
        is_command(&command.into()),
        "expected a command such as /record/write in {input:?}"
    );
    Ok(Grant {
        command: command.to_owned(),
        policy: policy.as_array().unwrap_or_default().to_vec(),
    })
}

fn assign(client: &Client, args: &AssignArgs, out: Output<'_>) -> Result<()> {
    let account = parse_account(client.folder(), &args.account)?;
    let object = format!("{} to {account}", args.role);
    let mut change = AccessChange::open(client, &args.common, ("Assigned", "assigning"), object)?;
    let state = change.state()?;
    change.warn(warnings::for_assignment(&state, &account, &args.role));
    change.write(access::assign(&account.to_string(), &args.role), out)
}

const FORMER_WRITER: &str = "An account that could once write can still erase records and files whose history is not kept. \
    In a private space, removing the account stops that";

async fn unassign(client: &Client, args: &UnassignArgs, out: Output<'_>) -> Result<()> {
    let account = parse_account(client.folder(), &args.account)?;
    let reduce = &args.options.reduce;
    let object = format!("{} from {account}", args.role);
    let mut change = AccessChange::open(
        client,
        &reduce.common,
        ("Unassigned", "unassigning"),
        object,
    )?;
    let members = change.space().members();
    let reduced = members.unassign(&account, &args.role, args.options.options());
    let reduced = change.check(reduced.await, out)?;
    if account != client.account().did() {
        let risk = "The account can take a role again";
        change.warn(warnings::for_invites(&change.state()?, &reduced, risk));
        change.warn([FORMER_WRITER.to_owned()]);
    }
    reduce.report(&change, &reduced, out)
}

async fn leave(client: &Client, args: &LeaveRoleArgs, out: Output<'_>) -> Result<()> {
    let account = client.account().did();
    let reduce = &args.options;
    let object = format!("the role {}", args.role);
    let change = AccessChange::open(client, &reduce.common, ("Left", "leaving"), object)?;
    let members = change.space().members();
    let reduced = members.unassign(&account, &args.role, reduce.options());
    reduce.report(&change, &change.check(reduced.await, out)?, out)
}
