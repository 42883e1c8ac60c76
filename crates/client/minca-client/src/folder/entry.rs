//! A space with its settings (keys, hosts and invite data), and its exported form, the space card.

use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;

use crate::model::space::{Space, SpaceError};

pub(super) const NODES: &str = "nodes";
pub(super) const INVITED_NODES: &str = "inviteNodes";
pub(super) const PURPOSE: &str = "purpose";

/// The role that a space plays for the account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// An ordinary space with user records.
    #[default]
    Records,
    /// The account registry, which shares settings between the account's devices.
    Registry,
    /// A carry space, which lists the spaces for one host (08 §10) and is synced only with that
    /// host.
    Carry,
}

impl Purpose {
    /// Returns the value of a card's `purpose` field, which ordinary spaces omit.
    pub fn as_str(self) -> Option<&'static str> {
        match self {
            Purpose::Records => None,
            Purpose::Registry => Some("registry"),
            Purpose::Carry => Some("carry"),
        }
    }

    pub(super) fn parse(name: Option<&str>) -> Purpose {
        let candidates = [Purpose::Registry, Purpose::Carry];
        let found = candidates
            .into_iter()
            .find(|purpose| purpose.as_str() == name);
        found.unwrap_or_default()
    }
}

/// A space in a member's folder, with its sync settings.
#[derive(Clone)]
pub struct SpaceEntry {
    /// The space, with its keys.
    pub space: Space,
    /// URLs of the nodes to sync with.
    pub nodes: Vec<String>,
    /// URLs of the nodes listed in an invite. Only the inviter vouches for them, so they are never
    /// passed on (03 §7.4).
    pub invited_nodes: Vec<String>,
    /// The invite secret, stored until this account has joined (03 §7.3).
    pub invite_secret: Option<[u8; 32]>,
    /// The role that the space plays for the account.
    pub purpose: Purpose,
}

impl SpaceEntry {
    /// Creates an entry for an ordinary space without invite data.
    pub fn new(space: Space, nodes: Vec<String>) -> SpaceEntry {
        SpaceEntry {
            space,
            nodes,
            invited_nodes: Vec::new(),
            invite_secret: None,
            purpose: Purpose::Records,
        }
    }

    /// Creates an entry for the space of a validated invitation.
    pub(crate) fn from_invitation(invitation: minca_access::Invitation) -> SpaceEntry {
        let nodes = invitation.nodes.iter();
        let nodes = nodes.filter_map(|url| Some(pinned_url(url, url.pin()?)));
        SpaceEntry {
            invited_nodes: nodes.collect(),
            invite_secret: invitation.secret,
            ..SpaceEntry::new(
                Space::with_keys(invitation.space, invitation.key),
                Vec::new(),
            )
        }
    }

    /// Returns whether the space is synced with `node`.
    pub(crate) fn is_synced_with(&self, node: &str) -> bool {
        self.nodes.iter().any(|known| is_same_node(known, node))
    }

    /// Adds a node to sync with. Returns `false` if it was already present.
    pub fn add_node(&mut self, node: &str) -> bool {
        let is_new = !self.is_synced_with(node);
        if is_new {
            self.nodes.push(node.to_owned());
        }
        is_new
    }

    /// Returns the address at which the space reaches the host of `node`, unless that is `node`'s
    /// own. A node of an invite counts only if the space has no node of its own with that key.
    pub(crate) fn other_address(&self, node: &str) -> Option<&String> {
        let has_own = self.nodes.iter().any(|known| has_same_pin(known, node));
        let nodes = if has_own {
            &self.nodes
        } else {
            &self.invited_nodes
        };
        other_address(nodes, node)
    }

    /// Gives the host with the key of `node` that address. Returns whether the entry changed.
    pub(crate) fn replace_address(&mut self, node: &str) -> bool {
        let mut is_changed = false;
        for nodes in [&mut self.nodes, &mut self.invited_nodes] {
            let before = nodes.clone();
            let first = nodes.iter().position(|known| has_same_pin(known, node));
            if let Some(position) = first {
                nodes.retain(|known| !has_same_pin(known, node));
                nodes.insert(position, node.to_owned());
            }
            is_changed |= *nodes != before;
        }
        is_changed
    }

    /// Adds a node, or replaces the key that is pinned for its address. The server at that address
    /// must be known to have the new key. Returns whether the entry changed.
    pub(crate) fn add_or_repin_node(&mut self, node: &str) -> bool {
        if !self.nodes.iter().any(|known| has_same_pin(known, node)) {
            self.nodes.retain(|known| !is_same_node(known, node));
        }
        self.add_node(node)
    }

