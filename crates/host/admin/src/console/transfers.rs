//! The page on which an operator assigns or dismisses the wallet transfers that match no invoice.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use control_plane::billing::wallet::ScanStatus;
use control_plane::pages::page;
use control_plane::wording::{FormatMoney, FormatNumber};
use minca_hosting::billing::Money;
use serde::Deserialize;
use store::WalletCategory;

use super::form::{self, Context, Step};
use super::report::Question;
use super::subject::{State, Subject};
use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate};
use crate::transfers::{self, AssignRequest, TransferQuery, TransferView, parse_transfer_id};

/// The question before an assignment lists this many invoices, which must fit in its URL.
const LISTED_INVOICES: usize = 10;

#[derive(Template)]
#[template(path = "console/transfers.html")]
struct TransfersPage {
    layout: Layout,
    state: &'static str,
    /// In seconds since 1970. `None` if the host reads no chain.
    read_until: Option<u64>,
    /// The cursor of the next page.
    next: Option<String>,
    rows: Vec<TransferView>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    /// Asks the operator to confirm `Assign`.
    Review,
    Assign,
    Dismiss,
}

#[derive(Deserialize)]
pub(super) struct ActionForm {
    action: Action,
    transfer: String,
    #[serde(default)]
    subscription: String,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Query(query): Query<TransferQuery>,
) -> Result<Response, AdminError> {
    let service = admin.service()?;
    let status = match service.chain() {
        Some(chain) => ScanStatus::load(&admin.store, chain.receiver()).await?,
        None => None,
    };
    let mut rows = admin.transfers(&query, PAGE_ROWS + 1).await?;
    let shown = TransfersPage {
        layout,
        state: query.category()?.name(),
        read_until: status.and_then(|status| status.read_until),
        next: paginate(&mut rows).map(|last| last.id.clone()),
        rows,
    };
    Ok(page(StatusCode::OK, &shown))
}

impl form::Action for ActionForm {
    async fn subject(&self, _: &Context) -> Result<Subject, AdminError> {
        let id = parse_transfer_id(&self.transfer)?;
        Ok(Subject::Transfer(id.to_string()))
    }

    async fn apply(self, context: &Context) -> Result<Step, AdminError> {
        let admin = Extension(Arc::clone(&context.admin));
        match self.action {
            Action::Review => return review(&admin, &self).await.map(Step::Ask),
            Action::Assign => {
                let request = AssignRequest {
                    subscription: self.subscription,
                };
                drop(transfers::assign_transfer(admin, Path(self.transfer), Json(request)).await?);
            }
            Action::Dismiss => drop(transfers::dismiss_transfer(admin, Path(self.transfer)).await?),
        }
        Ok(Step::Applied)
    }
}

/// Shows the subscription's earlier invoices, which are the evidence that the transfer is its
/// payment.
async fn review(admin: &Admin, form: &ActionForm) -> Result<Question, AdminError> {
    let transfer = admin.transfer(parse_transfer_id(&form.transfer)?).await?;
    let id = admin.resolve_payee(&transfer, &form.subscription).await?;

    let mut effects = vec![format!(
        "Credits the {} that arrived at {} UTC to {id}.",
        transfer.amount.dollars(6),
        transfer.at.time()
    )];
    let mut warnings = vec!["An assignment cannot be undone.".to_owned()];

    let records = admin
        .store
        .invoices_of(&id, Money::ZERO, 0, PAGE_ROWS)
        .await?;
    let invoices = records
        .iter()
        .filter_map(|record| record.content.as_invoice());
    let mut earlier: Vec<_> = invoices
        .filter(|invoice| invoice.created_at <= transfer.at)
        .collect();
    earlier.sort_by_key(|invoice| transfer.at - invoice.created_at);
    earlier.truncate(LISTED_INVOICES);
    for invoice in &earlier {
        let time = invoice.created_at.time();
        effects.push(format!(
            "The subscription got an invoice for ${} at {time} UTC.",
            invoice.amount
        ));
    }
    if earlier.is_empty() {
        warnings.push(
            "The subscription has no invoice from before this transfer. Anyone can read a transaction \
             hash on the chain, so ask for proof that the sender's wallet is theirs."
                .to_owned(),
        );
    }

    let fields = [
        ("action", "assign"),
        ("transfer", &transfer.id),
        ("subscription", &id.to_string()),
    ];
    Ok(Question {
        effects,
        warnings,
        ..Question::new("Assign this transfer?", "Assign", &fields)
    })
}
