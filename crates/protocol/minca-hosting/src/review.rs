//! Decides the outcome of a usage review: notices, withheld spaces and the next deadline (08 §17).

use std::collections::BTreeMap;

use minca_record::content_id::ContentId;

use crate::constants::{DAY, HOUR};
use crate::policy::FreeTier;
use crate::quota::{Limits, PassState, QuotaReport, RequestedSpace};
use crate::status::QuotaNotice;

/// The storage used by a carry space and the spaces that its passes reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size of the carry space itself, in bytes.
    pub carry_space_bytes: u64,
    /// The spaces that its passes reference, in the order they were first seen.
    pub passed: Vec<RequestedSpace>,
    /// The notice of the account that owns the carry space.
    pub notice: Option<QuotaNotice>,
}

/// Two readings of the time, in Unix seconds. They differ while the system clock is in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReviewTime {
    /// The retention clock, which deadlines are compared with.
    pub trusted: u64,
    /// The time that new periods start from.
    pub latest: u64,
}

/// A change to a pass that is, or is about to be, withheld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassChange {
    /// Stop hosting the space, but retain it. Extends the retention of a withheld space.
    Withhold {
        /// The space's size.
        bytes: u64,
        /// The end of the retention, in Unix seconds.
        keep_until: u64,
    },
    /// Stop retaining the space.
    Release,
    /// Host the space again.
    Resume,
}

/// The outcome of reviewing one carry space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Review {
    /// The usage and the state of each space.
    pub report: QuotaReport,
    /// The account's notice while it is over its quota, with the time at which it clears unless a
    /// later review renews it.
    pub notice: Option<(QuotaNotice, u64)>,
    /// The passes to update.
    pub changes: Vec<(ContentId, PassChange)>,
    /// When to review again even if nothing changes, in Unix seconds.
    pub next_at: Option<u64>,
}

impl Usage {
    /// Applies `limits`, and the notice if it has ended at `now`, in Unix seconds.
    pub fn evaluate(&self, limits: &Limits, now: u64) -> QuotaReport {
        let limits = Limits {
            has_notice_ended: self.notice.is_some_and(|notice| notice.until <= now),
            ..*limits
        };
        QuotaReport::evaluate(&limits, self.carry_space_bytes, &self.passed)
    }
}

impl Review {
    /// Reviews a carry space. Dates that were already set never move earlier.
    ///
    /// `served_until` has the end of service of each space whose own subscription has run out, in
    /// Unix seconds. The retention of a withheld space starts no earlier.
    pub fn decide(
        usage: &Usage,
        limits: &Limits,
        tier: Option<FreeTier>,
        served_until: &BTreeMap<ContentId, u64>,
        time: ReviewTime,
    ) -> Review {
        let report = usage.evaluate(limits, time.trusted);
        let after_days = |days: u64| time.latest.saturating_add(days.saturating_mul(DAY));
        let mut deadlines = Vec::new();
        let notice = tier.filter(|_| report.needs_notice).map(|tier| {
            let notice = usage.notice.unwrap_or(QuotaNotice {
                since: time.latest,
                until: after_days(tier.grace_days),
            });
            // The account may fit from any time before its next daily review, so a whole window
            // must follow that review.
            deadlines.push(limits.now.saturating_add(DAY));
            if usage.notice.is_none() || notice.until > time.trusted {
                deadlines.push(notice.until);
            }
            (notice, after_days(tier.window_days.saturating_add(1)))
        });
        let keep_seconds = tier.map_or(0, |tier| tier.keep_days.saturating_mul(DAY));
        let mut changes = Vec::new();
        for space in &usage.passed {
            let is_withheld = report.withheld.iter().any(|(id, _)| *id == space.space);
            let served_until = served_until.get(&space.space);
            let earliest_end = served_until.map_or(0, |at| at.saturating_add(keep_seconds));
            let mut withhold = |keep_until| {
                deadlines.push(keep_until);
                PassChange::Withhold {
                    bytes: space.bytes,
                    keep_until,
                }
            };
            let change = match (space.state, is_withheld) {
                (PassState::Hosted, true) => {
                    withhold(earliest_end.max(time.latest.saturating_add(keep_seconds)))
                }
                (
                    PassState::Withheld {
                        keep_until: Some(end),
                    },
                    true,
                ) if end < earliest_end => withhold(earliest_end),
                (PassState::Withheld { .. }, false) => PassChange::Resume,
                (
                    PassState::Withheld {
                        keep_until: Some(end),
                    },
                    true,
                ) => {
                    if end > time.trusted {
                        deadlines.push(end);
                        continue;
                    }
                    PassChange::Release
                }
                _ => continue,
            };
            changes.push((space.space, change));
        }
        // A deadline that only the retention clock has not reached is polled.
        let schedule = |at: u64| {
            if at > limits.now {
                at
            } else {
                limits.now.saturating_add(HOUR)
            }
        };
        // A notice without grace has ended before it is stored. The next review applies it.
        let is_new_and_ended =
            |(notice, _): (QuotaNotice, u64)| usage.notice.is_none() && notice.until <= time.latest;
        let at_once = notice.is_some_and(is_new_and_ended).then_some(limits.now);
        Review {
            report,
            notice,
            changes,
            next_at: deadlines.into_iter().map(schedule).chain(at_once).min(),
        }
    }
}
