//! The `holdfast member` command-line client: argument definitions, dispatch and shared output
//! helpers.

mod access;
mod access_change;
mod account;
mod caveats;
mod definitions;
mod file_progress;
mod file_transfer;
mod files;
mod hosts;
mod invites;
mod keys;
mod maintenance;
mod membership;
mod network;
mod records;
mod roles;
mod spaces;
mod sync;
mod sync_space;

use std::io::Write;
use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, Subcommand};
use minca_record::json::Object;

use crate::folder::entry::{Purpose, SpaceEntry};
use crate::folder::{FolderError, MemberFolder};
use crate::replica::{Record, Replica};
use access_change::parse_space_id;

pub use access::AccessArgs;
pub use account::{InitArgs, JoinArgs};
pub use definitions::DefineCollectionArgs;
pub use files::{FileCommand, GetArgs, PutArgs};
pub use hosts::{HostCommand, LeaveArgs, StatusArgs, UseArgs};
pub use invites::{CloseArgs, InviteCommand, OpenArgs, ViewArgs};
pub use keys::{KeyCommand, RevokeArgs};
pub use membership::{ChangeArgs, RemoveArgs, SucceedArgs};
pub use network::{KeepersArgs, RelaysArgs};
pub use records::{DeleteArgs, EditArgs, ListArgs, WriteArgs};
pub use roles::{AssignArgs, DefineArgs, LeaveRoleArgs, RoleCommand, UnassignArgs};
pub use spaces::{CardArgs, FoundArgs, SpaceArgs, SpacesArgs};
pub use sync::{SyncArgs, parse_node_url};

/// A command-line client: create spaces, write records and sync them with a host.
#[derive(Clone, Debug, Args)]
pub struct MemberArgs {
    /// Folder with the member's keys and data. Keep it private.
    #[arg(
        long,
        global = true,
        default_value = "holdfast-member",
        env = "HOLDFAST_MEMBER"
    )]
    pub folder: PathBuf,
    /// The subcommand.
    #[command(subcommand)]
    pub command: MemberCommand,
}

/// Subcommands of `holdfast member`.
#[derive(Clone, Debug, Subcommand)]
pub enum MemberCommand {
    /// Create an account and a device.
    Init(InitArgs),
    /// Create a space.
    Found(FoundArgs),
    /// List this member's spaces.
    Spaces(SpacesArgs),
    /// Print a space's constitution, without its key, for `holdfast carry add`.
    Space(SpaceArgs),
    /// Create a record.
    Write(WriteArgs),
    /// Replace a record's content.
    Edit(EditArgs),
    /// Delete a record.
    Delete(DeleteArgs),
    /// List the records of a space.
    List(ListArgs),
    /// Upload and download files attached to records.
    #[command(subcommand)]
    File(FileCommand),
    /// Define or redefine a collection. `delete collection:<name>` removes a definition.
    Define(DefineCollectionArgs),
    /// Sync a space with its hosts.
    Sync(SyncArgs),
    /// Manage this account's hosts and subscriptions.
    #[command(subcommand)]
    Host(HostCommand),
    /// Write a space card that lets another device join.
    Card(CardArgs),
    /// Join a space with a card or an invite.
    Join(JoinArgs),
    /// Show a space's members, roles, invites and keys.
    Access(AccessArgs),
    /// Define and assign roles.
    #[command(subcommand)]
    Role(RoleCommand),
    /// Create and close invites.
    #[command(subcommand)]
    Invite(InviteCommand),
    /// Remove an account from a space.
    Remove(RemoveArgs),
    /// Leave a space.
    Leave(ChangeArgs),
    /// Step down as a founder of a space.
    StepDown(ChangeArgs),
    /// Rotate or share a space's key, or revoke a device key.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Set a space's relays.
    Relays(RelaysArgs),
    /// Set a space's keepers, the nodes that store a full copy.
    Keepers(KeepersArgs),
    /// Declare a space's successor.
    Succeed(SucceedArgs),
    /// Publish proofs for keys that forked their lines, which withdraws the forked versions.
    ProveForks(ChangeArgs),
}

