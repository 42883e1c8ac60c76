//! The page that ranks payers by one resource.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::pages::page;

use super::{Admin, AdminError, Layout, PAGE_ROWS};
use crate::Ranking;
use crate::payers::TopQuery;

#[derive(Template)]
#[template(path = "console/usage.html")]
struct UsagePage {
    layout: Layout,
    ranking: Ranking,
    /// Each payer's id, and its usage of the ranked resource, formatted for display.
    payers: Vec<(String, String)>,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Query(query): Query<TopQuery>,
) -> Result<Response, AdminError> {
    let ranking = Ranking::parse(query.by.as_deref().unwrap_or("storage"))?;
    let payers = admin.heaviest(ranking, PAGE_ROWS).await?.into_iter();
    let payers = payers
        .map(|view| (view.payer, (ranking.format)(view.amount)))
        .collect();
    Ok(page(
        StatusCode::OK,
        &UsagePage {
            layout,
            ranking,
            payers,
        },
    ))
}
