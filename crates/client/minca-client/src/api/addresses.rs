//! Chooses between the addresses of one host, and follows a host that has moved.
//!
//! An address that answers with a host's key may be a stranger who forwards requests to that host. Only
//! [`Member::move_host`] therefore accepts a new address for a known key. Every other call refuses it with
//! [`MemberError::KnownHost`].
//!
//! The registry has one record for each address. Only the user adds or removes one. The exception is a
//! subscription without any address: a device then restores the one that it already uses.

use clock::UnixTime;
use minca_record::did::Did;
use minca_record::url::NodeUrl;

use super::host_notices::origin_of;
use super::subscription::parse_origin;
use super::sync::PassAge;
use super::{HostInfo, Member, MemberError, Notice, Result, SyncOutcome, parse_node_url};
use crate::folder::entry::{SpaceEntry, has_same_pin, other_address, pinned_url};
use crate::hosts::account_spaces;
use crate::hosts::registry::{
    RegisteredHost, carry_generation, find_host, has_left, host_from_carrier, list_hosts, save_host,
};
use crate::replica::Replica;

impl Member {
    /// Declares that the host at `old` has moved to `new`, and syncs every space through the new address.
    /// Each is a host's URL or a node URL, and `old` need not answer.
    ///
    /// Call this only on the user's word, and take `new` only from the host's operator: a stranger who
    /// forwards requests to the host passes every check, and can then discard writes.
    ///
    /// A subscription continues at both addresses. The account's other devices follow once it
    /// [leaves](Member::unsubscribe) the old one.
    ///
    /// # Errors
    /// [`MemberError::UnknownHost`], [`MemberError::DifferentHost`] or [`MemberError::UnprovenKey`], which
    /// change nothing, or an error of [`subscribe`](Member::subscribe).
    pub async fn move_host(&mut self, old: &str, new: &str) -> Result<Vec<SyncOutcome>> {
        let old = origin_of_either(old)?;
        let new_origin = origin_of_either(new)?;
        let keys = self.keys_at(&old)?;
        let Some(first_key) = keys.first() else {
            return Err(MemberError::UnknownHost(old));
        };
        let check_key = |key: Did| {
            if keys.contains(&key) {
                return Ok(());
            }
            let old = old.clone();
            let new = new_origin.clone();
            Err(MemberError::DifferentHost { old, new })
        };
        // A host without subscriptions has no description, so a node URL must do for it.
        if let Ok(url) = NodeUrl::parse_user_input(new) {
            let key = url.pin().unwrap_or(*first_key);
            check_key(key)?;
            if !self.has_record_for(key)? {
                self.replace_address(&pinned_url(&url, key))?;
                return self.sync_all().await;
            }
        }
        let info = HostInfo::fetch(&new_origin).await?;
        check_key(info.description.did)?;
        Box::pin(info.prove_key()).await?;
        let node = info.node();
        self.replace_address(&node)?;
        // Another device may have subscribed to the host, or left it.
        self.fetch_registry(&node).await?;
        if !self.has_record_for(info.description.did)? {
            return self.sync_all().await;
        }
        Box::pin(self.start_subscription(&info)).await?;
        // The registry may have added spaces that list the old address.
        self.replace_address(&node)?;
        Box::pin(self.close_unused_carry_spaces()).await?;
        self.sync_spaces(self.user_spaces()?, &[], PassAge::New)
            .await
    }

    /// Returns the keys that the account's records and this device's spaces have for `origin`.
    fn keys_at(&mut self, origin: &str) -> Result<Vec<Did>> {
        let mut keys = Vec::new();
        let mut nodes = Vec::new();
        for host in self.hosts()? {
            keys.extend((host.url == origin).then_some(host.host));
            nodes.extend(host.node());
        }
        for entry in self.folder.spaces()? {
            nodes.extend(entry.nodes);
            nodes.extend(entry.invited_nodes);
        }
        nodes.retain(|node| origin_of(node).as_deref() == Some(origin));
        keys.extend(
            nodes
                .iter()
                .filter_map(|node| NodeUrl::parse(node).ok()?.pin()),
        );
        Ok(keys)
    }

    fn has_record_for(&mut self, key: Did) -> Result<bool> {
        Ok(self.hosts()?.iter().any(|host| host.host == key))
    }

    /// Fails if the key of `node` is known at another address. The addresses of the account's own hosts
    /// decide. For any other key, those of `spaces` do.
    pub(super) fn check_address(&mut self, node: &str, spaces: &[SpaceEntry]) -> Result<()> {
        let mut own = Vec::new();
        for host in self.hosts()? {
            own.extend(self.endpoint(&host).ok());
            own.extend(host.node());
        }
        let known = if own.iter().any(|known| has_same_pin(known, node)) {
            other_address(&own, node)
        } else {
            spaces.iter().find_map(|entry| entry.other_address(node))
        };
        known.map_or(Ok(()), |known| Err(known_host_error(known, node)))
    }

