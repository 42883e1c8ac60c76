//! Chooses between the addresses of one host, and follows a host that has moved.
//!
//! An address that answers with a host's key may be a stranger who forwards requests to that host.
//! Only [`Hosts::move_host`](crate::Hosts::move_host) therefore accepts a new address for a known
//! key. Every other call refuses it with [`ClientError::KnownHost`].
//!
//! The registry has one record for each address. Only the user adds or removes one. The exception
//! is a subscription without any address: a device then restores the one that it already uses.

use std::sync::Arc;

use clock::UnixTime;
use minca_hosting::device::origin;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Text;
use minca_record::url::{NodeUrl, RelayUrl};

use super::spaces::Spaces;
use crate::folder::entry::{SpaceEntry, has_same_pin, other_address};
use crate::network::connection::mailbox;
use crate::network::hosting::registry::{
    RegisteredHost, carry_generation, find_host, has_left, host_from_carrier, list_hosts,
};
use crate::network::hosting::{account_spaces, dropped_addresses, memberships};
use crate::replica::Replica;
use crate::reports::{ClientError, Result, parse_node_url};

/// The hosts that the account knows, and the addresses at which this device reaches them.
#[derive(Clone)]
pub(crate) struct AddressBook {
    spaces: Arc<Spaces>,
}

impl AddressBook {
    pub(crate) fn new(spaces: Arc<Spaces>) -> AddressBook {
        AddressBook { spaces }
    }

    /// Returns a host's pinned node URL. The address at which this device reached the host takes
    /// precedence over the one that another device registered.
    pub(crate) fn endpoint(&self, host: &RegisteredHost) -> Result<String> {
        let registered = host.node().ok_or(ClientError::NoSyncEndpoint)?;
        let pin = format!("#{}", host.host);
        let mut nodes = self.spaces.registry_entry()?.nodes.into_iter();
        Ok(nodes
            .find(|node| node.ends_with(&pin))
            .unwrap_or(registered))
    }

    /// Returns the hosts that carry the account's spaces, by their last known status. A
    /// subscription with several addresses is listed once.
    pub(crate) fn active_hosts(&self) -> Result<Vec<RegisteredHost>> {
        let mut hosts = self.hosts()?;
        hosts.retain(RegisteredHost::is_carrying);
        Ok(self.one_per_subscription(hosts))
    }

    /// Adds a host of the account to every space except carry spaces.
    pub(crate) fn add_node_to_spaces(&self, node: &str) -> Result<()> {
        self.spaces.edit_entries(|entry| entry.add_node(node))
    }

    /// Removes a former host from every space that does not have its own subscription there.
    pub(crate) fn remove_node_from_spaces(&self, node: &str) -> Result<()> {
        let registry = self.spaces.open_registry()?;
        let mut kept = Vec::new();
        for entry in self.spaces.folder().spaces()? {
            let listed = registry
                .read(|registry| memberships::find(registry, entry.space.id(), UnixTime::now()))?;
            kept.extend(
                listed
                    .filter(|listed| listed.is_synced_with(node))
                    .map(|_| entry.space.id()),
            );
        }
        self.spaces
            .edit_entries(|entry| !kept.contains(&entry.space.id()) && entry.remove_host(node))
    }

    /// Stops syncing `space` at each of `nodes`, on all of the account's devices.
    pub(crate) fn drop_addresses(&self, space: ContentId, nodes: &[String]) -> Result<()> {
        self.spaces.update_registry(|registry| {
            for node in nodes {
                dropped_addresses::add(registry, space, node, UnixTime::now())?;
            }
            Ok(())
        })?;
        self.spaces.update_entry(space, |entry| {
            entry.nodes.retain(|node| !nodes.contains(node));
            entry.invited_nodes.retain(|node| !nodes.contains(node));
        })
    }

    /// Removes the addresses that another device has [dropped](AddressBook::drop_addresses). The
    /// account's own hosts stay, because it may have subscribed since.
    pub(crate) fn follow_dropped_addresses(&self) -> Result<()> {
        let dropped = self.spaces.read_registry(dropped_addresses::list)?;
        let hosts = self.hosts()?;
        let own = hosts.iter().filter_map(|host| self.endpoint(host).ok());
        let own: Vec<String> = own.collect();
        self.spaces.edit_entries(|entry| {
            let id = entry.space.id();
            let is_dropped = |node: &String| {
                let mut dropped = dropped.iter();
                dropped.any(|dropped| dropped.space == id && dropped.node == *node)
            };
            let count = entry.nodes.len() + entry.invited_nodes.len();
            entry
                .nodes
                .retain(|node| own.contains(node) || !is_dropped(node));
            entry.invited_nodes.retain(|node| !is_dropped(node));
            entry.nodes.len() + entry.invited_nodes.len() < count
        })
    }

