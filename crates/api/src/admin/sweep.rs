//! The route that runs a sweep on demand.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;
use crate::hosting::SweepReport;

/// Removes lapsed subscriptions now, without waiting for the leader's next sweep.
#[utoipa::path(
    post,
    path = "/admin/sweep",
    responses((status = OK, body = SweepReport), AdminError)
)]
pub(super) async fn sweep(
    State(admin): State<Arc<Admin>>,
) -> Result<Json<SweepReport>, AdminError> {
    let service = Arc::clone(admin.service()?);
    let swept = admin.audited(AuditEvent::new("sweep"), async move {
        Ok(service.sweep().await?)
    });
    Ok(Json(swept.await?))
}
