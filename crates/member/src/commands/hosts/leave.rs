//! `holdfast member host leave`: detaches the carry space and removes the host from the account.

use std::time::Duration;

use anyhow::{Result, bail};
use clock::UnixTime;

use super::carry::{
    carry_entry, close_unused_carry_spaces, registry_entry, remove_nodes_from_spaces,
};
use super::status::format_date;
use super::{LeaveArgs, parse_origin, with_host_hint};
use crate::commands::output::{Output, escape_control, with_hint};
use crate::commands::space_sync::{SyncTimeouts, open_for_writing};
use crate::folder::MemberFolder;
use crate::hosts::account_spaces;
use crate::hosts::api::HostClient;
use crate::hosts::passes::close_carry_space;
use crate::hosts::registry::{find_host, remove_carrier, remove_host};

/// How long to wait for the host to store `carry:closed`. A later sync retries.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn leave(
    folder: &mut MemberFolder,
    args: &LeaveArgs,
    out: Output<'_>,
) -> Result<()> {
    let origin = parse_origin(&args.url)?;
    let unknown_host =
        "this account does not use that host: run `holdfast member host status` to list its hosts";
    let Some(registry) = registry_entry(folder)? else {
        bail!(unknown_host);
    };
    let mut registry = open_for_writing(folder, &registry, out)?;
    let Some(host) = find_host(&registry, &origin) else {
        bail!(unknown_host);
    };
    let client = HostClient::new(&origin);
    let subscription = client.subscription(host.host, host.subscription_key());
    if !args.give_up_paid_time
        && let Ok(response) = subscription.status().await
        && response.status.paid_until > UnixTime::now().seconds()
    {
        let paid_until = format_date(response.status.paid_until);
        bail!(
            "the subscription is paid until {paid_until}, and leaving forfeits the remaining \
             time: use `--give-up-paid-time` to leave anyway"
        );
    }
    let detached = subscription.detach().await;
    let detached = detached.map_err(|error| with_host_hint(error, folder, Some(&host)));
    match &detached {
        Ok(_) => writeln!(
            out,
            "{} no longer hosts spaces for this account.",
            escape_control(&host.name)
        )?,
        Err(error) if !args.force => bail!(
            "{error}. Nothing was changed locally, and the host may still carry this account's \
             spaces. Use `--force` to leave anyway"
        ),
        Err(error) => writeln!(out, "Could not notify the host: {error}")?,
    }

    // Remove the registry entry last, because a retry depends on it. The next sync cleans up a
    // leftover carry space.
    let carry = account_spaces::carry_space(folder.account(), &host.host, host.generation)?.id();
    if let Some(node) = host.node() {
        let entry = carry_entry(folder, &host, &node)?;
        let mut replica = open_for_writing(folder, &entry, out)?;
        with_hint(close_carry_space(&mut replica, UnixTime::now()))?;
        remove_nodes_from_spaces(folder, &[node])?;
    }
    with_hint(remove_carrier(&mut registry, &carry, UnixTime::now()))?;
    with_hint(remove_host(&mut registry, &origin, UnixTime::now()))?;
    if detached.is_ok() {
        // If two devices subscribed concurrently, the carry space may also be attached to a second
        // subscription.
        drop(registry);
        close_unused_carry_spaces(folder, SyncTimeouts::new(CLOSE_TIMEOUT), out).await?;
    }
    writeln!(
        out,
        "This account's spaces are no longer synced with that host."
    )?;
    if detached.is_err() {
        writeln!(
            out,
            "The host may carry them until the subscription ends. For the next 30 days, \
             `holdfast member sync` will retry notifying it."
        )?;
    }
    Ok(())
}
