//! How much a subscription's spaces take, and what there is no room for (08 §17.1).

use minca_record::content_id::ContentId;

/// The most spaces carried for one subscription, its carry space aside (08 §17.2).
pub const MAX_SPACES: usize = 1_000;

/// How many times its quota a subscription's spaces take when the first are frozen.
const FREEZES_AT: u64 = 2;

/// How much a subscription's spaces take of what they may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    /// Less.
    #[default]
    HasRoom,
    /// All, or more: what is carried for nobody with room gets no more files.
    Full,
    /// So much more that the largest spaces are frozen.
    FarOver,
}

impl Fullness {
    /// That of spaces that take `bytes` and may take `quota`; `None` for any.
    pub fn of(quota: Option<u64>, bytes: u64) -> Fullness {
        match quota {
            Some(quota) if bytes >= quota.saturating_mul(FREEZES_AT) => Fullness::FarOver,
            Some(quota) if bytes >= quota => Fullness::Full,
            Some(_) | None => Fullness::HasRoom,
        }
    }
}

/// A space that a pass of a subscription names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PassedSpace {
    /// The space.
    pub space: ContentId,
    /// What the host keeps of it, in bytes.
    pub bytes: u64,
    /// Whether it is carried for the subscription already.
    pub is_carried: bool,
    /// Whether it is hosted for another reason that lets it grow: it isn't that of a subscription whose
    /// spaces take [far more](Fullness::FarOver) than they may.
    pub have_others_room: bool,
}

/// What a subscription's spaces take, and what that means for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// What the carry space and the spaces carried take, in bytes, as far as it is to be told.
    pub bytes: u64,
    /// What they may take; `None` for any.
    pub quota: Option<u64>,
    /// Whether a space that is passed now would wait.
    pub is_full: bool,
    /// The spaces that are carried, in the order they were given in.
    pub carried: Vec<ContentId>,
    /// Those that aren't, and what is in the way.
    pub waiting: Vec<(ContentId, InTheWay)>,
    /// Those carried that take in `sys.*` versions alone. The largest first.
    pub frozen: Vec<ContentId>,
}

/// Why a space isn't carried yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InTheWay {
    /// The subscription's spaces take all they may.
    Bytes,
    /// There are as many as there may be.
    Spaces,
}

impl Room {
    /// How much the spaces take of what they may.
    pub fn fullness(&self) -> Fullness {
        Fullness::of(self.quota, self.bytes)
    }

    /// Decides about the spaces that a subscription's passes name, in the order the passes were
    /// first seen. What is carried stays.
    pub fn of(quota: Option<u64>, carry_space_bytes: u64, passed: &[PassedSpace]) -> Room {
        let carried = passed.iter().filter(|passed| passed.is_carried);
        let mut count = carried.clone().count();
        let mut bytes = carried.fold(carry_space_bytes, |bytes, passed| {
            bytes.saturating_add(passed.bytes)
        });
        let in_the_way = |count: usize, bytes: u64| {
            if Fullness::of(quota, bytes) > Fullness::HasRoom {
                return Some(InTheWay::Bytes);
            }
            (count >= MAX_SPACES).then_some(InTheWay::Spaces)
        };
        let mut room = Room {
            quota,
            ..Room::default()
        };
        let mut may_freeze = Vec::new();
        for passed in passed {
            if !passed.is_carried {
                if let Some(in_the_way) = in_the_way(count, bytes) {
                    room.waiting.push((passed.space, in_the_way));
                    continue;
                }
                count += 1;
                bytes = bytes.saturating_add(passed.bytes);
            }
            room.carried.push(passed.space);
            if !passed.have_others_room {
                may_freeze.push((passed.bytes, passed.space));
            }
        }
        room.bytes = bytes;
        room.is_full = in_the_way(count, bytes).is_some();
        room.frozen = frozen(quota, bytes, may_freeze);
        room
    }
}

/// The largest spaces, as many as it takes for the rest to be below twice the quota.
fn frozen(quota: Option<u64>, bytes: u64, mut spaces: Vec<(u64, ContentId)>) -> Vec<ContentId> {
    let mut rest = bytes;
    // By id among equals, so that it is the same ones each time.
    spaces.sort_by(|a, b| b.cmp(a));
    let is_frozen = |(bytes, space): (u64, ContentId)| {
        if Fullness::of(quota, rest) < Fullness::FarOver {
            return None;
        }
        rest = rest.saturating_sub(bytes);
        Some(space)
    };
    spaces.into_iter().map_while(is_frozen).collect()
}
