//! The page that lists subscriptions, and searches for any identifier.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use control_plane::web::{FormatMoney, FormatNumber, page};
use minca_hosting::subscription;
use serde::Deserialize;
use store::SubscriptionSearch;

use super::{Admin, AdminError, Layout, PAGE_ROWS, paginate};
use crate::SearchView;
use crate::subscriptions::parse_id;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SearchQuery {
    q: String,
    state: String,
    after: Option<String>,
    /// Whether the page reports a successful erasure. The redirect after an erasure sets this.
    erased: bool,
}

#[derive(Template)]
#[template(path = "console/subscriptions.html")]
struct SubscriptionsPage {
    layout: Layout,
    query: SearchQuery,
    has_prices: bool,
    /// The cursor of the next page.
    next: Option<String>,
    found: SearchView,
}

pub(super) async fn show(
    Extension(admin): Extension<Arc<Admin>>,
    Extension(layout): Extension<Layout>,
    Query(query): Query<SearchQuery>,
) -> Result<Response, AdminError> {
    let search = SubscriptionSearch {
        text: query.q.trim(),
        state: subscription::State::parse(&query.state),
        after: query.after.as_deref().map(parse_id).transpose()?,
    };
    let mut found = admin.find(&search, PAGE_ROWS + 1).await?;
    let list = SubscriptionsPage {
        layout,
        query,
        has_prices: admin
            .service
            .as_ref()
            .is_some_and(|service| service.policy().pricing.is_some()),
        next: paginate(&mut found.subscriptions).map(|last| last.id.clone()),
        found,
    };
    Ok(page(StatusCode::OK, &list))
}
