//! What became of a balance in an accounting period.

use std::ops::{Add, Range};

use minca_hosting::billing::Money;

use super::entries::{Entry, Event, LedgerState, sort};

/// The movements of one ledger in a period, or of several. Money that leaves a balance is negative,
/// so all other fields add up to `closing`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Turnover {
    /// The balance at the start.
    pub opening: Money,
    /// Payments through the payment provider.
    pub provider_payments: Money,
    /// Payments from wallets.
    pub wallet_payments: Money,
    /// Refunds.
    pub refunds: Money,
    /// Funds withdrawn in disputes.
    pub disputes: Money,
    /// Failed refunds and won disputes.
    pub reinstatements: Money,
    /// The staff's credits and deductions.
    pub credits: Money,
    /// Balances from another host.
    pub imported: Money,
    /// The charges for storage.
    pub storage: Money,
    /// The charges for time offline.
    pub time_offline: Money,
    /// The balance at the end.
    pub closing: Money,
}

/// The field of a [`Turnover`] that an entry counts in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Movement {
    /// See [`Turnover::provider_payments`].
    ProviderPayment,
    /// See [`Turnover::wallet_payments`].
    WalletPayment,
    /// See [`Turnover::refunds`].
    Refund,
    /// See [`Turnover::disputes`].
    Dispute,
    /// See [`Turnover::reinstatements`].
    Reinstatement,
    /// See [`Turnover::credits`].
    Credit,
    /// See [`Turnover::imported`].
    Imported,
    /// See [`Turnover::storage`].
    Storage,
    /// See [`Turnover::time_offline`].
    TimeOffline,
}

impl Movement {
    /// Classifies an entry.
    pub fn of(entry: &Entry) -> Movement {
        match entry.event {
            Event::Payment(_) if entry.key.starts_with("wallet:") => Movement::WalletPayment,
            Event::Payment(_) => Movement::ProviderPayment,
            Event::Reversal(_) if entry.is_dispute() => Movement::Dispute,
            Event::Reversal(_) => Movement::Refund,
            Event::Reinstatement(_) => Movement::Reinstatement,
            Event::Credit(_) => Movement::Credit,
            Event::Opening(_) => Movement::Imported,
            Event::OfflineTime(_) => Movement::TimeOffline,
            Event::Usage(_) | Event::Outage { .. } => Movement::Storage,
        }
    }
}

impl Turnover {
    /// Sums up the `entries` of a whole ledger, given in any order, that were posted in `period`.
    /// Storage is charged no further than `now`. `None` if the ledger begins after the period.
    ///
    /// Leaves in `entries` those of the period that have an amount, oldest first. With `storage`,
    /// they are all that the turnover consists of.
    pub fn of(entries: &mut Vec<Entry>, period: &Range<u64>, now: u64) -> Option<Turnover> {
        entries.retain(|entry| entry.at < period.end);
        if entries.is_empty() {
            return None;
        }
        sort(entries);
        let (earlier, within) =
            entries.split_at(entries.partition_point(|entry| entry.at < period.start));

        let mut state = LedgerState::default();
        for entry in earlier {
            state.apply(entry);
        }
        // An entry settles the storage since the previous one, which may span an end of the period.
        let balance_and_unsettled = |state: &LedgerState, at: u64| {
            let balance = state.balance();
            let amount = balance.amount(at.min(now));
            (amount, balance.amount(balance.changed_at()) - amount)
        };

        let mut turnover = Turnover::default();
        (turnover.opening, turnover.storage) = balance_and_unsettled(&state, period.start);
        for entry in within {
            turnover.storage = turnover.storage - state.apply(entry);
            let column = turnover.column_for(Movement::of(entry));
            *column = *column + entry.event.amount();
        }

        let (closing, unsettled) = balance_and_unsettled(&state, period.end);
        turnover.closing = closing;
        turnover.storage = turnover.storage - unsettled;

        entries.retain(|entry| entry.at >= period.start && entry.event.amount() != Money::ZERO);
        Some(turnover)
    }

    fn column_for(&mut self, movement: Movement) -> &mut Money {
        match movement {
            Movement::ProviderPayment => &mut self.provider_payments,
            Movement::WalletPayment => &mut self.wallet_payments,
            Movement::Refund => &mut self.refunds,
            Movement::Dispute => &mut self.disputes,
            Movement::Reinstatement => &mut self.reinstatements,
            Movement::Credit => &mut self.credits,
            Movement::Imported => &mut self.imported,
            Movement::Storage => &mut self.storage,
            Movement::TimeOffline => &mut self.time_offline,
        }
    }
}

impl Add for Turnover {
    type Output = Turnover;

    fn add(self, other: Turnover) -> Turnover {
        Turnover {
            opening: self.opening + other.opening,
            provider_payments: self.provider_payments + other.provider_payments,
            wallet_payments: self.wallet_payments + other.wallet_payments,
            refunds: self.refunds + other.refunds,
            disputes: self.disputes + other.disputes,
            reinstatements: self.reinstatements + other.reinstatements,
            credits: self.credits + other.credits,
            imported: self.imported + other.imported,
            storage: self.storage + other.storage,
            time_offline: self.time_offline + other.time_offline,
            closing: self.closing + other.closing,
        }
    }
}
