//! The page that lists and searches subscriptions.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use minca_hosting::subscription;
use serde::Deserialize;
use store::SubscriptionSearch;

use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate};
use crate::admin::subscription_views::SubscriptionRow;
use crate::admin::subscriptions::parse_id;
use crate::web::{FormatMoney, FormatNumber, page};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchQuery {
    q: String,
    state: String,
    after: Option<String>,
}

#[derive(Template)]
#[template(path = "console/subscriptions.html")]
struct SubscriptionsPage {
    layout: Layout,
    query: SearchQuery,
    has_prices: bool,
    /// The cursor of the next page.
    next: Option<String>,
    rows: Vec<SubscriptionRow>,
}

pub(super) async fn show(
    State(admin): State<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Query(query): Query<SearchQuery>,
) -> Result<Response, AdminError> {
    let search = SubscriptionSearch {
        text: query.q.trim(),
        state: subscription::State::parse(&query.state),
        after: query.after.as_deref().map(parse_id).transpose()?,
    };
    let mut rows = admin.search(&search, PAGE_ROWS + 1).await?;
    let list = SubscriptionsPage {
        layout,
        query,
        has_prices: admin.service()?.policy().pricing.is_some(),
        next: paginate(&mut rows).map(|last| last.view.id.clone()),
        rows,
    };
    Ok(page(StatusCode::OK, &list))
}
