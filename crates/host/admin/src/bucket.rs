//! The routes that flush to the bucket, repair the bucket and pause its maintenance. Each acts on
//! all workers.

use std::sync::Arc;

use axum::extract::Query;
use axum::http::StatusCode;
use axum::{Extension, Json};
use control_plane::billing::SubscriptionService;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{Control, ControlError, ScrubStatus};
use utoipa::{IntoParams, ToSchema};

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;

/// Backs up everything committed so far, and responds when that has finished.
#[utoipa::path(post, path = "/admin/flush", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn flush(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<StatusCode, AdminError> {
    let control = admin.control.clone();
    let service = Arc::clone(&admin.records);
    let flushed = admin.audited(AuditEvent::new("flush"), async move {
        flush_everything(&control, &service).await?;
        Ok(StatusCode::NO_CONTENT)
    });
    flushed.await
}

/// Backs up the spaces of all workers, and then the host records.
async fn flush_everything(
    control: &Control,
    service: &SubscriptionService,
) -> Result<(), AdminError> {
    control.flush().await?;
    if !service.backups().flush().await {
        return Err(AdminError::unavailable(
            "not all administrative records could be backed up; this process's log gives the cause",
        ));
    }
    Ok(())
}

/// Pauses compaction, deletion and scrubbing, and backs up everything committed so far. If that
/// backup fails, the response is an error and the pause stays in effect.
#[utoipa::path(post, path = "/admin/bucket/pause", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn pause_bucket(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<StatusCode, AdminError> {
    let control = admin.control.clone();
    let service = Arc::clone(&admin.records);
    let paused = admin.audited(AuditEvent::new("bucket pause"), async move {
        // The pause comes first, because an operator also needs it while the bucket is failing.
        control.pause().await?;
        let flushed = flush_everything(&control, &service).await;
        flushed.map_err(|error| {
            AdminError::unavailable(ControlError::PausedWithoutFlush(error.message))
        })?;
        Ok(StatusCode::NO_CONTENT)
    });
    paused.await
}

/// Resumes compaction, deletion and scrubbing.
#[utoipa::path(delete, path = "/admin/bucket/pause", responses((status = NO_CONTENT), AdminError))]
pub(super) async fn resume_bucket(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<StatusCode, AdminError> {
    let control = admin.control.clone();
    let resumed = admin.audited(AuditEvent::new("bucket resume"), async move {
        control.resume().await?;
        Ok(StatusCode::NO_CONTENT)
    });
    resumed.await
}

/// The spaces that a repair covers.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct RepairScope {
    /// Space ids, separated by commas. The default is every space and every administrative record.
    #[serde(default)]
    spaces: String,
    /// The `requested_at` of the repair whose progress is wanted.
    #[serde(default)]
    requested_at: u64,
}

impl RepairScope {
    fn spaces(&self) -> Result<Vec<ContentId>, AdminError> {
        let ids = self.spaces.split_terminator(',').map(ContentId::parse);
        ids.collect::<Result<_, _>>()
            .map_err(|_| AdminError::invalid("`spaces` has an invalid space id"))
    }
}

/// A requested repair.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RepairProgress {
    /// The time of the request, in seconds since 1970 by the database's clock.
    pub requested_at: u64,
    /// Whether the repair has finished.
    pub is_finished: bool,
    /// The counts of pending spaces, and the results.
    #[schema(value_type = Object)]
    pub status: ScrubStatus,
}

/// Starts a scrub that repairs what it finds. Poll its progress with GET.
#[utoipa::path(post, path = "/admin/repair", params(RepairScope), responses((status = OK, body = RepairProgress), AdminError))]
pub(super) async fn request_repair(
    Extension(admin): Extension<Arc<Admin>>,
    Query(scope): Query<RepairScope>,
) -> Result<Json<RepairProgress>, AdminError> {
    let control = admin.control.clone();
    let spaces = scope.spaces()?;
    let event = AuditEvent::new("repair").target(&scope.spaces);
    let requested = admin.audited(
        event,
        async move { Ok(control.request_scrub(&spaces).await?) },
    );
    let requested_at = requested.await?;
    get_repair(
        Extension(admin),
        Query(RepairScope {
            requested_at,
            ..scope
        }),
    )
    .await
}

/// The progress of a repair, and its results once it has finished.
#[utoipa::path(get, path = "/admin/repair", params(RepairScope), responses((status = OK, body = RepairProgress), AdminError))]
pub(super) async fn get_repair(
    Extension(admin): Extension<Arc<Admin>>,
    Query(scope): Query<RepairScope>,
) -> Result<Json<RepairProgress>, AdminError> {
    let status = admin
        .store
        .scrub_status(scope.requested_at, &scope.spaces()?)
        .await?;
    Ok(Json(RepairProgress {
        requested_at: scope.requested_at,
        is_finished: status.is_finished(),
        status,
    }))
}
