//! Stops and resumes a subscription's service, and predicts its end (08 §8.3).
//!
//! A subscription whose service has ended keeps its carry space and its passes. They host nothing
//! but retain the data, so resuming needs no device. All times are in Unix seconds.

use std::collections::BTreeSet;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::hex40;
use serde::{Deserialize, Serialize};

use super::actions::Action;
use super::debits::Debit;
use super::policy::Policy;
use super::pool::Pool;
use super::retention::{Cause, Clocks, Ending, Notice, PaymentAttempt, Retention};
use super::{INVOICE_TTL_SECONDS, State, Subscription, SubscriptionId};
use crate::billing::Money;
use crate::constants::DAY;
use crate::quota::MAX_SPACES;
use crate::review::Usage;

/// How long a subscription that was never paid is retained after its creation.
pub const NEVER_PAID_RETENTION_SECONDS: u64 = 14 * DAY;

/// The sweep runs only if the host and database clocks differ by at most this much.
pub const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// How long the paid plan outlasts its balance while a monthly payment is due.
const RENEWAL_GRACE_SECONDS: u64 = 10 * DAY;

/// The longest time between two monthly payments.
const RENEWAL_PERIOD_SECONDS: u64 = 31 * DAY;

/// A payment that was too small counts as an attempt to pay for this long.
const RECENT_PAYMENT_SECONDS: u64 = 14 * DAY;

/// A pass that was deleted at most this long before the account left the host, or replaced its
/// carry space, was deleted for that reason. Otherwise the account left the pass's space.
const CLOSING_SECONDS: u64 = DAY;

/// How long a monthly payment outlasts a closed carry space.
const CANCELLATION_DELAY_SECONDS: u64 = DAY;

/// The host's decisions about a subscription's service. They are backed up with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Lifecycle {
    /// When the account detached or closed its carry space, unless it has returned since.
    pub left_at: Option<u64>,
    /// When the account last asked to leave, even with nothing attached, unless it has attached a
    /// carry space since. Earlier monthly payments end, even if a payment resumes the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withdrawn_at: Option<u64>,
    /// Whether `withdrawn_at` follows only from a closed carry space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_withdrawal_implied: bool,
    /// Why and when the host stopped the service, unless it has resumed since.
    pub stopped: Option<Ending>,
    /// When a payment last resumed the service, or 0.
    pub resumed_at: u64,
    /// When the lapse that this payment ended was recorded.
    pub lapsed_at: u64,
    /// Whether the operator has suspended the subscribing account or space.
    pub is_suspended: bool,
    /// Whether the operator has suspended this subscription alone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_suspension: bool,
    /// Whether the operator has admitted the account, which then need not be on the allowlist.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_admitted: bool,
    /// Whether the account was admitted or listed when the host became private, or since. If it is
    /// not allowed now, it was denied, and gets no grace period.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_allowed: bool,
    /// The [`applicant_key`] of the account that a private host has last told to wait for approval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applicant: Option<String>,
    /// The operator has raised the allowances to those of a paid plan that stores this many bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowance_size: Option<u64>,
    /// What the subscriptions with its carry space pay for together, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<Pool>,
    /// The notices and their dates.
    pub retention: Retention,
    /// The monthly payments at the payment provider, oldest first.
    pub renewals: Vec<Renewal>,
    /// The ids of those that the host has paused. It never resumes any other.
    pub paused_renewals: Vec<String>,
    /// Whether a payment that was started after the account left has asked for the service again.
    pub is_return_requested: bool,
    /// The most that the subscriber has chosen to pay for the time offline of spaces that are new
    /// to it.
    pub accepted_charge: Money,
    /// The spaces that an account hosted until it left the host or replaced its carry space, as
    /// [`former_space_key`]s, most recent first. They are not new to that account. A space is
    /// listed until a pass hosts it again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_spaces: Vec<String>,
    /// The recently deleted passes. Their spaces become former spaces if the account leaves soon.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_passes: Option<DeletedPasses>,
    /// Until when the operator kept the subscription offline: 0 if never, `u64::MAX` while that
    /// lasts.
    pub excused_until: u64,
    /// The last period in which the balance was used up although a payment was being collected.
    pub collection: Option<Collection>,
    /// When a notice last came due and ended the retention of data, or 0.
    pub deleted_at: u64,
    /// The single payments that have failed recently, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_payments: Vec<Debit>,
    /// The single payments that were recently under way, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub started_debits: Vec<Debit>,
    /// What was last done through a reminder address, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<Action>,
    /// Whether someone without a device has started a payment for this space. The host then
    /// submits the space's pass once it is paid for.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_pass_requested: bool,
    /// The members that a later release has written, which this one writes back.
    #[serde(flatten)]
    pub unknown: serde_json::Map<String, serde_json::Value>,
}

