//! Decides whether a carry space's quota admits another space (08 §17.1).

use std::collections::HashMap;

use billing::quota::{Limits, QuotaReport};
use billing::usage::{PassState, RequestedSpace};
use minca_hosting::pass::{MAX_PASSES, pass_key};
use minca_record::content_id::ContentId;
use store::Usage;

/// A carry space's usage, updated as its passes are applied.
pub(super) struct QuotaTracker {
    limits: Limits,
    usage: Usage,
    /// Spaces by the record key of their pass.
    by_key: HashMap<String, ContentId>,
    /// The total bytes that are already stored for the spaces whose passes were added since `usage`
    /// was read.
    added_bytes: u64,
}

impl QuotaTracker {
    pub(super) fn new(usage: Usage, limits: Limits) -> QuotaTracker {
        let by_key = usage.passed.iter();
        QuotaTracker {
            limits,
            by_key: by_key
                .map(|passed| (pass_key(&passed.space), passed.space))
                .collect(),
            usage,
            added_bytes: 0,
        }
    }

    /// Whether the pass at `key` must be checked with [`QuotaTracker::exceeds_ceiling`]. That is
    /// the case if the pass is new and the free plan's ceiling applies to the account.
    pub(super) fn has_ceiling_for(&self, key: &str) -> bool {
        self.limits.free_ceiling().is_some() && !self.by_key.contains_key(key)
    }

    /// Returns whether a new pass would take a free account over its ceiling. `bytes` is the size
    /// that the pass's space already has on this host. If the space fits, `bytes` is added to the
    /// account's usage. Without this check, a space of any size could stay hosted for free, because
    /// one new free account after another could add a pass for it.
    pub(super) fn exceeds_ceiling(&mut self, bytes: u64) -> bool {
        let hosted = self
            .usage
            .passed
            .iter()
            .filter(|passed| passed.state == PassState::Hosted);
        let total = hosted.map(|passed| passed.bytes).sum::<u64>() + self.added_bytes + bytes;
        let exceeds = bytes > 0
            && self
                .limits
                .free_ceiling()
                .is_some_and(|ceiling| total > ceiling);
        self.added_bytes += if exceeds { 0 } else { bytes };
        exceeds
    }

    /// Adds the space that the pass at `key` names. Returns `Some(false)` if the space can be
    /// hosted now, and `Some(true)` if it must wait for quota. Returns `None` if the pass is
    /// ignored because the carry space has too many passes.
    pub(super) fn add(&mut self, key: &str, space: ContentId) -> Option<bool> {
        if !self.by_key.contains_key(key) {
            if self.usage.passed.len() >= MAX_PASSES {
                return None;
            }
            self.by_key.insert(key.to_owned(), space);
            // The space starts with a size of zero. Any bytes that it already stores for other
            // subscribers count from the next measurement.
            self.usage
                .passed
                .push(RequestedSpace::new(space, PassState::Waiting));
        }
        let passed = &mut self.usage.passed;
        let allocation = QuotaReport::evaluate(&self.limits, self.usage.carry_space_bytes, passed);
        let is_hosted = allocation.hosted.contains(&space);
        for passed in passed
            .iter_mut()
            .filter(|passed| is_hosted && passed.space == space)
        {
            passed.state = PassState::Hosted;
        }
        Some(!is_hosted)
    }

    /// Whether the pass at `key` is already recorded as hosted or as waiting for quota. A waiting
    /// pass counts because applying it again is unnecessary: a billing review starts hosting its
    /// space once the quota allows.
    pub(super) fn is_in_effect(&self, key: &str) -> bool {
        let space = self.by_key.get(key);
        let mut passed = self
            .usage
            .passed
            .iter()
            .filter(|passed| Some(&passed.space) == space);
        passed.any(|passed| matches!(passed.state, PassState::Hosted | PassState::Waiting))
    }

    /// Forgets the pass at `key`, and returns whether there was one.
    pub(super) fn remove(&mut self, key: &str) -> bool {
        let space = self.by_key.remove(key);
        self.usage
            .passed
            .retain(|passed| Some(passed.space) != space);
        space.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use billing::policy::Policy;
    use billing::subscription::Subscription;
    use minca_hosting::subscription::SubscriptionId;

    fn space(number: u64) -> ContentId {
        ContentId::of(&number.to_be_bytes())
    }

    fn with_quota(quota: Option<u64>) -> Subscription {
        let mut subscription = Subscription::new(SubscriptionId::Space(space(0)), 1);
        subscription.quota = quota;
        subscription
    }

    fn tracker(bytes: u64, quotas: &[Option<u64>], policy: &Policy) -> QuotaTracker {
        let usage = Usage {
            carry_space_bytes: bytes,
            ..Usage::default()
        };
        let subscriptions: Vec<Subscription> = quotas.iter().copied().map(with_quota).collect();
        QuotaTracker::new(usage, Limits::new(&subscriptions, policy, 1))
    }

    fn add(tracker: &mut QuotaTracker, number: u64) -> Option<bool> {
        tracker.add(&pass_key(&space(number)), space(number))
    }

    #[test]
    fn the_largest_quota_applies_including_unlimited() {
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
    #[ignore = "slow: ./test core"]
    fn spaces_beyond_a_thousand_wait_and_excess_passes_are_ignored() {
        let mut tracker = tracker(0, &[None], &Policy::free(None));
        for number in 0..1_000 {
            assert_eq!(add(&mut tracker, number), Some(false));
        }
        assert_eq!(add(&mut tracker, 1_000), Some(true));
        // Adding is idempotent.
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
