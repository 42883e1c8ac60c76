//! `holdfast member host keep-space`: hosts one space under its own subscription, independent of
//! any account (08 §19).

use anyhow::{Result, anyhow};
use clock::UnixTime;
use hosting::subscription::SubscriptionId;

use super::status::format_status;
use super::{KeepSpaceArgs, describe, parse_origin};
use crate::commands::output::{Output, display_error, display_name, escape_control};
use crate::folder::MemberFolder;
use crate::folder::entry::pinned_url;
use crate::hosts::api::{CallError, HostClient};

pub(super) async fn keep_space(
    folder: &MemberFolder,
    args: &KeepSpaceArgs,
    out: Output<'_>,
) -> Result<()> {
    let origin = parse_origin(&args.url)?;
    let mut entry = args.selector.find(folder)?;
    let client = HostClient::new(&origin);
    let (description, peer) = describe(&client, &origin, folder).await?;

    let space = folder.replica(&entry)?.space().clone();
    let id = space.id();
    let explain = |error: CallError| {
        let is_unpaid = matches!(error, CallError::Rejected { status: 402, .. });
        let message = display_error(&error.into());
        match is_unpaid {
            true => {
                let pay = format!("`holdfast member host pay {origin} <dollars> --space {id}`");
                let id = SubscriptionId::Space(id);
                anyhow!(
                    "{message}. Pay for the subscription {id} with {pay}, and run this command again"
                )
            }
            false => anyhow!(message),
        }
    };
    let subscription = client.space_subscription(description.did, id);
    let response = subscription.status().await;
    let mut status = response.map_err(explain)?.status;
    if !status.is_carrying {
        let submitted = subscription.put_pass(space.constitution(), space.current_key());
        status = submitted.await.map_err(explain)?.status;
    }
    if entry.add_node(&pinned_url(&peer, description.did)) {
        folder.save_space(&entry)?;
    }
    writeln!(
        out,
        "{} now hosts {:?}",
        escape_control(&description.name),
        display_name(&entry)
    )?;
    for line in format_status(&status, UnixTime::now().seconds()) {
        writeln!(out, "  {line}")?;
    }
    writeln!(out, "Run `holdfast member sync` to upload it.")?;
    Ok(())
}