    /// Removes the nodes with the key of `node`. Returns whether there were any. The address does
    /// not count, because a host can advertise another host's address as its own.
    pub(crate) fn remove_host(&mut self, node: &str) -> bool {
        let before = self.nodes.len();
        self.nodes.retain(|known| !has_same_pin(known, node));
        self.nodes.len() < before
    }

    /// Serializes the entry for another device: the space's card plus the nodes and the purpose.
    pub fn to_exported_card(&self) -> Object {
        let mut card = self.space.to_card();
        card.insert(NODES, Value::array(self.nodes.clone()));
        if let Some(purpose) = self.purpose.as_str() {
            card.insert(PURPOSE, purpose);
        }
        card
    }

    /// Parses a card. Unknown fields and non-string nodes are ignored.
    ///
    /// # Errors
    /// [`SpaceError`] if the constitution or a key is invalid.
    pub fn from_card(card: &Object) -> Result<SpaceEntry, SpaceError> {
        Ok(SpaceEntry {
            purpose: Purpose::parse(card.str_member(PURPOSE)),
            ..SpaceEntry::new(Space::from_card(card)?, string_list(card.get(NODES)))
        })
    }
}

/// Omits secrets so that they cannot reach a log.
impl std::fmt::Debug for SpaceEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SpaceEntry")
            .field("space", &self.space.id())
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

/// Formats `url` with `node` as its pin.
pub(crate) fn pinned_url(url: &NodeUrl, node: Did) -> String {
    format!("{}#{node}", url.address())
}

/// Returns whether two URLs refer to the same node, by address or by pin.
pub fn is_same_node(a: &str, b: &str) -> bool {
    let (Ok(a), Ok(b)) = (NodeUrl::parse_user_input(a), NodeUrl::parse_user_input(b)) else {
        return a == b;
    };
    a.address() == b.address() || (a.pin().is_some() && a.pin() == b.pin())
}

/// Returns whether two URLs are pinned to the same key, whatever their addresses.
pub(crate) fn has_same_pin(a: &str, b: &str) -> bool {
    let pin = |node: &str| NodeUrl::parse(node).ok().and_then(|url| url.pin());
    pin(a).is_some() && pin(a) == pin(b)
}

/// Returns one of `nodes` that has the key of `node`, unless they also list that key at `node`'s
/// address.
pub(crate) fn other_address<'a>(nodes: &'a [String], node: &str) -> Option<&'a String> {
    let address = |node: &str| {
        NodeUrl::parse(node)
            .ok()
            .map(|url| url.address().to_owned())
    };
    let with_key = || nodes.iter().filter(|known| has_same_pin(known, node));
    if with_key().any(|known| address(known) == address(node)) {
        return None;
    }
    with_key().next()
}

pub(crate) fn string_list(list: Option<&Value>) -> Vec<String> {
    let list = list.and_then(Value::as_array);
    let texts = list.unwrap_or_default().iter().filter_map(Value::as_str);
    texts.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::identity::randomness::SeededRandomness;
    use crate::model::space::Visibility;
    use clock::UnixTime;

    #[test]
    fn invite_data_is_not_exported() {
        let founder = crate::model::identity::Account::from_seed([5; 16])
            .did()
            .to_string();
        let now = UnixTime::from_milliseconds(0);
        let mut randomness = SeededRandomness::new(1);
        let space = Space::found("Notes", Visibility::Private, &founder, now, &mut randomness);
        let entry = SpaceEntry {
            invited_nodes: vec!["wss://theirs.example/peer".to_owned()],
            invite_secret: Some([7; 32]),
            purpose: Purpose::Registry,
            ..SpaceEntry::new(space.unwrap(), vec!["wss://ours.example/peer".to_owned()])
        };
        let exported = SpaceEntry::from_card(&entry.to_exported_card()).unwrap();
        assert_eq!(exported.nodes, entry.nodes);
        assert!(exported.invited_nodes.is_empty() && exported.invite_secret.is_none());
        assert_eq!(exported.purpose, Purpose::Registry);
    }

    #[test]
    fn nodes_match_by_address_or_pin() {
        let did = crate::model::identity::Account::from_seed([6; 16]).did();
        let other = crate::model::identity::Account::from_seed([7; 16]).did();
        let a = |pin| format!("wss://a.example/peer#{pin}");
        let b = |pin| format!("wss://b.example/peer#{pin}");
        assert!(is_same_node(&a(did), &b(did)));
        assert!(is_same_node(&a(did), "wss://a.example/peer"));
        assert!(is_same_node(&a(did), &a(other)));
        assert!(!is_same_node(&a(did), &b(other)));
        assert!(!is_same_node(
            "wss://a.example/peer",
            "wss://b.example/peer"
        ));
    }
}