/// Passes that had hosted their spaces, and were deleted within a day of each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedPasses {
    /// When the first one was deleted.
    pub since: u64,
    /// Their spaces, as [`former_space_key`]s, most recent first.
    pub spaces: Vec<String>,
}

/// A period in which the provider was collecting a monthly payment or a bank debit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collection {
    /// Its start.
    pub from: u64,
    /// Its end, or `u64::MAX` while it lasts.
    pub until: u64,
    /// The debit, or the total of the monthly payments.
    pub amount: Money,
}

/// A payment that the provider repeats every month.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Renewal {
    /// The provider's id.
    pub id: String,
    /// The amount of each payment.
    pub amount: Money,
    /// When the next payment is due.
    pub next_at: u64,
    /// Whether the last charge failed.
    pub is_failing: bool,
    /// Whether the provider has been told to collect nothing for now.
    pub is_paused: bool,
    /// Whether its latest invoice is not paid, as while a bank debit is under way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unpaid: bool,
    /// When the payer set it up.
    pub started_at: u64,
}

impl Renewal {
    /// Whether the next payment can be expected.
    pub fn is_working(&self) -> bool {
        !self.is_failing && !self.is_paused
    }

    /// Whether it works and its latest payment has arrived. No other monthly payment replaces an
    /// older one, or keeps the payer from starting a new one.
    pub fn is_confirmed(&self) -> bool {
        self.is_working() && !self.is_unpaid
    }
}

impl Lifecycle {
    /// Whether either kind of suspension pauses the service, its charges and its deletion.
    pub fn is_on_hold(&self) -> bool {
        self.is_suspended || self.has_own_suspension
    }

    /// Whether the service has stopped because the host no longer admits the subscriber.
    pub(crate) fn is_not_allowed(&self) -> bool {
        self.stopped
            .is_some_and(|ending| ending.cause == Cause::NotAllowed)
    }

    /// Whether the subscription itself asks for its spaces to be hosted.
    pub fn is_in_service(&self) -> bool {
        self.ending().is_none() && !self.has_own_suspension
    }

    /// What has ended the service. A second cause does not replace the first.
    pub fn ending(&self) -> Option<Ending> {
        let cause = Cause::Left;
        let left = self.left_at.map(|at| Ending { cause, at });
        let endings = self.stopped.into_iter().chain(left);
        endings.min_by_key(|ending| ending.at)
    }

    /// Whether a payment has undone a write dated `at`, such as a pass that an app deleted because
    /// of the lapse. The app may have seen the lapse before the host recorded it.
    pub fn is_undone(&self, at: u64) -> bool {
        (self.lapsed_at.saturating_sub(DAY)..self.resumed_at).contains(&at)
    }

    /// Whether a monthly payment is set up, and has neither failed nor been paused.
    pub fn renews(&self) -> bool {
        self.renewals.iter().any(Renewal::is_working)
    }

    /// Records a deposit that its payer started at `started_at`, and that settles at `now`. If the
    /// account had left by then, the deposit asks for the service again. If the service has stopped
    /// since, the provider was collecting it meanwhile.
    pub fn record_deposit(&mut self, amount: Money, started_at: u64, now: u64) {
        self.is_return_requested |= self.left_at.is_some_and(|left_at| left_at <= started_at);
        let is_late =
            self.stopped.is_some_and(|stop| started_at < stop.at) && self.left_at.is_none();
        if is_late
            && self
                .collection
                .is_none_or(|period| period.until <= started_at)
        {
            let from = started_at;
            let until = now;
            self.collection = Some(Collection {
                from,
                until,
                amount,
            });
        }
    }

