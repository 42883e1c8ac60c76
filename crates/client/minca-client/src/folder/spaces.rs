//! Stores a [`SpaceEntry`] as registry entries (05 §12).
//!
//! Settings without a standard entry are in `holdfast:<id>`, which other clients ignore. Other
//! clients derive the account registry and the carry spaces, and would mistake a `space:` entry for
//! an ordinary space. The constitutions of those spaces are therefore in `holdfast:<id>` as well.

use std::collections::BTreeSet;

use clock::UnixTime;
use minca_record::base64url;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};

use super::entry::{INVITED_NODES, NODES, PURPOSE, Purpose, SpaceEntry, string_list};
use crate::model::space::Space;
use crate::storage::StorageError;
use crate::storage::registry::{KEYS, Registry, parse_object};

const SPACE: &str = "space:";
const SETTINGS: &str = "holdfast:";
const INVITE: &str = "spaceinvite:";
/// Read if sealed, and never written. 05 §12 says that it is sealed, but §15 and the reference
/// client leave it in the clear, and that client hides a space whose entry it cannot parse.
const NODE_HINTS: &str = "spacenodes:";
/// Outlives a removed space, so that devices can tell its removal from a file that is late.
const REMOVAL: &str = "holdfast-removed:";
/// Marks a space that the account no longer has hosted, and that is hidden from its lists.
pub(super) const RETIRED: &str = "holdfast-retired:";
/// The entries that a removal deletes, beginning with those that list the space.
const PREFIXES: [&str; 9] = [
    SPACE,
    SETTINGS,
    RETIRED,
    KEYS,
    INVITE,
    NODE_HINTS,
    "spacerole:",
    "spacememberkey:",
    "spacerelays:",
];

/// The entries that [`load`] reads.
pub(super) const LOADED: [&str; 5] = [SPACE, SETTINGS, KEYS, INVITE, NODE_HINTS];

/// The field of the settings with an account space's constitution.
const CONSTITUTION: &str = "space";

/// Returns the prefix of the entry whose presence lists the space.
pub(super) fn listed_by(entry: &SpaceEntry) -> &'static str {
    match entry.purpose {
        Purpose::Records => SPACE,
        _ => SETTINGS,
    }
}

/// Returns the ids for which [`load`] may find a space.
pub(super) fn ids(registry: &Registry) -> Result<BTreeSet<ContentId>, StorageError> {
    let ids = registry.list(SPACE)?.into_iter();
    Ok(ids.chain(registry.list(SETTINGS)?).collect())
}

pub(super) fn load(registry: &Registry, id: ContentId) -> Result<Option<SpaceEntry>, StorageError> {
    let check = |json: Value| {
        Constitution::check(json)
            .ok()
            .filter(|space| space.id() == id)
    };
    let listed = registry.get(SPACE, id, |bytes| check(parse_object(bytes)?.into()))?;
    let mut settings = registry
        .get(SETTINGS, id, parse_object)?
        .unwrap_or_default();
    let Some(constitution) = listed.or_else(|| check(settings.remove(CONSTITUTION)?)) else {
        return Ok(None);
    };
    let hints = || {
        let hints = registry.get(NODE_HINTS, id, |bytes| {
            from_slice(bytes, MAX_MESSAGE_DEPTH).ok()
        });
        hints.ok().flatten()
    };
    let secret = |bytes: &[u8]| base64url::decode_exact(str::from_utf8(bytes).ok()?).ok();
    Ok(Some(SpaceEntry {
        space: Space::with_keys(constitution, registry.keys(id)?),
        nodes: string_list(settings.get(NODES)),
        invited_nodes: string_list(settings.remove(INVITED_NODES).or_else(hints).as_ref()),
        invite_secret: registry.get(INVITE, id, secret)?,
        purpose: Purpose::parse(settings.str_member(PURPOSE)),
    }))
}

/// Writes the entries that differ. The entry that lists the space is written last, so that a client
/// that finds the space also finds its keys.
pub(super) fn save(registry: &Registry, entry: &SpaceEntry) -> Result<(), StorageError> {
    let id = entry.space.id();
    let mut settings: Object = registry
        .get(SETTINGS, id, parse_object)?
        .unwrap_or_default();
    registry.merge_keys(&entry.space)?;
    match &entry.invite_secret {
        Some(secret) => registry.put(INVITE, id, base64url::encode(secret).as_bytes())?,
        None => registry.remove(&[INVITE], id)?,
    }
    settings.insert(NODES, Value::array(entry.nodes.clone()));
    settings.insert(INVITED_NODES, Value::array(entry.invited_nodes.clone()));
    let constitution = entry.space.constitution_json();
    if let Some(purpose) = entry.purpose.as_str() {
        settings.insert(PURPOSE, purpose);
        settings.insert(CONSTITUTION, constitution.clone());
    }
    registry.put(SETTINGS, id, &settings.canonical())?;
    if listed_by(entry) == SPACE && !registry.contains(SPACE, id)? {
        registry.put(SPACE, id, &constitution.canonical())?;
    }
    registry.remove(&[REMOVAL], id)
}

/// Returns whether an entry lists the space, or may do so but is damaged.
pub(super) fn may_be_listed(registry: &Registry, id: ContentId) -> bool {
    !matches!(load(registry, id), Ok(None))
}

/// The record of a space's removal.
pub(super) struct Removal {
    /// The key of the device that removed the space.
    pub(super) device: Did,
    pub(super) time: UnixTime,
}

impl Removal {
    /// Returns a space's record, unless it is missing or unreadable.
    pub(super) fn load(registry: &Registry, id: ContentId) -> Option<Removal> {
        let parse = |bytes: &[u8]| {
            let (device, milliseconds) = str::from_utf8(bytes).ok()?.split_once(' ')?;
            Some(Removal {
                device: Did::parse(device).ok()?,
                time: UnixTime::from_milliseconds(milliseconds.parse().ok()?),
            })
        };
        registry.get(REMOVAL, id, parse).ok()?
    }

    pub(super) fn save(&self, registry: &Registry, id: ContentId) -> Result<(), StorageError> {
        let text = format!("{} {}", self.device, self.time.milliseconds());
        registry.put(REMOVAL, id, text.as_bytes())
    }
}

pub(super) fn remove(registry: &Registry, id: ContentId) -> Result<(), StorageError> {
    // The unlisting must be durable before anything else goes.
    let (listing, others) = PREFIXES.split_at(2);
    registry.remove(listing, id)?;
    registry.remove(others, id)
}
