//! Notices, which state when a service ends and when its data is deleted (08 §11.2).
//!
//! Data that a subscription references is deleted only once a notice about it has come due. A
//! notice's date can move later but never earlier, and a new notice's date is no earlier than any
//! that the subscription was given before. All times are in Unix seconds.

use minca_hosting::retention::{Cause, Ending, Notice, STATED_DAY_SECONDS};
use serde::{Deserialize, Serialize};

use crate::time::{Clocks, DAY};

/// A notice is opened once its service is at most this far from ending.
pub(crate) const NOTICE_SECONDS: u64 = 30 * DAY;

/// The final warning must be sent at least this long before the deletion.
const FINAL_WARNING_LEAD_SECONDS: u64 = 3 * DAY;

/// How long a deletion is postponed for a final warning that cannot be sent.
pub const MAX_WARNING_WAIT_SECONDS: u64 = 14 * DAY;

/// The longest step by which a payment attempt postpones a deletion.
const PAYMENT_WAIT_DAYS: u64 = 14;

/// How long a deletion waits for pending payments in total. This is enough for the next monthly
/// payment and a bank debit.
pub const MAX_PAYMENT_WAIT_DAYS: u64 = 42;

/// Evidence that a subscriber is trying to pay, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PaymentAttempt {
    /// A checkout page is open. Anyone can open one for free.
    Checkout,
    /// The provider may retry a monthly payment that has failed.
    Retry,
    /// A payment has yet to settle, a monthly one works, one that was too small has just arrived,
    /// or the host could not take one.
    Payment,
    /// The outcome of a dispute may still pay.
    Dispute,
}

/// A subscription's open notices, and the latest date that it was ever given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    kept_until: u64,
    notices: Vec<OpenNotice>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pass_deleted_at: Option<u64>,
    /// When a carry space was replaced whose data already had its dates.
    #[serde(default)]
    replaced_at: u64,
    /// The members that a later release has written, which this one writes back.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OpenNotice {
    notice: Notice,
    /// When a missing warning first postponed it.
    waiting_since: Option<u64>,
    /// When it was due before a payment attempt first postponed it.
    #[serde(default)]
    postponed_from: Option<u64>,
    /// Whether the host has failed to open a checkout page for a payment that would keep the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_failed_checkout: bool,
}

/// The deletion date for a service that ends at `end`: the first midnight after the retention.
pub fn deletion_date(end: u64, retention_days: u64) -> u64 {
    let day = end.div_ceil(DAY).saturating_add(retention_days);
    day.saturating_mul(DAY)
}

impl Retention {
    /// The open notices, by cause and date.
    pub fn notices(&self) -> impl Iterator<Item = Notice> {
        self.notices.iter().map(|open| open.notice)
    }

    /// The notice for `ending`, if one is open.
    pub fn notice_for(&self, ending: Ending) -> Option<Notice> {
        self.notices().find(|notice| notice.covers(ending))
    }

    /// The next deletion date. While notices are open, it never moves earlier.
    pub fn delete_at(&self) -> Option<u64> {
        self.notices().map(|notice| notice.delete_at).min()
    }

    /// When the next notice comes due.
    pub fn due_at(&self) -> Option<u64> {
        self.notices().map(|notice| notice.due_at()).min()
    }

    /// When the latest day that was ever stated has ended everywhere, or 0. It outlives its notice.
    pub fn kept_until(&self) -> u64 {
        match self.kept_until {
            0 => 0,
            day => day.saturating_add(STATED_DAY_SECONDS),
        }
    }

    /// The end of the time offline that can be charged. Waiting for a payment does not move it, so
    /// an amount that was quoted still suffices when it settles.
    pub fn charged_until(&self) -> u64 {
        let postponed = self.notices.iter().filter_map(|open| open.postponed_from);
        postponed.max().unwrap_or(self.kept_until())
    }

    /// The latest deletion of a pass that had a notice. It outlives the notice, which a suspension
    /// withdraws, so that a restore knows that the subscription's deleted passes may retain data.
    pub fn pass_deleted_at(&self) -> Option<u64> {
        self.pass_deleted_at
    }

