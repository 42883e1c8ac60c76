//! Flushing to the bucket and pausing its maintenance, on all workers.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;

/// Backs up everything committed so far, and responds when that has finished.
#[utoipa::path(post, path = "/admin/flush", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn flush(State(admin): State<Arc<Admin>>) -> Result<StatusCode, AdminError> {
    let (control, service) = (admin.control.clone(), admin.service.clone());
    let flushed = admin.audited(AuditEvent::new("flush"), async move {
        control.flush().await?;
        if let Some(service) = service
            && !service.flush().await
        {
            return Err(AdminError::unavailable(
                "not all subscriptions could be backed up; this process's log gives the cause",
            ));
        }
        Ok(StatusCode::NO_CONTENT)
    });
    flushed.await
}

/// Pauses compaction, deletion and scrubbing. Backups continue.
#[utoipa::path(post, path = "/admin/bucket/pause", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn pause_bucket(
    State(admin): State<Arc<Admin>>,
) -> Result<StatusCode, AdminError> {
    let control = admin.control.clone();
    let paused = admin.audited(AuditEvent::new("bucket pause"), async move {
        control.pause().await?;
        Ok(StatusCode::NO_CONTENT)
    });
    paused.await
}

/// Resumes compaction, deletion and scrubbing.
#[utoipa::path(delete, path = "/admin/bucket/pause", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn resume_bucket(
    State(admin): State<Arc<Admin>>,
) -> Result<StatusCode, AdminError> {
    let control = admin.control.clone();
    let resumed = admin.audited(AuditEvent::new("bucket resume"), async move {
        control.resume().await?;
        Ok(StatusCode::NO_CONTENT)
    });
    resumed.await
}
