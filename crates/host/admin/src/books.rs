//! Exports the books of a period as CSV: one row for each ledger and then the totals, or the entries
//! that add up to those rows. One pass over the ledgers writes either form.

use std::ops::Range;
use std::sync::Arc;

use axum::extract::Query;
use axum::response::Response;
use axum::{BoxError, Extension};
use billing::ledger::{Entry, Movement, Turnover};
use control_plane::wording::FormatNumber;
use futures::stream;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use serde::Deserialize;
use store::{LedgerPosition, Store, WalletCategory, WalletRecord};
use units::DAY;
use utoipa::IntoParams;

use super::address_export::as_text;
use super::credit_notes::CreditNotes;
use super::error::AdminError;
use super::usage_export::{StaleQuery, csv_download};
use super::{Admin, PAGE_SIZE};

const ROWS_HEADER: &str = "ledger,opening_microusd,stripe_payments_microusd,wallet_payments_microusd,\
    refunds_microusd,disputes_microusd,reinstatements_microusd,credits_microusd,imported_microusd,\
    storage_microusd,time_offline_microusd,closing_microusd\n";

const ENTRIES_HEADER: &str = "ledger,time_utc,kind,key,amount_microusd,operator,note\n";

/// The name of the last line of a period that has not ended.
const UNFINISHED: &str = "period_unfinished";

/// The rows of the wallet money that is in no ledger, and the transfers that each one counts.
const TRANSFERS: [(&str, &[WalletCategory]); 2] = [
    (
        "uncredited_transfers",
        &[WalletCategory::Unmatched, WalletCategory::Assigned],
    ),
    ("dismissed_transfers", &[WalletCategory::Dismissed]),
];

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PeriodQuery {
    /// The first day in UTC, such as `2027-03-01`.
    pub(super) from: String,
    /// The first day after the period.
    pub(super) to: String,
    /// List the entries that add up to the rows, with one line of storage charges per ledger.
    #[serde(default)]
    entries: bool,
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
            "the end (`to`) must be later than the start (`from`), because the period excludes that \
             day. For a single day, enter the next one as the end",
        ));
    }

    let now = admin.service()?.time().subscription_time().await?;
    let store = Arc::clone(&admin.store);
    stale.check(&store).await?;

    let name = format!(
        "{}{}-{}-to",
        if period.end > now { "unfinished-" } else { "" },
        if query.entries { "entries" } else { "books" },
        period.start.date()
    );
    let header = if query.entries {
        ENTRIES_HEADER
    } else {
        ROWS_HEADER
    };
    let end = period.end;
    let books = Books {
        store,
        period,
        now,
        lists_entries: query.entries,
        stage: Stage::Ledgers(LedgerPosition::default()),
        ledger: None,
        total: Turnover::default(),
        owed: [Money::ZERO; 2],
        transfers: Turnover::default(),
    };
    let lines = stream::try_unfold(books, Books::next_page);
    Ok(csv_download(&name, end, header, lines))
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

type Lines = csv::Writer<Vec<u8>>;

/// An export in progress. It holds one page of entries and one ledger at a time.
struct Books {
    store: Arc<Store>,
    period: Range<u64>,
    now: u64,
    lists_entries: bool,
    stage: Stage,
    /// The ledger that the next page may continue.
    ledger: Option<(SubscriptionId, Vec<Entry>)>,
    total: Turnover,
    /// The sums of the positive opening and closing balances.
    owed: [Money; 2],
    /// The current row of [`TRANSFERS`], so far.
    transfers: Turnover,
}

/// What the next page is read from.
enum Stage {
    Ledgers(LedgerPosition),
    /// Both numbers are indexes into [`TRANSFERS`].
    Transfers {
        row: usize,
        category: usize,
        after: Option<Box<WalletRecord>>,
    },
    Done,
}

impl Books {
    /// Returns the next lines, or `None` after the last.
    async fn next_page(mut self) -> Result<Option<(Vec<u8>, Books)>, BoxError> {
        let mut lines = Lines::from_writer(Vec::new());
        self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Ledgers(after) => self.read_ledgers(after, &mut lines).await?,
            Stage::Transfers {
                row,
                category,
                after,
            } => {
                self.read_transfers(row, category, after.as_deref(), &mut lines)
                    .await?
            }
            Stage::Done => return Ok(None),
        };