    /// Resumes the service at `now`. See [`Subscription::can_resume`].
    pub fn resume(&mut self, now: u64) {
        self.lapsed_at = self.ending().map_or(now, |ending| ending.at);
        (self.left_at, self.stopped) = (None, None);
        (self.resumed_at, self.is_return_requested) = (now, false);
    }

    /// Removes the deleted passes, and returns them if they are still recent at `now`.
    fn take_deleted_passes(&mut self, now: u64) -> Option<DeletedPasses> {
        let deleted = self.deleted_passes.take();
        deleted.filter(|deleted| now.saturating_sub(deleted.since) <= CLOSING_SECONDS)
    }

    /// Records that a pass which had hosted `space` for `account` was deleted at `now`.
    ///
    /// That alone does not keep the space the account's own. Otherwise a stranger could fill a
    /// space that the account has left, let it lapse, and drain the balance with a second invite.
    pub fn record_deleted_pass(&mut self, account: &Did, space: &ContentId, now: u64) {
        let mut deleted = self.take_deleted_passes(now).unwrap_or(DeletedPasses {
            since: now,
            spaces: Vec::new(),
        });
        prepend(&mut deleted.spaces, vec![former_space_key(account, space)]);
        self.deleted_passes = Some(deleted);
    }

    /// Remembers the spaces whose passes an app has just deleted in order to close its carry space.
    fn remember_deleted_passes(&mut self, now: u64) {
        if let Some(deleted) = self.take_deleted_passes(now) {
            prepend(&mut self.former_spaces, deleted.spaces);
        }
    }

    /// Remembers the spaces that a carry space of `account` with `usage` hosts or retains, before
    /// it is replaced or detached at `now`.
    pub fn remember_spaces(&mut self, account: &Did, usage: &Usage, now: u64) {
        self.remember_deleted_passes(now);
        let retained = usage
            .retained()
            .filter(|(_, ending)| ending.cause != Cause::Removed);
        let held = usage.hosted().chain(retained.map(|(space, _)| space));
        let keys = held.map(|space| former_space_key(account, &space));
        prepend(&mut self.former_spaces, keys.collect());
    }

    /// Forgets the former spaces that the current carry space of `account`, which has `usage`,
    /// hosts again or has been removed from. Their passes then show whether they are new.
    pub fn forget_spaces(&mut self, account: &Did, usage: &Usage) {
        if self.former_spaces.is_empty() {
            return;
        }
        let removed = usage.passed.iter().filter(|passed| passed.is_removed);
        let known = usage.hosted().chain(removed.map(|passed| passed.space));
        let known: BTreeSet<String> = known
            .map(|space| former_space_key(account, &space))
            .collect();
        self.former_spaces.retain(|key| !known.contains(key));
    }

    fn collected_renewals(&self) -> impl Iterator<Item = &Renewal> {
        let renewals = self.renewals.iter();
        renewals.filter(|renewal| !renewal.is_paused && self.left_at.is_none())
    }
}

impl Subscription {
    /// Whether it has a carry space or pass, and its service has neither ended nor been suspended.
    pub fn is_served(&self) -> bool {
        let lifecycle = &self.lifecycle;
        self.referrer_id().is_some() && lifecycle.ending().is_none() && !lifecycle.is_on_hold()
    }

    /// When the retention of all its data ended, unless it has attached a space since.
    pub fn data_deleted_at(&self) -> Option<u64> {
        Some(self.lifecycle.deleted_at).filter(|at| *at > 0 && self.referrer_id().is_none())
    }

    /// Whether the host admits the subscribing account or space.
    pub fn is_allowed(&self, policy: &Policy) -> bool {
        match (&self.carry, self.id) {
            (Some(carry), _) => self.lifecycle.is_admitted || policy.allows_account(&carry.account),
            (None, SubscriptionId::Space(_)) => policy.allows_space(Some(self)),
            (None, SubscriptionId::Account(_)) => policy.allowlist.is_none(),
        }
    }

    /// Until when an account keeps its service although the host has become private without it.
    pub(crate) fn excluded_from(&self, policy: &Policy) -> Option<u64> {
        let is_excluded =
            self.carry.is_some() && !self.is_allowed(policy) && !self.lifecycle.was_allowed;
        Some(policy.open_until).filter(|until| is_excluded && *until > 0)
    }

