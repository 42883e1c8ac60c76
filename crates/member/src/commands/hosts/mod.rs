//! `holdfast member host`: manages the account's subscriptions to hosts (08 §4).

mod carry;
mod keep_space;
mod leave;
mod payment;
mod status;
mod subscribe;

pub(super) use carry::{update_hosts, uses_hosts};

use anyhow::{Context, Result, anyhow};
use billing::Money;
use clap::{Args, Subcommand};
use hosting::device::{ParsedDescription, origin, peer_address};
use minca_record::url::NodeUrl;

use crate::commands::args::SpaceSelector;
use crate::commands::output::{Output, display_error};
use crate::folder::MemberFolder;
use crate::hosts::api::{CallError, HostClient};
use crate::hosts::registry::RegisteredHost;

const CHECK_URL: &str = "Check that the URL is that of a host that accepts subscriptions";

/// `holdfast member host`
#[derive(Clone, Debug, Subcommand)]
pub(super) enum HostCommand {
    /// Subscribe to a host and sync this account's spaces with it. Repeat the command to resume.
    Use(UseArgs),
    /// Show the status of this account's subscriptions.
    Status(StatusArgs),
    /// Stop using a host. It releases the spaces that it carried only for this account.
    Leave(LeaveArgs),
    /// Host one space under its own subscription, independent of any account.
    KeepSpace(KeepSpaceArgs),
    /// Add money to a prepaid balance. Prints the checkout page to open.
    Pay(PayArgs),
    /// Get an email before a balance runs out.
    Remind(RemindArgs),
}

/// `holdfast member host use`
#[derive(Clone, Debug, Args)]
pub(super) struct UseArgs {
    /// The host's URL, such as `https://host.example`; `http://` is allowed for localhost.
    url: String,
    /// Sync timeout for each space, in seconds.
    #[arg(long, default_value_t = 60)]
    timeout: u64,
    /// Print only the subscription status, as JSON.
    #[arg(long)]
    json: bool,
}

/// `holdfast member host status`
#[derive(Clone, Debug, Args)]
pub(super) struct StatusArgs {
    /// The host's URL. Defaults to all hosts of this account.
    url: Option<String>,
    /// Print one line of JSON per host.
    #[arg(long)]
    json: bool,
}

/// `holdfast member host leave`
#[derive(Clone, Debug, Args)]
pub(super) struct LeaveArgs {
    /// The host's URL.
    url: String,
    /// Leave even if the host is unreachable or refuses. Later syncs retry notifying it.
    #[arg(long)]
    force: bool,
    /// Leave even if paid time remains. That time is forfeited.
    #[arg(long)]
    give_up_paid_time: bool,
}

/// `holdfast member host keep-space`
#[derive(Clone, Debug, Args)]
pub(super) struct KeepSpaceArgs {
    /// The host's URL.
    url: String,
    #[command(flatten)]
    selector: SpaceSelector,
}

/// The subscription that a payment or a reminder is for.
#[derive(Clone, Debug, Args)]
struct SubscriptionArgs {
    /// The host's URL.
    url: String,
    /// Use this space's own subscription instead of the account's: its id, or a unique prefix.
    #[arg(long)]
    space: Option<String>,
}

/// `holdfast member host pay`
#[derive(Clone, Debug, Args)]
pub(super) struct PayArgs {
    #[command(flatten)]
    subscription: SubscriptionArgs,
    /// The amount in US dollars, such as 5 or 12.50.
    #[arg(value_parser = Money::parse_payment)]
    dollars: Money,
    /// Pay this amount every month.
    #[arg(long)]
    monthly: bool,
}

/// `holdfast member host remind`
#[derive(Clone, Debug, Args)]
pub(super) struct RemindArgs {
    #[command(flatten)]
    subscription: SubscriptionArgs,
    /// The email address.
    email: String,
}

pub(super) async fn run(
    folder: &mut MemberFolder,
    command: &HostCommand,
    out: Output<'_>,
) -> Result<()> {
    match command {
        HostCommand::Use(args) => subscribe::use_host(folder, args, out).await,
        HostCommand::Status(args) => status::status(folder, args, out).await,
        HostCommand::Leave(args) => leave::leave(folder, args, out).await,
        HostCommand::KeepSpace(args) => keep_space::keep_space(folder, args, out).await,
        HostCommand::Pay(args) => payment::pay(folder, args, out).await,
        HostCommand::Remind(args) => payment::remind(folder, args, out).await,
    }
}

/// Parses a host URL argument into its origin.
fn parse_origin(url: &str) -> Result<String> {
    let expected = "https://host.example, or http:// for localhost";
    origin(url).with_context(|| format!("invalid host URL {url:?} (use {expected})"))
}

/// Fetches the host's description and resolves its sync endpoint.
async fn describe(
    client: &HostClient,
    origin: &str,
    folder: &MemberFolder,
) -> Result<(ParsedDescription, NodeUrl)> {
    let description = client.describe().await;
    let description = description.map_err(|error| with_host_hint(error, folder, None))?;
    let peer = description.peer.as_deref();
    let peer = peer.and_then(|peer| peer_address(origin, peer));
    let peer = peer.context(carry::NO_SYNC_ENDPOINT)?;
    Ok((description, peer))
}

/// Adds a hint to a host API error. `host` is the registry entry, if one exists yet.
fn with_host_hint(
    error: CallError,
    folder: &MemberFolder,
    host: Option<&RegisteredHost>,
) -> anyhow::Error {
    let advice = advice(&error, folder, host);
    let message = display_error(&error.into());
    match advice {
        Some(advice) => anyhow!("{message}. {advice}"),
        None => anyhow!(message),
    }
}

fn advice(
    error: &CallError,
    folder: &MemberFolder,
    host: Option<&RegisteredHost>,
) -> Option<String> {
    let (status, retry_after) = match error {
        CallError::Rejected {
            status,
            retry_after,
            ..
        } => (*status, *retry_after),
        CallError::InvalidDescription(_) => {
            return Some(CHECK_URL.to_owned());
        }
        _ => return None,
    };
    // The host's own message may already say what to do.
    let text = error.to_string();
    if status >= 500
        && retry_after.is_none()
        && (text.contains("try again") || text.contains("operator"))
    {
        return None;
    }
    let when = match retry_after {
        Some(seconds) => format!("in {seconds} s"),
        None => "later".to_owned(),
    };
    let advice = match status {
        300..=399 => "Redirects are not followed: use the host's final URL".to_owned(),
        401 => "Check this device's clock: it must be within 5 minutes of the host's".to_owned(),
        402 => {
            let subscription = host.map(|host| host.subscription_key().did().to_string());
            format!(
                "Pay for the subscription {} with `holdfast member host pay` or through the host's \
                 operator, and run this command again",
                subscription.unwrap_or_default()
            )
        }
        403 => format!(
            "Ask the operator to add the account {} to the allowlist, then run this command again",
            folder.account().did()
        ),
        404 => CHECK_URL.to_owned(),
        429 => format!("Rate limited: try again {when}"),
        500.. => format!("The host has a server error: try again {when}"),
        _ => return None,
    };
    Some(advice)
}
