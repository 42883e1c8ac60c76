//! A subscription's standing: its state, what goes offline or is deleted, and what it owes. Every
//! page, mail, list and export renders this value, in the sentences of [`wording`](crate::wording).
//! Times are in Unix seconds.

use minca_hosting::billing::Money;
use minca_hosting::retention::{Cause, Ending, Notice};
use minca_hosting::status::StatedNotice;
use minca_hosting::subscription::{State, SubscriptionId};
use minca_record::content_id::ContentId;

use crate::ledger::{self, HORIZON_SECONDS};
use crate::policy::Policy;
use crate::reader::Reader;
use crate::subscription::Subscription;

/// Whether a subscription's data is hosted and, if not, why. The protocol's [`State`] concerns only
/// payment, and stays active during a suspension or after the account has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceState {
    /// It is paid or free, and the host has taken nothing offline.
    Active,
    /// It is in service, but the host has taken some of its spaces offline.
    PartlyOffline,
    /// It is in service on credit.
    Grace,
    /// It is not paid for.
    Lapsed,
    /// The account has left the host.
    Left,
    /// The host no longer admits it, or its time offline is not paid for.
    Stopped,
    /// The operator has suspended it or its account.
    Suspended,
    /// It was never paid for and has never stored anything, as after an abandoned checkout.
    Unused,
    /// Its data was deleted or erased. Only its balance remains.
    Deleted,
}

/// What a subscriber and the operator are told about a subscription.
#[derive(Clone, Debug)]
pub struct Standing {
    /// Its state.
    pub state: ServiceState,
    /// What goes offline and when it is deleted.
    pub notices: Vec<StatedNotice>,
    /// Those of the notices that delete nothing, because another subscriber hosts all their spaces.
    pub kept_by_others: Vec<Notice>,
    /// The spaces that the account still asks for, but whose data the host has deleted.
    pub deleted_spaces: Vec<ContentId>,
    /// The overdraft, or zero.
    pub debt: Money,
    /// The payment that brings offline data back on any day until its deletion, if one is needed.
    pub amount_due: Option<Money>,
    /// The total of the single payments that are under way.
    pub pending: Money,
    /// When the paid time ends, or 0. A balance has no such date while it pays for nothing.
    pub paid_until: u64,
    /// What the balance is charged for one day.
    pub daily_rate: Money,
    /// See [`Subscription::is_payable`].
    pub is_payable: bool,
    /// Whether a dispute has withdrawn money since the last payment.
    pub is_disputed: bool,
    /// Whether the host takes payments and states prices.
    pub is_selling: bool,
    /// Whether the host's last second of service has come.
    pub(crate) has_host_ended: bool,
    /// When the service is expected to end for lack of money, if a rise is announced.
    pub(crate) expected_end: Option<u64>,
    /// For whom the sentences are worded.
    pub(crate) reader: Reader,
    /// Whether a reader who may not learn `pending` is told that a payment is under way.
    pub(crate) is_payment_awaited: bool,
    pub(crate) id: SubscriptionId,
    pub(crate) now: u64,
    pub(crate) payment_state: State,
    pub(crate) ending: Option<Ending>,
    /// See [`Subscription::data_deleted_at`].
    pub(crate) deleted_at: Option<u64>,
    /// Whether it has a carry space, or a space's own pass.
    pub(crate) is_attached: bool,
    pub(crate) cancellation: Cancellation,
    pub(crate) has_prices: bool,
    pub(crate) retention_days: u64,
}

/// What has become of the monthly payments of an account that has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cancellation {
    /// The provider can still collect one that the host must cancel.
    Pending,
    /// The payer has started another one since.
    Restarted,
    Complete,
}

impl ServiceState {
    /// Every state.
    pub const ALL: [ServiceState; 9] = [
        ServiceState::Active,
        ServiceState::PartlyOffline,
        ServiceState::Grace,
        ServiceState::Lapsed,
        ServiceState::Left,
        ServiceState::Stopped,
        ServiceState::Suspended,
        ServiceState::Unused,
        ServiceState::Deleted,
    ];

