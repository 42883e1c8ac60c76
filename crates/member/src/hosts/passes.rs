//! Maintains the passes in a carry space, which list the spaces that a host should store (08 §10).

use clock::UnixTime;
use hosting::constants::{CARRY_CLOSED, PASS_VERSIONS, PASSES};
use hosting::pass::{Pass, pass_body, pass_key};
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use crate::replica::{Replica, WriteError};
use crate::space::{OpenedBody, Space};

/// A local space that may need a pass.
#[derive(Clone, Debug)]
pub struct KnownSpace {
    /// The space, with its keys.
    pub space: Space,
    /// Whether the account has left the space and a host has stored that change.
    pub has_left: bool,
}

/// The update that a pass needs.
#[derive(Clone, Debug, PartialEq)]
pub enum PassUpdate {
    /// Leave the pass unchanged.
    Keep,
    /// Write this body.
    Write(Object),
    /// Delete the pass.
    Delete,
}

/// Decides how to update a space's pass, given its `existing` body in the carry space.
///
/// A pass with an unknown read key is kept, since another device of the account may have a newer
/// key.
pub fn plan_update(known: &KnownSpace, existing: Option<&OpenedBody>) -> PassUpdate {
    let space = &known.space;
    if known.has_left {
        return match existing {
            None => PassUpdate::Keep,
            Some(_) => PassUpdate::Delete,
        };
    }
    // Use the newest key even if the local history does not list it yet, because it is the only key
    // that a newly invited device has.
    let key = space.space_keys().last();
    if space.is_private() && key.is_none() {
        return PassUpdate::Keep;
    }
    let expected = pass_body(space.constitution(), key);
    let Some(OpenedBody::Body(body)) = existing else {
        return PassUpdate::Write(expected);
    };
    let read_key = body
        .as_object()
        .and_then(|object| object.get("readKey")?.as_str());
    let is_unknown = |read_key| {
        !space
            .read_keys()
            .any(|key| key.did().to_string() == read_key)
    };
    if *body == Value::from(expected.clone())
        || (Pass::from_json(body).is_ok() && read_key.is_some_and(is_unknown))
    {
        return PassUpdate::Keep;
    }
    PassUpdate::Write(expected)
}

/// Ensures that the carry space has a pass for each of `spaces`, except those that the account has
/// left. Passes for other spaces belong to other devices and are kept. Returns the new versions.
///
/// # Errors
/// [`WriteError`].
pub fn update_passes(
    carry_space: &mut Replica,
    spaces: &[KnownSpace],
    now: UnixTime,
) -> Result<Vec<Version>, WriteError> {
    let mut written = Vec::new();
    for known in spaces {
        let key = pass_key(&known.space.id());
        let record = carry_space.record(&key);
        let body = match plan_update(known, record.as_ref().map(|record| &record.body)) {
            PassUpdate::Keep => continue,
            PassUpdate::Write(body) => Some(body.into()),
            PassUpdate::Delete => None,
        };
        written.extend(carry_space.write_if_changed(PASSES, &key, body, now)?);
    }
    Ok(written)
}

/// Deletes every pass and marks the carry space as closed (08 §10.4). Returns the new versions.
/// Writes nothing if it is already closed.
///
/// # Errors
/// [`WriteError`].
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Account;
    use crate::identity::randomness::SeededRandomness;
    use crate::space::Visibility;
    use minca_record::derive::SpaceKey;

    fn space(visibility: Visibility) -> Space {
        let founder = Account::from_seed([5; 16]).did().to_string();
        let now = UnixTime::from_milliseconds(0);
        Space::found(
            "Notes",
            visibility,
            &founder,
            now,
            &mut SeededRandomness::new(1),
        )
        .unwrap()
    }

    fn known(space: &Space) -> KnownSpace {
        KnownSpace {
            space: space.clone(),
            has_left: false,
        }
    }

    fn pass(space: &Space, key: Option<&SpaceKey>) -> OpenedBody {
        OpenedBody::Body(pass_body(space.constitution(), key).into())
    }

    #[test]
    fn pass_is_written_if_missing_or_outdated() {
        let first = space(Visibility::Private);
        let first_key = first.current_key().unwrap();
        let new_key = SpaceKey::new([9; 32]);
        let mut later = first.clone();
        later.add_key(new_key.clone());
        let first_pass = pass_body(first.constitution(), Some(first_key));
        let later_pass = pass_body(first.constitution(), Some(&new_key));
        assert!(!first_pass.contains("readKey") && later_pass.contains("readKey"));

        assert_eq!(
            plan_update(&known(&first), None),
            PassUpdate::Write(first_pass)
        );
        let written = pass(&first, Some(first_key));
        assert_eq!(
            plan_update(&known(&first), Some(&written)),
            PassUpdate::Keep
        );
        let expected = PassUpdate::Write(later_pass.clone());
        assert_eq!(plan_update(&known(&later), Some(&written)), expected);
        for broken in [OpenedBody::Unreadable, OpenedBody::Body("no pass".into())] {
            assert_eq!(plan_update(&known(&later), Some(&broken)), expected);
        }
        // Another device has a newer key than this one.
        let written = OpenedBody::Body(later_pass.into());
        assert_eq!(
            plan_update(&known(&first), Some(&written)),
            PassUpdate::Keep
        );
    }

    #[test]
    fn public_space_needs_no_key_and_keyless_private_space_is_skipped() {
        let public = space(Visibility::Public);
        let expected = pass_body(public.constitution(), None);
        assert_eq!(
            plan_update(&known(&public), None),
            PassUpdate::Write(expected)
        );
        assert_eq!(
            plan_update(&known(&public), Some(&pass(&public, None))),
            PassUpdate::Keep
        );
        let private = space(Visibility::Private);
        let keyless = Space::with_keys(private.constitution().clone(), []);
        assert_eq!(plan_update(&known(&keyless), None), PassUpdate::Keep);
    }

    #[test]
    fn pass_is_deleted_after_leaving_the_space() {
        let space = space(Visibility::Private);
        let left = KnownSpace {
            has_left: true,
            ..known(&space)
        };
        assert_eq!(plan_update(&left, None), PassUpdate::Keep);
        let written = pass(&space, space.current_key());
        assert_eq!(plan_update(&left, Some(&written)), PassUpdate::Delete);
    }
}