    /// Whether it is in service, and would lose that if `settings` made the host private, even if
    /// all paying accounts were admitted.
    pub fn is_excluded_by(&self, settings: &Policy) -> bool {
        let is_listed = |account| settings.allowlist.iter().any(|list| list.contains(account));
        self.carry
            .as_ref()
            .is_some_and(|carry| !is_listed(&carry.account))
            && self.is_served()
            && !self.lifecycle.is_admitted
            && self.unadmitted_payer(settings).is_none()
    }

    /// Its account, if that has paid and has data here, and is neither admitted nor listed in
    /// `settings`. No clock decides this, so a wrong one excludes nobody.
    pub fn unadmitted_payer(&self, settings: &Policy) -> Option<Did> {
        let account = self.carry.as_ref()?.account;
        let is_listed = settings
            .allowlist
            .iter()
            .any(|list| list.contains(&account));
        let is_payer = self.was_paid() || !self.lifecycle.renewals.is_empty();
        (is_payer && !is_listed && !self.lifecycle.is_admitted).then_some(account)
    }

    /// Ends the service at the account's request, and returns whether that changed anything. The
    /// paid period is unaffected.
    pub fn leave(&mut self, policy: &Policy, now: u64) -> bool {
        if self.carry.is_none() || self.lifecycle.left_at.is_some() {
            return false;
        }
        // Apps leave by themselves after a lapse, and a payment must undo that.
        self.update_service(policy, Clocks::at(now));
        (self.lifecycle.left_at, self.lifecycle.is_return_requested) = (Some(now), false);
        self.lifecycle.withdrawn_at = Some(now);
        self.lifecycle.is_withdrawal_implied = false;
        self.lifecycle.remember_deleted_passes(now);
        self.revision += 1;
        true
    }

    /// Like [`Subscription::leave`], for an account that has only closed its carry space. Apps also
    /// do that by themselves during a recovery, and then attach another.
    pub fn close(&mut self, policy: &Policy, now: u64) -> bool {
        let has_left = self.leave(policy, now);
        self.lifecycle.is_withdrawal_implied |= has_left;
        has_left
    }

    /// Ends the monthly payments of an account that asks to leave, but has no service to end.
    /// Returns whether that changed anything. The host may not have heard of a payment yet.
    pub fn withdraw_renewals(&mut self, policy: &Policy, now: u64) -> bool {
        let was_implied = std::mem::take(&mut self.lifecycle.is_withdrawal_implied);
        if !was_implied && (policy.is_free || self.lifecycle.withdrawn_at >= Some(now)) {
            return false;
        }
        self.lifecycle.withdrawn_at = Some(now);
        self.revision += 1;
        true
    }

    /// Whether a service that has lapsed or was left resumes as soon as its time offline is paid
    /// for.
    pub fn can_resume(&self, policy: &Policy, now: u64) -> bool {
        let lifecycle = &self.lifecycle;
        let is_requested = lifecycle.left_at.is_some() && lifecycle.is_return_requested;
        // The time that a closing gives to everyone undoes no departure.
        let is_granted = self.ledger.balance().depleted_at() <= now
            && (now > policy.spares_until() || self.paid_until >= now);
        self.state(policy, now) != State::Lapsed
            && lifecycle.stopped.map_or(is_requested, |stop| {
                matches!(stop.cause, Cause::Lapsed | Cause::Closed)
                    && (lifecycle.left_at.is_none() || is_requested || is_granted)
            })
    }

