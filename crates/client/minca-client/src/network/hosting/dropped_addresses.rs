//! The records of the account registry that list the addresses at which the account no longer syncs
//! a space.
//!
//! Devices only ever add addresses to a membership, so its record cannot tell the other devices of
//! a removal.

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::json::Object;

use crate::replica::{Replica, Write, WriteError};

const DROPPED: &str = "holdfast.dropped";

/// One record.
pub(crate) struct DroppedAddress {
    pub(crate) space: ContentId,
    /// The pinned node URL.
    pub(crate) node: String,
    key: String,
}

pub(crate) fn list(registry: &Replica) -> Vec<DroppedAddress> {
    let records = registry.records(Some(DROPPED)).into_iter();
    let parsed = records.filter_map(|record| {
        let body = record.body.as_object()?;
        Some(DroppedAddress {
            space: ContentId::parse(body.str_member("space")?).ok()?,
            node: body.str_member("node")?.to_owned(),
            key: record.key.clone(),
        })
    });
    parsed.collect()
}

/// Returns the node URLs that the account has dropped for `space`.
pub(crate) fn of_space(registry: &Replica, space: ContentId) -> Vec<String> {
    let dropped = list(registry).into_iter();
    let dropped = dropped.filter(|dropped| dropped.space == space);
    dropped.map(|dropped| dropped.node).collect()
}

pub(crate) fn add(
    registry: &mut Replica,
    space: ContentId,
    node: &str,
    now: UnixTime,
) -> Result<(), WriteError> {
    let body = Object::from([("space", space.to_string()), ("node", node.to_owned())]);
    registry.write(Write::new(DROPPED, None, Some(body.into())), now)?;
    Ok(())
}

/// Deletes the records for `nodes`, which the user has added to `space` again.
pub(crate) fn remove(
    registry: &mut Replica,
    space: ContentId,
    nodes: &[String],
    now: UnixTime,
) -> Result<(), WriteError> {
    for dropped in list(registry) {
        if dropped.space == space && nodes.contains(&dropped.node) {
            registry.delete(&dropped.key, now)?;
        }
    }
    Ok(())
}
