//! The shared-space limit: the limits beyond which a shared space must pay for itself (08 §17).
//!
//! The leader periodically passes each affected space's [`Activity`] to [`evaluate`], and stores
//! the resulting [`SharedSpaceLimit`]. Times are in Unix seconds.

use minca_hosting::policy::FreeTier;
use minca_hosting::status::{OverSpace, Reasons};
use minca_record::content_id::ContentId;

use crate::time::DAY;

/// For this long after a space is first hosted, versions dated before the window are not counted.
pub const CATCH_UP_SECONDS: u64 = DAY;

/// A space must be under the limit for this long before its deadline to avoid the stop.
const LOOK_BACK_SECONDS: u64 = 7 * DAY;

/// The notice for a space that has used its grace.
const SHORT_NOTICE_DAYS: u64 = 7;

/// Usage must stay within this percentage of each limit for a whole window to clear a limit.
const CLEAR_PERCENT: u64 = 80;

/// The number of the UTC day that contains `time`. Writers and readers are recorded by day.
pub fn day_of(time: u64) -> u64 {
    time / DAY
}

/// The first day of the window that ends with the day of `now`.
pub fn first_day(tier: &FreeTier, now: u64) -> u64 {
    (day_of(now) + 1).saturating_sub(tier.window_days)
}

/// A space's usage over the window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Distinct current members with an accepted version.
    pub writers: u64,
    /// Distinct session DIDs. They are free to create, so they are only reported.
    pub readers: u64,
    /// The size of its versions and files.
    pub bytes: u64,
    /// Whether it is hosted, other than just as a carry space.
    pub is_served: bool,
    /// Whether the operator added it, which exempts it from the limit.
    pub is_exempt: bool,
}

impl Activity {
    /// The limits that are exceeded when scaled to `percent`. A single writer exceeds none.
    fn exceeded(&self, tier: &FreeTier, percent: u64) -> Option<Reasons> {
        let exceeds = |value: u64, limit: u64| {
            u128::from(value) * 100 > u128::from(limit) * u128::from(percent)
        };
        let writers = exceeds(self.writers, tier.space_writers);
        let bytes = exceeds(self.bytes, tier.space_bytes);
        (self.writers > 1 && (writers || bytes)).then_some(Reasons { writers, bytes })
    }
}

/// The stage of a [`SharedSpaceLimit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The deadline is pending.
    Notice,
    /// Accounts' passes no longer host the space.
    Stopped,
    /// The deadline has passed with the space under the limit. Its next notice is short.
    Spent,
    /// The space was stopped and its retention has ended, so passes host it again and counting
    /// restarts. For one window its next notice is short.
    Forgotten,
}

/// The state of a space that is or recently was over the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedSpaceLimit {
    /// The current stage.
    pub stage: Stage,
    /// When the notice was given.
    pub since: u64,
    /// The deadline that the notice states.
    pub until: u64,
    /// The limits exceeded when the space was last over the limit.
    pub reasons: Reasons,
    /// Since when it has been under the limit.
    pub under_since: Option<u64>,
    /// The start of the window after which the limit clears.
    pub clearing_since: Option<u64>,
    /// Since when a stopped space has not been served.
    pub unserved_since: Option<u64>,
}

impl SharedSpaceLimit {
    /// Whether accounts' passes no longer host the space.
    pub fn is_stopped(&self) -> bool {
        self.stage == Stage::Stopped
    }

    /// Whether the operator has raised the limit since the notice, at `raised_at`, so that the space
    /// fits. That ends the notice or the stop at once.
    pub fn is_lifted(&self, activity: &Activity, tier: &FreeTier, raised_at: u64) -> bool {
        self.since < raised_at && activity.exceeded(tier, 100).is_none()
    }

    /// When the space will be stopped, if its usage stays as it is.
    pub fn stops_at(&self) -> Option<u64> {
        (self.stage == Stage::Notice && !self.was_under_before(self.until)).then_some(self.until)
    }

