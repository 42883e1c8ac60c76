//! What became of a balance in an accounting period.

use std::ops::{Add, Range};

use super::ledger::sort;
use super::{Entry, Event, LedgerState, Money};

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

impl Turnover {
    /// Sums up the `entries` of a whole ledger, given in any order, that were posted in `period`.
    /// Storage is charged no further than `now`. `None` if the ledger begins after the period.
    pub fn of(mut entries: Vec<Entry>, period: &Range<u64>, now: u64) -> Option<Turnover> {
        entries.retain(|entry| entry.at < period.end);
        if entries.is_empty() {
            return None;
        }
        sort(&mut entries);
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
            let column = turnover.column_for(entry);
            *column = *column + entry.event.amount();
        }

        let (closing, unsettled) = balance_and_unsettled(&state, period.end);
        turnover.closing = closing;
        turnover.storage = turnover.storage - unsettled;
        Some(turnover)
    }

    fn column_for(&mut self, entry: &Entry) -> &mut Money {
        match entry.event {
            Event::Payment(_) if entry.key.starts_with("wallet:") => &mut self.wallet_payments,
            Event::Payment(_) => &mut self.provider_payments,
            Event::Reversal(_) if entry.is_dispute() => &mut self.disputes,
            Event::Reversal(_) => &mut self.refunds,
            Event::Reinstatement(_) => &mut self.reinstatements,
            Event::Credit(_) => &mut self.credits,
            Event::Opening(_) => &mut self.imported,
            Event::OfflineTime(_) => &mut self.time_offline,
            Event::Usage(_) | Event::Outage { .. } => &mut self.storage,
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
