//! Syncs the account's own spaces with its hosts: the registry, and each host's carry space with its
//! passes and links.

use std::collections::BTreeSet;

use clock::UnixTime;
use futures::FutureExt;
use minca_hosting::constants::{CARRY_CLOSED, PASSES};
use minca_hosting::pass::pass_key;
use minca_hosting::status::Status;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::addresses::AddressBook;
use super::gaps::report_gaps;
use super::host_notices::{HostWarnings, origin_of};
use super::leaving::Leaving;
use super::registry::{mirror_registry, record_membership};
use super::shared::Shared;
use super::transfers::{PassAge, Transfers};
use super::{ClientError, Notice, Result, Subscriber};
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::hosts::api::{CallError, HostClient};
use crate::hosts::passes::{close_carry_space, update_passes};
use crate::hosts::registry::{
    RegisteredHost, find_host, host_from_carrier, is_current_carrier, list_hosts, remove_carrier,
    save_host,
};
use crate::hosts::{account_spaces, links, memberships, retirements};
use crate::memory_host::MemoryHost;
use crate::replica::Replica;
use crate::space::Space;

/// How long to keep trying to notify a host that the account has left it (08 §10.4).
const CLOSE_RETRY_PERIOD_MS: u64 = 30 * 24 * 3600 * 1000;

/// Syncs the registry and the carry spaces. Except for `sync_account`, its calls need the account's lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct AccountSync<'a> {
    shared: &'a Shared,
}

