//! Syncs the account's own spaces with its hosts: the registry, and each host's carry space with its
//! passes and links.

use std::collections::BTreeSet;

use clock::UnixTime;
use minca_hosting::constants::{CARRY_CLOSED, PASSES};
use minca_hosting::pass::pass_key;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::time::parse_date_time;

use super::sync::PassAge;
use super::{Member, MemberError, Notice, Result};
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::hosts::api::HostClient;
use crate::hosts::passes::{close_carry_space, update_passes};
use crate::hosts::registry::{RegisteredHost, is_current_carrier, list_hosts, remove_carrier};
use crate::hosts::{account_spaces, links, memberships, retirements};
use crate::space::Space;

/// How long to keep trying to notify a host that the account has left it (08 §10.4).
const CLOSE_RETRY_PERIOD_MS: u64 = 30 * 24 * 3600 * 1000;

impl Member {
    /// Updates each of the account's hosts. A host's failure is a notice.
    pub(super) async fn sync_account(&mut self) -> Result<PassAge> {
        Box::pin(self.check_subscriptions()).await?;
        let mut pass_age = PassAge::Established;
        // Reload the list each time: syncing the registry may reveal a host added by another device.
        let mut updated = BTreeSet::new();
        while let Some(host) = self.next_host(&updated)? {
            // If the sync reveals that another device has replaced the subscription or the carry
            // space, the replacement gets its own turn.
            updated.insert(turn(&host));
            match Box::pin(self.update_host(&host, PassAge::Established)).await {
                Ok(PassAge::New) => pass_age = PassAge::New,
                Ok(PassAge::Established) => {}
                Err(error) => {
                    let is_refused = error.is_admission_denied()
                        || matches!(error, MemberError::SubscriptionEnded(_));
                    let mut active = self.active_hosts()?.into_iter();
                    let is_replaced = active
                        .any(|other| other.host == host.host && other.generation > host.generation);
                    if !(is_refused && (is_replaced || self.has_reported_end(&host.url))) {
                        self.notices.push(Notice::Failed(error));
                    }
                }
            }
        }
        Box::pin(self.close_unused_carry_spaces()).await?;
        Ok(pass_age)
    }

    /// Returns an active host that has not had its [`turn`].
    fn next_host(&mut self, updated: &BTreeSet<(Did, u64)>) -> Result<Option<RegisteredHost>> {
        let mut hosts = self.active_hosts()?.into_iter();
        Ok(hosts.find(|host| !updated.contains(&turn(host))))
    }

    /// Syncs the registry with one host and updates its carry space. Returns
    /// [`PassAge::New`] if the host may still be applying passes.
    pub(super) async fn update_host(
        &mut self,
        host: &RegisteredHost,
        mut pass_age: PassAge,
    ) -> Result<PassAge> {
        let node = self.endpoint(host)?;
        let is_fetched = self.fetch_registry(&node).await?;
        let fetched_len = self.open_registry()?.store().len();
        self.follow_registry().await?;
        // The registry may have shown that the account has left that address for another.
        let node = self.endpoint(host)?;
        let registry = self.open_registry()?;

        let mut entry = self.carry_entry(host, &node)?;
        let mut carry = self.open(&entry)?;
        let ended = || MemberError::SubscriptionEnded(host.url.clone());
        let pulled = self.pull(&mut entry, &node, &mut carry, pass_age).await;
        let is_denied = pulled.as_ref().is_err_and(MemberError::is_admission_denied);
        // A denial is not signed, and the address may have changed hands.
        if is_denied && is_carrying(host).await == Some(false) {
            return Err(ended());
        }
        let connection = pulled?;
        // A payment overrides a closing that followed a lapse (08 §10.4).
        if carry.record(CARRY_CLOSED).is_some() && is_carrying(host).await != Some(true) {
            connection.close(&mut carry).await;
            return Err(ended());
        }
        let now = UnixTime::now();
        let memberships = memberships::list(&registry, now).into_iter();
        let mut spaces: Vec<Space> = memberships.map(|listed| listed.space).collect();
        spaces.push(registry.space().clone());
        let mut written = update_passes(&mut carry, &spaces, now)?;
        if !written.is_empty() {
            pass_age = PassAge::New;
        }
        for (space, _) in &memberships::departures(&registry) {
            // Keep the pass while this device may still have to deliver the account's removal.
            if self.entry(*space)?.is_some() {
                continue;
            }
            written.extend(carry.write_if_changed(PASSES, &pass_key(space), None, now)?);
        }
        for space in &retirements::list(&registry) {
            written.extend(carry.write_if_changed(PASSES, &pass_key(space), None, now)?);
        }
        written.extend(links::copy_to_carry_space(&registry, &mut carry, now)?);
        self.push(connection, &mut carry, &written).await?;
        self.add_node_to_spaces(&node)?;

        let needs_upload = !is_fetched || registry.store().len() != fetched_len;
        drop(registry);
        if needs_upload {
            self.exchange(&mut self.registry_entry()?, &node, pass_age)
                .await?;
        }
        Ok(pass_age)
    }

