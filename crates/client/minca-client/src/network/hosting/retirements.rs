//! The records of the account registry that list the account's retired spaces.
//!
//! Deleting a membership makes every device of the account delete its copy of the space (03 §13.2).
//! A retirement only ends the hosting, so each device keeps its copy until its user gives it up.

use std::collections::BTreeSet;

use clock::UnixTime;
use minca_record::content_id::ContentId;

use crate::replica::{Replica, Write, WriteError};

const RETIREMENTS: &str = "holdfast.retired";

/// Returns the spaces that the account has retired.
pub(crate) fn list(registry: &Replica) -> BTreeSet<ContentId> {
    let records = registry.records(Some(RETIREMENTS)).into_iter();
    records
        .filter_map(|record| ContentId::parse(record.body.as_value()?.as_str()?).ok())
        .collect()
}

/// Records that the account has retired `space`, unless that is already recorded.
pub(crate) fn add(
    registry: &mut Replica,
    space: ContentId,
    now: UnixTime,
) -> Result<(), WriteError> {
    if !list(registry).contains(&space) {
        let body = space.to_string().into();
        registry.write(Write::new(RETIREMENTS, None, Some(body)), now)?;
    }
    Ok(())
}
