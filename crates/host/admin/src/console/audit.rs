//! The audit log page.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::web::{FormatNumber, page};

use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate};
use crate::audit::{AuditQuery, AuditView};

#[derive(Template)]
#[template(path = "console/audit.html")]
struct AuditPage {
    layout: Layout,
    /// The cursor of the next page.
    next: Option<u64>,
    entries: Vec<AuditView>,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Query(query): Query<AuditQuery>,
) -> Result<Response, AdminError> {
    let mut entries = admin
        .store
        .audit_entries(query.before, PAGE_ROWS + 1)
        .await?;
    let audit = AuditPage {
        layout,
        next: paginate(&mut entries).map(|last| last.number),
        entries: entries.into_iter().map(AuditView::from).collect(),
    };
    Ok(page(StatusCode::OK, &audit))
}