    fn of(
        subscription: &Subscription,
        kept_by_others: &[Notice],
        policy: &Policy,
        now: u64,
    ) -> ServiceState {
        let lifecycle = &subscription.lifecycle;
        // An idle account is served until its deletion, and a deleted pass is the user's choice.
        let is_offline = |notice: Notice| {
            notice.ends_at <= now
                && !matches!(notice.cause, Cause::Idle | Cause::PassDeleted)
                && !kept_by_others.contains(&notice)
        };
        match (lifecycle.ending(), subscription.state(policy, now)) {
            _ if lifecycle.is_on_hold() => ServiceState::Suspended,
            _ if subscription.data_deleted_at().is_some() => ServiceState::Deleted,
            _ if subscription.is_unused() => ServiceState::Unused,
            (Some(ending), _) if ending.cause == Cause::Left => ServiceState::Left,
            (_, State::Lapsed | State::None) => ServiceState::Lapsed,
            (Some(_), _) => ServiceState::Stopped,
            (None, State::Grace) => ServiceState::Grace,
            _ if lifecycle.retention.notices().any(is_offline) => ServiceState::PartlyOffline,
            _ => ServiceState::Active,
        }
    }

    /// The state's name in pages, lists and exports.
    pub fn as_str(self) -> &'static str {
        match self {
            ServiceState::Active => "active",
            ServiceState::PartlyOffline => "partly-offline",
            ServiceState::Grace => "grace",
            ServiceState::Lapsed => "lapsed",
            ServiceState::Left => "left",
            ServiceState::Stopped => "stopped",
            ServiceState::Suspended => "suspended",
            ServiceState::Unused => "unused",
            ServiceState::Deleted => "deleted",
        }
    }

    /// The inverse of [`ServiceState::as_str`].
    pub fn parse(name: &str) -> Option<ServiceState> {
        ServiceState::ALL
            .into_iter()
            .find(|state| state.as_str() == name)
    }
}

impl Standing {
    /// The standing of `subscription` at `now`. The caller adds the `notices`, the `deleted_spaces`,
    /// the `amount_due` and what is `pending`, which depend on the stored spaces and the ledger.
    pub fn new(
        subscription: &Subscription,
        kept_by_others: Vec<Notice>,
        policy: &Policy,
        now: u64,
    ) -> Standing {
        let ledger = &subscription.ledger;
        let renewals = &subscription.lifecycle.renewals;
        let cancellation = if renewals.iter().any(|each| subscription.must_cancel(each)) {
            Cancellation::Pending
        } else if renewals.is_empty() {
            Cancellation::Complete
        } else {
            Cancellation::Restarted
        };

        let state = ServiceState::of(subscription, &kept_by_others, policy, now);
        // After a refund, the balance's date can precede the subscription.
        let projection = subscription.project(policy, now);
        let estimate = Some(projection.paid_until).filter(|at| *at >= subscription.created_at);
        let is_selling = policy.schedule().is_selling();
        let paid_until = match state {
            ServiceState::Deleted => 0,
            ServiceState::Left | ServiceState::Stopped | ServiceState::Suspended => {
                subscription.paid_until
            }
            ServiceState::Unused if !is_selling => 0,
            _ => estimate.unwrap_or(subscription.paid_until),
        };
        let daily_rate = match ledger.balance().state(now) {
            _ if !is_selling => Money::ZERO,
            ledger::State::Lapsed => Money::ZERO,
            _ => ledger.balance().daily_rate(),
        };

        let expected_end = projection.lapses_at.filter(|at| {
            policy.schedule().announced_rise().is_some()
                && subscription.is_served()
                && (now..now.saturating_add(HORIZON_SECONDS)).contains(at)
                && projection.renewed_until(*at).is_none()
        });

        Standing {
            state,
            paid_until,
            daily_rate,
            is_selling,
            has_host_ended: policy.schedule().has_ended(now.saturating_add(1)),
            expected_end,
            notices: Vec::new(),
            kept_by_others,
            deleted_spaces: Vec::new(),
            debt: (Money::ZERO - ledger.balance().amount(now)).max(Money::ZERO),
            amount_due: None,
            pending: Money::ZERO,
            is_payable: subscription.is_payable(policy),
            is_disputed: ledger.disputed_at() >= Some(ledger.deposited_at()),
            reader: Reader::Subscriber,
            is_payment_awaited: false,
            id: subscription.id,
            now,
            payment_state: subscription.state(policy, now),
            ending: subscription.lifecycle.ending(),
            deleted_at: subscription.data_deleted_at(),
            is_attached: subscription.referrer_id().is_some(),
            cancellation,
            has_prices: policy.pricing.is_some(),
            retention_days: policy.retention_days,
        }
    }

