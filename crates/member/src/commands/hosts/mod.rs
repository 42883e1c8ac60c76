//! Having hosts carry the account's spaces (08 §4).

mod carrying;
mod keeping;
mod leaving;
mod standing;
mod using;

use std::io::Write;

use anyhow::{Context, anyhow};
use clap::{Args, Subcommand};
use hosting::device::{DescribedHost, origin, peer_address};
use minca_record::url::NodeUrl;

use super::{WhichSpace, plain, told};
use crate::folder::MemberFolder;
use crate::hosts::call::{CallError, HostClient};
use crate::hosts::registry::UsedHost;

pub(super) use carrying::{keep_carried, uses_hosts};

/// `holdfast member host`
#[derive(Clone, Debug, Subcommand)]
pub enum HostCommand {
    /// Subscribe to a host and sync this account's spaces with it. Repeat the command to resume.
    Use(UseArgs),
    /// Show the status of this account's subscriptions.
    Status(StatusArgs),
    /// Stop using a host. It releases the spaces that it carried only for this account.
    Leave(LeaveArgs),
    /// Host one space under its own subscription, independent of any account.
    KeepSpace(KeepSpaceArgs),
}

/// `holdfast member host use`
#[derive(Clone, Debug, Args)]
pub struct UseArgs {
    /// The host's URL, such as `https://host.example`; `http://` is allowed for localhost.
    pub url: String,
    /// Sync timeout for each space, in seconds.
    #[arg(long, default_value_t = 60)]
    pub timeout: u64,
    /// Print only the subscription status, as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member host status`
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// The host's URL. Defaults to all hosts of this account.
    pub url: Option<String>,
    /// Print one line of JSON per host.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member host leave`
#[derive(Clone, Debug, Args)]
pub struct LeaveArgs {
    /// The host's URL.
    pub url: String,
    /// Leave even if the host is unreachable or refuses. Later syncs retry notifying it.
    #[arg(long)]
    pub force: bool,
    /// Leave even if paid time remains. That time is forfeited.
    #[arg(long)]
    pub give_up_paid_time: bool,
}

/// `holdfast member host keep-space`
#[derive(Clone, Debug, Args)]
pub struct KeepSpaceArgs {
    /// The host's URL.
    pub url: String,
    /// The space to use.
    #[command(flatten)]
    pub which: WhichSpace,
}

pub(super) async fn run(
    folder: &mut MemberFolder,
    command: &HostCommand,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    match command {
        HostCommand::Use(args) => using::use_host(folder, args, out).await,
        HostCommand::Status(args) => standing::status(folder, args, out).await,
        HostCommand::Leave(args) => leaving::leave(folder, args, out).await,
        HostCommand::KeepSpace(args) => keeping::keep_space(folder, args, out).await,
    }
}

/// A host's address as a person gives it.
fn typed_origin(url: &str) -> anyhow::Result<String> {
    let form = "https://host.example, or http:// for localhost";
    origin(url).with_context(|| format!("invalid host URL {url:?} (use {form})"))
}

/// What a host says of itself, and where it takes devices.
async fn describe(
    client: &HostClient,
    origin: &str,
    folder: &MemberFolder,
) -> anyhow::Result<(DescribedHost, NodeUrl)> {
    let described = client.describe().await;
    let described = described.map_err(|error| with_advice(error, folder, None))?;
    let peer = described.peer.as_deref();
    let peer = peer.and_then(|peer| peer_address(origin, peer));
    let peer = peer.context("the host does not advertise a sync endpoint")?;
    Ok((described, peer))
}

/// An error of a host with what helps. `host` is what is kept of it, once something is.
fn with_advice(error: CallError, folder: &MemberFolder, host: Option<&UsedHost>) -> anyhow::Error {
    let advice = advice(&error, folder, host);
    let words = plain(&told(&error.into()));
    match advice {
        Some(advice) => anyhow!("{words}. {advice}"),
        None => anyhow!(words),
    }
}

fn advice(error: &CallError, folder: &MemberFolder, host: Option<&UsedHost>) -> Option<String> {
    let (status, retry_after) = match error {
        CallError::Refused {
            status,
            retry_after,
            ..
        } => (*status, *retry_after),
        CallError::NoHost(_) => {
            return Some(
                "Check that the URL is that of a host that accepts subscriptions".to_owned(),
            );
        }
        _ => return None,
    };
    let later = match retry_after {
        Some(seconds) => format!("in {seconds} s"),
        None => "later".to_owned(),
    };
    let advice = match status {
        300..=399 => "Redirects are not followed: use the host's final URL".to_owned(),
        401 => "Check this device's clock: it must be within 5 minutes of the host's".to_owned(),
        402 => {
            let subscription = host.map(|host| host.key().did().to_string());
            format!(
                "Pay for the subscription {} and run this command again",
                subscription.unwrap_or_default()
            )
        }
        403 => format!(
            "Ask the operator to add the account {} to the allowlist, then run this command again",
            folder.account().did()
        ),
        404 => "Check that the URL is that of a host that accepts subscriptions".to_owned(),
        429 => format!("Rate limited: try again {later}"),
        500.. => format!("The host has a server error: try again {later}"),
        _ => return None,
    };
    Some(advice)
}
