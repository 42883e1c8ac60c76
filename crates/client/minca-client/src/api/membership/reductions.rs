//! [`Reductions`], which runs a change that takes access away between two syncs of the account. The
//! account's registry has the space's hosts, links and key.

use std::sync::Arc;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::account::{Spaces, mirror_registry, nodes_to_dial, record_membership};
use crate::network::hosting::{links, memberships};
use crate::reports::{Notice, Result};
use crate::sync::account::{
    AccountSync, Departures, departure_obstacles, require_confirmation, resign,
};
use crate::sync::sessions::{PassAge, Transfers};
use crate::sync::space::{ReduceOptions, Reduced, Reducer};

/// Takes access away for the user.
pub(crate) struct Reductions {
    account: Arc<AccountSync>,
    departures: Departures,
    transfers: Arc<Transfers>,
    spaces: Arc<Spaces>,
}

impl Reductions {
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        transfers: Arc<Transfers>,
        departures: Departures,
        account: Arc<AccountSync>,
    ) -> Reductions {
        Reductions {
            account,
            departures,
            transfers,
            spaces,
        }
    }

    /// Calls `write` between the download and the upload. `target` is the account that loses
    /// access, if any.
    pub(crate) async fn reduce<T>(
        &self,
        space: ContentId,
        target: Option<Did>,
        options: ReduceOptions,
        write: impl FnOnce(&mut Reducer<'_>) -> Result<T>,
    ) -> Result<(T, Reduced)> {
        let spaces = &*self.spaces;
        spaces.user_space(space)?;
        let sync_account = || self.bounded(options, self.account.sync_account());
        let mut pass_age = PassAge::Established;
        if !options.skip_sync {
            pass_age = sync_account().await?;
        }
        let entry = spaces.user_space(space)?;
        let replica = spaces.claim(&entry).await?;
        let mut reducer =
            Reducer::read(spaces, &self.transfers, &replica, options, pass_age).await?;
        // This account may lose the right to upload its files, and to share the space's key.
        if target == Some(spaces.folder().account().did()) {
            Box::pin(self.departures.upload_everything(&mut reducer)).await;
        }
        let result = write(&mut reducer)?;
        let reduced = reducer.upload().await?;

        let key = replica.read(|replica| replica.space().current_key().cloned());
        drop(replica);
        mirror_registry(spaces);
        let published = async {
            // Before a download, this device's key may be older than the registry's.
            if !options.skip_sync {
                spaces.update_registry(|registry| {
                    record_membership(registry, &entry, key?.as_ref())
                })?;
            }
            sync_account().await
        };
        if !reduced.confirmed_by.is_empty() || reduced.written.is_empty() {
            spaces.notify_all(published.await.err().map(Notice::Failed));
        }
        Ok((result, reduced))
    }

    /// See [`SpaceHandle::leave`](crate::SpaceHandle::leave).
    pub(crate) async fn leave(&self, space: ContentId, force: bool) -> Result<Reduced> {
        // An earlier call may have dropped the space, and may have yet to tell the hosts.
        if self.spaces.entry(space)?.is_some() {
            self.spaces.user_space(space)?;
        }
        let options = ReduceOptions {
            force,
            ..ReduceOptions::default()
        };
        let _lock = self.account.lock().await;
        let update_hosts = || self.bounded(options, Box::pin(self.account.update_hosts()));
        let pass_age = update_hosts().await?;
        let Some(entry) = self.spaces.entry(space)? else {
            return Ok(Reduced::default());
        };
        let replica = self.spaces.claim(&entry).await?;
        let mut reducer = Box::pin(self.departures.prepare(&replica, options, pass_age)).await?;
        reducer
            .obstacles()
            .extend(replica.read(departure_obstacles)?);
        let reduced = Box::pin(resign(reducer)).await?;
        let reduced = if force {
            reduced
        } else {
            require_confirmation(reduced)?
        };
        self.spaces.update_registry(|registry| {
            let now = UnixTime::now();
            for link in links::list(registry, space) {
                link.delete(registry, now)?;
            }
            // Write the membership if no sync has yet, so that its deletion is recorded.
            record_membership(registry, &entry, None)?;
            Ok(memberships::delete(registry, space, now)?)
        })?;
        let nodes = replica.read(|replica| nodes_to_dial(&entry, replica))?;
        replica.remove_from(self.spaces.folder())?;
        Box::pin(self.transfers.warnings().report_renewals(space, &nodes)).await;
        update_hosts().await?;
        Ok(reduced)
    }

    /// Runs a sync of the account, which a forced change abandons after a while.
    async fn bounded(
        &self,
        options: ReduceOptions,
        sync: impl Future<Output = Result<PassAge>>,
    ) -> Result<PassAge> {
        options
            .bound(&self.transfers, sync)
            .await
            .unwrap_or(Ok(PassAge::Established))
    }
}
