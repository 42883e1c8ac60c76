//! Membership commands: `remove`, `leave`, `step-down`, `succeed` and `prove-forks`.

use std::io::Write;

use anyhow::ensure;
use clap::Args;
use clock::UnixTime;

use super::SpaceSelector;
use super::access_change::{
    Action, SpaceEditor, parse_account, parse_space_id, print_written, with_hint,
};
use super::caveats;
use crate::folder::MemberFolder;
use crate::replica::access;
use crate::replica::{cutoff, forks};

/// `holdfast member remove`
#[derive(Clone, Debug, Args)]
pub struct RemoveArgs {
    /// The account's DID.
    pub account: String,
    /// Also withdraw everything that the account wrote before seeing this change.
    #[arg(long)]
    pub without_cutoff: bool,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member leave`, `step-down` and `prove-forks`
#[derive(Clone, Debug, Args)]
pub struct ChangeArgs {
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member succeed`
#[derive(Clone, Debug, Args)]
pub struct SucceedArgs {
    /// The id of the successor space, created with `found --succeeds`.
    pub successor: String,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(super) fn remove(
    folder: &MemberFolder,
    args: &RemoveArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let account = parse_account(folder, &args.account)?;
    ensure!(
        account != folder.account().did(),
        "cannot remove your own account: use `holdfast member leave`"
    );
    let cutoff = match args.without_cutoff {
        true => Default::default(),
        false => cutoff::for_account(&editor.replica, &account),
    };
    let write = access::remove(&account.to_string(), cutoff);
    let action = Action("Removed", "removing", account.to_string());
    editor.apply(&action, write, args.json, out)
}

pub(super) fn leave(
    folder: &MemberFolder,
    args: &ChangeArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let account = folder.account().did();
    ensure!(
        editor
            .replica
            .readers()
            .iter()
            .any(|reader| *reader != account),
        "cannot leave a space that has no other members"
    );
    let state = editor.replica.gatekeeper().history().current();
    let caveat = caveats::for_departing_founder(&state, &account);
    editor.caveats.extend(caveat);
    let cutoff = cutoff::for_account(&editor.replica, &account);
    let write = access::remove(&account.to_string(), cutoff);
    let action = Action("Left", "leaving", "the space".to_owned());
    editor.apply(&action, write, args.json, out)
}

pub(super) fn step_down(
    folder: &MemberFolder,
    args: &ChangeArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let account = folder.account().did();
    let state = editor.replica.gatekeeper().history().current();
    let caveat = caveats::for_departing_founder(&state, &account);
    editor.caveats.extend(caveat);
    let cutoff = cutoff::for_account(&editor.replica, &account);
    let write = access::step_down(&account.to_string(), cutoff);
    let action = Action("Stepped down", "stepping down", "as a founder".to_owned());
    editor.apply(&action, write, args.json, out)
}

pub(super) fn succeed(
    folder: &MemberFolder,
    args: &SucceedArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let successor = parse_space_id(&args.successor)?;
    ensure!(
        successor != editor.entry.space.id(),
        "a space cannot be its own successor"
    );
    let action = Action("Named", "naming", format!("{successor} as successor"));
    editor.apply(&action, access::succeed(successor), args.json, out)
}

pub(super) fn prove_forks(
    folder: &MemberFolder,
    args: &ChangeArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let unproven = forks::find_unproven(&editor.replica);
    if unproven.is_empty() {
        if !args.json {
            writeln!(out, "No unproven forks found.")?;
        }
        return Ok(());
    }
    let proofs = with_hint(forks::prove(
        &mut editor.replica,
        &unproven,
        UnixTime::now(),
    ))?;
    let messages: Vec<String> = unproven
        .iter()
        .map(|fork| {
            let (writer, collection, from) = (fork.writer, &fork.collection, fork.from);
            format!("Proved that {writer} forked its line in {collection} at position {from}")
        })
        .collect();
    print_written(&messages.join("; "), &proofs, args.json, out)
}
