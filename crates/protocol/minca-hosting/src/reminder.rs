//! Email reminders (08 §20): which addresses are accepted, and which mail is due.
//!
//! The date at which a balance runs out moves with usage, so mails are deduplicated by [`Stage`]
//! and not by date. All times are in Unix seconds.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::constants::DAY;
use crate::policy::Policy;
use crate::subscription::{Plan, State, Subscription};

/// How long a confirmation link is valid.
pub const CONFIRMATION_TTL_SECONDS: u64 = 2 * DAY;

/// How long an address is kept before the first payment. It outlasts a notice about the shared-space limit.
const UNPAID_RETENTION_SECONDS: u64 = 90 * DAY;

/// How long an address outlives its subscription while the final mail cannot be delivered.
const ORPHAN_RETENTION_SECONDS: u64 = 14 * DAY;

const FIRST_WARNING_SECONDS: u64 = 14 * DAY;
const LAST_WARNING_SECONDS: u64 = 3 * DAY;

/// A warning is re-armed once the remaining time exceeds its threshold by this factor.
const REARM_FACTOR: u64 = 2;

/// A lowercase ASCII email address. It contains no character that could end a header or an SMTP
/// command, or add a second recipient.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct EmailAddress(String);

/// The input is not a supported email address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected one email address in ASCII, such as name@example.com")]
pub struct EmailAddressError;

impl TryFrom<String> for EmailAddress {
    type Error = EmailAddressError;

    fn try_from(text: String) -> Result<EmailAddress, EmailAddressError> {
        let text = text.trim_matches(' ').to_ascii_lowercase();
        let (local, domain) = text.split_once('@').ok_or(EmailAddressError)?;
        let is_word = |word: &str, symbols: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || symbols.contains(c);
            !word.is_empty() && word.chars().all(is_allowed)
        };
        let is_label = |label: &str| {
            is_word(label, "-") && label.len() <= 63 && label.trim_matches('-') == label
        };
        // `%` and `!` are excluded, because some servers treat them as routes to other domains.
        let is_valid = text.len() <= 254
            && local.len() <= 64
            && local.split('.').all(|word| is_word(word, "#$&'*+-/=^_{}~"))
            && domain.contains('.')
            && domain.split('.').all(is_label);
        is_valid
            .then_some(EmailAddress(text))
            .ok_or(EmailAddressError)
    }
}

impl EmailAddress {
    /// The address.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// A name that the common aliases of one mailbox share, for rate limiting: the address without
    /// a `+tag` and without dots in its local part.
    pub fn mailbox(&self) -> String {
        let (local, domain) = self.0.split_once('@').unwrap_or_default();
        let user = local.split('+').next().unwrap_or_default();
        format!("{}@{domain}", user.replace('.', ""))
    }
}

/// Redacted, because an address identifies a person.
impl fmt::Debug for EmailAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EmailAddress(..)")
    }
}

/// How close a subscription is to its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// The subscription has not been in service since the address was confirmed.
    #[default]
    New,
    /// More than 14 days are paid for, or nothing needs paying.
    Active,
    /// At most 14 days are paid for.
    FirstWarning,
    /// At most 3 days are paid for.
    LastWarning,
    /// The subscription is in its grace period, or back on the free plan.
    RanOut,
    /// The service has ended.
    Lapsed,
}

/// A mail, with the dates that it states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reminder {
    /// The paid time runs out soon.
    Warning {
        /// When it runs out.
        runs_out_at: u64,
        /// When the service ends. `None` if the account returns to the free plan instead.
        lapses_at: Option<u64>,
    },
    /// The paid time has run out, and the grace period has begun.
    Grace {
        /// When the service ends.
        lapses_at: u64,
    },
    /// The paid time has run out, and the account is back on the free plan.
    FreePlan {
        /// When it ran out.
        since: u64,
    },
    /// The account is over the free quota.
    OverQuota {
        /// When its largest spaces stop being hosted.
        until: u64,
        /// Whether that date has passed.
        is_enforced: bool,
    },
    /// The service has ended.
    Lapsed {
        /// When it ended, or when the subscription was found deleted.
        since: u64,
    },
}

/// The mails that one address has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Progress {
    /// No mail is due for this stage or an earlier one.
    pub stage: Stage,
    /// The date of the last quota notice that was mailed since the account last paid.
    pub notice_until: Option<u64>,
    /// Since when the subscription has been missing.
    pub orphaned_at: Option<u64>,
}

/// The next action for one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing is due.
    Wait,
    /// Store this progress.
    Record(Progress),
    /// Send the mail, and then store this progress.
    Send(Reminder, Progress),
    /// Delete the address.
    Remove,
}

