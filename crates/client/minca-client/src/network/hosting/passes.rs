//! Maintains the passes in a carry space, which list the spaces that a host should store (08 §10).

use clock::UnixTime;
use minca_hosting::constants::{CARRY_CLOSED, PASS_VERSIONS, PASSES};
use minca_hosting::pass::{pass_body, pass_key};
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use crate::model::space::Space;
use crate::replica::{Replica, WriteError};

/// Writes a pass with the newest key of each of `spaces`, unless it is already there. A private
/// space without a key is skipped. Returns the new versions.
///
/// # Errors
/// [`WriteError`] if a version is not permitted or cannot be stored.
pub fn update_passes(
    carry_space: &mut Replica,
    spaces: &[Space],
    now: UnixTime,
) -> Result<Vec<Version>, WriteError> {
    let mut written = Vec::new();
    for space in spaces {
        let key = space.space_keys().last();
        if key.is_some() || !space.is_private() {
            let body = Some(pass_body(space.constitution(), key).into());
            written.extend(carry_space.write_if_changed(
                PASSES,
                &pass_key(&space.id()),
                body,
                now,
            )?);
        }
    }
    Ok(written)
}

/// Deletes every pass and marks the carry space as closed (08 §10.4). Returns the new versions.
/// Writes nothing if it is already closed.
///
/// # Errors
/// [`WriteError`] if a version is not permitted or cannot be stored.
pub fn close_carry_space(
    carry_space: &mut Replica,
    now: UnixTime,
) -> Result<Vec<Version>, WriteError> {
    let mut written = Vec::new();
    for pass in carry_space.records(Some(PASSES)) {
        if pass.key != CARRY_CLOSED {
            written.extend(carry_space.write_if_changed(PASSES, &pass.key, None, now)?);
        }
    }
    let closed = Object::from([
        ("v", Value::from(PASS_VERSIONS[0])),
        ("closed", Value::from(true)),
    ]);
    written.extend(carry_space.write_if_changed(PASSES, CARRY_CLOSED, Some(closed.into()), now)?);
    Ok(written)
}
