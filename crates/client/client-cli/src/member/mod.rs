//! The `holdfast member` command-line client: the subcommands and their dispatch.

mod access;
mod args;
pub(crate) mod files;
pub(crate) mod hints;
pub(crate) mod hosts;
mod join;
mod lost_edits;
mod mirrors;
mod output;
mod program;
mod records;
mod restore;
mod spaces;
mod sync;
mod unlock;
mod verify;
mod work;

pub use access::invites::parse_lifetime;
pub use hints::{add_hint, take_messages};
pub use hosts::HostChange;
pub use mirrors::MirrorCommand;
pub use output::format_error;
pub use program::{set_default_space, set_program, set_working_state};
pub use unlock::FolderArgs;
pub use verify::{VerifyArgs, verify};

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use futures::future::BoxFuture;

use access::{collections, invites, keys, membership, reduction, relays_and_keepers, roles, show};
use args::{CommonArgs, SpaceSelector};
use minca_client::Client;
use terminal::progress::Suspending;

/// A command-line client: create spaces, write records and sync them with a host.
#[derive(Clone, Debug, Args)]
pub struct MemberArgs {
    #[command(flatten)]
    folder: unlock::FolderArgs,
    #[command(subcommand)]
    command: Command,
}

impl MemberArgs {
    /// Takes the flags that were not given from `defaults`.
    #[must_use]
    pub fn or(self, defaults: FolderArgs) -> MemberArgs {
        let folder = self.folder.or(defaults);
        MemberArgs { folder, ..self }
    }

    /// Whether `--folder` was given.
    pub fn has_folder(&self) -> bool {
        self.folder.has_folder()
    }

    /// Returns the flags that locate and unlock the account.
    pub fn folder(&self) -> &FolderArgs {
        &self.folder
    }

    /// Returns the host that the command adds to the account or removes from it, if any.
    pub fn host_change(&self) -> Option<HostChange> {
        match &self.command {
            Command::Host(command) => command.change(),
            _ => None,
        }
    }

    /// Returns the subcommand if the command is `mirror`.
    pub fn mirror_command(&self) -> Option<&MirrorCommand> {
        match &self.command {
            Command::Mirror(command) => Some(command),
            _ => None,
        }
    }

    /// Returns the arguments if the command is `verify`.
    pub fn verify_args(&self) -> Option<&VerifyArgs> {
        match &self.command {
            Command::Verify(args) => Some(args),
            _ => None,
        }
    }

    /// Whether the command takes access away in the default space `id`, and first reads its
    /// mirrors. [`run_on_device`] runs such a command on another device.
    pub fn reads_mirrors_to_reduce(&self, id: &str) -> bool {
        let selector = self.command.space_read_to_reduce();
        selector.is_some_and(|selector| selector.selects(id))
    }

    /// Whether the command concerns only the default space `id`, and has the same effect on each of
    /// the account's devices. [`run_on_device`] runs such a command on another device.
    pub fn can_run_on_any_device(&self, id: &str) -> bool {
        let selector = self.command.space_of_any_device();
        selector.is_some_and(|selector| selector.selects(id))
    }

    /// Whether the command leaves a space, and must not lose anything.
    pub fn is_unforced_leave(&self) -> bool {
        matches!(&self.command, Command::Leave(args) if !args.force)
    }

    /// Whether the command adds an account to the data folder, so that `--account` is a new name.
    pub fn adds_account(&self) -> bool {
        matches!(self.command, Command::Init(_) | Command::Recover(_))
    }
}

