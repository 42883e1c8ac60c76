//! Syncs the account's own spaces with its hosts: the registry, and each host's carry space with
//! its passes and links.

use std::collections::BTreeSet;
use std::sync::Arc;

use clock::UnixTime;
use futures::FutureExt;
use minca_hosting::constants::{CARRY_CLOSED, PASSES};
use minca_hosting::pass::pass_key;
use minca_hosting::status::Status;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use tokio::sync::{Mutex, MutexGuard};

use super::departures::Departures;
use super::links::Links;
use crate::account::{AddressBook, Spaces, mirror_registry, origin_of, record_membership};
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::model::space::Space;
use crate::network::hosting::api::CallError;
use crate::network::hosting::passes::{close_carry_space, update_passes};
use crate::network::hosting::registry::{
    RegisteredHost, find_host, host_from_carrier, is_current_carrier, list_hosts, remove_carrier,
    save_host,
};
use crate::network::hosting::{account_spaces, links, memberships, retirements};
use crate::network::memory_host::MemoryHost;
use crate::replica::Replica;
use crate::reports::{ClientError, Notice, Result, Subscriber};
use crate::sync::sessions::{DuringRestore, PassAge, Transfers, Visit};
use crate::sync::space::report_gaps;

/// How long to keep trying to notify a host that the account has left it (08 §10.4).
const CLOSE_RETRY_PERIOD_MS: u64 = 30 * 24 * 3600 * 1000;

/// Syncs the registry and the carry spaces. Except for `sync_account`, `follow_up` and
/// `has_active_host`, its calls need its lock.
pub(crate) struct AccountSync {
    lock: Mutex<()>,
    /// `None` unless the folder is in memory.
    memory_host: Option<Arc<MemoryHost>>,
    links: Links,
    departures: Departures,
    transfers: Arc<Transfers>,
    addresses: AddressBook,
    spaces: Arc<Spaces>,
}

