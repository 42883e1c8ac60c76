//! Exports every subscription's usage and balance as CSV.

use std::sync::Arc;

use axum::BoxError;
use axum::Extension;
use axum::body::Body;
use axum::extract::Query;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use control_plane::wording::FormatNumber;
use futures::{Stream, StreamExt, stream};
use minca_hosting::billing::Money;
use serde::Deserialize;
use store::{Purpose, Store};
use utoipa::IntoParams;

use super::error::AdminError;
use super::subscription_list::{Filter, Selection};
use super::subscription_views::SubscriptionView;
use super::{Admin, PAGE_SIZE};

const HEADER: &str = "subscription,account,state,plan,bytes,quota_bytes,balance_usd,\
    daily_rate_usd,paid_until,created,payment_state,offline_at,delete_at,owed_usd,quote_usd\n";

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct StaleQuery {
    /// Export even if the database may be out of date.
    #[serde(default)]
    allow_stale: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct UsageQuery {
    /// Only the subscriptions of this `state`, as in the list of subscriptions.
    #[serde(default)]
    state: Option<String>,
    /// Only the subscriptions that a search for this text finds.
    #[serde(default)]
    q: Option<String>,
}

impl StaleQuery {
    /// Fails if the database is in doubt, unless the operator accepts that. An outage or a deferral
    /// can last longer than the operator can wait.
    pub(super) async fn check(&self, store: &Store) -> Result<(), AdminError> {
        match store.permit(Purpose::ReportTotals).await? {
            Err(doubt) if !self.allow_stale => Err(AdminError::unavailable(format!(
                "{doubt}. For an export that may lack recent changes, use `holdfast admin` with \
                 `--allow-stale`"
            ))),
            _ => Ok(()),
        }
    }
}

/// Streams one CSV row per subscription, with its last measured size, its balance and its standing.
#[utoipa::path(
    get,
    path = "/admin/usage.csv",
    params(UsageQuery, StaleQuery),
    responses((status = OK, body = String, content_type = "text/csv"), AdminError)
)]
pub(super) async fn export_usage(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<UsageQuery>,
    Query(stale): Query<StaleQuery>,
) -> Result<Response, AdminError> {
    admin.service()?;
    stale.check(&admin.store).await?;
    let now = (admin.clock)();
    let filter = Filter::parse(query.state.as_deref().unwrap_or_default())?;
    let text = query.q.unwrap_or_default().trim().to_owned();
    let rows = stream::try_unfold(Some(None), move |position| {
        next_page(Arc::clone(&admin), text.clone(), filter, position)
    });
    Ok(csv_download("usage", now, HEADER, rows))
}

/// Returns the download of a CSV file that is named after `name` and the day of `now`. An error in
/// `rows` aborts the response, so that a client cannot mistake a partial file for a complete one.
pub(super) fn csv_download(
    name: &str,
    now: u64,
    columns: &str,
    rows: impl Stream<Item = Result<Vec<u8>, BoxError>> + Send + 'static,
) -> Response {
    let disposition = format!("attachment; filename=\"{name}-{}.csv\"", now.date());
    let headers = [
        (header::CONTENT_TYPE, "text/csv"),
        (header::CONTENT_DISPOSITION, &disposition),
        (header::CACHE_CONTROL, "no-store"),
    ];
    let body = stream::iter([Ok(Vec::from(columns))]).chain(rows);
    (headers, Body::from_stream(body)).into_response()
}

/// The cursor of the next page, which the first one lacks. `None` after the last page.
type Position = Option<Option<String>>;

/// Returns the CSV rows at `position`, and the next position.
async fn next_page(
    admin: Arc<Admin>,
    text: String,
    filter: Filter,
    position: Position,
) -> Result<Option<(Vec<u8>, Position)>, BoxError> {
    let Some(after) = position else {
        return Ok(None);
    };
    let selection = Selection {
        text: &text,
        filter,
        after: after.as_deref(),
    };
    let found = Box::pin(admin.find(selection, PAGE_SIZE)).await;
    let page = found.map_err(|error| error.message)?.subscriptions;
    let cursor = page.get(PAGE_SIZE - 1).and_then(|last| last.cursor.clone());

    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in page {
        write_row(&mut writer, row)?;
    }
    Ok(Some((writer.into_inner()?, cursor.map(Some))))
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
        view.payment_state,
        view.offline_at.map(u64::date),
        view.delete_at.map(u64::date),
        dollars(view.debt),
        dollars(view.quote),
    ))
}
