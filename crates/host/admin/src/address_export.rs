//! Exports the confirmed reminder addresses as CSV, for announcements.

use std::sync::Arc;

use axum::extract::Query;
use axum::response::Response;
use axum::{BoxError, Extension};
use control_plane::billing::SubscriptionService;
use futures::stream;
use minca_record::content_id::ContentId;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::usage_export::{StaleQuery, csv_download};

/// Streams one CSV row per confirmed reminder address, with its subscription.
#[utoipa::path(
    post,
    path = "/admin/reminder-addresses.csv",
    params(StaleQuery),
    responses((status = OK, body = String, content_type = "text/csv"), AdminError)
)]
pub(super) async fn export_reminder_addresses(
    Extension(admin): Extension<Arc<Admin>>,
    Query(stale): Query<StaleQuery>,
) -> Result<Response, AdminError> {
    let service = Arc::clone(admin.service()?);
    stale.check(&admin.store).await?;
    // No address leaves the host before the audit log has the request.
    admin
        .audited(AuditEvent::new("reminder-addresses"), async { Ok(()) })
        .await?;

    let rows = stream::try_unfold(None, move |after| next_page(Arc::clone(&service), after));
    Ok(csv_download(
        "reminder-addresses",
        (admin.clock)(),
        "address,subscription\n",
        rows,
    ))
}

/// Returns the CSV rows that follow the recipient `after`, and the next cursor. Returns `None`
/// after the last page.
async fn next_page(
    service: Arc<SubscriptionService>,
    after: Option<ContentId>,
) -> Result<Option<(Vec<u8>, Option<ContentId>)>, BoxError> {
    let page = service.reminder_addresses(after.as_ref()).await?;
    let Some((last, ..)) = page.last() else {
        return Ok(None);
    };

    let mut writer = csv::Writer::from_writer(Vec::new());
    for (_, subscription, recipient) in &page {
        // A payer has agreed only to the host's own warnings.
        if recipient
            .as_ref()
            .is_some_and(|known| known.progress.is_payer())
        {
            continue;
        }
        let address = recipient
            .as_ref()
            .map(|known| as_text(known.address.as_str()));
        writer.serialize((address, subscription.to_string()))?;
    }
    Ok(Some((writer.into_inner()?, Some(*last))))
}

/// Keeps a spreadsheet from reading typed text as a formula.
pub(super) fn as_text(text: &str) -> String {
    let prefix = if text.trim_start().starts_with(['=', '+', '-', '@']) {
        "'"
    } else {
        ""
    };
    format!("{prefix}{text}")
}
