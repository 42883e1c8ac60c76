//! `holdfast member host leave`: the host lets go, and nothing here knows of it any more.

use std::io::Write;
use std::time::Duration;

use anyhow::bail;

use super::carrying::{
    carry_entry, close_what_is_left, open_own, registry_entry, sync_there_no_more,
};
use super::standing::day;
use super::{LeaveArgs, typed_origin, with_advice};
use crate::clock::UnixTime;
use crate::commands::changing::explained;
use crate::commands::level::Patience;
use crate::commands::plain;
use crate::folder::MemberFolder;
use crate::hosts::call::HostClient;
use crate::hosts::own_space;
use crate::hosts::passes::close_carry_space;
use crate::hosts::registry::{drop_carrier, drop_host, used_host};

/// How long to wait for the host to take `carry:closed`. A later sync retries.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn leave(
    folder: &mut MemberFolder,
    args: &LeaveArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let origin = typed_origin(&args.url)?;
    let unknown =
        "this account does not use that host: run `holdfast member host status` to list its hosts";
    let Some(registry) = registry_entry(folder)? else {
        bail!(unknown);
    };
    let mut registry = open_own(folder, &registry, out)?;
    let Some(host) = used_host(&registry, &origin) else {
        bail!(unknown);
    };
    let client = HostClient::new(&origin);
    if !args.give_up_paid_time
        && let Ok(said) = client.subscriber(host.host, host.key()).status().await
        && said.status.paid_until > UnixTime::now().seconds()
    {
        let paid_until = day(said.status.paid_until);
        bail!(
            "the subscription is paid until {paid_until}, and leaving forfeits the remaining \
             time: use `--give-up-paid-time` to leave anyway"
        );
    }
    let detached = client.subscriber(host.host, host.key()).detach().await;
    let detached = detached.map_err(|error| with_advice(error, folder, Some(&host)));
    match &detached {
        Ok(_) => writeln!(
            out,
            "{} no longer hosts spaces for this account.",
            plain(&host.name)
        )?,
        Err(error) if !args.force => bail!(
            "{error}. Nothing was changed locally, and the host may still carry this account's \
             spaces. Use `--force` to leave anyway"
        ),
        Err(error) => writeln!(out, "Could not notify the host: {error}")?,
    }

    // What a later try goes by goes last of all. A carry space that is left then is forgotten with the
    // next sync.
    let carry = own_space::carry_space(folder.account(), &host.host, host.generation)?.id();
    if let Some(node) = host.node() {
        let entry = carry_entry(folder, &host, &node)?;
        let mut replica = open_own(folder, &entry, out)?;
        explained(close_carry_space(&mut replica, UnixTime::now()))?;
        sync_there_no_more(folder, &[node])?;
    }
    explained(drop_carrier(&mut registry, &carry, UnixTime::now()))?;
    explained(drop_host(&mut registry, &origin, UnixTime::now()))?;
    if detached.is_ok() {
        // Devices that subscribed concurrently may have attached the carry space under another key too.
        drop(registry);
        close_what_is_left(folder, Patience::new(CLOSE_TIMEOUT), out).await?;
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
