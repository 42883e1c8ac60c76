//! What a carry space has carried, and whether there is room for more (08 §17.1).

use std::collections::HashMap;

use hosting::pass::{MAX_PASSES, pass_key};
use hosting::policy::Policy;
use hosting::room::{PassedSpace, Room};
use hosting::subscription::{Subscription, greatest_quota};
use minca_record::content_id::ContentId;
use store::RoomTaken;

/// The spaces that a carry space's passes name, as passes are read one after the other.
pub(super) struct QuotaTracker {
    quota: Option<u64>,
    usage: RoomTaken,
    /// By the key of each one's pass.
    by_key: HashMap<String, ContentId>,
}

impl QuotaTracker {
    pub(super) fn new(
        usage: RoomTaken,
        subscriptions: &[Subscription],
        policy: &Policy,
    ) -> QuotaTracker {
        let by_key = usage.passed.iter();
        QuotaTracker {
            quota: greatest_quota(subscriptions, policy),
            by_key: by_key
                .map(|passed| (pass_key(&passed.space), passed.space))
                .collect(),
            usage,
        }
    }

    /// A pass names this space. Whether it waits for room; `None` where there are too many passes
    /// for it to count.
    pub(super) fn add(&mut self, key: &str, space: ContentId) -> Option<bool> {
        if !self.by_key.contains_key(key) {
            if self.usage.passed.len() >= MAX_PASSES {
                return None;
            }
            self.by_key.insert(key.to_owned(), space);
            // What others have the host keep of it counts from the next time it is measured.
            self.usage.passed.push(PassedSpace {
                space,
                bytes: 0,
                is_carried: false,
                have_others_room: false,
            });
        }
        let passed = &mut self.usage.passed;
        let allocation = Room::of(self.quota, self.usage.carry_space_bytes, passed);
        let is_carried = allocation.carried.contains(&space);
        for passed in passed.iter_mut().filter(|passed| passed.space == space) {
            passed.is_carried = is_carried;
        }
        Some(!is_carried)
    }

    /// The pass at a key names nothing any more.
    pub(super) fn remove(&mut self, key: &str) {
        if let Some(space) = self.by_key.remove(key) {
            self.usage.passed.retain(|passed| passed.space != space);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hosting::subscription::SubscriptionId;

    fn space(number: u64) -> ContentId {
        ContentId::of(&number.to_be_bytes())
    }

    fn with_quota(quota: Option<u64>) -> Subscription {
        let mut subscription = Subscription::new(SubscriptionId::Space(space(0)), 1);
        subscription.quota = quota;
        subscription
    }

    fn tracker(bytes: u64, quotas: &[Option<u64>], policy: &Policy) -> QuotaTracker {
        let usage = RoomTaken {
            carry_space_bytes: bytes,
            passed: Vec::new(),
        };
        let subscriptions: Vec<Subscription> = quotas.iter().copied().map(with_quota).collect();
        QuotaTracker::new(usage, &subscriptions, policy)
    }

    fn add(tracker: &mut QuotaTracker, number: u64) -> Option<bool> {
        tracker.add(&pass_key(&space(number)), space(number))
    }

    #[test]
    fn the_greatest_quota_counts_and_none_is_greater_than_any() {
        let paid = Policy {
            quota: Some(100),
            ..Policy::paid()
        };
        assert_eq!(add(&mut tracker(99, &[None], &paid), 1), Some(false));
        assert_eq!(add(&mut tracker(100, &[None], &paid), 1), Some(true));
        assert_eq!(
            add(&mut tracker(100, &[None, Some(101)], &paid), 1),
            Some(false)
        );
        let free = Policy::free(None);
        assert_eq!(
            add(&mut tracker(100, &[Some(1), None], &free), 1),
            Some(false)
        );
    }

    #[test]
    fn a_thousand_spaces_are_carried_and_others_wait_until_passes_are_too_many() {
        let mut tracker = tracker(0, &[None], &Policy::free(None));
        for number in 0..1_000 {
            assert_eq!(add(&mut tracker, number), Some(false));
        }
        assert_eq!(add(&mut tracker, 1_000), Some(true));
        // Written again it is what it was.
        assert_eq!(add(&mut tracker, 0), Some(false));
        tracker.remove(&pass_key(&space(0)));
        assert_eq!(add(&mut tracker, 1_000), Some(false));
        for number in 1_001..=5_000 {
            assert_eq!(add(&mut tracker, number), Some(true));
        }
        assert_eq!(add(&mut tracker, 5_001), None);
        assert_eq!(add(&mut tracker, 5_000), Some(true));
    }
}