    /// Stops the service if it is unpaid or not allowed, resumes it if it is allowed again, and
    /// records the periods whose time offline is not charged.
    pub fn update_service(&mut self, policy: &Policy, clocks: Clocks) {
        let is_allowed = self.is_allowed(policy);
        let at = clocks.latest;
        // Only granted time waits for the retention clock, because a jump of the system clock could
        // end it. A balance skips such a jump as an outage.
        let is_lapsed = self.state(policy, clocks.now) == State::Lapsed
            && self.granted_grace_ends_at(policy) < clocks.passed();
        let is_tolerated = self.excluded_from(policy) >= Some(clocks.passed());
        let cause = if policy.closing.has_passed(clocks) {
            self.lifecycle.left_at.is_none().then_some(Cause::Closed)
        } else if is_lapsed && policy.closing.date().is_none() {
            Some(Cause::Lapsed)
        } else {
            (!is_allowed && !is_tolerated).then_some(Cause::NotAllowed)
        };
        if policy.allowlist.is_none() {
            self.lifecycle.was_allowed = self.lifecycle.is_admitted;
        } else if clocks.passed() <= policy.open_until {
            self.lifecycle.was_allowed |= is_allowed;
        }
        let is_attached = self.referrer_id().is_some();
        let is_used_up = self.ledger.balance().depleted_at() <= clocks.now;
        let lifecycle = &mut self.lifecycle;
        if lifecycle.stopped.is_none() || (lifecycle.is_not_allowed() && is_allowed) {
            let cause = cause.filter(|_| is_attached);
            lifecycle.stopped = cause.map(|cause| match (cause, policy.closing.date()) {
                // The review comes after midnight, which must not move the stated dates.
                (Cause::Closed, Some(at)) => Ending { cause, at },
                _ => Ending { cause, at },
            });
        }
        if lifecycle.is_on_hold() || (is_attached && !is_allowed) {
            lifecycle.excused_until = u64::MAX;
        } else if lifecycle.excused_until == u64::MAX {
            lifecycle.excused_until = at;
        }
        let renewals = lifecycle.collected_renewals();
        let amount = renewals.fold(Money::ZERO, |sum, renewal| sum + renewal.amount);
        let is_collecting = amount > Money::ZERO && (is_used_up || lifecycle.stopped.is_some());
        match lifecycle
            .collection
            .as_mut()
            .filter(|period| period.until == u64::MAX)
        {
            Some(period) if !is_collecting => period.until = at,
            None if is_collecting => {
                let from = clocks.passed();
                let until = u64::MAX;
                lifecycle.collection = Some(Collection {
                    from,
                    until,
                    amount,
                });
            }
            _ => {}
        }
    }

    /// Whether `renewal` must be cancelled: at the subscriber's request, or because the account has
    /// left or the data was deleted since its payer started it.
    pub fn must_cancel(&self, renewal: &Renewal) -> bool {
        let started_at = Some(renewal.started_at);
        started_at <= self.lifecycle.left_at
            || started_at < self.lifecycle.withdrawn_at
            || started_at < self.data_deleted_at()
            || self.lifecycle.is_cancellation_requested(renewal)
    }

    /// Until when the cancellation of `renewal` waits for the account to attach again, if it follows
    /// only from a closed carry space and that time has not passed.
    pub fn cancellation_waits_until(&self, renewal: &Renewal, clocks: Clocks) -> Option<u64> {
        let lifecycle = &self.lifecycle;
        let until = lifecycle
            .withdrawn_at?
            .saturating_add(CANCELLATION_DELAY_SECONDS);
        let is_waiting = lifecycle.is_withdrawal_implied
            && clocks.passed() < until
            && self.must_cancel(renewal)
            && self.data_deleted_at().is_none()
            && !lifecycle.is_cancellation_requested(renewal);
        is_waiting.then_some(until)
    }

    /// Whether a payment would keep or restore the service. No other subscription is asked for one.
    pub fn is_payable(&self, policy: &Policy) -> bool {
        let lifecycle = &self.lifecycle;
        let can_resume = match lifecycle.stopped {
            Some(stop) => stop.cause == Cause::Lapsed,
            None => lifecycle.left_at.is_some(),
        };

        policy.closing.date().is_none()
            && self.is_allowed(policy)
            && (self.is_served() || (can_resume && !lifecycle.is_on_hold()))
    }

    /// Whether the provider must not collect `renewal`: it would pay for nothing, or charge a card
    /// whose owner has disputed a payment.
    pub fn must_pause(&self, renewal: &Renewal) -> bool {
        let is_disputed = |at| renewal.started_at <= at;
        self.lifecycle.is_not_allowed() || self.ledger.disputed_at().is_some_and(is_disputed)
    }