        if matches!(self.stage, Stage::Done) && self.period.end > self.now {
            if self.lists_entries {
                let note = "The period has not ended, so further entries will follow.";
                lines.write_record([UNFINISHED, &self.now.time(), "", "", "", "", note])?;
            } else {
                lines.serialize((UNFINISHED, [""; 11]))?;
            }
        }
        Ok(Some((lines.into_inner()?, self)))
    }

    async fn read_ledgers(
        &mut self,
        mut after: LedgerPosition,
        lines: &mut Lines,
    ) -> Result<Stage, BoxError> {
        let page = self.store.all_ledger_entries(&after, PAGE_SIZE).await?;
        let is_last = page.len() < PAGE_SIZE;

        for listed in page {
            if self
                .ledger
                .as_ref()
                .is_some_and(|(id, _)| *id != listed.subscription)
            {
                self.close_ledger(lines).await?;
            }
            let (_, entries) = self.ledger.get_or_insert((listed.subscription, Vec::new()));
            entries.push(listed.entry);
            after = listed.position;
        }
        if !is_last {
            return Ok(Stage::Ledgers(after));
        }

        self.close_ledger(lines).await?;
        if !self.lists_entries {
            let debts = [
                self.total.opening - self.owed[0],
                self.total.closing - self.owed[1],
            ];
            write_row(lines, "total", self.total)?;
            write_balances(lines, "owed_to_customers", self.owed)?;
            write_balances(lines, "owed_by_customers", debts)?;
        }
        Ok(Stage::Transfers {
            row: 0,
            category: 0,
            after: None,
        })
    }

    /// Adds the current ledger to the totals, and writes its row or its entries.
    async fn close_ledger(&mut self, lines: &mut Lines) -> Result<(), BoxError> {
        let Some((id, mut entries)) = self.ledger.take() else {
            return Ok(());
        };
        let Some(turnover) = Turnover::of(&mut entries, &self.period, self.now) else {
            return Ok(());
        };

        self.total = self.total + turnover;
        let balances = [turnover.opening, turnover.closing];
        for (owed, balance) in self.owed.iter_mut().zip(balances) {
            *owed = *owed + balance.max(Money::ZERO);
        }

        let name = id.to_string();
        if !self.lists_entries {
            return Ok(write_row(lines, &name, turnover)?);
        }

        let keys = entries.iter().map(|entry| entry.key.as_str());
        let notes = CreditNotes::load(&self.store, &id, keys.collect()).await?;
        for entry in &entries {
            let amount = entry.event.amount();
            let line = Line {
                at: entry.at,
                movement: Movement::of(entry),
                key: &entry.key,
                amount,
                author: notes.get(&entry.key, amount),
            };
            line.write(lines, &name)?;
        }
        if turnover.storage != Money::ZERO {
            let charges = Line {
                at: self.now.min(self.period.end - 1),
                movement: Movement::Storage,
                key: "",
                amount: turnover.storage,
                author: None,
            };
            charges.write(lines, &name)?;
        }
        Ok(())
    }

    /// Reads a page of the transfers that no ledger has. Each belongs to the period of its block.
    async fn read_transfers(
        &mut self,
        row: usize,
        category: usize,
        after: Option<&WalletRecord>,
        lines: &mut Lines,
    ) -> Result<Stage, BoxError> {
        let store = &self.store;
        let (name, categories) = TRANSFERS[row];
        let page = store
            .wallet_records(categories[category], after, PAGE_SIZE)
            .await?;

        let sum = &mut self.transfers;
        for record in &page {
            let Some((transfer, state)) = record.content.as_transfer() else {
                continue;
            };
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
                if self.lists_entries {
                    let line = Line {
                        at: transfer.block_time,
                        movement: Movement::WalletPayment,
                        key: &transfer.posting().key,
                        amount: transfer.amount,
                        author: None,
                    };
                    line.write(lines, name)?;
                }
            }
        }

        let after = page.last().copied().map(Box::new);
        let category = category + usize::from(after.is_none());
        if category < categories.len() {
            return Ok(Stage::Transfers {
                row,
                category,
                after,
            });
        }

        let mut sum = std::mem::take(sum);
        sum.closing = sum.opening + sum.wallet_payments;
        if !self.lists_entries {
            write_row(lines, name, sum)?;
        }
        Ok(if row + 1 < TRANSFERS.len() {
            Stage::Transfers {
                row: row + 1,
                category: 0,
                after: None,
            }
        } else {
            Stage::Done
        })
    }
}

/// A line in the list of entries.
struct Line<'a> {
    at: u64,
    movement: Movement,
    /// A ledger key. Its prefix keeps a spreadsheet from reading it as a formula or a number.
    key: &'a str,
    amount: Money,
    /// The operator and the note of a credit.
    author: Option<&'a (String, String)>,
}

impl Line<'_> {
    fn write(&self, lines: &mut Lines, ledger: &str) -> csv::Result<()> {
        // The kind is the name of the column that counts the line.
        let kind = match self.movement {
            Movement::ProviderPayment => "stripe_payments",
            Movement::WalletPayment => "wallet_payments",
            Movement::Refund => "refunds",
            Movement::Dispute => "disputes",
            Movement::Reinstatement => "reinstatements",
            Movement::Credit => "credits",
            Movement::Imported => "imported",
            Movement::Storage => "storage",
            Movement::TimeOffline => "time_offline",
        };
        lines.serialize((
            ledger,
            self.at.time(),
            kind,
            self.key,
            self.amount.micros(),
            self.author.map(|(operator, _)| as_text(operator)),
            self.author.map(|(_, note)| as_text(note)),
        ))
    }
}

fn write_row(lines: &mut Lines, name: &str, turnover: Turnover) -> csv::Result<()> {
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
    lines.serialize((name, amounts.map(Money::micros)))
}

/// Writes a row without movements, for a group whose members change during the period.
fn write_balances(
    lines: &mut Lines,
    name: &str,
    [opening, closing]: [Money; 2],
) -> csv::Result<()> {
    lines.serialize((name, opening.micros(), [""; 9], closing.micros()))
}
