//! `holdfast member invite`: creates and closes invites (03 §7).

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use clock::UnixTime;
use minca_access::{InvitationDraft, Invite, check_invitation, encode_invite, extract_invite};
use minca_record::derive::invite_key;
use minca_record::json::{Object, Text, Value};
use minca_record::url::NodeUrl;

use super::editor::{Action, SpaceEditor};
use crate::commands::args::CommonArgs;
use crate::commands::output::{Output, print_json, with_hint};
use crate::folder::MemberFolder;
use crate::identity::randomness::{SystemRandomness, random_bytes};
use crate::replica::{WriteError, access};
use crate::space::SpaceError;

/// `holdfast member invite`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum InviteCommand {
    /// Create and print an invite for a role. Anyone who has it can join until it is closed.
    Open(OpenArgs),
    /// Print a view-only invite. It cannot be closed.
    View(CommonArgs),
    /// Close an invite.
    Close(CloseArgs),
}

/// `holdfast member invite open`
#[derive(Clone, Debug, Args)]
pub(crate) struct OpenArgs {
    /// The role that the invite grants.
    role: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member invite close`
#[derive(Clone, Debug, Args)]
pub(crate) struct CloseArgs {
    /// The invite, or its key as listed by `holdfast member access`.
    invite: String,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) fn run(folder: &MemberFolder, command: &InviteCommand, out: Output<'_>) -> Result<()> {
    match command {
        InviteCommand::Open(args) => open(folder, args, out),
        InviteCommand::View(args) => view(folder, args, out),
        InviteCommand::Close(args) => close(folder, args, out),
    }
}

fn open(folder: &MemberFolder, args: &OpenArgs, out: Output<'_>) -> Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.common)?;
    let secret = random_bytes(&mut SystemRandomness)?;
    let key = invite_key(&secret).did().to_string();
    let invitation = sign_invitation(&mut editor, Some(&args.role))?;
    let write = access::invite(&key, &args.role, true);
    let action = Action::new(
        "Opened",
        "opening",
        format!("an invite for the role {}", args.role),
    );
    let version = action.add_context(editor.replica.write(write, UnixTime::now()))?;
    let invite = encode_invite(&invitation, Some(&secret));
    if args.common.json {
        let summary = Object::from([
            ("invite", Value::from(invite)),
            ("key", key.into()),
            ("role", args.role.as_str().into()),
            ("id", version.id().to_string().into()),
        ]);
        return print_json(out, &summary);
    }
    let message = format!("Opened an invite for the role {} with key {key}", args.role);
    editor.print_written(&message, &[version], out)?;
    writeln!(out, "Keep this invite secret; anyone who has it can join:")?;
    writeln!(out, "{invite}")?;
    Ok(())
}

fn view(folder: &MemberFolder, args: &CommonArgs, out: Output<'_>) -> Result<()> {
    let mut editor = SpaceEditor::open(folder, args)?;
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
fn sign_invitation(editor: &mut SpaceEditor, role: Option<&str>) -> Result<Object> {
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

fn close(folder: &MemberFolder, args: &CloseArgs, out: Output<'_>) -> Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.common)?;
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
    let state = editor.state();
    let Some(existing) = state.invites.get(&Text::from(key.as_str())) else {
        bail!("unknown invite key {key}: run `holdfast member access` to list invites");
    };
    if !existing.open {
        editor.warn(["The invite was already closed".to_owned()]);
    }
    let role = existing.role.as_str().unwrap_or_default().to_owned();
    let action = Action::new(
        "Closed",
        "closing",
        format!("the invite {key} for the role {role}"),
    );
    let write = access::invite(&key, &role, false);
    editor.apply(&action, write, out)
}