    /// Whether the space is over the limit, or stopped.
    pub fn is_exceeded(&self) -> bool {
        self.is_stopped() || self.under_since.is_none()
    }

    /// The entry for a status's `over`; `None` if the space is back under the limit and not
    /// stopped.
    pub fn report(&self, space: ContentId) -> Option<OverSpace> {
        self.is_exceeded().then_some(OverSpace {
            space,
            since: self.since,
            until: self.until,
            reasons: self.reasons,
        })
    }

    fn notice(reasons: Reasons, days: u64, now: u64) -> SharedSpaceLimit {
        SharedSpaceLimit {
            stage: Stage::Notice,
            since: now,
            until: after_days(now, days),
            reasons,
            under_since: None,
            clearing_since: None,
            unserved_since: None,
        }
    }

    /// Whether the space was under the limit throughout the look-back period that ends at `end`.
    fn was_under_before(&self, end: u64) -> bool {
        let since = self.under_since;
        since.is_some_and(|since| since.saturating_add(LOOK_BACK_SECONDS) <= end)
    }
}

/// Returns a space's next limit, or `None` if it needs none.
///
/// `now` dates new events. `trusted` is the retention clock, which may lag: it decides when hosting
/// stops and when retention ends.
pub fn evaluate(
    limit: Option<SharedSpaceLimit>,
    activity: &Activity,
    tier: &FreeTier,
    now: u64,
    trusted: u64,
) -> Option<SharedSpaceLimit> {
    if activity.is_exempt {
        return None;
    }

    let over = activity.exceeded(tier, 100);
    let new_notice = |days| {
        let reasons = over.filter(|_| activity.is_served)?;
        Some(SharedSpaceLimit::notice(reasons, days, now))
    };
    let Some(mut limit) = limit else {
        return new_notice(tier.grace_days);
    };
    if limit.is_stopped() && !activity.is_served {
        return Some(retain(limit, tier, now, trusted));
    }

    if limit.stage == Stage::Notice && now >= limit.until && limit.was_under_before(limit.until) {
        limit.stage = Stage::Spent;
    }
    if matches!(limit.stage, Stage::Spent | Stage::Forgotten) {
        if let Some(notice) = new_notice(tier.grace_days.min(SHORT_NOTICE_DAYS)) {
            return Some(notice);
        }
    } else {
        limit.reasons = over.unwrap_or(limit.reasons);
        limit.under_since = over.is_none().then(|| limit.under_since.unwrap_or(now));
        limit.unserved_since = None;
    }

    if limit.stage != Stage::Forgotten {
        let is_low = activity.exceeded(tier, CLEAR_PERCENT).is_none();
        limit.clearing_since = is_low.then(|| limit.clearing_since.unwrap_or(now));
    }
    let clears_at = |since| after_days(since, tier.window_days);
    if limit
        .clearing_since
        .map(clears_at)
        .is_some_and(|at| at <= now)
    {
        return None;
    }

    match limit.stage {
        Stage::Notice if trusted >= limit.until => {
            (limit.stage, limit.under_since) = (Stage::Stopped, None);
        }
        // Its own subscription has served it, so its counts are real.
        Stage::Stopped if limit.was_under_before(now) => limit.stage = Stage::Spent,
        _ => {}
    }
    Some(limit)
}

/// Advances a stopped space that is not served. It can receive no writes, so its counts are
/// ignored.
fn retain(
    mut limit: SharedSpaceLimit,
    tier: &FreeTier,
    now: u64,
    trusted: u64,
) -> SharedSpaceLimit {
    let since = *limit.unserved_since.get_or_insert(now);
    let is_forgotten = trusted >= after_days(since, tier.keep_days);
    limit.under_since = is_forgotten.then_some(now);
    limit.clearing_since = limit.under_since;
    if is_forgotten {
        (limit.stage, limit.unserved_since) = (Stage::Forgotten, None);
    }
    limit
}

fn after_days(time: u64, days: u64) -> u64 {
    time.saturating_add(days.saturating_mul(DAY))
}