    /// Opens a notice for each of `endings` that has none, and withdraws all other notices. A new
    /// notice's retention starts no earlier than `now`.
    pub fn update(&mut self, mut endings: Vec<Ending>, retention_days: u64, now: u64) {
        endings.sort_unstable();
        endings.dedup_by_key(|ending| (ending.cause, ending.at / DAY));
        let deletions = endings
            .iter()
            .filter(|ending| ending.cause == Cause::PassDeleted);
        self.pass_deleted_at = deletions
            .map(|ending| ending.at)
            .max()
            .or(self.pass_deleted_at);

        let open = |ending: Ending| {
            let existing = self.notices.iter().find(|open| open.notice.covers(ending));
            let is_reopened = ending.at <= self.replaced_at && now < self.replaced_at + DAY;
            let start = if is_reopened {
                ending.at
            } else {
                ending.at.max(now)
            };
            let new_date = deletion_date(start, retention_days).max(self.kept_until);
            // A predicted end moves with the subscription's size, which replaces its notice.
            let has_failed_checkout = self.notices.iter().any(|open| {
                let is_moved =
                    open.notice.cause == ending.cause && ending.cause.is_undone_by_payment();
                open.has_failed_checkout && (is_moved || open.notice.covers(ending))
            });

            OpenNotice {
                notice: Notice {
                    cause: ending.cause,
                    ends_at: ending.at,
                    delete_at: existing.map_or(new_date, |open| open.notice.delete_at),
                },
                waiting_since: existing.and_then(|open| open.waiting_since),
                postponed_from: existing.and_then(|open| open.postponed_from),
                has_failed_checkout,
            }
        };

        self.notices = endings.into_iter().map(open).collect();
        self.raise_kept_until();

        // A subscriber reads a date for the whole account as a promise for every space that is
        // still in service. Deleting the account deletes all its spaces, so the account's date must
        // be the latest of all its notices.
        for OpenNotice { notice, .. } in &mut self.notices {
            if notice.cause.affects_all_spaces() || notice.ends_at > now {
                notice.delete_at = self.kept_until;
            }
        }
    }

    /// Makes `day` the earliest date of the notices that [`Retention::update`] opens from now on,
    /// and of those about all spaces.
    pub fn keep_until(&mut self, day: u64) {
        self.kept_until = self.kept_until.max(day);
    }

    /// Records that the carry space was replaced at `now`. The passes of the new one reopen the
    /// notices about data that was already offline, which must not give it a new retention.
    pub fn carry_over(&mut self, now: u64) {
        self.replaced_at = now;
    }

    /// Whether a deletion is so close that its final warning must have been sent by `now`.
    pub fn needs_final_warning(&self, now: u64) -> bool {
        let is_close = |at: u64| at < now.saturating_add(FINAL_WARNING_LEAD_SECONDS);
        self.delete_at().is_some_and(is_close)
    }

    /// Postpones each close deletion for which `is_warned` is false, so that its warning can still
    /// arrive in time. Gives up after [`MAX_WARNING_WAIT_SECONDS`].
    pub fn wait_for_warnings(&mut self, is_warned: impl Fn(&Notice) -> bool, clocks: Clocks) {
        let earliest = clocks.now.saturating_add(FINAL_WARNING_LEAD_SECONDS);
        for open in &mut self.notices {
            if open.notice.delete_at >= earliest || is_warned(&open.notice) {
                continue;
            }
            // A clock that is ahead moves the date. The wait then starts only once that date is close,
            // because no warning is attempted before.
            let end = clocks.latest.max(clocks.now);
            let since = open.waiting_since.unwrap_or(end);
            if end <= earliest {
                open.waiting_since = Some(since);
            }
            if clocks.trusted < since.saturating_add(MAX_WARNING_WAIT_SECONDS) {
                open.notice.delete_at = deletion_date(end, FINAL_WARNING_LEAD_SECONDS / DAY);
            }
        }
        self.raise_kept_until();
    }

