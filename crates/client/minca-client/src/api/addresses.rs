//! Chooses between the addresses of one host, and follows the account's changes of address.
//!
//! The registry has one record for each address. Only the user adds or removes one, because an address
//! that answers with a host's key may be a stranger who forwards requests to that host.

use super::host_notices::origin_of;
use super::{Member, Result};
use crate::folder::entry::{Purpose, has_same_pin};
use crate::hosts::registry::{RegisteredHost, has_left, list_hosts};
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
