//! Single payments that do not settle at their checkout, such as bank debits (08 §18). Times are in
//! Unix seconds.

use super::lifecycle::{Debit, Lifecycle};
use crate::time::DAY;

/// How long a debit counts as under way. It settles or fails within 14 business days.
pub const DEBIT_SECONDS: u64 = 21 * DAY;

/// How long a debit is remembered. The provider lists it for a shorter time, so it is recorded once.
const REMEMBERED_SECONDS: u64 = 30 * DAY;

/// How many pending debits, and how many failed ones, a subscription remembers at a time.
const MAX_DEBITS: usize = 8;

/// What the provider reports about a debit, unless that has settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebitState {
    /// The bank has not answered yet.
    Pending,
    /// The bank has refused it.
    Failed,
}

impl Lifecycle {
    /// Records the state of a debit, unless it is known.
    pub fn record_debit(&mut self, state: DebitState, debit: &Debit) {
        let debits = match state {
            DebitState::Pending => &mut self.started_debits,
            DebitState::Failed => &mut self.failed_payments,
        };
        if debits.iter().any(|known| known.id == debit.id) {
            return;
        }

        debits.retain(|known| debit.at.saturating_sub(known.at) < REMEMBERED_SECONDS);
        if debits.len() < MAX_DEBITS {
            debits.push(debit.clone());
        }
    }

    /// Whether the debit of the checkout `id` is known to have failed.
    pub fn has_debit_failed(&self, id: &str) -> bool {
        self.failed_payments.iter().any(|failed| failed.id == id)
    }

    /// The latest debit that has failed, if that is recent at `now`.
    pub fn failed_payment(&self, now: u64) -> Option<&Debit> {
        let latest = self.failed_payments.last();
        latest.filter(|failed| now.saturating_sub(failed.at) < REMEMBERED_SECONDS)
    }

    /// The debits that are under way at `now`, unless the ledger has them. Reports arrive in any
    /// order, so none removes a debit.
    pub fn open_debits(&self, now: u64) -> impl Iterator<Item = &Debit> {
        self.started_debits.iter().filter(move |debit| {
            now.saturating_sub(debit.at) < DEBIT_SECONDS && !self.has_debit_failed(&debit.id)
        })
    }
}
