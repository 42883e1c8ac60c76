//! What the host does with its bucket, now or not for a while.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;

/// Writes what the bucket lacks, and answers once that is done.
#[utoipa::path(post, path = "/admin/flush", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn flush(State(admin): State<Arc<Admin>>) -> Result<StatusCode, AdminError> {
    let worker = Arc::clone(&admin.worker);
    let flushed = admin.audited(AuditEvent::new("flush"), async move {
        match worker.flush().await {
            true => Ok(StatusCode::NO_CONTENT),
            false => Err(AdminError::unavailable(
                "not everything could be written to the bucket; the log says why",
            )),
        }
    });
    flushed.await
}

/// Leaves the bucket as it is, but for what is new, until it is told to go on.
#[utoipa::path(post, path = "/admin/bucket/pause", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn pause(State(admin): State<Arc<Admin>>) -> Result<StatusCode, AdminError> {
    let worker = Arc::clone(&admin.worker);
    let paused = admin.audited(AuditEvent::new("bucket pause"), async move {
        worker.pause().await;
        Ok(StatusCode::NO_CONTENT)
    });
    paused.await
}

/// Goes on with all that the bucket needs.
#[utoipa::path(delete, path = "/admin/bucket/pause", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn go_on(State(admin): State<Arc<Admin>>) -> Result<StatusCode, AdminError> {
    let worker = Arc::clone(&admin.worker);
    let going_on = admin.audited(AuditEvent::new("bucket resume"), async move {
        worker.go_on();
        Ok(StatusCode::NO_CONTENT)
    });
    going_on.await
}
