//! What there is room for, and what is in the way (08 §17.1).

use hosting::room::{Fullness, InTheWay, MAX_SPACES, PassedSpace, Room};
use minca_record::content_id::ContentId;
use proptest::prelude::*;

use testkit::accounts::some_id;

fn passed(n: u8, bytes: u64, is_carried: bool) -> PassedSpace {
    PassedSpace {
        space: some_id(n),
        bytes,
        is_carried,
        have_others_room: false,
    }
}

#[test]
fn a_new_space_waits_while_its_subscription_is_full_and_old_ones_stay() {
    let spaces = [passed(1, 60, true), passed(2, 0, false)];
    let below = Room::of(Some(100), 39, &spaces);
    assert_eq!((below.bytes, below.is_full), (99, false));
    assert_eq!(below.carried, [some_id(1), some_id(2)]);
    let full = Room::of(Some(100), 40, &spaces);
    assert_eq!((full.bytes, full.is_full), (100, true));
    assert_eq!(full.carried, [some_id(1)]);
    assert_eq!(full.waiting, [(some_id(2), InTheWay::Bytes)]);
    assert!(full.frozen.is_empty());
    let without_a_quota = Room::of(None, u64::MAX, &spaces);
    assert_eq!(without_a_quota.carried.len(), 2);
}

#[test]
fn spaces_go_in_by_the_order_of_their_passes_until_it_is_full() {
    let spaces = [
        passed(3, 50, false),
        passed(1, 50, false),
        passed(2, 0, false),
    ];
    let room = Room::of(Some(100), 0, &spaces);
    assert_eq!(room.carried, [some_id(3), some_id(1)]);
    assert_eq!(room.waiting, [(some_id(2), InTheWay::Bytes)]);
}

#[test]
fn it_is_full_at_its_quota_and_far_over_at_twice_that() {
    let fullness = |bytes| Fullness::of(Some(100), bytes);
    let all = [0, 99, 100, 199, 200, u64::MAX].map(fullness);
    let expected = [
        Fullness::HasRoom,
        Fullness::HasRoom,
        Fullness::Full,
        Fullness::Full,
        Fullness::FarOver,
        Fullness::FarOver,
    ];
    assert_eq!(all, expected);
    assert_eq!(Fullness::of(None, u64::MAX), Fullness::HasRoom);
    // No room for another space is none that files wait for.
    let many = (0..MAX_SPACES).map(|n| PassedSpace {
        space: ContentId::of(&n.to_be_bytes()),
        ..passed(0, 0, true)
    });
    let room = Room::of(Some(100), 99, &many.collect::<Vec<_>>());
    assert!(room.is_full);
    assert_eq!(room.fullness(), Fullness::HasRoom);
}

#[test]
fn there_is_a_most_of_spaces() {
    let space = |n: usize| PassedSpace {
        space: ContentId::of(&n.to_be_bytes()),
        ..passed(0, 0, n < MAX_SPACES)
    };
    let spaces: Vec<PassedSpace> = (0..=MAX_SPACES).map(space).collect();
    let room = Room::of(None, 0, &spaces);
    assert_eq!(room.carried.len(), MAX_SPACES);
    assert_eq!(room.waiting, [(space(MAX_SPACES).space, InTheWay::Spaces)]);
    assert!(room.is_full);
}

#[test]
fn the_largest_spaces_of_a_subscription_far_over_are_frozen() {
    let shared = PassedSpace {
        have_others_room: true,
        ..passed(1, 90, true)
    };
    let with = |others: u64| [shared, passed(2, 30, true), passed(3, others, true)];
    let frozen = |others| Room::of(Some(100), 0, &with(others)).frozen;
    assert_eq!(frozen(79), []);
    assert_eq!(frozen(80), [some_id(3)]);
    // The shared one is another's to keep open, unless that one is far over as well.
    let mut none_has_room = with(80);
    none_has_room[0].have_others_room = false;
    assert_eq!(Room::of(Some(100), 0, &none_has_room).frozen, [some_id(1)]);
}

fn some_spaces() -> impl Strategy<Value = Vec<PassedSpace>> {
    let space = (0..200u64, any::<[bool; 2]>());
    proptest::collection::vec(space, 0..12).prop_map(|spaces| {
        let space = |(n, (bytes, [a, b])): (usize, (u64, [bool; 2]))| PassedSpace {
            space: some_id(n as u8),
            bytes,
            is_carried: a,
            have_others_room: b,
        };
        spaces.into_iter().enumerate().map(space).collect()
    })
}

proptest! {
    #[test]
    fn what_is_carried_stays_and_every_space_is_somewhere(
        spaces in some_spaces(),
        quota in 0..400u64,
    ) {
        let room = Room::of(Some(quota), 10, &spaces);
        prop_assert_eq!(room.carried.len() + room.waiting.len(), spaces.len());
        for space in &spaces {
            let is_carried = room.carried.contains(&space.space);
            prop_assert!(is_carried || !space.is_carried);
            prop_assert!(is_carried || !room.frozen.contains(&space.space));
        }
        // Decided again with what was decided, nothing changes.
        let mut again = spaces.clone();
        for space in &mut again {
            space.is_carried = room.carried.contains(&space.space);
        }
        prop_assert_eq!(Room::of(Some(quota), 10, &again), room);
    }
}
