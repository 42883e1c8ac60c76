//! What a carry space stores, and the state of each of its passes. Times are in Unix seconds.

use minca_hosting::retention::{Cause, Ending};
use minca_hosting::status::QuotaNotice;
use minca_record::content_id::ContentId;

use crate::shared_space_limit::SharedSpaceLimit;

/// Maximum number of spaces hosted per subscription, excluding its carry space (08 §17.2).
pub const MAX_SPACES: usize = 1_000;

/// The storage used by a carry space and the spaces that its passes reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size of the carry space itself, in bytes.
    pub carry_space_bytes: u64,
    /// The spaces that its passes reference, in the order they were first seen.
    pub passed: Vec<RequestedSpace>,
    /// The spaces that are retained although their passes were deleted, with the time of that.
    pub withdrawn: Vec<(ContentId, u64)>,
    /// The quota notice of the account that owns the carry space.
    pub notice: Option<QuotaNotice>,
}

/// A space named by one of a subscription's passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestedSpace {
    /// The space id.
    pub space: ContentId,
    /// The space's stored size. A withheld space keeps its size after its data is deleted, because
    /// devices would upload the same data again.
    pub bytes: u64,
    /// The pass's current effect.
    pub state: PassState,
    /// Whether the shared-space limit has stopped the space.
    pub is_stopped: bool,
    /// Whether the space's access history has removed the account, or the key of a non-member's
    /// pass.
    pub is_removed: bool,
    /// Whether the operator has suspended the space.
    pub is_suspended: bool,
    /// The space pays for itself before this time, in Unix seconds. 0 if it never did, and in the
    /// usage of that subscription itself.
    pub self_funded_until: u64,
    /// The time from which the stored space has been offline without payment, in Unix seconds.
    pub offline_since: Option<u64>,
}

/// The effect of a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassState {
    /// It has never hosted its space.
    Waiting,
    /// It hosts its space.
    Hosted,
    /// It no longer hosts its space.
    Withheld {
        /// The end of its service, while it retains the data. `None` once its notice has come due.
        retained: Option<Ending>,
    },
}

/// A change to a pass that is, or is about to be, withheld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassChange {
    /// Stop hosting the space, but retain it.
    Withhold {
        /// The space's size.
        bytes: u64,
        /// The reason and the time.
        ending: Ending,
    },
    /// Stop retaining the space, because its notice has come due.
    Release,
    /// Host the space again.
    Resume,
}

/// A stored space whose time offline nobody has paid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OfflineSpace {
    /// The space's id.
    pub space: ContentId,
    /// Its size.
    pub bytes: u64,
    /// When it went offline, or when its time offline was last paid for.
    pub offline_at: u64,
    /// The start of the time that is charged, which excludes what the operator caused.
    pub since: u64,
    /// The latest time until which a subscription retains it, or 0.
    pub until: u64,
    /// Whether it goes online as soon as the subscription is in service. Otherwise its pass waits.
    pub is_paused: bool,
    /// Whether the account did not host it before, or was removed from it.
    pub is_new: bool,
}

impl RequestedSpace {
    /// An empty space that nothing else pays for or restricts.
    pub fn new(space: ContentId, state: PassState) -> RequestedSpace {
        RequestedSpace {
            space,
            bytes: 0,
            state,
            is_stopped: false,
            is_removed: false,
            is_suspended: false,
            self_funded_until: 0,
            offline_since: None,
        }
    }
}

impl Usage {
    /// The spaces whose passes host them while the subscription is in service.
    pub fn hosted(&self) -> impl Iterator<Item = ContentId> {
        let hosted = self
            .passed
            .iter()
            .filter(|passed| passed.state == PassState::Hosted);
        hosted.map(|passed| passed.space)
    }

    /// When the shared-space `limit` will withhold `space`, if it is hosted now. A space that pays
    /// for itself stays until its own balance runs out.
    pub fn shared_space_ending(
        &self,
        space: &ContentId,
        limit: &SharedSpaceLimit,
    ) -> Option<Ending> {
        let stops_at = limit
            .stops_at()
            .or(limit.is_stopped().then_some(limit.until))?;
        Some(Ending {
            cause: Cause::SharedSpaceLimit,
            at: stops_at.max(self.hosted_space(space)?.self_funded_until),
        })
    }

    pub(crate) fn hosted_space(&self, space: &ContentId) -> Option<&RequestedSpace> {
        let mut passed = self.passed.iter();
        passed.find(|passed| passed.space == *space && passed.state == PassState::Hosted)
    }

    /// The spaces that are retained but not hosted, each with the end of its service.
    pub fn retained(&self) -> impl Iterator<Item = (ContentId, Ending)> {
        let withheld = self.passed.iter().filter_map(|passed| match passed.state {
            PassState::Withheld { retained } => Some((passed.space, retained?)),
            PassState::Waiting | PassState::Hosted => None,
        });
        let cause = Cause::PassDeleted;
        let withdrawn = self.withdrawn.iter();
        withheld.chain(withdrawn.map(move |&(space, at)| (space, Ending { cause, at })))
    }
}
