//! Exports every subscription's usage and balance as CSV.

use std::sync::Arc;

use axum::BoxError;
use axum::Extension;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use control_plane::web::FormatNumber;
use futures::{StreamExt, stream};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use store::SubscriptionSearch;

use super::error::AdminError;
use super::subscription_views::SubscriptionView;
use super::{Admin, PAGE_SIZE};

const HEADER: &str = "subscription,account,state,plan,bytes,quota_bytes,balance_usd,\
    daily_rate_usd,paid_until,created\n";

/// Streams one CSV row per subscription, with its last measured size and its balance.
#[utoipa::path(
    get,
    path = "/admin/usage.csv",
    responses((status = OK, body = String, content_type = "text/csv"), AdminError)
)]
pub(super) async fn export_usage(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<Response, AdminError> {
    admin.service()?;
    let date = (admin.clock)().date();
    let disposition = format!("attachment; filename=\"usage-{date}.csv\"");
    let headers = [
        (header::CONTENT_TYPE, "text/csv"),
        (header::CONTENT_DISPOSITION, &disposition),
        (header::CACHE_CONTROL, "no-store"),
    ];
    // An error aborts the response, so that a client cannot mistake a partial file for a complete
    // one.
    let rows = stream::try_unfold(None, move |after| next_page(Arc::clone(&admin), after));
    let body = stream::iter([Ok(Vec::from(HEADER))]).chain(rows);
    Ok((headers, Body::from_stream(body)).into_response())
}

/// Returns the CSV rows that follow the subscription `after`, and the next cursor. Returns `None`
/// after the last page.
async fn next_page(
    admin: Arc<Admin>,
    after: Option<SubscriptionId>,
) -> Result<Option<(Vec<u8>, Option<SubscriptionId>)>, BoxError> {
    let search = SubscriptionSearch {
        after,
        ..SubscriptionSearch::default()
    };
    let page = admin.search(&search, PAGE_SIZE).await;
    let page = page.map_err(|error| error.message)?;
    let Some(last) = page.last() else {
        return Ok(None);
    };
    let cursor = SubscriptionId::parse(&last.id)?;
    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in page {
        write_row(&mut writer, row)?;
    }
    Ok(Some((writer.into_inner()?, Some(cursor))))
}

/// Writes one subscription's CSV row. The fields need no escaping against spreadsheet formulas,
/// because none of them contains text that a user can choose freely.
fn write_row(writer: &mut csv::Writer<Vec<u8>>, view: SubscriptionView) -> csv::Result<()> {
    let dollars = |micros: Option<i64>| micros.map(|micros| Money::from_micros(micros).to_string());
    writer.serialize((
        view.id,
        view.account,
        view.state,
        view.plan,
        view.bytes,
        view.quota,
        dollars(view.balance),
        dollars(view.daily_rate),
        (view.paid_until > 0).then(|| view.paid_until.date()),
        view.created_at.date(),
    ))
}
