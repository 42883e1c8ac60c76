//! The passes in a carry space, by which a host carries the account's spaces (08 §10).

use hosting::names::{CARRY_CLOSED, PASS_VERSIONS, PASSES};
use hosting::pass::{Pass, pass_body, pass_key};
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use crate::clock::UnixTime;
use crate::replica::{Replica, WriteError};
use crate::space::{Opened, Space};

/// A space that this device has, as far as passes go.
#[derive(Clone, Debug)]
pub struct KnownSpace {
    /// The space, with its keys.
    pub space: Space,
    /// Whether the account left it, and its hosts know.
    pub is_left: bool,
}

/// What is to be done with a pass.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Nothing.
    Stay,
    /// It is to say this.
    Write(Object),
    /// It is to go.
    Delete,
}

/// What is to be done with the pass of a space, of which the carry space says `written` now.
///
/// Another device of the account may know of a later key than this one: what it wrote stays.
pub fn change(passed: &KnownSpace, written: Option<&Opened>) -> Change {
    let space = &passed.space;
    if passed.is_left {
        return match written {
            None => Change::Stay,
            Some(_) => Change::Delete,
        };
    }
    // The newest, be it that the space's history hasn't named it to this device yet: who was invited
    // holds no other.
    let key = space.space_keys().last();
    if space.is_private() && key.is_none() {
        return Change::Stay;
    }
    let due = pass_body(space.constitution(), key);
    let Some(Opened::Body(body)) = written else {
        return Change::Write(due);
    };
    let named = body.as_object().and_then(|it| it.get("readKey")?.as_str());
    let is_unknown = |named| {
        !space
            .read_keys()
            .any(|held| held.did().to_string() == named)
    };
    if *body == Value::from(due.clone())
        || (Pass::read(body).is_ok() && named.is_some_and(is_unknown))
    {
        return Change::Stay;
    }
    Change::Write(due)
}

/// Has a carry space hold a pass for each of these spaces, and none for those that were left; writes
/// only what is new. Passes for other spaces are other devices', and stay. What was written.
///
/// # Errors
/// [`WriteError`].
pub fn bring_passes_up_to_date(
    carry_space: &mut Replica,
    spaces: &[KnownSpace],
    now: UnixTime,
) -> Result<Vec<Version>, WriteError> {
    let mut written = Vec::new();
    for passed in spaces {
        let key = pass_key(&passed.space.id());
        let record = carry_space.record(&key);
        let body = match change(passed, record.as_ref().map(|record| &record.body)) {
            Change::Stay => continue,
            Change::Write(body) => Some(body.into()),
            Change::Delete => None,
        };
        written.extend(carry_space.settle(PASSES, &key, body, now)?);
    }
    Ok(written)
}

/// Takes every pass back, and says that the account is done with this carrier (08 §10.4). What was
/// written; nothing where all that was said.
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
            written.extend(carry_space.settle(PASSES, &pass.key, None, now)?);
        }
    }
    let closed = Object::from([
        ("v", Value::from(PASS_VERSIONS[0])),
        ("closed", Value::from(true)),
    ]);
    written.extend(carry_space.settle(PASSES, CARRY_CLOSED, Some(closed.into()), now)?);
    Ok(written)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Account;
    use crate::randomness::FixedRandomness;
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
            &mut FixedRandomness::new(1),
        )
        .unwrap()
    }

    fn known(space: &Space) -> KnownSpace {
        KnownSpace {
            space: space.clone(),
            is_left: false,
        }
    }

    fn pass(space: &Space, key: Option<&SpaceKey>) -> Opened {
        Opened::Body(pass_body(space.constitution(), key).into())
    }

    #[test]
    fn a_pass_is_written_where_there_is_none_or_one_for_an_earlier_key() {
        let first = space(Visibility::Private);
        let first_key = first.current_key().unwrap();
        let new_key = SpaceKey::new([9; 32]);
        let mut later = first.clone();
        later.hold_key(new_key.clone());
        let of_first = pass_body(first.constitution(), Some(first_key));
        let of_later = pass_body(first.constitution(), Some(&new_key));
        assert!(!of_first.contains("readKey") && of_later.contains("readKey"));

        assert_eq!(change(&known(&first), None), Change::Write(of_first));
        let written = pass(&first, Some(first_key));
        assert_eq!(change(&known(&first), Some(&written)), Change::Stay);
        let expected = Change::Write(of_later.clone());
        assert_eq!(change(&known(&later), Some(&written)), expected);
        for broken in [Opened::Unreadable, Opened::Body("no pass".into())] {
            assert_eq!(change(&known(&later), Some(&broken)), expected);
        }
        // Another device knows of a later key than this one.
        let written = Opened::Body(of_later.into());
        assert_eq!(change(&known(&first), Some(&written)), Change::Stay);
    }

    #[test]
    fn a_public_space_needs_no_key_and_a_private_one_without_is_passed_by_others() {
        let public = space(Visibility::Public);
        let due = pass_body(public.constitution(), None);
        assert_eq!(change(&known(&public), None), Change::Write(due));
        assert_eq!(
            change(&known(&public), Some(&pass(&public, None))),
            Change::Stay
        );
        let private = space(Visibility::Private);
        let without = Space::holding(private.constitution().clone(), []);
        assert_eq!(change(&known(&without), None), Change::Stay);
    }

    #[test]
    fn a_space_that_was_left_loses_its_pass() {
        let space = space(Visibility::Private);
        let left = KnownSpace {
            is_left: true,
            ..known(&space)
        };
        assert_eq!(change(&left, None), Change::Stay);
        let written = pass(&space, space.current_key());
        assert_eq!(change(&left, Some(&written)), Change::Delete);
    }
}