    /// Keeps one of `hosts` for each subscription, preferably at the address that this device syncs with.
    pub(super) fn one_per_subscription(&self, hosts: Vec<RegisteredHost>) -> Vec<RegisteredHost> {
        let rank = |host: &RegisteredHost| {
            let is_dialed = self.endpoint(host).ok() == host.node();
            (is_dialed, host.last_status().is_some())
        };
        let mut chosen: Vec<RegisteredHost> = Vec::new();
        for host in hosts {
            match chosen
                .iter()
                .position(|other| other.has_same_subscription(&host))
            {
                None => chosen.push(host),
                Some(index) if rank(&host) > rank(&chosen[index]) => chosen[index] = host,
                Some(_) => {}
            }
        }
        chosen
    }

    /// Has every space that syncs with the host of `node` use that address. The user must have
    /// [named it](Member::move_host) as that host's.
    pub(super) fn replace_address(&self, node: &str) -> Result<()> {
        for mut entry in self.folder.spaces()? {
            if entry.replace_address(node) {
                self.folder.save_space(&entry)?;
            }
        }
        Ok(())
    }

    /// Registers the address at which this device syncs `carry` again, and tells the user. A subscription
    /// loses all of its addresses if devices concurrently leave different ones.
    pub(super) async fn restore_address(&mut self, carry: &SpaceEntry) -> Result<()> {
        let Some(node) = carry.nodes.first() else {
            return Ok(());
        };
        let Some(origin) = origin_of(node) else {
            return Ok(());
        };
        let mut registry = self.open_registry()?;
        // The account now uses a host with another key at this address. Do not overwrite its record.
        if find_host(&registry, &origin).is_some() {
            return Ok(());
        }
        let host = host_from_carrier(&registry, &carry.space.id(), &origin, node);
        self.notices.push(Notice::AllAddressesLeft(origin));
        let Some(host) = host else {
            return Ok(());
        };
        save_host(&mut registry, &host, UnixTime::now())?;
        drop(registry);
        // Syncs skip a host until its record has a receipt.
        if let Err(error) = self.host_status(&host).await {
            self.notices.push(Notice::Failed(error));
        }
        // Upload the record now, because a 0.1.0 device that finds no address ends the subscription.
        if let Err(error) = Box::pin(self.fetch_registry(node)).await {
            self.notices.push(Notice::Failed(error));
        }
        Ok(())
    }

    /// Adds the host's carry space to a recovered device if the subscription has no address. The next
    /// sync then [restores the address](Member::restore_address) of `info`.
    pub(super) fn add_carry_space_without_address(&mut self, info: &HostInfo) -> Result<()> {
        let did = info.description.did;
        let registry = self.open_registry()?;
        if list_hosts(&registry).iter().any(|host| host.host == did) {
            return Ok(());
        }
        let generation = carry_generation(&registry, &did);
        let carry = account_spaces::carry_space(self.folder.account(), &did, generation)?;
        let node = info.node();
        if let Some(host) = host_from_carrier(&registry, &carry.id(), &info.origin, &node) {
            self.carry_entry(&host, &node)?;
        }
        Ok(())
    }

    /// Moves the spaces that use an address which the account has left to another of the account's
    /// addresses for that host.
    pub(super) fn follow_addresses(&self, registry: &Replica) -> Result<()> {
        let mut hosts = list_hosts(registry);
        hosts.retain(|host| host.last_status().is_some());
        let current: Vec<String> = hosts.iter().filter_map(RegisteredHost::node).collect();
        for mut entry in self.folder.spaces()? {
            let mut is_changed = false;
            for node in &mut entry.nodes {
                if !current.contains(node)
                    && let Some(new) = current.iter().find(|new| has_same_pin(new, node))
                    && origin_of(node).is_some_and(|origin| has_left(registry, &origin))
                {
                    node.clone_from(new);
                    is_changed = true;
                }
            }
            if is_changed {
                self.folder.save_space(&entry)?;
            }
        }
        Ok(())
    }
}

/// Fails if `entry` reaches the host of `node` at another address.
pub(super) fn check_address_in(entry: &SpaceEntry, node: &str) -> Result<()> {
    let known = entry.other_address(node);
    known.map_or(Ok(()), |known| Err(known_host_error(known, node)))
}

fn known_host_error(known: &str, new: &str) -> MemberError {
    let address = |node: &str| node.split('#').next().unwrap_or_default().to_owned();
    MemberError::KnownHost {
        known: address(known),
        new: address(new),
    }
}

/// Returns the origin of a host's URL or of a node URL.
fn origin_of_either(url: &str) -> Result<String> {
    if !url.starts_with("ws") {
        return parse_origin(url);
    }
    parse_node_url(url)?;
    origin_of(url).ok_or(MemberError::NoSyncEndpoint)
}