    /// Returns the keys that the account's records and this device's spaces have for `origin`.
    pub(crate) fn keys_at(&self, origin: &str) -> Result<Vec<Did>> {
        let mut keys = Vec::new();
        let mut nodes = Vec::new();
        for host in self.hosts()? {
            keys.extend((host.url == origin).then_some(host.host));
            nodes.extend(host.node());
        }
        for entry in self.spaces.folder().spaces()? {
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

    pub(crate) fn has_record_for(&self, key: Did) -> Result<bool> {
        Ok(self.hosts()?.iter().any(|host| host.host == key))
    }

    /// Fails if the key of `node` is known at another address. The addresses of the account's own
    /// hosts decide. For any other key, those of `spaces` do.
    pub(crate) fn check_address(&self, node: &str, spaces: &[SpaceEntry]) -> Result<()> {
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

    /// Keeps one of `hosts` for each subscription, preferably at the address that this device syncs
    /// with.
    pub(crate) fn one_per_subscription(&self, hosts: Vec<RegisteredHost>) -> Vec<RegisteredHost> {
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
    /// [named it](crate::Hosts::move_host) as that host's.
    pub(crate) fn replace_address(&self, node: &str) -> Result<()> {
        for mut entry in self.spaces.folder().spaces()? {
            if entry.replace_address(node) {
                self.spaces.folder().save_space(&entry)?;
            }
        }
        Ok(())
    }

    /// Adds the carry space of the host `did` to a recovered device if the subscription has no
    /// address. The next sync then restores the address with `origin` and `node`.
    pub(crate) fn add_carry_space_without_address(
        &self,
        did: Did,
        origin: &str,
        node: &str,
    ) -> Result<()> {
        if self.has_record_for(did)? {
            return Ok(());
        }
        let registry = self.spaces.open_registry()?;
        let generation = registry.read(|registry| carry_generation(registry, &did))?;
        let carry = account_spaces::carry_space(self.spaces.folder().account(), &did, generation)?;
        if let Some(host) =
            registry.read(|registry| host_from_carrier(registry, &carry.id(), origin, node))?
        {
            self.spaces.carry_entry(&host, node)?;
        }
        Ok(())
    }

    /// Moves the spaces that use an address which the account has left to another of the account's
    /// addresses for that host.
    pub(crate) fn follow_addresses(&self) -> Result<()> {
        let registry = self.spaces.open_registry()?;
        let mut hosts = registry.read(list_hosts)?;
        hosts.retain(|host| host.last_status().is_some());
        let current: Vec<String> = hosts.iter().filter_map(RegisteredHost::node).collect();
        for mut entry in self.spaces.folder().spaces()? {
            let mut is_changed = false;
            for node in &mut entry.nodes {
                if !current.contains(node)
                    && let Some(new) = current.iter().find(|new| has_same_pin(new, node))
                    && let Some(origin) = origin_of(node)
                    && registry.read(|registry| has_left(registry, &origin))?
                {
                    node.clone_from(new);
                    is_changed = true;
                }
            }
            if is_changed {
                self.spaces.folder().save_space(&entry)?;
            }
        }
        Ok(())
    }

    /// Returns the relays of the account's hosts.
    pub(crate) fn own_relays(&self) -> Result<Vec<RelayUrl>> {
        let hosts = self.active_hosts()?;
        let nodes = hosts.iter().filter_map(|host| self.endpoint(host).ok());
        Ok(nodes.filter_map(|node| mailbox::relay_of(&node)).collect())
    }

    /// Returns the hosts in the account registry.
    pub(crate) fn hosts(&self) -> Result<Vec<RegisteredHost>> {
        self.spaces.read_registry(list_hosts)
    }

    /// Returns one registered host for each subscription.
    pub(crate) fn subscriptions(&self) -> Result<Vec<RegisteredHost>> {
        Ok(self.one_per_subscription(self.hosts()?))
    }

    /// Returns the registered host at `url`.
    pub(crate) fn host(&self, url: &str) -> Result<RegisteredHost> {
        let origin = parse_origin(url)?;
        let host = self
            .spaces
            .read_registry(|registry| find_host(registry, &origin))?;
        host.ok_or(ClientError::UnknownHost(origin))
    }
}

/// Fails if `entry` reaches the host of `node` at another address.
pub(crate) fn check_address_in(entry: &SpaceEntry, node: &str) -> Result<()> {
    let known = entry.other_address(node);
    known.map_or(Ok(()), |known| Err(known_host_error(known, node)))
}

fn known_host_error(known: &str, new: &str) -> ClientError {
    let address = |node: &str| node.split('#').next().unwrap_or_default().to_owned();
    ClientError::KnownHost {
        known: address(known),
        new: address(new),
    }
}

/// Returns the origin of a host's URL or of a node URL.
pub(crate) fn origin_of_either(url: &str) -> Result<String> {
    if !url.starts_with("ws") {
        return parse_origin(url);
    }
    parse_node_url(url)?;
    origin_of(url).ok_or(ClientError::NoSyncEndpoint)
}

pub(crate) fn parse_origin(url: &str) -> Result<String> {
    origin(url).map_err(|source| ClientError::InvalidHostUrl {
        url: url.to_owned(),
        source,
    })
}

/// A host serves its API at the address of its sync endpoint.
pub(crate) fn origin_of(node: &str) -> Option<String> {
    origin(&format!("http{}", node.strip_prefix("ws")?)).ok()
}

/// Returns the space's own nodes, then those from an invite. Once the space lists keepers, an
/// invite's node qualifies only if it is one of them (03 §7.4).
pub fn nodes_to_dial(entry: &SpaceEntry, replica: &Replica) -> Vec<String> {
    let keepers = &replica.gatekeeper().state().keepers;
    let is_allowed = |node: &&String| {
        let pin = NodeUrl::parse(node).ok().and_then(|url| url.pin());
        let pin = pin.map(|pin| Text::from(pin.to_string()));
        let is_keeper = keepers
            .iter()
            .any(|keeper| Some(&keeper.did) == pin.as_ref());
        (keepers.is_empty() || is_keeper) && !entry.is_synced_with(node)
    };
    let invited = entry.invited_nodes.iter().filter(is_allowed);
    entry.nodes.iter().chain(invited).cloned().collect()
}
