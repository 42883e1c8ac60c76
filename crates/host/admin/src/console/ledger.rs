//! The page that shows a ledger alone, which is all that remains of a deleted subscription.

use std::collections::HashMap;
use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::pages::page;
use control_plane::wording::{FormatMoney, FormatNumber};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use serde::Deserialize;

use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate, subscriptions};
use crate::StatementView;
use crate::credit_notes::CreditNotes;

/// The operator and the note of each credit, by its entry's number.
pub(super) type Authors = HashMap<usize, (String, String)>;

#[derive(Deserialize)]
pub(super) struct PageQuery {
    /// The last entry number of the previous page.
    before: Option<usize>,
}

#[derive(Template)]
#[template(path = "console/ledger.html")]
struct LedgerPage {
    layout: Layout,
    query: PageQuery,
    id: String,
    /// The cursor of the next page.
    next: Option<usize>,
    statement: StatementView,
    authors: Authors,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Path(id): Path<String>,
    Query(query): Query<PageQuery>,
) -> Result<Response, AdminError> {
    let id = admin.resolve(&id).await?;
    let mut statement = match admin.statement(&id, query.before, PAGE_ROWS + 1).await {
        Ok(statement) => statement,
        Err(error) => return subscriptions::explain_missing(&admin, &id, error).await,
    };
    let ledger = LedgerPage {
        layout,
        query,
        id: id.to_string(),
        next: paginate(&mut statement.entries).map(|last| last.number),
        authors: authors(&admin, &id, &statement).await?,
        statement,
    };
    Ok(page(StatusCode::OK, &ledger))
}

/// Looks up the credits of `statement` in the audit log, which alone has their operators and notes.
pub(super) async fn authors(
    admin: &Admin,
    id: &SubscriptionId,
    statement: &StatementView,
) -> Result<Authors, AdminError> {
    let entries = statement.entries.iter();
    let keys = entries.clone().map(|entry| entry.key.as_str()).collect();
    let notes = CreditNotes::load(&admin.store, id, keys).await?;

    let authors = entries.filter_map(|entry| {
        let author = notes.get(&entry.key, Money::from_micros(entry.amount))?;
        Some((entry.number, author.clone()))
    });
    Ok(authors.collect())
}
