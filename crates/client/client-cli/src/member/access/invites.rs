//! `holdfast member invite`: creates and closes invites (03 §7).

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use minca_record::json::Object;

use super::change::AccessChange;
use super::reduction::ReduceArgs;
use crate::member::args::CommonArgs;
use crate::member::hints::print_notices;
use crate::member::output::{Output, SAVED_LOCALLY, print_json};
use crate::member::program::{Advice, MEMBER};
use minca_client::{Client, Closing, DEFAULT_LINK_LIFETIME};

/// `holdfast member invite`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum InviteCommand {
    /// Create and print an invite for a role. Anyone who has it can join until it is closed or a
    /// private space's key changes.
    Open {
        /// The role that the invite grants.
        role: String,
        #[command(flatten)]
        args: CreateArgs,
    },
    /// Print a view-only invite. It cannot be closed, but ends when a private space's key changes.
    View(CreateArgs),
    /// Close an invite. The accounts that have joined with it stay members.
    Close(CloseArgs),
}

/// The options of a new invite.
#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    /// Print a short link instead, and store the encrypted invite on the space's host. The link
    /// ends when it expires or the space's key changes.
    #[arg(long)]
    link: bool,
    /// How long the link lasts, such as `12h` or `30d`. The default is 7 days.
    #[arg(long, value_name = "DURATION", requires = "link", value_parser = parse_lifetime)]
    expires: Option<Duration>,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member invite close`
#[derive(Clone, Debug, Args)]
pub(crate) struct CloseArgs {
    /// The invite or link, or its key as listed by `member access`.
    #[arg(allow_hyphen_values = true)]
    invite: String,
    #[command(flatten)]
    pub(crate) options: ReduceArgs,
}

pub(crate) async fn run(client: &Client, command: &InviteCommand, out: Output<'_>) -> Result<()> {
    match command {
        InviteCommand::Open { role, args } => create(client, Some(role), args, out).await,
        InviteCommand::View(args) => create(client, None, args, out).await,
        InviteCommand::Close(args) => close(client, args, out).await,
    }
}

async fn create(
    client: &Client,
    role: Option<&str>,
    args: &CreateArgs,
    out: Output<'_>,
) -> Result<()> {
    let handle = args.common.selector.open(client)?;
    let lifetime = args.expires.unwrap_or(DEFAULT_LINK_LIFETIME);
    let invite = if args.link {
        Box::pin(handle.members().invite_link(role, lifetime)).await
    } else {
        handle.members().invite(role)
    };
    print_notices(client, args.common.json, out)?;
    let invite = invite?;

    if args.common.json {
        let mut summary = Object::from([("invite", invite.text)]);
        if let Some((role, key)) = role.zip(invite.key) {
            summary.insert("role", role);
            summary.insert("key", key.to_string());
        }
        return print_json(out, &summary);
    }

    if let Some((role, key)) = role.zip(invite.key) {
        writeln!(out, "Opened an invite for the role {role} with key {key}")?;
        if !args.link {
            writeln!(out, "{SAVED_LOCALLY}")?;
        }
    }
    if args.link {
        writeln!(
            out,
            "The link expires in {}.",
            units::describe_duration(lifetime)
        )?;
    }

    let power = if role.is_some() { "join" } else { "read" };
    writeln!(
        out,
        "Keep it secret; anyone who has it can {power} the space:"
    )?;
    Ok(writeln!(out, "{}", invite.text)?)
}

async fn close(client: &Client, args: &CloseArgs, out: Output<'_>) -> Result<()> {
    let reduce = &args.options;
    let change = AccessChange::open(client, &reduce.common, ("Closed", "closing"), "the invite")?;
    let space = change.space();
    let still_readable = Advice(if space.description()?.is_private() {
        "\nIts holders can still read the space until you run `holdfast member key change`."
    } else {
        ""
    });

    let closed = space
        .members()
        .close_invite(&args.invite, reduce.options())
        .await;
    let (closing, reduced) = change.check(closed, out)?;

    let (outcome, message) = match closing {
        Closing::Closed(key) => ("closed", format!("Closed the invite {key}{still_readable}")),
        Closing::AlreadyClosed => ("alreadyClosed", "The invite was already closed.".to_owned()),
        Closing::LinkWithdrawn => (
            "linkWithdrawn",
            format!(
                "Withdrew the link. Its copies in mailboxes work until it expires or you run \
                     `{MEMBER} key change`."
            ),
        ),
    };
    if reduce.common.json {
        print_json(out, &Object::from([("outcome", outcome)]))?;
    } else {
        writeln!(out, "{message}")?;
    }
    reduce.report_upload(space, &reduced, out)
}

/// Parses the lifetime of a link, such as `12h`.
///
/// # Errors
/// Fails for a malformed duration, or one under a second.
pub fn parse_lifetime(text: &str) -> Result<Duration> {
    let lifetime = units::parse_duration(text).map_err(anyhow::Error::msg)?;
    ensure!(
        lifetime >= Duration::from_secs(1),
        "a link must last at least 1s"
    );
    Ok(lifetime)
}
