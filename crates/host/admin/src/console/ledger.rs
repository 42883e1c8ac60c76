//! The page that shows a ledger alone, which is all that remains of a deleted subscription.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::web::{FormatMoney, FormatNumber, page};
use serde::Deserialize;

use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate};
use crate::StatementView;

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
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Path(id): Path<String>,
    Query(query): Query<PageQuery>,
) -> Result<Response, AdminError> {
    let id = admin.resolve(&id).await?;
    let mut statement = admin.statement(&id, query.before, PAGE_ROWS + 1).await?;
    let ledger = LedgerPage {
        layout,
        query,
        id: id.to_string(),
        next: paginate(&mut statement.entries).map(|last| last.number),
        statement,
    };
    Ok(page(StatusCode::OK, &ledger))
}
