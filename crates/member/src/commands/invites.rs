//! `holdfast member invite`: creates and closes invites, and parses them for `join` (03 §7).

use std::io::Write;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use clock::UnixTime;
use minca_access::{InvitationDraft, Invite, check_invitation, encode_invite, extract_invite};
use minca_record::derive::invite_key;
use minca_record::json::{Object, Text, Value};
use minca_record::url::NodeUrl;

use super::access_change::{Action, SpaceEditor, print_written, with_hint};
use super::{SpaceSelector, display_name, escape_control, print_json, visibility_label};
use crate::folder::MemberFolder;
use crate::folder::entry::SpaceEntry;
use crate::folder::entry::pinned_url;
use crate::identity::randomness::{SystemRandomness, random_bytes};
use crate::replica::WriteError;
use crate::replica::access;
use crate::space::{Space, SpaceError};

/// `holdfast member invite`
#[derive(Clone, Debug, Subcommand)]
pub enum InviteCommand {
    /// Create and print an invite for a role. Anyone who has it can join until it is closed.
    Open(OpenArgs),
    /// Print a view-only invite. It cannot be closed.
    View(ViewArgs),
    /// Close an invite.
    Close(CloseArgs),
}

/// `holdfast member invite open`
#[derive(Clone, Debug, Args)]
pub struct OpenArgs {
    /// The role that the invite grants.
    pub role: String,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member invite view`
#[derive(Clone, Debug, Args)]
pub struct ViewArgs {
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member invite close`
#[derive(Clone, Debug, Args)]
pub struct CloseArgs {
    /// The invite, or its key as listed by `holdfast member access`.
    pub invite: String,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(super) fn run(
    folder: &MemberFolder,
    command: &InviteCommand,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    match command {
        InviteCommand::Open(args) => open(folder, args, out),
        InviteCommand::View(args) => view(folder, args, out),
        InviteCommand::Close(args) => close(folder, args, out),
    }
}

fn open(
    folder: &MemberFolder,
    args: &OpenArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let secret = random_bytes(&mut SystemRandomness)?;
    let key = invite_key(&secret).did().to_string();
    let invitation = sign_invitation(&mut editor, Some(&args.role))?;
    let write = access::invite(&key, &args.role, true);
    let action = Action(
        "Opened",
        "opening",
        format!("an invite for the role {}", args.role),
    );
    let version = action.add_context(editor.replica.write(write, UnixTime::now()))?;
    let invite = encode_invite(&invitation, Some(&secret));
    if args.json {
        let summary = Object::from([
            ("invite", Value::from(invite)),
            ("key", key.into()),
            ("role", args.role.as_str().into()),
            ("id", version.id().to_string().into()),
        ]);
        return print_json(out, &summary);
    }
    let message = format!("Opened an invite for the role {} with key {key}", args.role);
    print_written(&message, &[version], false, out)?;
    writeln!(out, "Keep this invite secret; anyone who has it can join:")?;
    writeln!(out, "{invite}")?;
    Ok(())
}

fn view(
    folder: &MemberFolder,
    args: &ViewArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let invite = encode_invite(&sign_invitation(&mut editor, None)?, None);
    if args.json {
        return print_json(out, &Object::from([("invite", invite)]));
    }
    if editor.entry.space.is_private() {
        writeln!(
            out,
            "Keep this invite secret; anyone who has it can read the space:"
        )?;
    }
    writeln!(out, "{invite}")?;
    Ok(())
}

/// Builds an invitation and signs it with this device's key.
fn sign_invitation(editor: &mut SpaceEditor, role: Option<&str>) -> anyhow::Result<Object> {
    let now = UnixTime::now();
    let note = editor.replica.note(now)?;
    let replica = &editor.replica;
    let space = replica.space();
    let key = space.current_key();
    if space.is_private() && key.is_none() {
        return with_hint(Err(WriteError::Space(SpaceError::CurrentKeyMissing)));
    }
    let relays = replica.gatekeeper().history().current().relays;
    let relays: Vec<&str> = relays.iter().filter_map(Text::as_str).collect();
    // Invitations list only pinned nodes. An unpinned node has never been contacted.
    let nodes = editor.entry.nodes.iter();
    let pinned = nodes.filter(|node| NodeUrl::parse(node).is_ok());
    let nodes: Vec<&str> = pinned.map(String::as_str).collect();
    let draft = InvitationDraft {
        space: space.constitution(),
        key,
        role,
        relays: &relays,
        nodes: &nodes,
    };
    let random = random_bytes(&mut SystemRandomness)?;
    Ok(draft.sign(replica.device().key(), note, &now.to_string(), random))
}

fn close(
    folder: &MemberFolder,
    args: &CloseArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let input = args.invite.trim();
    let key = match input.starts_with("did:key:") {
        true => input.to_owned(),
        false => {
            let invite = Invite::parse(extract_invite(input))
                .and_then(|invite| check_invitation(invite, UnixTime::now().seconds()));
            let invite = invite.context(
                "expected an invite, or its key (did:key:zDn…) as listed by `holdfast member access`",
            )?;
            ensure!(
                invite.space.id() == editor.entry.space.id(),
                "the invite is for a different space"
            );
            let Some(secret) = invite.secret else {
                bail!(
                    "a view-only invite cannot be closed: revoke it with `holdfast member key change`"
                );
            };
            invite_key(&secret).did().to_string()
        }
    };
    let state = editor.replica.gatekeeper().history().current();
    let Some(existing) = state.invites.get(&Text::from(key.as_str())) else {
        bail!("unknown invite key {key}: run `holdfast member access` to list invites");
    };
    if !existing.open {
        let caveat = "The invite was already closed".to_owned();
        editor.caveats.push(caveat);
    }
    let role = existing.role.as_str().unwrap_or_default().to_owned();
    let action = Action(
        "Closed",
        "closing",
        format!("the invite {key} for the role {role}"),
    );
    let write = access::invite(&key, &role, false);
    editor.apply(&action, write, args.json, out)
}

/// Reads an invite from the file `input`, or treats `input` itself as the invite. Returns `None` if
/// the file contains JSON, which indicates a space card.
pub(super) fn read_invite_arg(input: &Path) -> anyhow::Result<Option<String>> {
    if !std::fs::exists(input).unwrap_or(false) {
        return Ok(input.to_str().map(|text| text.trim().to_owned()));
    }
    let text = std::fs::read_to_string(input);
    let text = text.with_context(|| format!("reading {}", input.display()))?;
    let text = text.trim();
    Ok((!text.starts_with('{')).then(|| text.to_owned()))
}

/// Validates an invite and converts it to a space entry.
pub(super) fn entry_from_invite(text: &str) -> anyhow::Result<SpaceEntry> {
    let invitation = Invite::parse(extract_invite(text))
        .and_then(|invite| check_invitation(invite, UnixTime::now().seconds()));
    let invitation = invitation.context(
        "expected a space card file or an invite (as text, in a file, or in a link after `invite=`)",
    )?;
    let nodes = invitation.nodes.iter();
    let nodes = nodes.filter_map(|url| Some(pinned_url(url, url.pin()?)));
    Ok(SpaceEntry {
        invited_nodes: nodes.collect(),
        invite_secret: invitation.secret,
        ..SpaceEntry::new(
            Space::with_keys(invitation.space, invitation.key),
            Vec::new(),
        )
    })
}

/// Prints a space that was added from an invite.
pub(super) fn print_invited(
    folder: &MemberFolder,
    entry: &SpaceEntry,
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    if json {
        let summary = Object::from([
            ("space", Value::from(entry.space.id().to_string())),
            ("account", folder.account().did().to_string().into()),
            ("pendingJoin", entry.invite_secret.is_some().into()),
        ]);
        return print_json(out, &summary);
    }
    writeln!(
        out,
        "Invited to {:?}, a {} space",
        display_name(entry),
        visibility_label(entry)
    )?;
    writeln!(out, "  id       {}", entry.space.id())?;
    writeln!(out, "  as       {}", folder.account().did())?;
    for node in &entry.invited_nodes {
        writeln!(out, "  host     {}", escape_control(node))?;
    }
    let next_step = match entry.invite_secret {
        Some(_) => "which completes the join once the invite has synced",
        None => "which downloads the space for reading",
    };
    match entry.nodes.is_empty() && entry.invited_nodes.is_empty() {
        true => writeln!(
            out,
            "Next: `holdfast member sync --node <node URL>`, {next_step}"
        )?,
        false => writeln!(out, "Next: `holdfast member sync`, {next_step}")?,
    }
    Ok(())
}