impl<'a> AccountSync<'a> {
    pub(super) fn new(shared: &'a Shared) -> AccountSync<'a> {
        AccountSync { shared }
    }

    /// Takes the account's lock, and [updates its hosts](AccountSync::update_hosts).
    pub(super) async fn sync_account(self) -> Result<PassAge> {
        let _lock = self.shared.lock_account().await;
        // Erasing the type keeps the callers' futures within the compiler's recursion limit.
        self.update_hosts().boxed().await
    }

    /// Returns an active host that has not had its [`turn`].
    fn next_host(self, updated: &BTreeSet<(Did, u64)>) -> Result<Option<RegisteredHost>> {
        let mut hosts = AddressBook::new(self.shared).active_hosts()?.into_iter();
        Ok(hosts.find(|host| !updated.contains(&turn(host))))
    }

    /// Syncs the registry with one host and updates its carry space. Returns
    /// [`PassAge::New`] if the host may still be applying passes.
    pub(super) async fn update_host(
        self,
        host: &RegisteredHost,
        mut pass_age: PassAge,
    ) -> Result<PassAge> {
        let node = AddressBook::new(self.shared).endpoint(host)?;
        let is_fetched = self.fetch_registry(&node).await?;
        let fetched_len = self.shared.open_registry()?.lock().store().len();
        self.follow_registry().await?;
        // The registry may have shown that the account has left that address for another.
        let node = AddressBook::new(self.shared).endpoint(host)?;
        let registry = self.shared.open_registry()?;

        let mut entry = self.shared.carry_entry(host, &node)?;
        let mut carry = self.shared.claim(&entry).await?;
        let ended = || ClientError::SubscriptionEnded(host.url.clone());
        let pulled = Transfers::new(self.shared)
            .pull(&mut entry, &node, &mut carry, pass_age)
            .await;
        let is_denied = pulled.as_ref().is_err_and(ClientError::is_admission_denied);
        // A denial is not signed, and the address may have changed hands.
        if is_denied && is_carrying(host).await == Some(false) {
            return Err(ended());
        }
        let connection = pulled?;
        // A payment overrides a closing that followed a lapse (08 §10.4).
        let is_closed = carry.lock().record(CARRY_CLOSED).is_some();
        if is_closed && is_carrying(host).await != Some(true) {
            connection.close(&mut carry).await;
            return Err(ended());
        }
        if self.write_passes(&registry.lock(), &mut carry.lock())? {
            pass_age = PassAge::New;
        }
        Transfers::new(self.shared)
            .push(connection, &mut carry)
            .await?;
        AddressBook::new(self.shared).add_node_to_spaces(&node)?;

        let needs_upload = !is_fetched || registry.lock().store().len() != fetched_len;
        drop(registry);
        if needs_upload {
            self.exchange(&mut self.shared.registry_entry()?, &node, pass_age)
                .await?;
        }
        Ok(pass_age)
    }

    /// Syncs the registry with a node. Returns `false` if the node does not host it.
    pub(super) async fn fetch_registry(self, node: &str) -> Result<bool> {
        let mut entry = self.shared.registry_entry()?;
        match self.exchange(&mut entry, node, PassAge::Established).await {
            Err(error) if error.is_admission_denied() => Ok(false),
            synced => synced.map(|()| true),
        }
    }

    /// Closes the carry spaces that no current subscription uses. These remain after a device leaves
    /// an unreachable host, or after two devices subscribe concurrently.
    ///
    /// Closing a carry space ends its subscription, so a missing address is not enough. The device on
    /// which the user leaves the host also removes the carrier. Without that removal, this call
    /// [restores an address](AccountSync::restore_address) instead.
    pub(super) async fn close_unused_carry_spaces(self) -> Result<()> {
        let Some(registry) = self.shared.registry()? else {
            return Ok(());
        };
        let hosts = list_hosts(&registry.lock());
        let account = self.shared.folder().account();
        let in_use = hosts.iter().map(|host| {
            let space = account_spaces::carry_space(account, &host.host, host.generation)?;
            Ok(space.id())
        });
        let in_use: BTreeSet<ContentId> = in_use.collect::<Result<_>>()?;
        let mut unused = self.shared.folder().spaces()?;
        unused
            .retain(|entry| entry.purpose == Purpose::Carry && !in_use.contains(&entry.space.id()));
        let (without_address, unused): (Vec<SpaceEntry>, Vec<SpaceEntry>) = unused
            .into_iter()
            .partition(|carry| is_current_carrier(&registry.lock(), &carry.space.id()));
        for carry in &unused {
            remove_carrier(&mut registry.lock(), &carry.space.id(), UnixTime::now())?;
        }
        drop(registry);
        for carry in &without_address {
            Box::pin(self.restore_address(carry)).await?;
        }
        let used: Vec<String> = hosts.iter().filter_map(RegisteredHost::node).collect();
        for mut carry in unused {
            for node in &carry.nodes {
                if !used.iter().any(|used| is_same_node(used, node)) {
                    AddressBook::new(self.shared).remove_node_from_spaces(node)?;
                }
            }
            self.close_and_notify(&mut carry).await?;
        }
        Ok(())
    }

    /// Closes a carry space and notifies its host. Deletes the local copy once the host has been
    /// notified or the retry period has expired.
    async fn close_and_notify(self, carry: &mut SpaceEntry) -> Result<()> {
        let replica = self.shared.open(carry)?;
        let now = UnixTime::now();
        close_carry_space(&mut replica.lock(), now)?;
        let closed = replica.lock().record(CARRY_CLOSED);
        let closed = closed.and_then(|closed| i64::try_from(closed.updated_at.milliseconds()).ok());
        let mut can_forget = closed.is_some_and(|closed| retry_period_expired(closed, now));
        drop(replica);
        for node in carry.nodes.clone() {
            let notified = self.exchange(carry, &node, PassAge::Established).await;
            // A host that denies admission has already dropped the carry space.
            can_forget |= notified
                .err()
                .is_none_or(|error| error.is_admission_denied());
        }
        if can_forget {
            self.shared.folder().remove_space(carry.space.id())?;
        }
        Ok(())
    }

    /// Registers the address at which this device syncs `carry` again, and tells the user. A subscription
    /// loses all of its addresses if devices concurrently leave different ones.
    pub(super) async fn restore_address(self, carry: &SpaceEntry) -> Result<()> {
        let Some(node) = carry.nodes.first() else {
            return Ok(());
        };
        let Some(origin) = origin_of(node) else {
            return Ok(());
        };
        let registry = self.shared.open_registry()?;
        // The account now uses a host with another key at this address. Do not overwrite its record.
        if find_host(&registry.lock(), &origin).is_some() {
            return Ok(());
        }
        let host = host_from_carrier(&registry.lock(), &carry.space.id(), &origin, node);
        self.shared.notify(Notice::AllAddressesLeft(origin));
        let Some(host) = host else {
            return Ok(());
        };
        save_host(&mut registry.lock(), &host, UnixTime::now())?;
        drop(registry);
        // Syncs skip a host until its record has a receipt.
        if let Err(error) = self.host_status(&host).await {
            self.shared.notify(Notice::Failed(error));
        }
        // Upload the record now, because a 0.1.0 device that finds no address ends the subscription.
        if let Err(error) = Box::pin(self.fetch_registry(node)).await {
            self.shared.notify(Notice::Failed(error));
        }
        Ok(())
    }

    /// Adds the spaces that other devices joined, leaves those that they left, and records this
    /// device's spaces. One space's failure is a notice, so that it does not affect the others.
    pub(super) async fn follow_registry(self) -> Result<()> {
        let now = UnixTime::now();
        let registry = self.shared.open_registry()?;
        let memberships = memberships::list(&registry.lock(), now);
        for listed in memberships {
            if let Err(error) = self.add_listed_space(listed) {
                self.shared.notify(Notice::Failed(error));
            }
        }
        for space in retirements::list(&registry.lock()) {
            self.shared.folder().retire_space(space)?;
        }
        AddressBook::new(self.shared).follow_addresses(&registry.lock())?;
        let mut spaces = self.shared.user_spaces()?;
        let departures = memberships::departures(&registry.lock());
        for (space, left_at) in departures {
            let has_left =
                Box::pin(Leaving::new(self.shared).follow_departure(space, &left_at)).await;
            if !matches!(has_left, Ok(false)) {
                spaces.retain(|entry| entry.space.id() != space);
            }
            self.shared.notify_all(has_left.err().map(Notice::Failed));
        }
        for entry in spaces {
            record_membership(&mut registry.lock(), &entry, None)?;
        }
        Ok(())
    }

    fn add_listed_space(self, listed: SpaceEntry) -> Result<()> {
        let id = listed.space.id();
        if self.shared.add_or_merge(listed)? {
            self.shared.notify(Notice::SpaceAdded(id));
        }
        Ok(())
    }

    /// Fetches a subscription's status and records it in the registry.
    pub(super) async fn host_status(self, host: &RegisteredHost) -> Result<Status> {
        let client = HostClient::new(&host.url);
        let response = client
            .subscription(host.host, host.subscription_key())
            .status()
            .await;
        let response = response.map_err(|error| self.call_error(host, error))?;
        let mut host = host.clone();
        host.update_receipt(&response.receipt, &response.status);
        save_host(
            &mut self.shared.open_registry()?.lock(),
            &host,
            UnixTime::now(),
        )?;
        Ok(response.status)
    }

    pub(super) fn call_error(self, host: &RegisteredHost, source: CallError) -> ClientError {
        let subscriber = Some(Box::new(Subscriber {
            account: self.shared.folder().account().did(),
            subscription: host.subscription_key().did(),
        }));
        ClientError::Call { subscriber, source }
    }

    /// Syncs an account space with a host, without local writes.
    pub(super) async fn exchange(
        self,
        entry: &mut SpaceEntry,
        node: &str,
        pass_age: PassAge,
    ) -> Result<()> {
        let mut replica = self.shared.claim(entry).await?;
        let connection =
            Box::pin(Transfers::new(self.shared).pull(entry, node, &mut replica, pass_age)).await?;
        connection.close(&mut replica).await;
        Ok(())
    }

    /// Updates each of the account's hosts. A host's failure is a notice.
    pub(super) async fn update_hosts(self) -> Result<PassAge> {
        if let Some(host) = self.shared.memory_host() {
            Box::pin(self.update_memory_host(host)).await?;
            return Ok(PassAge::Established);
        }
        Box::pin(HostWarnings::new(self.shared).check_subscriptions()).await?;
        let mut pass_age = PassAge::Established;
        // Reload the list each time: syncing the registry may reveal a host added by another device.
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
                    let mut active = AddressBook::new(self.shared).active_hosts()?.into_iter();
                    let is_replaced = active
                        .any(|other| other.host == host.host && other.generation > host.generation);
                    if !(is_refused
                        && (is_replaced
                            || HostWarnings::new(self.shared).has_reported_end(&host.url)))
                    {
                        self.shared.notify(Notice::Failed(error));
                    }
                }
            }
        }
        if !updated.is_empty() && !has_failed {
            report_gaps(self.shared, &self.shared.open_registry()?.lock());
        }
        Box::pin(self.close_unused_carry_spaces()).await?;
        mirror_registry(self.shared);
        Ok(pass_age)
    }

    /// Syncs the registry with the simulated host, which takes the account's spaces without passes.
    async fn update_memory_host(self, host: &MemoryHost) -> Result<()> {
        let node = host.node();
        let mut registry = self.shared.registry_entry()?;
        self.shared.edit_entries(|entry| {
            host.add_space(entry.space.constitution());
            entry.add_node(&node)
        })?;
        self.exchange(&mut registry, &node, PassAge::Established)
            .await?;
        self.follow_registry().await?;
        self.exchange(&mut registry, &node, PassAge::Established)
            .await
    }

    /// Brings a carry space's passes and links up to date. Returns whether a pass is new or has changed.
    fn write_passes(self, registry: &Replica, carry: &mut Replica) -> Result<bool> {
        let now = UnixTime::now();
        let memberships = memberships::list(registry, now).into_iter();
        let mut spaces: Vec<Space> = memberships.map(|listed| listed.space).collect();
        spaces.push(registry.space().clone());
        let written = update_passes(carry, &spaces, now)?;

        for (space, _) in &memberships::departures(registry) {
            // Keep the pass while this device may still have to deliver the account's removal.
            if self.shared.entry(*space)?.is_some() {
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
    let client = HostClient::new(&host.url);
    let subscription = client.subscription(host.host, host.subscription_key());
    let response = subscription.status().await.ok()?;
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