    /// The evidence, apart from the provider's records, that the subscriber is trying to prevent
    /// the deletion that `notice` announces.
    pub fn payment_attempt(&self, notice: &Notice, now: u64) -> Option<PaymentAttempt> {
        let paid_at = self.ledger.deposited_at();
        let has_paid = paid_at
            > notice
                .ends_at
                .max(now.saturating_sub(RECENT_PAYMENT_SECONDS));
        let renewals = self.lifecycle.collected_renewals().map(|renewal| {
            if renewal.is_failing {
                PaymentAttempt::Retry
            } else {
                PaymentAttempt::Payment
            }
        });
        let attempts = renewals.chain(has_paid.then_some(PaymentAttempt::Payment));
        attempts
            .max()
            .filter(|_| notice.cause.is_undone_by_payment())
    }

    /// The end of the time that a balance covers which runs out at `depleted_at`. A monthly payment
    /// that is due extends it by a few days, because months differ in length and a payment takes
    /// time to settle.
    pub(super) fn covered_until(&self, depleted_at: u64) -> u64 {
        let extended = depleted_at.saturating_add(RENEWAL_GRACE_SECONDS);
        // While the provider collects a payment, it already reports the date of the next one.
        let last_period_end = self.ledger.deposited_at() + RENEWAL_PERIOD_SECONDS + DAY;
        let is_due = |renewal: &Renewal| {
            renewal.is_failing || renewal.next_at <= extended || renewal.next_at > last_period_end
        };
        if self.lifecycle.collected_renewals().any(is_due) {
            extended
        } else {
            depleted_at
        }
    }

    /// When a free account with the idle deadline `idle_at` counts as idle. The idle period starts
    /// no earlier than the end of the paid plan. `None` if the subscription never does.
    pub(crate) fn idle_from(&self, idle_at: Option<u64>, policy: &Policy) -> Option<u64> {
        policy.free_tier_for(&self.id)?;
        let after_paid_plan = self.unpaid_from().saturating_add(policy.idle_seconds()?);
        Some(idle_at?.max(after_paid_plan))
    }

    /// When a subscription that references no data is deleted. `None` if it does or never is.
    pub fn expires_at(&self, idle_at: Option<u64>, policy: &Policy) -> Option<u64> {
        if self.referrer_id().is_some() || policy.is_free || self.lifecycle.is_on_hold() {
            return None;
        }
        let end = match policy.free_tier_for(&self.id) {
            Some(_) => self.idle_from(idle_at, policy)?,
            None => self.lapses_at(policy).saturating_add(1),
        };
        let first_payment_by = match self.paid_until {
            0 => self.created_at.saturating_add(NEVER_PAID_RETENTION_SECONDS),
            _ => 0,
        };
        let invoice = self.invoice.as_ref().map(|invoice| invoice.issued_at);
        let invoice_ends_at = invoice.map_or(0, |at| at.saturating_add(INVOICE_TTL_SECONDS));
        // A restore takes the dates of unreferenced spaces from the remaining subscriptions.
        let kept_until = self.lifecycle.retention.kept_until();
        let at = end.max(first_payment_by).max(invoice_ends_at);
        Some(at.max(kept_until)).filter(|at| *at < u64::MAX)
    }
}

/// The idle deadline of an account that is active at `now`. It is rounded up to midnight, so that
/// it changes at most daily.
pub fn idle_deadline(idle_seconds: u64, now: u64) -> u64 {
    (now.saturating_add(idle_seconds) / DAY + 1).saturating_mul(DAY)
}

/// Identifies a space that `account` has hosted. The key includes the account because a
/// subscription can go on to name any other account whose view-only invite its holder has.
pub fn former_space_key(account: &Did, space: &ContentId) -> String {
    hex40(&format!("{account} {space}"))
}

/// Identifies an account that waits for approval, without storing its DID.
pub fn applicant_key(account: &str) -> String {
    hex40(&format!("applicant {account}"))
}

/// Puts `keys` at the front of `list`, and keeps the first [`MAX_SPACES`] distinct ones.
fn prepend(list: &mut Vec<String>, mut keys: Vec<String>) {
    keys.append(list);
    let mut seen = BTreeSet::new();
    keys.retain(|key| seen.insert(key.clone()));
    keys.truncate(MAX_SPACES);
    *list = keys;
}