    /// Syncs the registry with a node. Returns `false` if the node does not host it.
    pub(super) async fn fetch_registry(&mut self, node: &str) -> Result<bool> {
        let mut entry = self.registry_entry()?;
        match self.exchange(&mut entry, node, PassAge::Established).await {
            Err(error) if error.is_admission_denied() => Ok(false),
            synced => synced.map(|()| true),
        }
    }

    /// Returns a host's pinned node URL. The address at which this device reached the host takes
    /// precedence over the one that another device registered.
    pub(super) fn endpoint(&self, host: &RegisteredHost) -> Result<String> {
        let registered = host.node().ok_or(MemberError::NoSyncEndpoint)?;
        let pin = format!("#{}", host.host);
        let mut nodes = self.registry_entry()?.nodes.into_iter();
        Ok(nodes
            .find(|node| node.ends_with(&pin))
            .unwrap_or(registered))
    }

    /// Returns the hosts that carry the account's spaces, by their last known status. A subscription
    /// with several addresses is listed once.
    #[doc(hidden)]
    pub fn active_hosts(&mut self) -> Result<Vec<RegisteredHost>> {
        let mut hosts = self.hosts()?;
        hosts.retain(RegisteredHost::is_carrying);
        Ok(self.one_per_subscription(hosts))
    }

    /// Returns the host's carry space, adding it to the folder if necessary.
    pub(super) fn carry_entry(&self, host: &RegisteredHost, node: &str) -> Result<SpaceEntry> {
        let account = self.folder.account();
        let space = account_spaces::carry_space(account, &host.host, host.generation)?;
        let mut entry = self.account_entry(space, Purpose::Carry)?;
        if entry.add_node(node) {
            self.folder.save_space(&entry)?;
        }
        Ok(entry)
    }

    /// Adds a host of the account to every space except carry spaces.
    pub(super) fn add_node_to_spaces(&self, node: &str) -> Result<()> {
        self.edit_entries(|entry| entry.add_node(node))
    }

    /// Removes a former host from every space that does not have its own subscription there.
    pub(super) fn remove_node_from_spaces(&mut self, node: &str) -> Result<()> {
        let registry = self.open_registry()?;
        let now = UnixTime::now();
        self.edit_entries(|entry| {
            let listed = memberships::find(&registry, entry.space.id(), now);
            !listed.is_some_and(|listed| listed.is_synced_with(node)) && entry.remove_host(node)
        })
    }

    /// Applies `edit` to every space except carry spaces, and saves those for which it returns true.
    pub(super) fn edit_entries(&self, mut edit: impl FnMut(&mut SpaceEntry) -> bool) -> Result<()> {
        for mut entry in self.folder.spaces()? {
            if entry.purpose != Purpose::Carry && edit(&mut entry) {
                self.folder.save_space(&entry)?;
            }
        }
        Ok(())
    }

    /// Closes the carry spaces that no current subscription uses. These remain after a device leaves
    /// an unreachable host, or after two devices subscribe concurrently.
    ///
    /// Closing a carry space ends its subscription, so a missing address is not enough. The device on
    /// which the user leaves the host also removes the carrier. Without that removal, this call
    /// [restores an address](Member::restore_address) instead.
    pub(super) async fn close_unused_carry_spaces(&mut self) -> Result<()> {
        let Some(mut registry) = self.registry()? else {
            return Ok(());
        };
        let hosts = list_hosts(&registry);
        let account = self.folder.account();
        let in_use = hosts.iter().map(|host| {
            let space = account_spaces::carry_space(account, &host.host, host.generation)?;
            Ok(space.id())
        });
        let in_use: BTreeSet<ContentId> = in_use.collect::<Result<_>>()?;
        let mut unused = self.folder.spaces()?;
        unused
            .retain(|entry| entry.purpose == Purpose::Carry && !in_use.contains(&entry.space.id()));
        let (without_address, unused): (Vec<SpaceEntry>, Vec<SpaceEntry>) = unused
            .into_iter()
            .partition(|carry| is_current_carrier(&registry, &carry.space.id()));
        for carry in &unused {
            remove_carrier(&mut registry, &carry.space.id(), UnixTime::now())?;
        }
        drop(registry);
        for carry in &without_address {
            Box::pin(self.restore_address(carry)).await?;
        }
        let used: Vec<String> = hosts.iter().filter_map(RegisteredHost::node).collect();
        for mut carry in unused {
            for node in &carry.nodes {
                if !used.iter().any(|used| is_same_node(used, node)) {
                    self.remove_node_from_spaces(node)?;
                }
            }
            self.close_and_notify(&mut carry).await?;
        }
        Ok(())
    }

    /// Closes a carry space and notifies its host. Deletes the local copy once the host has been
    /// notified or the retry period has expired.
    async fn close_and_notify(&mut self, carry: &mut SpaceEntry) -> Result<()> {
        let mut replica = self.open(carry)?;
        let now = UnixTime::now();
        close_carry_space(&mut replica, now)?;
        let closed = replica.record(CARRY_CLOSED);
        let closed = closed.and_then(|closed| parse_date_time(closed.created_at.as_str()?));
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
            self.folder.remove_space(carry.space.id())?;
        }
        Ok(())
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