/// Subcommands of `holdfast member`.
#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Create an account and print its recovery code.
    Init(unlock::JsonArgs),
    /// Set, change or remove the account's passphrase.
    Passphrase(unlock::PassphraseArgs),
    /// Print the account's recovery code.
    RecoveryCode(unlock::JsonArgs),
    /// Keep copies of the spaces in other directories.
    #[command(subcommand)]
    Mirror(mirrors::MirrorCommand),
    /// Create a space.
    Found(spaces::FoundArgs),
    /// List this member's spaces.
    Spaces(spaces::SpacesArgs),
    /// Print a space's constitution, without its key, for `holdfast carry add`.
    Space(SpaceSelector),
    /// Create a record.
    Write(records::WriteArgs),
    /// Replace a record's content.
    Edit(records::EditArgs),
    /// Delete a record.
    Delete(records::DeleteArgs),
    /// List the records of a space.
    List(records::ListArgs),
    /// Show, restore, dismiss or import lost edits: content that only this device has, and that
    /// readers do not see.
    #[command(subcommand)]
    Lost(lost_edits::LostCommand),
    /// Upload and download files attached to records.
    #[command(subcommand)]
    File(files::FileCommand),
    /// Define or redefine a collection. `delete collection:<name>` removes a definition.
    Define(collections::DefineCollectionArgs),
    /// Sync all spaces with their hosts, or one with --space.
    Sync(sync::SyncArgs),
    /// Check that each host and mirror still has all spaces, or one with --space.
    Verify(VerifyArgs),
    /// Manage this account's hosts and subscriptions.
    #[command(subcommand)]
    Host(hosts::HostCommand),
    /// Write a space card that lets another device join.
    Card(spaces::CardArgs),
    /// Join a space with an invite, a short link or a card.
    Join(join::JoinArgs),
    /// Restore an account and its spaces from its recovery code, and a host or a directory.
    Recover(join::RecoverArgs),
    /// Show a space's members, roles, invites and keys.
    Access(CommonArgs),
    /// Define and assign roles.
    #[command(subcommand)]
    Role(roles::RoleCommand),
    /// Create and close invites.
    #[command(subcommand)]
    Invite(invites::InviteCommand),
    /// Remove an account from a space, and rotate a private space's key.
    Remove(membership::RemoveArgs),
    /// Leave a space, and delete it from this account's devices.
    Leave(membership::LeaveArgs),
    /// Step down as a founder of a space.
    StepDown(reduction::ReduceArgs),
    /// Rotate or share a space's key, or revoke a device key.
    #[command(subcommand)]
    Key(keys::KeyCommand),
    /// Set a space's relays.
    Relays(relays_and_keepers::RelaysArgs),
    /// Set a space's keepers, the nodes that store a full copy.
    Keepers(relays_and_keepers::KeepersArgs),
    /// Declare a space's successor.
    Succeed(membership::SucceedArgs),
    /// Set the name that a space's other members see for this account.
    Profile(membership::ProfileArgs),
}

impl Command {
    /// Returns the options of a command that takes access away, other than `leave`.
    fn reduce_args(&self) -> Option<&reduction::ReduceArgs> {
        match self {
            Command::Remove(args) => Some(&args.options.reduce),
            Command::StepDown(args) => Some(args),
            Command::Invite(invites::InviteCommand::Close(args)) => Some(&args.options),
            Command::Key(keys::KeyCommand::Revoke(args)) => Some(&args.options.reduce),
            Command::Role(roles::RoleCommand::Leave(args)) => Some(&args.options),
            Command::Role(roles::RoleCommand::Unassign(args)) => Some(&args.options.reduce),
            _ => None,
        }
    }

    /// Returns the command's space, if it takes access away there and first reads the mirrors.
    fn space_read_to_reduce(&self) -> Option<&SpaceSelector> {
        if let Command::Leave(args) = self {
            return Some(&args.common.selector);
        }
        let reduce = self.reduce_args()?;
        (!reduce.no_sync).then_some(&reduce.common.selector)
    }

    /// Returns the command's space, if any device can run it. Writes of records and files are not
    /// among these, because only their own device keeps them as lost edits. Nor is a command that
    /// waits for input or uploads a link, because it would keep the device from its other work.
    fn space_of_any_device(&self) -> Option<&SpaceSelector> {
        let common = match self {
            Command::Access(common)
            | Command::Key(keys::KeyCommand::Change(common) | keys::KeyCommand::Share(common)) => {
                common
            }
            Command::Invite(
                invites::InviteCommand::Open { args, .. } | invites::InviteCommand::View(args),
            ) if !args.link => &args.common,
            Command::Role(roles::RoleCommand::Define(args)) => &args.common,
            Command::Role(roles::RoleCommand::Assign(args)) => &args.common,
            Command::List(args) => return Some(&args.selector),
            Command::Define(args) if args.definition != "-" => &args.common,
            Command::Relays(args) => &args.common,
            Command::Keepers(args) => &args.common,
            Command::Succeed(args) => &args.common,
            Command::Profile(args) => &args.common,
            _ => &self.reduce_args()?.common,
        };
        Some(&common.selector)
    }
}

