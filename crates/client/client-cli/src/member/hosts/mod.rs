//! `holdfast member host`: manages the account's subscriptions to hosts (08 §4).

mod payment;
pub(crate) mod status;
mod subscribe;

use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use minca_hosting::billing::Money;

use crate::member::args::SpaceSelector;
use crate::member::output::Output;
use minca_client::Client;
use minca_client::subscription::Addresses;

/// `holdfast member host`
#[derive(Clone, Debug, Subcommand)]
pub(super) enum HostCommand {
    /// Subscribe to a host and sync this account's spaces with it. Repeat the command to resume.
    Use(UseArgs),
    /// Declare that a host has moved, and sync through its new address. A subscription stays the
    /// same. Take the new address only from the host's operator, because an impostor could discard
    /// your changes.
    Move(MoveArgs),
    /// Show the status of this account's subscriptions.
    Status(StatusArgs),
    /// Stop using a host. It cancels any monthly payment, and later deletes the spaces that it
    /// carried only for this account. If the account also uses the host at another address, only
    /// this address is removed, and the subscription continues. Without a subscription, this drops
    /// an address that came from an invite or from `sync --node`.
    Leave(LeaveArgs),
    /// Host one space under its own subscription, independent of any account.
    KeepSpace(KeepSpaceArgs),
    /// Add money to a prepaid balance. Prints the checkout page to open, or what to send from a
    /// wallet.
    Pay(PayArgs),
    /// Get an email before a balance runs out, hosting ends or data is deleted.
    Remind(RemindArgs),
}

/// A change of the account's hosts, for programs that move their data along with it.
#[derive(Clone, Debug)]
pub enum HostChange {
    /// `host use`.
    Use {
        /// The host's URL, as the user entered it.
        url: String,
    },
    /// `host leave`.
    Leave {
        /// The host's URL, as the user entered it.
        url: String,
        /// Whether `--force` was given.
        is_forced: bool,
        /// Which of the host's addresses to leave.
        addresses: Addresses,
    },
}

impl HostCommand {
    pub(super) fn change(&self) -> Option<HostChange> {
        match self {
            HostCommand::Use(args) => Some(HostChange::Use {
                url: args.url.clone(),
            }),
            HostCommand::Leave(args) => Some(HostChange::Leave {
                url: args.url.clone(),
                is_forced: args.force,
                addresses: args.addresses(),
            }),
            _ => None,
        }
    }
}

/// `holdfast member host use`
#[derive(Clone, Debug, Args)]
pub(super) struct UseArgs {
    /// The host's URL, such as `https://host.example`; `http://` is allowed for localhost.
    url: String,
    /// Sync timeout for each space.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds(0..=u64::MAX))]
    timeout: Duration,
    /// Print only the subscription status, as JSON.
    #[arg(long)]
    json: bool,
}

/// `holdfast member host move`
#[derive(Clone, Debug, Args)]
pub(super) struct MoveArgs {
    /// The host's URL or node URL until now. It need not answer.
    old: String,
    /// The host's new URL or node URL.
    new: String,
    /// Sync timeout for each space.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds(0..=u64::MAX))]
    timeout: Duration,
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
    /// The host's URL or node URL.
    url: String,
    /// Leave even if the host has the only copy of some files, is unreachable or refuses. Later
    /// syncs retry notifying it.
    #[arg(long)]
    force: bool,
    /// Leave even if paid time remains. It is not refunded, but stays with the subscription.
    #[arg(long)]
    give_up_paid_time: bool,
    /// End the subscription even if the account also uses this host at other addresses.
    #[arg(long)]
    all_addresses: bool,
}

impl LeaveArgs {
    fn addresses(&self) -> Addresses {
        if self.all_addresses {
            Addresses::All
        } else {
            Addresses::Named
        }
    }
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
    #[arg(value_parser = Money::parse_typed)]
    dollars: Money,
    /// Pay this amount every month.
    #[arg(long)]
    monthly: bool,
    /// Pay from a wallet. This is the default on a host that takes no cards.
    #[arg(long, conflicts_with = "monthly")]
    wallet: bool,
}

/// `holdfast member host remind`
#[derive(Clone, Debug, Args)]
pub(super) struct RemindArgs {
    #[command(flatten)]
    subscription: SubscriptionArgs,
    /// The email address.
    email: String,
}

pub(super) async fn run(client: Client, command: &HostCommand, out: Output<'_>) -> Result<()> {
    match command {
        HostCommand::Use(args) => subscribe::use_host(client, args, out).await,
        HostCommand::Move(args) => subscribe::move_host(client, args, out).await,
        HostCommand::Status(args) => status::status(&client, args, out).await,
        HostCommand::Leave(args) => subscribe::leave(client, args, out).await,
        HostCommand::KeepSpace(args) => subscribe::keep_space(&client, args, out).await,
        HostCommand::Pay(args) => payment::pay(&client, args, out).await,
        HostCommand::Remind(args) => payment::remind(&client, args, out).await,
    }
}
