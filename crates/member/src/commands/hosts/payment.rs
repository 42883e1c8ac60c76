//! `holdfast member host pay` and `remind`: payments into a prepaid balance (08 §18), and reminders
//! before it runs out (08 §20).

use anyhow::{Context, Result, ensure};
use hosting::device::ParsedDescription;
use minca_record::content_id::ContentId;

use super::carry::registry_entry;
use super::subscribe::check_host_key;
use super::{PayArgs, RemindArgs, SubscriptionArgs, describe, parse_origin, with_host_hint};
use crate::commands::args::SpaceSelector;
use crate::commands::output::{Output, escape_control};
use crate::folder::MemberFolder;
use crate::hosts::api::{HostClient, SubscriptionClient};
use crate::hosts::registry::find_host;

pub(super) async fn pay(folder: &MemberFolder, args: &PayArgs, out: Output<'_>) -> Result<()> {
    let origin = parse_origin(&args.subscription.url)?;
    let client = HostClient::new(&origin);
    let (description, _) = describe(&client, &origin, folder).await?;
    let fund = description.fund.as_ref().filter(|fund| fund.has_checkout);
    let fund = fund.context("this host takes no card payments: contact its operator")?;
    let min = fund.pricing.min_payment;
    ensure!(
        args.dollars >= min,
        "this host's smallest payment is ${min}"
    );
    ensure!(
        fund.is_recurring || !args.monthly,
        "this host takes no monthly payments: omit `--monthly`"
    );
    let subscription = select(folder, &client, &origin, &description, &args.subscription)?;
    let checkout = subscription.pay(args.dollars, args.monthly).await;
    let checkout = checkout.map_err(|error| with_host_hint(error, folder, None))?;
    let period = if args.monthly { " a month" } else { "" };
    writeln!(out, "Open this page to pay ${}{period}:", args.dollars)?;
    writeln!(out, "  {}", escape_control(&checkout))?;
    if let Some(manage) = fund.manage_url.as_ref().filter(|_| args.monthly) {
        writeln!(out, "You can cancel at {}", escape_control(manage))?;
    }
    let next = match &args.subscription.space {
        Some(space) => format!("keep-space {origin} --space {space}"),
        None => format!("use {origin}"),
    };
    writeln!(out, "Then run `holdfast member host {next}`.")?;
    Ok(())
}

pub(super) async fn remind(
    folder: &MemberFolder,
    args: &RemindArgs,
    out: Output<'_>,
) -> Result<()> {
    let origin = parse_origin(&args.subscription.url)?;
    let client = HostClient::new(&origin);
    let (description, _) = describe(&client, &origin, folder).await?;
    ensure!(description.sends_reminders, "this host sends no reminders");
    let subscription = select(folder, &client, &origin, &description, &args.subscription)?;
    let requested = subscription.remind(&args.email).await;
    requested.map_err(|error| with_host_hint(error, folder, None))?;
    writeln!(
        out,
        "The host will email a link. Open it to confirm the address."
    )?;
    Ok(())
}

/// The subscription of the selected space, or else the account's.
fn select<'a>(
    folder: &MemberFolder,
    client: &'a HostClient,
    origin: &str,
    description: &ParsedDescription,
    args: &SubscriptionArgs,
) -> Result<SubscriptionClient<'a>> {
    if let Some(space) = &args.space {
        // Anyone may pay for a space, so a whole id need not be in this folder.
        let space = match ContentId::parse(space) {
            Ok(id) => id,
            Err(_) => SpaceSelector::with_prefix(space).find(folder)?.space.id(),
        };
        return Ok(client.space_subscription(description.did, space));
    }
    let host = match registry_entry(folder)? {
        Some(registry) => find_host(&folder.replica(&registry)?, origin),
        None => None,
    };
    let host = host.with_context(|| {
        format!(
            "this account has no subscription there: run `holdfast member host use {origin}` first"
        )
    })?;
    check_host_key(&host, description)?;
    Ok(client.subscription(host.host, host.subscription_key()))
}
