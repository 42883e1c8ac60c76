//! Records the folder's spaces in the account registry (03 §13.2).

use clock::UnixTime;
use minca_record::derive::SpaceKey;

use super::Result;
use crate::folder::entry::SpaceEntry;
use crate::hosts::memberships;
use crate::hosts::registry::is_carrier;
use crate::replica::Replica;

/// Writes a space's membership; see [`memberships::save`].
pub(super) fn record_membership(
    registry: &mut Replica,
    entry: &SpaceEntry,
    current_key: Option<&SpaceKey>,
) -> Result<()> {
    // Every device derives the account's own hosts from the registry.
    let mut nodes = entry.nodes.clone();
    nodes.retain(|node| !is_carrier(registry, node));
    let nodes = (&nodes[..], &entry.invited_nodes[..]);
    Ok(memberships::save(
        registry,
        &entry.space,
        current_key,
        nodes,
        UnixTime::now(),
    )?)
}
