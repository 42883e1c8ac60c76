//! Records the folder's spaces in the account registry (03 §13.2).

use clock::UnixTime;
use minca_record::derive::SpaceKey;

use super::open_spaces::SharedReplica;
use super::spaces::Spaces;
use crate::folder::FolderError;
use crate::folder::entry::SpaceEntry;
use crate::network::hosting::memberships;
use crate::network::hosting::registry::is_carrier;
use crate::replica::Replica;
use crate::reports::{ClientError, Result};

const NOT_MIRRORED: &str = "the account registry in the mirrors is out of date";

/// Writes a space's membership; see [`memberships::save`].
pub(crate) fn record_membership(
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

/// Brings the registry in the account's mirrors up to date with this device's spaces and keys. Does
/// nothing on a device without such a mirror. A failure is a warning, and the next call makes up
/// for it.
///
/// The caller must not have locked a replica.
pub(crate) fn mirror_registry(spaces: &Spaces) {
    if let Err(error) = record_all_spaces(spaces) {
        spaces.folder().warn(NOT_MIRRORED, &error);
    }
}

fn record_all_spaces(spaces: &Spaces) -> Result<()> {
    if !spaces.folder().has_account_mirror()? {
        return Ok(());
    }
    let registry = spaces.open_registry()?;
    for entry in spaces.user_spaces()? {
        // One damaged space must not keep the others out of the mirror.
        if let Err(error) = record_space(spaces, &registry, &entry) {
            spaces.folder().warn(NOT_MIRRORED, &error);
        }
    }
    registry.write(Replica::sync_mirrors).map(drop)
}

fn record_space(spaces: &Spaces, registry: &SharedReplica, entry: &SpaceEntry) -> Result<()> {
    let id = entry.space.id();
    let record = |key: Option<&SpaceKey>| {
        registry.write(|registry| {
            // Writing the membership would undo another device's departure.
            if memberships::is_deleted(registry, id) {
                return Ok(());
            }
            record_membership(registry, entry, key)
        })
    };
    let listed = registry.read(|registry| memberships::find(registry, id, UnixTime::now()))?;
    let listed_key = listed
        .as_ref()
        .and_then(|listed| listed.space.space_keys().next());
    if listed.is_some() && listed_key == entry.space.space_keys().last() {
        return Ok(());
    }
    if entry.space.space_keys().count() <= 1 {
        return record(None);
    }
    // Only the access history shows which key is current.
    let replica = match spaces.open(entry) {
        Err(ClientError::Folder(FolderError::SpaceInUse(_))) => return record(None),
        opened => opened?,
    };
    replica.write(|replica| {
        // The key change must reach the mirror first, because it has the earlier keys.
        replica.sync_mirrors()?;
        let is_behind =
            listed_key.is_some_and(|key| !replica.lists_key(&key.key_id(), &key.read_key().did()));
        record(replica.space().current_key().filter(|_| !is_behind))
    })
}