impl AccountSync {
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        addresses: AddressBook,
        transfers: Arc<Transfers>,
        departures: Departures,
        links: Links,
    ) -> AccountSync {
        AccountSync {
            lock: Mutex::default(),
            memory_host: spaces.folder().is_in_memory().then(MemoryHost::shared),
            links,
            departures,
            transfers,
            addresses,
            spaces,
        }
    }

    /// Waits until no other call changes the account's subscriptions or syncs its registry.
    pub(crate) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().await
    }

    /// Takes the account's lock, and [updates its hosts](AccountSync::update_hosts).
    pub(crate) async fn sync_account(&self) -> Result<PassAge> {
        let _lock = self.lock().await;
        // Erasing the type keeps the callers' futures within the compiler's recursion limit.
        self.update_hosts().boxed().await
    }

    /// Does the account's part of a space's sync: it fetches the warnings of `hosts`, and updates
    /// the space's links. Returns the number of the space's new versions.
    pub(crate) async fn follow_up(&self, space: ContentId, hosts: &[String]) -> Result<usize> {
        for host in hosts {
            Box::pin(self.transfers.warnings().check_space(space, host)).await?;
        }
        match self.spaces.entry(space)? {
            Some(entry) if entry.purpose == Purpose::Records => {
                self.links.update(&entry).boxed().await
            }
            _ => Ok(0),
        }
    }

    /// Finds out whether `hosts`, which have denied access to `space`, refuse this account for
    /// good.
    pub(crate) async fn examine_denials(&self, space: ContentId, hosts: &[String]) -> Result<()> {
        for host in hosts {
            if let Some(entry) = self.spaces.entry(space)? {
                let replica = self.spaces.open(&entry)?;
                self.transfers.has_lost_access(&replica, host).await?;
            }
        }
        Ok(())
    }

    /// Runs `work`, and syncs the account if that has changed the registry. The hosts thus learn of
    /// new keys and ended links, even if this device never syncs again.
    pub(crate) async fn publish_after<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let size = || self.spaces.read_registry(|registry| registry.store().len());
        let before = size()?;
        let result = work.await?;
        if size()? != before {
            self.sync_account().await?;
        }
        Ok(result)
    }

    /// Returns whether a host carries the account's spaces, by its last known status.
    pub(crate) fn has_active_host(&self) -> Result<bool> {
        Ok(!self.addresses.active_hosts()?.is_empty())
    }

    /// Returns an active host that has not had its [`turn`].
    fn next_host(&self, updated: &BTreeSet<(Did, u64)>) -> Result<Option<RegisteredHost>> {
        let mut hosts = self.addresses.active_hosts()?.into_iter();
        Ok(hosts.find(|host| !updated.contains(&turn(host))))
    }

    /// Syncs the registry with one host and updates its carry space. Returns
    /// [`PassAge::New`] if the host may still be applying passes.
    pub(crate) async fn update_host(
        &self,
        host: &RegisteredHost,
        mut pass_age: PassAge,
    ) -> Result<PassAge> {
        let registry = self.spaces.open_registry()?;
        let node = self.addresses.endpoint(host)?;

        // The spaces' writes must not wait for the restore of the account's own spaces.
        let is_fetched = self.sync_registry(&node, DuringRestore::Proceed).await?;
        let size = || registry.read(|registry| registry.store().len());
        let fetched_size = size()?;
        self.follow_registry().await?;

        // The registry may have shown that the account has left that address for another.
        let node = self.addresses.endpoint(host)?;
        let carry = self
            .spaces
            .claim(&self.spaces.carry_entry(host, &node)?)
            .await?;
        let mut visit = Visit::new(&self.transfers, &carry, &node, pass_age);

        let updated = async {
            let pulled = Box::pin(visit.until_level_so_far()).await;
            // A denial is not signed, and the address may have changed hands.
            let is_denied = pulled.as_ref().is_err_and(ClientError::is_admission_denied);
            // A payment overrides a closing that followed a lapse (08 §10.4).
            let is_closed =
                pulled.is_ok() && carry.read(|carry| carry.record(CARRY_CLOSED).is_some())?;
            if (is_denied && is_carrying(host).await == Some(false))
                || (is_closed && is_carrying(host).await != Some(true))
            {
                return Err(ClientError::SubscriptionEnded(host.url.clone()));
            }
            pulled?;

            let has_new_pass = registry
                .read(|registry| carry.write(|carry| self.write_passes(registry, carry)))??;
            Box::pin(visit.until_level_so_far()).await?;
            Ok(has_new_pass)
        };

        let updated = updated.await;
        if visit.close(updated).await? {
            pass_age = PassAge::New;
        }

        self.addresses.add_node_to_spaces(&node)?;
        if !is_fetched || size()? != fetched_size {
            self.exchange(&self.spaces.registry_entry()?, &node, pass_age)
                .await?;
        }
        Ok(pass_age)
    }

    /// Syncs the registry with a node. Returns `false` if the node does not host it.
    pub(crate) async fn fetch_registry(&self, node: &str) -> Result<bool> {
        self.sync_registry(node, DuringRestore::Wait).await
    }

    async fn sync_registry(&self, node: &str, during_restore: DuringRestore) -> Result<bool> {
        let replica = self.spaces.claim(&self.spaces.registry_entry()?).await?;
        let mut visit = Visit::new(&self.transfers, &replica, node, PassAge::Established);
        let result = match during_restore {
            DuringRestore::Wait => Box::pin(visit.until_level()).await,
            DuringRestore::Proceed => Box::pin(visit.until_level_so_far()).await,
        };
        match visit.close(result).await {
            Err(error) if error.is_admission_denied() => Ok(false),
            Err(ClientError::AwaitingRestore) if during_restore == DuringRestore::Proceed => {
                Ok(false)
            }
            synced => synced.map(|()| true),
        }
    }

    /// Closes the carry spaces that no current subscription uses. These remain after a device
    /// leaves an unreachable host, or after two devices subscribe concurrently.
    ///
    /// Closing a carry space ends its subscription, so a missing address is not enough. The device
    /// on which the user leaves the host also removes the carrier. Without that removal, this call
    /// [restores an address](AccountSync::restore_address) instead.
    pub(crate) async fn close_unused_carry_spaces(&self) -> Result<()> {
        let Some(registry) = self.spaces.registry()? else {
            return Ok(());
        };

        let hosts = registry.read(list_hosts)?;
        let account = self.spaces.folder().account();
        let in_use = hosts.iter().map(|host| {
            let space = account_spaces::carry_space(account, &host.host, host.generation)?;
            Ok(space.id())
        });
        let in_use: BTreeSet<ContentId> = in_use.collect::<Result<_>>()?;

        let mut unused = self.spaces.folder().spaces()?;
        unused
            .retain(|entry| entry.purpose == Purpose::Carry && !in_use.contains(&entry.space.id()));
        let (without_address, unused): (Vec<SpaceEntry>, Vec<SpaceEntry>) =
            registry.read(|registry| {
                let unused = unused.into_iter();
                unused.partition(|carry| is_current_carrier(registry, &carry.space.id()))
            })?;

        for carry in &unused {
            registry
                .write(|registry| remove_carrier(registry, &carry.space.id(), UnixTime::now()))?;
        }
        drop(registry);

        for carry in &without_address {
            Box::pin(self.restore_address(carry)).await?;
        }

        let used: Vec<String> = hosts.iter().filter_map(RegisteredHost::node).collect();
        for carry in unused {
            for node in &carry.nodes {
                if !used.iter().any(|used| is_same_node(used, node)) {
                    self.addresses.remove_node_from_spaces(node)?;
                }
            }
            self.close_and_notify(&carry).await?;
        }
        Ok(())
    }

    /// Closes a carry space and notifies its host. Deletes the local copy once the host has been
    /// notified or the retry period has expired.
    async fn close_and_notify(&self, carry: &SpaceEntry) -> Result<()> {
        let replica = self.spaces.open(carry)?;
        let now = UnixTime::now();
        replica.write(|carry| close_carry_space(carry, now))?;
        let closed = replica.read(|carry| carry.record(CARRY_CLOSED))?;
        let closed = closed.and_then(|closed| i64::try_from(closed.updated_at.milliseconds()).ok());
        let mut can_forget = closed.is_some_and(|closed| retry_period_expired(closed, now));
        drop(replica);
        for node in &carry.nodes {
            let notified = self.exchange(carry, node, PassAge::Established).await;
            // A host that denies admission has already dropped the carry space.
            can_forget |= notified
                .err()
                .is_none_or(|error| error.is_admission_denied());
        }
        if can_forget {
            self.spaces.folder().remove_space(carry.space.id())?;
        }
        Ok(())
    }

    /// Registers the address at which this device syncs `carry` again, and tells the user. A
    /// subscription loses all of its addresses if devices concurrently leave different ones.
    pub(crate) async fn restore_address(&self, carry: &SpaceEntry) -> Result<()> {
        let Some(node) = carry.nodes.first() else {
            return Ok(());
        };
        let Some(origin) = origin_of(node) else {
            return Ok(());
        };

        let registry = self.spaces.open_registry()?;
        // The account now uses a host with another key at this address. Do not overwrite its
        // record.
        if registry
            .read(|registry| find_host(registry, &origin))?
            .is_some()
        {
            return Ok(());
        }

        let host = registry
            .read(|registry| host_from_carrier(registry, &carry.space.id(), &origin, node))?;
        self.spaces.notify(Notice::AllAddressesLeft(origin));
        let Some(host) = host else {
            return Ok(());
        };

        registry.write(|registry| save_host(registry, &host, UnixTime::now()))?;
        drop(registry);

        // Syncs skip a host until its record has a receipt.
        if let Err(error) = self.host_status(&host).await {
            self.spaces.notify(Notice::Failed(error));
        }
        // Upload the record now, so that the account's other devices never find the subscription
        // without an address.
        if let Err(error) = Box::pin(self.fetch_registry(node)).await {
            self.spaces.notify(Notice::Failed(error));
        }
        Ok(())
    }

    /// Adds the spaces that other devices joined, leaves those that they left, and records this
    /// device's spaces. One space's failure is a notice, so that it does not affect the others.
    pub(crate) async fn follow_registry(&self) -> Result<()> {
        let now = UnixTime::now();
        let registry = self.spaces.open_registry()?;

        let memberships = registry.read(|registry| memberships::list(registry, now))?;
        for listed in memberships {
            if let Err(error) = self.add_listed_space(listed) {
                self.spaces.notify(Notice::Failed(error));
            }
        }

        for space in registry.read(retirements::list)? {
            self.spaces.folder().retire_space(space)?;
        }
        self.addresses.follow_addresses()?;
        self.addresses.follow_dropped_addresses()?;

        let mut spaces = self.spaces.user_spaces()?;
        let departures = registry.read(memberships::departures)?;
        for (space, left_at) in departures {
            let has_left = Box::pin(self.departures.follow(space, &left_at)).await;
            if !matches!(has_left, Ok(false)) {
                spaces.retain(|entry| entry.space.id() != space);
            }
            self.spaces.notify_all(has_left.err().map(Notice::Failed));
        }

        for entry in spaces {
            registry.write(|registry| record_membership(registry, &entry, None))?;
        }
        Ok(())
    }

    fn add_listed_space(&self, listed: SpaceEntry) -> Result<()> {
        let id = listed.space.id();
        if self.spaces.add_or_merge(listed)? {
            self.spaces.notify(Notice::SpaceAdded(id));
        }
        Ok(())
    }

    /// Fetches a subscription's status and records it in the registry.
    pub(crate) async fn host_status(&self, host: &RegisteredHost) -> Result<Status> {
        let response = host.client().status().await;
        let response = response.map_err(|error| self.call_error(host, error))?;
        let mut host = host.clone();
        host.update_receipt(&response.receipt, &response.status);
        self.spaces
            .open_registry()?
            .write(|registry| save_host(registry, &host, UnixTime::now()))?;
        Ok(response.status)
    }

    pub(crate) fn call_error(&self, host: &RegisteredHost, source: CallError) -> ClientError {
        let subscriber = Some(Box::new(Subscriber {
            account: self.spaces.folder().account().did(),
            subscription: host.subscription_key().did(),
        }));
        ClientError::Call { subscriber, source }
    }

    /// Syncs an account space with a host, without local writes.
    async fn exchange(&self, entry: &SpaceEntry, node: &str, pass_age: PassAge) -> Result<()> {
        let replica = self.spaces.claim(entry).await?;
        let mut visit = Visit::new(&self.transfers, &replica, node, pass_age);
        let result = Box::pin(visit.until_level_so_far()).await;
        visit.close(result).await
    }

    /// Updates each of the account's hosts. A host's failure is a notice.
    pub(crate) async fn update_hosts(&self) -> Result<PassAge> {
        if let Some(host) = &self.memory_host {
            Box::pin(self.update_memory_host(host)).await?;
            return Ok(PassAge::Established);
        }

        Box::pin(self.transfers.warnings().check_subscriptions()).await?;

        let mut pass_age = PassAge::Established;
        // Reload the list each time: syncing the registry may reveal a host added by another
        // device.
        let mut updated = BTreeSet::new();
        let mut has_failed = false;
        while let Some(host) = self.next_host(&updated)? {
            // If the sync reveals that another device has replaced the subscription or the carry
            // space, the replacement gets its own turn.
            updated.insert(turn(&host));
            match Box::pin(self.update_host(&host, PassAge::Established)).await {
                Ok(PassAge::New) => pass_age = PassAge::New,
                Ok(PassAge::Established) => {}
                Err(error) => {
                    has_failed = true;
                    let is_refused = error.is_admission_denied()
                        || matches!(error, ClientError::SubscriptionEnded(_));
                    let mut active = self.addresses.active_hosts()?.into_iter();
                    let is_replaced = active
                        .any(|other| other.host == host.host && other.generation > host.generation);
                    if !(is_refused
                        && (is_replaced || self.transfers.warnings().has_reported_end(&host.url)))
                    {
                        self.spaces.notify(Notice::Failed(error));
                    }
                }
            }
        }

        if !updated.is_empty() && !has_failed {
            self.spaces
                .read_registry(|registry| report_gaps(&self.spaces, registry))?;
        }

        Box::pin(self.close_unused_carry_spaces()).await?;
        mirror_registry(&self.spaces);
        Ok(pass_age)
    }

    /// Syncs the registry with the simulated host, which takes the account's spaces without passes.
    async fn update_memory_host(&self, host: &MemoryHost) -> Result<()> {
        let node = host.node();
        let registry = self.spaces.registry_entry()?;
        self.spaces.edit_entries(|entry| {
            host.add_space(entry.space.constitution());
            entry.add_node(&node)
        })?;
        self.exchange(&registry, &node, PassAge::Established)
            .await?;
        self.follow_registry().await?;
        self.exchange(&registry, &node, PassAge::Established).await
    }

    /// Brings a carry space's passes and links up to date. Returns whether a pass is new or has
    /// changed.
    fn write_passes(&self, registry: &Replica, carry: &mut Replica) -> Result<bool> {
        let now = UnixTime::now();
        let memberships = memberships::list(registry, now).into_iter();
        let mut spaces: Vec<Space> = memberships.map(|listed| listed.space).collect();
        spaces.push(registry.space().clone());
        let written = update_passes(carry, &spaces, now)?;

        for (space, _) in &memberships::departures(registry) {
            // Keep the pass while this device may still have to deliver the account's removal.
            if self.spaces.entry(*space)?.is_some() {
                continue;
            }
            carry.write_if_changed(PASSES, &pass_key(space), None, now)?;
        }
        for space in &retirements::list(registry) {
            carry.write_if_changed(PASSES, &pass_key(space), None, now)?;
        }
        links::copy_to_carry_space(registry, carry, now)?;
        Ok(!written.is_empty())
    }
}

/// Identifies the subscription and the carry space, which one sync updates once.
fn turn(host: &RegisteredHost) -> (Did, u64) {
    (host.subscription_key().did(), host.generation)
}

/// Asks a host whether it carries the account's spaces. Returns `None` without a signed answer.
async fn is_carrying(host: &RegisteredHost) -> Option<bool> {
    let response = host.client().status().await.ok()?;
    Some(response.status.is_carrying)
}

/// Returns whether to stop notifying a host that was left at `closed_at` (Unix milliseconds).
fn retry_period_expired(closed_at: i64, now: UnixTime) -> bool {
    let closed_at = u64::try_from(closed_at).unwrap_or_default();
    now.milliseconds().saturating_sub(closed_at) > CLOSE_RETRY_PERIOD_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_host_is_retried_for_30_days() {
        let closed_at = 1_790_424_000_000;
        let after = |days: u64| UnixTime::from_milliseconds(closed_at + days * 24 * 3600 * 1000);
        let closed_at = closed_at as i64;
        assert!(!retry_period_expired(closed_at, after(30)));
        assert!(retry_period_expired(closed_at, after(31)));
    }
}
