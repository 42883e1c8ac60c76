//! Exports the books of a period as CSV: one row for each ledger, and then the totals.

use std::ops::Range;
use std::sync::Arc;

use axum::extract::Query;
use axum::response::Response;
use axum::{BoxError, Extension};
use control_plane::wording::FormatNumber;
use futures::stream;
use minca_hosting::billing::{Entry, Money, Turnover};
use minca_hosting::subscription::SubscriptionId;
use serde::Deserialize;
use store::{LedgerPosition, Store, StoreError, WalletCategory};
use units::DAY;
use utoipa::IntoParams;

use super::error::AdminError;
use super::usage_export::{StaleQuery, csv_download};
use super::{Admin, PAGE_SIZE};

/// No field needs escaping, because each is an id, a label or a number.
const HEADER: &str = "ledger,opening_microusd,stripe_payments_microusd,wallet_payments_microusd,\
    refunds_microusd,disputes_microusd,reinstatements_microusd,credits_microusd,imported_microusd,\
    storage_microusd,time_offline_microusd,closing_microusd\n";

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PeriodQuery {
    /// The first day in UTC, such as `2027-03-01`.
    from: String,
    /// The first day after the period.
    to: String,
}

/// Streams one CSV row per ledger with its movements in a period, and then the totals. Amounts are
/// in millionths of a dollar.
#[utoipa::path(
    get,
    path = "/admin/books.csv",
    params(PeriodQuery, StaleQuery),
    responses((status = OK, body = String, content_type = "text/csv"), AdminError)
)]
pub(super) async fn export_books(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<PeriodQuery>,
    Query(stale): Query<StaleQuery>,
) -> Result<Response, AdminError> {
    let period = parse_start("from", &query.from)?..parse_start("to", &query.to)?;
    if period.is_empty() {
        return Err(AdminError::invalid(
            "`to` must be later than `from`, because the period excludes that day",
        ));
    }

    let now = admin.service()?.time().subscription_time().await?;
    let store = Arc::clone(&admin.store);
    stale.check(&store).await?;

    let name = format!("books-{}-to", period.start.date());
    let end = period.end;
    let books = Books {
        store,
        period,
        now,
        after: LedgerPosition::default(),
        ledger: None,
        total: Turnover::default(),
        owed: [Money::ZERO; 2],
    };
    let rows = stream::try_unfold(Some(books), |books| async move {
        match books {
            Some(books) => books.next_page().await.map(Some).map_err(BoxError::from),
            None => Ok(None),
        }
    });
    Ok(csv_download(&name, end, HEADER, rows))
}

/// Parses a time, or a date, which stands for its first second.
fn parse_start(name: &str, text: &str) -> Result<u64, AdminError> {
    let at = units::parse_timestamp(text.trim())
        .map_err(|error| AdminError::invalid(format!("`{name}`: {error}")))?;
    Ok(if text.contains(':') {
        at
    } else {
        at - at % DAY
    })
}

/// An export in progress. It holds one page of entries and one ledger at a time.
struct Books {
    store: Arc<Store>,
    period: Range<u64>,
    now: u64,
    after: LedgerPosition,
    /// The ledger that the next page may continue.
    ledger: Option<(SubscriptionId, Vec<Entry>)>,
    total: Turnover,
    /// The sums of the positive opening and closing balances.
    owed: [Money; 2],
}

impl Books {
    /// Returns the next rows, and the export unless they are its last.
    async fn next_page(mut self) -> Result<(Vec<u8>, Option<Books>), StoreError> {
        let page = self
            .store
            .all_ledger_entries(&self.after, PAGE_SIZE)
            .await?;
        let is_last = page.len() < PAGE_SIZE;

        let mut rows = String::new();
        for listed in page {
            if self
                .ledger
                .as_ref()
                .is_some_and(|(id, _)| *id != listed.subscription)
            {
                rows.extend(self.close_ledger());
            }
            let (_, entries) = self.ledger.get_or_insert((listed.subscription, Vec::new()));
            entries.push(listed.entry);
            self.after = listed.position;
        }
        if !is_last {
            return Ok((rows.into_bytes(), Some(self)));
        }

        rows.extend(self.close_ledger());
        let debts = [
            self.total.opening - self.owed[0],
            self.total.closing - self.owed[1],
        ];
        let uncredited = [WalletCategory::Unmatched, WalletCategory::Assigned];
        let uncredited = self.transfers(&uncredited).await?;
        let dismissed = self.transfers(&[WalletCategory::Dismissed]).await?;
        rows.extend([
            row("total", self.total),
            balances_row("owed_to_customers", self.owed),
            balances_row("owed_by_customers", debts),
            row("uncredited_transfers", uncredited),
            row("dismissed_transfers", dismissed),
        ]);
        Ok((rows.into_bytes(), None))
    }

    /// Adds the current ledger to the totals, and returns its row.
    fn close_ledger(&mut self) -> Option<String> {
        let (id, entries) = self.ledger.take()?;
        let turnover = Turnover::of(entries, &self.period, self.now)?;

        self.total = self.total + turnover;
        for (owed, balance) in self
            .owed
            .iter_mut()
            .zip([turnover.opening, turnover.closing])
        {
            *owed = *owed + balance.max(Money::ZERO);
        }
        Some(row(&id.to_string(), turnover))
    }

    /// Sums up the transfers in `categories` that no ledger has, by the time of their blocks.
    async fn transfers(&self, categories: &[WalletCategory]) -> Result<Turnover, StoreError> {
        let store = &self.store;
        let mut sum = Turnover::default();

        for &category in categories {
            let mut after = None;
            loop {
                let page = store
                    .wallet_records(category, after.as_ref(), PAGE_SIZE)
                    .await?;
                let Some(last) = page.last() else { break };
                after = Some(*last);

                for (transfer, state) in page
                    .iter()
                    .filter_map(|record| record.content.as_transfer())
                {
                    // A credit reaches the ledger before the transfer's record says so.
                    if let Some(payee) = state.payee()
                        && store
                            .has_postings(&payee.subscription, &[transfer.posting()])
                            .await?
                    {
                        continue;
                    }
                    if transfer.block_time < self.period.start {
                        sum.opening = sum.opening + transfer.amount;
                    } else if transfer.block_time < self.period.end {
                        sum.wallet_payments = sum.wallet_payments + transfer.amount;
                    }
                }
            }
        }

        sum.closing = sum.opening + sum.wallet_payments;
        Ok(sum)
    }
}

fn row(name: &str, turnover: Turnover) -> String {
    let amounts = [
        turnover.opening,
        turnover.provider_payments,
        turnover.wallet_payments,
        turnover.refunds,
        turnover.disputes,
        turnover.reinstatements,
        turnover.credits,
        turnover.imported,
        turnover.storage,
        turnover.time_offline,
        turnover.closing,
    ];
    let amounts = amounts.map(|amount| amount.micros().to_string());
    format!("{name},{}\n", amounts.join(","))
}

/// A row without movements, for a group whose members change during the period.
fn balances_row(name: &str, [opening, closing]: [Money; 2]) -> String {
    format!(
        "{name},{},,,,,,,,,,{}\n",
        opening.micros(),
        closing.micros()
    )
}