    /// Whether the subscription has its spaces hosted, or at least some of them.
    pub fn is_in_service(&self) -> bool {
        use ServiceState::{Active, Grace, PartlyOffline};
        self.is_attached && matches!(self.state, Active | PartlyOffline | Grace)
    }

    /// When the first data goes or went offline. An idle account stays online until its deletion.
    pub fn offline_at(&self) -> Option<u64> {
        let times = self.deletions().map(|notice| match notice.cause {
            Cause::Idle => notice.delete_at,
            _ => notice.ends_at,
        });
        times.min()
    }

    /// The earliest deletion date.
    pub fn delete_at(&self) -> Option<u64> {
        self.deletions().map(|notice| notice.delete_at).min()
    }

    /// The payment that brings offline data back or, while the service continues, the debt. Zero if
    /// no payment would restore anything, or if the account has left with paid time.
    pub fn owed(&self) -> Money {
        match (self.amount_due, self.state) {
            _ if !self.is_selling => Money::ZERO,
            (_, ServiceState::Left) if self.payment_state == State::Active => Money::ZERO,
            (Some(amount), _) => amount,
            (
                None,
                ServiceState::Unused
                | ServiceState::Deleted
                | ServiceState::Stopped
                | ServiceState::Lapsed
                | ServiceState::Left,
            ) => Money::ZERO,
            (None, _) => self.debt,
        }
    }

    /// The notices that lead to a deletion.
    fn deletions(&self) -> impl Iterator<Item = Notice> {
        let notices = self.notices.iter().map(|stated| stated.notice);
        notices.filter(|notice| !self.kept_by_others.contains(notice))
    }
}

impl Reader {
    /// Removes from `standing` what the reader may not learn.
    pub fn restrict_standing(self, mut standing: Standing) -> Standing {
        let Standing {
            reader,
            notices,
            deleted_spaces,
            debt,
            daily_rate,
            pending,
            is_payment_awaited,
            is_disputed,
            cancellation,
            amount_due,
            state: _,
            kept_by_others: _,
            paid_until: _,
            is_payable: _,
            is_selling: _,
            has_host_ended: _,
            expected_end: _,
            id: _,
            now: _,
            payment_state: _,
            ending: _,
            deleted_at: _,
            is_attached: _,
            has_prices: _,
            retention_days: _,
        } = &mut standing;
        *reader = self;

        if self != Reader::Subscriber {
            // Whoever is asked to bring data back must know if that is under way, or pays twice.
            *is_payment_awaited = *pending > Money::ZERO && amount_due.is_some();
            *pending = Money::ZERO;
            *is_disputed = false;
            *cancellation = Cancellation::Complete;
        }

        if !self.sees_balance() {
            notices.retain(|stated| self.hears_of(stated.notice.cause));
            notices.iter_mut().for_each(|stated| stated.spaces.clear());
            deleted_spaces.clear();
            *debt = Money::ZERO;
            *daily_rate = Money::ZERO;
        }
        standing
    }
}