/// Runs a command and writes its output to `out`.
///
/// # Errors
/// Returns a user-facing error if the command fails.
pub async fn run(args: MemberArgs, out: &mut (dyn Write + Send)) -> anyhow::Result<()> {
    let folder = args.folder.as_path();
    match args.command {
        MemberCommand::Init(init) => account::init(folder, &init, out),
        MemberCommand::Join(join) => account::join(folder, &join, out),
        MemberCommand::Found(found) => spaces::found(&open_folder(folder)?, &found, out),
        MemberCommand::Spaces(list) => spaces::list(&open_folder(folder)?, &list, out),
        MemberCommand::Space(space) => spaces::show(&open_folder(folder)?, &space, out),
        MemberCommand::Card(card) => spaces::card(&open_folder(folder)?, &card, out),
        MemberCommand::Write(write) => records::write(&open_folder(folder)?, write, out),
        MemberCommand::Edit(edit) => records::edit(&open_folder(folder)?, edit, out),
        MemberCommand::Delete(delete) => records::delete(&open_folder(folder)?, &delete, out),
        MemberCommand::List(list) => records::list(&open_folder(folder)?, &list, out),
        MemberCommand::Define(define) => definitions::define(&open_folder(folder)?, &define, out),
        MemberCommand::File(file) => files::run(&open_folder(folder)?, &file, out).await,
        // Boxed so that these large futures do not inflate every other command's.
        MemberCommand::Sync(sync) => {
            Box::pin(sync::sync(&mut open_folder(folder)?, &sync, out)).await
        }
        MemberCommand::Host(host) => {
            Box::pin(hosts::run(&mut open_folder(folder)?, &host, out)).await
        }
        MemberCommand::Access(access) => access::show(&open_folder(folder)?, &access, out),
        MemberCommand::Role(role) => roles::run(&open_folder(folder)?, &role, out),
        MemberCommand::Invite(invite) => invites::run(&open_folder(folder)?, &invite, out),
        MemberCommand::Remove(remove) => membership::remove(&open_folder(folder)?, &remove, out),
        MemberCommand::Leave(leave) => membership::leave(&open_folder(folder)?, &leave, out),
        MemberCommand::StepDown(args) => membership::step_down(&open_folder(folder)?, &args, out),
        MemberCommand::Key(key) => keys::run(&mut open_folder(folder)?, &key, out),
        MemberCommand::Relays(relays) => network::relays(&open_folder(folder)?, &relays, out),
        MemberCommand::Keepers(keepers) => network::keepers(&open_folder(folder)?, &keepers, out),
        MemberCommand::Succeed(succeed) => {
            membership::succeed(&open_folder(folder)?, &succeed, out)
        }
        MemberCommand::ProveForks(args) => {
            membership::prove_forks(&open_folder(folder)?, &args, out)
        }
    }
}

fn open_folder(folder: &std::path::Path) -> anyhow::Result<MemberFolder> {
    match MemberFolder::open(folder) {
        Err(error @ FolderError::NoAccount(_)) => {
            bail!(
                "{error}: create one with `holdfast member init`, or join a space with `holdfast member join`"
            )
        }
        other => Ok(other?),
    }
}

/// Selects the space that a command applies to.
#[derive(Clone, Debug, Default, Args)]
pub struct SpaceSelector {
    /// The space's id, or a unique prefix of it. Optional if the member has only one space.
    #[arg(long)]
    pub space: Option<String>,
}

impl SpaceSelector {
    fn find(&self, folder: &MemberFolder) -> anyhow::Result<SpaceEntry> {
        let mut spaces = folder.spaces()?;
        match &self.space {
            Some(prefix) => {
                spaces.retain(|entry| entry.space.id().to_string().starts_with(prefix.as_str()));
            }
            // Account spaces must be selected explicitly.
            None => spaces.retain(|entry| entry.purpose == Purpose::Records),
        }
        match (spaces.pop(), spaces.is_empty()) {
            (Some(entry), true) => Ok(entry),
            (None, _) if self.space.is_some() => bail!(
                "no space matches that id or prefix: run `holdfast member spaces` to list them"
            ),
            (None, _) => bail!(
                "this member has no spaces yet: run `holdfast member found <name>` or `holdfast \
                 member join <card>`"
            ),
            _ => bail!(
                "this member has several spaces: select one with --space (`holdfast member spaces` lists them)"
            ),
        }
    }
}

/// Returns all records outside the `sys.*` collections.
fn app_records(replica: &Replica) -> Vec<Record> {
    let mut records = replica.records(None);
    records.retain(|record| !record.collection.starts_with("sys."));
    records
}

/// Prints `object` as one line of JSON.
fn print_json(out: &mut (dyn Write + Send), object: &Object) -> anyhow::Result<()> {
    out.write_all(&object.canonical())?;
    writeln!(out)?;
    Ok(())
}

fn visibility_label(entry: &SpaceEntry) -> &'static str {
    match entry.space.is_private() {
        true => "private",
        false => "public",
    }
}

/// Returns the space's name with control characters escaped, since the name is untrusted.
fn display_name(entry: &SpaceEntry) -> String {
    escape_control(
        entry
            .space
            .constitution()
            .name()
            .as_str()
            .unwrap_or("(unreadable)"),
    )
}

/// Formats an error with its chain of causes. A cause is skipped if the text already ends with it.
pub fn format_error(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        let message = cause.to_string();
        if text.is_empty() {
            text = message;
        } else if !text.ends_with(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}

/// Escapes control characters in untrusted text.
fn escape_control(text: &str) -> String {
    text.chars()
        .flat_map(|character| {
            let is_control = character.is_control();
            let escaped = is_control
                .then(|| character.escape_default())
                .into_iter()
                .flatten();
            escaped.chain((!is_control).then_some(character))
        })
        .collect()
}