    /// Records that the host could not open a checkout page for a valid request. The failure counts
    /// as a pending payment for each open notice for which `is_affected` is true.
    pub fn record_failed_checkout(&mut self, is_affected: impl Fn(&Notice) -> bool) {
        for open in &mut self.notices {
            open.has_failed_checkout |= is_affected(&open.notice);
        }
    }

    /// Records that the host has opened a checkout page, so that earlier failures no longer count.
    pub fn clear_failed_checkouts(&mut self) {
        for open in &mut self.notices {
            open.has_failed_checkout = false;
        }
    }

    /// Postpones each deletion that is due and has a payment `attempt` or a failed checkout, and
    /// returns whether there was one. Only a dispute postpones without a limit.
    pub fn wait_for_payment(
        &mut self,
        attempt: impl Fn(&Notice) -> Option<PaymentAttempt>,
        clocks: Clocks,
    ) -> bool {
        let mut is_postponed = false;
        for open in &mut self.notices {
            let due_at = open.notice.due_at();
            let failed = open.has_failed_checkout.then_some(PaymentAttempt::Payment);
            let strongest = attempt(&open.notice).max(failed);
            let (from, days) = match strongest.filter(|_| due_at <= clocks.passed()) {
                None => continue,
                Some(PaymentAttempt::Checkout) => (open.postponed_from.or(Some(due_at)), 1),
                Some(PaymentAttempt::Retry) => (open.postponed_from.or(Some(due_at)), 14),
                Some(PaymentAttempt::Payment) => {
                    (open.postponed_from.or(Some(due_at)), MAX_PAYMENT_WAIT_DAYS)
                }
                Some(PaymentAttempt::Dispute) => (None, PAYMENT_WAIT_DAYS),
            };

            if from.is_none_or(|from| clocks.passed() < from.saturating_add(days * DAY)) {
                open.notice.delete_at = deletion_date(clocks.latest, days.min(PAYMENT_WAIT_DAYS));
                (open.waiting_since, open.postponed_from) = (None, from);
                is_postponed = true;
            }
        }

        self.raise_kept_until();
        is_postponed
    }

    /// Whether a due deletion must wait, because the host has not seen all wallet payments that
    /// were made before it came due. `unread_since` returns the earliest time at which such a
    /// payment for a notice's data may have been made. The wait moves no date, and has the limit of
    /// pending payments.
    pub fn waits_for_chain(
        &self,
        unread_since: impl Fn(&Notice) -> Option<u64>,
        clocks: Clocks,
    ) -> bool {
        self.notices.iter().any(|open| {
            let due_at = open.notice.due_at();
            let first_due_at = open.postponed_from.unwrap_or(due_at);
            let limit = first_due_at.saturating_add(MAX_PAYMENT_WAIT_DAYS * DAY);
            (due_at..limit).contains(&clocks.passed())
                && unread_since(&open.notice).is_some_and(|since| since <= due_at)
        })
    }

    /// Honours every date of a copy that has diverged from this one.
    pub(crate) fn merge(&mut self, other: &Retention) {
        if self != other {
            for open in &mut self.notices {
                open.notice.delete_at = open.notice.delete_at.max(other.kept_until);
                open.has_failed_checkout |= other.notices.iter().any(|theirs| {
                    theirs.has_failed_checkout && theirs.notice.covers(open.notice.ending())
                });
            }
            self.kept_until = self.kept_until.max(other.kept_until);
            self.pass_deleted_at = self.pass_deleted_at.max(other.pass_deleted_at);
        }
    }

    fn raise_kept_until(&mut self) {
        let dates = self.notices().map(|notice| notice.delete_at);
        self.kept_until = dates.fold(self.kept_until, u64::max);
    }
}

/// Whether a host that last took payments at `until` has kept the subscriber from paying in
/// response to `notice`.
pub fn outlasts_payments(notice: &Notice, until: u64) -> bool {
    notice.ends_at.saturating_sub(NOTICE_SECONDS) <= until
}
