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
    /// Have a host carry this account's spaces, and sync them there from now on. Run again, it goes on
    /// where it was cut off.
    Use(UseArgs),
    /// Ask the hosts this account uses how its subscriptions stand.
    Status(StatusArgs),
    /// Use a host no more: it lets go of what it carried for this account alone.
    Leave(LeaveArgs),
    /// Have a host keep one space for the space's own sake, whoever of its members subscribes there.
    KeepSpace(KeepSpaceArgs),
}

/// `holdfast member host use`
#[derive(Clone, Debug, Args)]
pub struct UseArgs {
    /// The host's address, as `https://host.example`, or `http://` on this machine.
    pub url: String,
    /// Seconds until each space must be level there.
    #[arg(long, default_value_t = 60)]
    pub timeout: u64,
    /// Tell how the subscription stands, as JSON, and nothing else.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member host status`
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// The host's address; without one, all that this account uses.
    pub url: Option<String>,
    /// Tell it as JSON, a line for each host.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member host leave`
#[derive(Clone, Debug, Args)]
pub struct LeaveArgs {
    /// The host's address.
    pub url: String,
    /// Leave also where the host doesn't answer, or says no. It is told by later syncs, if it can be.
    #[arg(long)]
    pub force: bool,
    /// Leave also where time is paid for. Who comes back begins with a new subscription.
    #[arg(long)]
    pub give_up_paid_time: bool,
}

/// `holdfast member host keep-space`
#[derive(Clone, Debug, Args)]
pub struct KeepSpaceArgs {
    /// The host's address.
    pub url: String,
    /// Which space.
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
    let form = "as https://host.example, or http:// on this machine";
    origin(url).with_context(|| format!("{url:?} is no host's address, {form}"))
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
    let peer = peer.context("this host says of no address where it takes devices")?;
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
            return Some("Is this the address of a host that takes subscriptions?".to_owned());
        }
        _ => return None,
    };
    let later = match retry_after {
        Some(seconds) => format!("in {seconds} s"),
        None => "in a while".to_owned(),
    };
    let advice = match status {
        300..=399 => "Redirects are not followed: use the host's final address.".to_owned(),
        401 => "A host takes what was signed within 5 minutes of its time: is this device's clock right?".to_owned(),
        402 => {
            let subscription = host.map(|host| host.key().did().to_string());
            format!(
                "Pay for the subscription {}, as the host's price and terms say, and run this again",
                subscription.unwrap_or_default()
            )
        }
        403 => format!(
            "Its operator can name this account, {}; run this again then",
            folder.account().did()
        ),
        404 => "Is this the address of a host that takes subscriptions?".to_owned(),
        429 => format!("It was asked too often: run this again {later}"),
        500.. => format!("That is the host's own trouble: run this again {later}"),
        _ => return None,
    };
    Some(advice)
}
