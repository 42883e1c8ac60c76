//! Chooses between the addresses of one host, and follows the account's changes of address.
//!
//! The registry has one record for each address. Only the user adds or removes one, because an address
//! that answers with a host's key may be a stranger who forwards requests to that host. The
//! exception is a subscription without any address: a device then restores the one that it already uses.

use clock::UnixTime;

use super::host_notices::origin_of;
use super::{HostInfo, Member, Notice, Result};
use crate::folder::entry::{Purpose, SpaceEntry, has_same_pin};
use crate::hosts::account_spaces;
use crate::hosts::registry::{
    RegisteredHost, carry_generation, find_host, has_left, host_from_carrier, list_hosts, save_host,
};
use crate::replica::Replica;

impl Member {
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

    /// Has every space that syncs with the host of `node` use that address.
    pub(super) fn prefer_address(&self, node: &str) -> Result<()> {
        for mut entry in self.folder.spaces()? {
            // A carry space belongs to one key, even if another key has taken over its address.
            let may_move = entry.purpose != Purpose::Carry
                || entry.nodes.iter().any(|known| has_same_pin(known, node));
            if may_move && entry.set_address(node) {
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