/// Runs a command and writes its output to `out`.
pub fn run(args: MemberArgs, out: &mut (dyn std::io::Write + Send)) -> BoxFuture<'_, Result<()>> {
    // Boxed, so that the commands are compiled here and not in each binary.
    Box::pin(async move {
        let is_watch = matches!(&args.command, Command::Sync(args) if args.watch);
        let _progress = (!is_watch).then(work::show_work);
        let result = dispatch(&args, &mut Suspending(out)).await;
        result.map_err(hints::add_hint)
    })
}

/// Like [`run`], with `client` as the device. The command must
/// [take access away](MemberArgs::reads_mirrors_to_reduce), or be one that
/// [any device can run](MemberArgs::can_run_on_any_device).
pub fn run_on_device<'a>(
    client: &'a Client,
    args: &'a MemberArgs,
    out: &'a mut (dyn std::io::Write + Send),
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let _progress = work::show_work();
        let result = dispatch_in_space(client, args, &mut Suspending(out)).await;
        result.map_err(hints::add_hint)
    })
}

async fn dispatch_in_space(
    client: &Client,
    args: &MemberArgs,
    out: output::Output<'_>,
) -> Result<()> {
    let location = &args.folder;
    let command = &args.command;
    if command.space_read_to_reduce().is_some() {
        mirrors::wait_for_mirrors(client)?;
    }
    match command {
        Command::Role(args) => roles::run(client, args, out).await,
        Command::Invite(args) => invites::run(client, args, out).await,
        Command::Key(args) => keys::run(client, args, out).await,
        Command::Remove(args) => membership::remove(client, args, out).await,
        Command::Leave(args) => membership::leave(client, args, out).await,
        Command::StepDown(args) => membership::step_down(client, args, out).await,
        Command::Access(args) => show::show(client.folder(), location, args, out),
        Command::List(args) => records::list(client.folder(), args, out),
        Command::Define(args) => collections::define(client, args, out),
        Command::Relays(args) => relays_and_keepers::relays(client, args, out),
        Command::Keepers(args) => relays_and_keepers::keepers(client, args, out),
        Command::Succeed(args) => membership::succeed(client, args, out),
        Command::Profile(args) => membership::profile(client, args, out),
        _ => bail!("this command cannot run on another device"),
    }
}

async fn dispatch(args: &MemberArgs, out: output::Output<'_>) -> Result<()> {
    let location = &args.folder;
    let folder = || location.open();
    let client = || folder().map(Client::new);
    match &args.command {
        Command::Init(args) => unlock::init(location, args, out),
        Command::Passphrase(args) => unlock::set_passphrase(&folder()?, args, out),
        Command::RecoveryCode(args) => unlock::recovery_code(&folder()?, args, out),
        Command::Mirror(args) => mirrors::run(location, args, out).await,
        Command::Join(args) => join::join(location, args, out).await,
        Command::Recover(args) => join::recover(location, args, out).await,
        Command::Found(args) => spaces::found(client()?, args, out),
        Command::Spaces(args) => spaces::list(client()?.folder(), args, out),
        Command::Space(args) => spaces::show(&folder()?, args, out),
        Command::Card(args) => spaces::card(&folder()?, args, out),
        Command::Write(args) => records::write(&client()?, args, out),
        Command::Edit(args) => records::edit(&client()?, args, out),
        Command::Delete(args) => records::delete(&client()?, args, out),
        Command::List(args) => records::list(&folder()?, args, out),
        Command::Lost(args) => lost_edits::run(&client()?, args, out),
        Command::File(args) => files::run(&client()?, args, out).await,
        Command::Sync(args) => sync::sync(client()?, args, out).await,
        Command::Verify(args) => verify(&client()?, args, out).await,
        Command::Host(args) => hosts::run(client()?, args, out).await,
        Command::Access(args) => show::show(&folder()?, location, args, out),
        Command::Define(_)
        | Command::Relays(_)
        | Command::Keepers(_)
        | Command::Succeed(_)
        | Command::Profile(_)
        | Command::Role(_)
        | Command::Invite(_)
        | Command::Key(_)
        | Command::Remove(_)
        | Command::Leave(_)
        | Command::StepDown(_) => dispatch_in_space(&client()?, args, out).await,
    }
}
