//! Metrics for money and mail.

use billing::ledger::Entry;
use instrumentation::gauge_value;
use prometheus::{IntCounterVec, IntGauge, IntGaugeVec};

use crate::providers::smtp::SmtpError;

const MAIL_KINDS: &[&str] = &["confirmation", "links", "balance", "notice", "limit"];
const MAIL_OUTCOMES: &[&str] = &["sent", "rejected", "failed"];
const MONETARY_KINDS: &[&str] = &["payment", "credit", "debit", "reversal", "reinstatement"];
const CHECKOUT_OUTCOMES: &[&str] = &["created", "rejected", "unavailable"];
const WEBHOOK_OUTCOMES: &[&str] = &[
    "applied",
    "duplicate",
    "ignored",
    "unverified",
    "invalid",
    "failed",
];

/// The values of the label `cause`: those of `WalletError::to_failure`, and one for skipped blocks.
const FAULT_CAUSES: &[&str] = &[
    "rate_limit",
    "node_unavailable",
    "node_error",
    "wrong_settings",
    "storage",
    SKIPPED_BLOCKS,
];
pub(crate) const SKIPPED_BLOCKS: &str = "skipped_blocks";

instrumentation::metrics! {
    /// The billing metrics of one process. Clones share their values.
    #[derive(Clone, Debug)]
    pub struct BillingMetrics in registry {
        /// Attempts to send a mail. Rejected means that the mailbox does not exist. A failed
        /// reminder is retried.
        mails: IntCounterVec = "minca_host_mails_total" {
            kind: MAIL_KINDS, outcome: MAIL_OUTCOMES,
        },
        /// Requests to the payment provider for a checkout page.
        checkouts: IntCounterVec = "minca_host_checkouts_total" { outcome: CHECKOUT_OUTCOMES },
        /// Payment webhooks. Unverified ones have a bad or stale signature, invalid ones an
        /// unusable amount, currency or id, and failed ones await the provider's retry.
        webhooks: IntCounterVec = "minca_host_webhooks_total" { outcome: WEBHOOK_OUTCOMES },
        /// The amounts of ledger entries, in US cents. A debit is a negative credit by the
        /// operator.
        cents: IntCounterVec = "minca_host_ledger_cents_total" { kind: MONETARY_KINDS },
        /// Comparisons of the ledgers with the payment provider's records.
        reconciliations: IntCounterVec = "minca_host_reconciliations_total" {
            outcome: ["ok", "failed"],
        },
        /// Records of the payment provider that the ledgers lacked. A missed one had no webhook and
        /// was added. An invalid one cannot be applied, and counts every time.
        differences: IntCounterVec = "minca_host_reconciliation_differences_total" {
            kind: ["missed", "invalid"],
        },
        /// Wallet transfers of at least $1 that match no invoice and wait for an operator. Only the
        /// leader reports them.
        unmatched_transfers: IntGauge = "minca_host_wallet_unmatched_transfers",
        /// The age of the block up to which the host has read the chain. Only the leader reports
        /// it.
        chain_lag: IntGauge = "minca_host_wallet_lag_seconds",
        /// 1 while a read of the chain fails for this cause, or has skipped blocks. Only the leader
        /// reports it.
        scan_faults: IntGaugeVec = "minca_host_wallet_scan_fault" { cause: FAULT_CAUSES },
    }
}

impl BillingMetrics {
    /// Counts a reconciliation. `found` has the numbers of missed and of invalid records, or is
    /// `None` if the reconciliation failed.
    pub(crate) fn record_reconciliation(&self, found: Option<(u64, u64)>) {
        let outcome = if found.is_some() { "ok" } else { "failed" };
        self.reconciliations.with_label_values(&[outcome]).inc();
        if let Some((missed, invalid)) = found {
            for (kind, count) in [("missed", missed), ("invalid", invalid)] {
                self.differences.with_label_values(&[kind]).inc_by(count);
            }
        }
    }

    pub(crate) fn set_wallet_state(
        &self,
        unmatched_transfers: u64,
        lag_seconds: u64,
        faults: &[&str],
    ) {
        self.unmatched_transfers
            .set(gauge_value(unmatched_transfers));
        self.chain_lag.set(gauge_value(lag_seconds));
        for cause in FAULT_CAUSES {
            let gauge = self.scan_faults.with_label_values(&[cause]);
            gauge.set(faults.contains(cause).into());
        }
    }

    pub(crate) fn record_mail(&self, kind: &str, result: &Result<(), SmtpError>) {
        let outcome = match result {
            Ok(()) => "sent",
            Err(SmtpError::RecipientRejected) => "rejected",
            Err(_) => "failed",
        };
        self.mails.with_label_values(&[kind, outcome]).inc();
    }

    pub(crate) fn record_checkout(&self, outcome: &str) {
        self.checkouts.with_label_values(&[outcome]).inc();
    }

    pub(crate) fn record_webhook(&self, outcome: &str) {
        self.webhooks.with_label_values(&[outcome]).inc();
    }

    pub(crate) fn record_entry(&self, entry: &Entry) {
        let cents = entry.event.amount().cents();
        let kind = match entry.event.kind() {
            "credit" if cents < 0 => "debit",
            kind => kind,
        };
        if MONETARY_KINDS.contains(&kind) {
            let total = self.cents.with_label_values(&[kind]);
            total.inc_by(cents.unsigned_abs());
        }
    }
}
