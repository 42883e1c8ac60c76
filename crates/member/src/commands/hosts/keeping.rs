//! `holdfast member host keep-space`: a host carries one space for itself, and for no account (08 §19).

use std::io::Write;

use anyhow::anyhow;
use hosting::subscription::SubscriptionId;

use super::standing::lines;
use super::{KeepSpaceArgs, describe, typed_origin};
use crate::clock::UnixTime;
use crate::commands::{name, plain, told};
use crate::folder::{MemberFolder, pinned};
use crate::hosts::call::{CallError, HostClient};

pub(super) async fn keep_space(
    folder: &MemberFolder,
    args: &KeepSpaceArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let origin = typed_origin(&args.url)?;
    let mut entry = args.which.find(folder)?;
    let client = HostClient::new(&origin);
    let (described, peer) = describe(&client, &origin, folder).await?;

    let space = folder.replica(&entry)?.space().clone();
    let id = space.id();
    let refused = |error: CallError| {
        let is_unpaid = matches!(error, CallError::Refused { status: 402, .. });
        let words = plain(&told(&error.into()));
        match is_unpaid {
            true => {
                let id = SubscriptionId::Space(id);
                anyhow!("{words}. Pay for the subscription {id} and run this command again")
            }
            false => anyhow!(words),
        }
    };
    let said = client.space_status(&described.did, &id).await;
    let mut status = said.map_err(refused)?.status;
    if !status.is_carrying {
        let handed = client.hand_pass(&described.did, space.constitution(), space.current_key());
        status = handed.await.map_err(refused)?.status;
    }
    if entry.add_node(&pinned(&peer, described.did)) {
        folder.save_space(&entry)?;
    }
    writeln!(
        out,
        "{} now hosts {:?}",
        plain(&described.name),
        name(&entry)
    )?;
    for line in lines(&status, UnixTime::now().seconds()) {
        writeln!(out, "  {line}")?;
    }
    writeln!(out, "Run `holdfast member sync` to upload it.")?;
    Ok(())
}
