//! The download of the books, which shows its form again if the period is wrong.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::pages::page;

use super::{Admin, AdminError, Layout};
use crate::books::{PeriodQuery, export_books};
use crate::usage_export::StaleQuery;

#[derive(Template)]
#[template(path = "console/books.html")]
struct BooksPage {
    layout: Layout,
    from: String,
    to: String,
    error: String,
}

pub(super) async fn download(
    admin: Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    period: Query<PeriodQuery>,
    stale: Query<StaleQuery>,
) -> Result<Response, AdminError> {
    let from = period.from.clone();
    let to = period.to.clone();
    match export_books(admin, period, stale).await {
        Err(error) if error.status == StatusCode::UNPROCESSABLE_ENTITY => {
            let form = BooksPage {
                layout,
                from,
                to,
                error: error.message,
            };
            Ok(page(error.status, &form))
        }
        result => result,
    }
}
