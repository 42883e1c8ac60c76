//! The commands that list and resolve wallet transfers.

use admin::{AssignRequest, RescanRequest, TransferView};
use anyhow::Result;
use clap::Subcommand;
use hyper::Method;
use minca_hosting::billing::Money;
use server::config::ConfigArgs;
use store::WalletCategory;
use units::{format_time, plural};

use super::render::Render;
use super::{CommandRunner, url_encode};

#[derive(Subcommand)]
pub(super) enum TransferCommand {
    /// List the wallet transfers that match no invoice, largest first
    Transfers {
        /// List the transfers in this state
        #[arg(long, default_value = "unmatched", value_parser = WalletCategory::TRANSFERS.map(WalletCategory::name))]
        state: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Credit a wallet transfer that matches no invoice to a subscription. This cannot be undone
    AssignTransfer {
        /// The transfer's id, as `admin transfers` prints it
        transfer: String,
        /// The subscription's id, its account's DID or a reminder address
        subscription: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Mark a wallet transfer as no payment for hosting. It can still be assigned later
    DismissTransfer {
        /// The transfer's id, as `admin transfers` prints it
        transfer: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Read the chain again, to find wallet transfers that a node has left out
    Rescan {
        /// How far to go back, up to 30
        #[arg(value_parser = units::days(1..=30))]
        days: u32,
        /// Stop retrying the earlier blocks that the node has refused. Payments in them are never
        /// credited
        #[arg(long)]
        give_up_skipped: bool,
        #[command(flatten)]
        config: ConfigArgs,
    },
}

pub(super) async fn run(runner: &CommandRunner, command: &TransferCommand) -> Result<()> {
    match command {
        TransferCommand::Transfers { state, .. } => {
            let after = |last: &TransferView| format!("after={}", url_encode(&last.id));
            runner
                .list(&format!("transfers?state={state}"), after, usize::MAX)
                .await
        }
        TransferCommand::AssignTransfer {
            transfer,
            subscription,
            ..
        } => {
            let path = format!("transfers/{}/assignment", url_encode(transfer));
            let subscription = subscription.clone();
            runner
                .put::<TransferView>(&path, AssignRequest { subscription })
                .await
        }
        TransferCommand::DismissTransfer { transfer, .. } => {
            let path = format!("transfers/{}/dismissal", url_encode(transfer));
            runner.call::<TransferView>(Method::PUT, &path).await
        }
        TransferCommand::Rescan {
            days,
            give_up_skipped,
            ..
        } => {
            let body = serde_json::to_vec(&RescanRequest {
                days: u64::from(*days),
                give_up_skipped: *give_up_skipped,
            })?;
            let accepted: RescanRequest = runner
                .client
                .call(Method::POST, "/admin/transfers/rescan", body)
                .await?;
            runner.print(&accepted)
        }
    }
}

impl Render for TransferView {
    fn render(&self) -> String {
        let amount = Money::from_micros(self.amount);
        let line = format!(
            "{}  {}  ${amount}  {}",
            self.id,
            format_time(self.at),
            self.state
        );
        if let Some(id) = &self.subscription {
            return format!("{line} to {id}");
        }
        let payers = self.likely_payers.iter().map(|payer| {
            format!(
                "\n  likely payer {}, with {} invoice for ${} from {}",
                payer.subscription,
                if payer.is_paid { "a paid" } else { "an unpaid" },
                Money::from_micros(payer.amount),
                format_time(payer.at)
            )
        });
        payers.fold(line, |text, payer| text + &payer)
    }
}

impl Render for RescanRequest {
    fn render(&self) -> String {
        format!(
            "The leader will read the last {} of the chain again. This replaces any unfinished rescan.",
            plural(self.days, "day")
        )
    }
}