impl Progress {
    /// The next action at `now`. If several stages are due, only the latest is mailed.
    /// `notice_until` is the date of the account's quota notice, while it is over the quota.
    pub fn next_step(
        self,
        subscription: Option<&Subscription>,
        notice_until: Option<u64>,
        policy: &Policy,
        now: u64,
    ) -> Step {
        let Some(subscription) = subscription else {
            return self.next_step_without_subscription(now);
        };
        let (stage, reminder) = current_stage(subscription, policy, now);
        let mut next = Progress {
            orphaned_at: None,
            ..self
        };
        match (self.stage, reminder) {
            // A new address is not told about events before its confirmation.
            (Stage::New, Some(Reminder::Lapsed { .. })) => {}
            (Stage::New, Some(Reminder::FreePlan { .. })) => next.stage = stage,
            (sent, Some(reminder)) if stage > sent => {
                return Step::Send(reminder, Progress { stage, ..next });
            }
            (Stage::New, _) => next.stage = stage,
            (sent, _) if stage >= Stage::RanOut => next.stage = sent.min(stage),
            (sent, _) => {
                let runs_out_at = runs_out_at(subscription, policy).unwrap_or(u64::MAX);
                next.stage = sent.min(paid_stage(runs_out_at.saturating_sub(now) / REARM_FACTOR));
            }
        }
        if subscription.plan(policy, now) == Some(Plan::Paid) {
            // The notice may outlast the paid time, and is then mailed again.
            next.notice_until = None;
        } else if let Some(until) = notice_until.filter(|_| notice_until != self.notice_until) {
            next.notice_until = notice_until;
            let is_enforced = until <= now;
            return Step::Send(Reminder::OverQuota { until, is_enforced }, next);
        }
        if next == self {
            Step::Wait
        } else {
            Step::Record(next)
        }
    }

    /// The sweep may delete a subscription before its lapse was noticed, so a missing one counts as
    /// lapsed.
    fn next_step_without_subscription(mut self, now: u64) -> Step {
        let retention = match self.stage {
            Stage::New => UNPAID_RETENTION_SECONDS,
            _ => ORPHAN_RETENTION_SECONDS,
        };
        match (self.stage, self.orphaned_at) {
            (Stage::Lapsed, _) => Step::Remove,
            (_, None) => {
                self.orphaned_at = Some(now);
                Step::Record(self)
            }
            (_, Some(since)) if now.saturating_sub(since) >= retention => Step::Remove,
            (Stage::New, _) => Step::Wait,
            (_, Some(since)) => {
                self.stage = Stage::Lapsed;
                Step::Send(Reminder::Lapsed { since }, self)
            }
        }
    }
}

/// When the paid time ends. `None` if there never was any, or the host is free.
fn runs_out_at(subscription: &Subscription, policy: &Policy) -> Option<u64> {
    let granted_until = match policy.free_tier_for(&subscription.id) {
        Some(_) => subscription.paid_until,
        None => subscription.granted_until(policy),
    };
    let at = granted_until.max(subscription.ledger.balance().depleted_at());
    (at > 0 && !policy.is_free).then_some(at)
}

fn paid_stage(remaining_seconds: u64) -> Stage {
    match remaining_seconds {
        seconds if seconds <= LAST_WARNING_SECONDS => Stage::LastWarning,
        seconds if seconds <= FIRST_WARNING_SECONDS => Stage::FirstWarning,
        _ => Stage::Active,
    }
}

/// The subscription's stage at `now`, and the mail that announces it.
fn current_stage(
    subscription: &Subscription,
    policy: &Policy,
    now: u64,
) -> (Stage, Option<Reminder>) {
    let lapses_at = subscription.lapses_at(policy);
    let plan = subscription.plan(policy, now);
    match (
        subscription.state(policy, now),
        runs_out_at(subscription, policy),
    ) {
        (State::None | State::Lapsed, _) => {
            let since = if lapses_at > 0 { lapses_at } else { now };
            (Stage::Lapsed, Some(Reminder::Lapsed { since }))
        }
        (State::Grace, _) => (Stage::RanOut, Some(Reminder::Grace { lapses_at })),
        (State::Active, None) => (Stage::Active, None),
        (State::Active, Some(since)) if plan == Some(Plan::Free) => {
            (Stage::RanOut, Some(Reminder::FreePlan { since }))
        }
        (State::Active, Some(runs_out_at)) => {
            let stage = paid_stage(runs_out_at.saturating_sub(now));
            let warning = Reminder::Warning {
                runs_out_at,
                lapses_at: plan.is_none().then_some(lapses_at),
            };
            (stage, (stage > Stage::Active).then_some(warning))
        }
    }
}
