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
use crate::member::program::MEMBER;
use minca_client::{Client, Closing, DEFAULT_LINK_LIFETIME, KeptKey, ReduceOptions};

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
    /// Print a view-only invite. It ends when a private space's key changes.
    View(CreateArgs),
    /// Close an invite, and change the key of a private space so that its holders cannot read.
    ///
    /// The accounts that have joined stay members. After a key change, all viewers and open invites
    /// need new links. The key stays if it has changed since the invite was opened.
    Close(CloseArgs),
}

/// The options of a new invite.
#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    /// Print a short link instead, and store the encrypted invite on the space's host. The link
    /// ends when it expires or the space's key changes.
    #[arg(long)]
    pub(crate) link: bool,
    /// How long the link lasts, such as `12h` or `30d`. The default is 7 days.
    #[arg(long, value_name = "DURATION", requires = "link", value_parser = parse_lifetime)]
    expires: Option<Duration>,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// `holdfast member invite close`
#[derive(Clone, Debug, Args)]
pub(crate) struct CloseArgs {
    /// The invite or link, or its key as listed by `member access`.
    #[arg(allow_hyphen_values = true)]
    invite: String,
    /// Keep the key, so that viewers and other invites keep working. The invite's holders can then
    /// still read.
    #[arg(long)]
    keep_key: bool,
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
    let options = ReduceOptions {
        keep_key: args.keep_key,
        ..reduce.options()
    };
    let closed = space.members().close_invite(&args.invite, options).await;
    let (closing, reduced) = change.check(closed, out)?;

    let (outcome, message) = match closing {
        Closing::Closed(key) => ("closed", format!("Closed the invite {key}")),
        Closing::AlreadyClosed => ("alreadyClosed", "The invite was already closed.".to_owned()),
        Closing::LinkWithdrawn => ("linkWithdrawn", "Withdrew the link.".to_owned()),
    };
    let mut written = reduced.written.iter();
    let has_new_key = written.any(|version| version.collection() == "sys.key");

    if reduce.common.json {
        let mut summary = Object::from([("outcome", outcome)]);
        summary.insert("keyChanged", has_new_key);
        summary.insert("keyKept", reduced.kept_key.is_some());
        print_json(out, &summary)?;
    } else {
        writeln!(out, "{message}")?;
        if has_new_key {
            writeln!(
                out,
                "Changed the space's key. Members stay, but all viewers and open invites need new links."
            )?;
        }
        if let Some(reason) = reduced.kept_key {
            writeln!(out, "{}", describe_kept_key(reason))?;
        }
    }
    reduce.report_upload(space, &reduced, out)
}

fn describe_kept_key(reason: KeptKey) -> String {
    let remedy = match reason {
        KeptKey::NotAllowed => "This account may not change the key: ask a member who may to run",
        KeptKey::TooManyChanges => {
            "The key has changed 300 times, and removals need the remaining changes. To use one anyway, run"
        }
        _ => "To end that, run",
    };
    format!(
        "The key was kept, so the invite's holders can still read the space. {remedy} `{MEMBER} key change`."
    )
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
