//! The calls that changed something, as the operator reads them.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use serde::{Deserialize, Serialize};
use store::AuditEntry;
use utoipa::{IntoParams, ToSchema};

use super::error::AdminError;
use super::{Admin, PAGE};

/// A call that changed something, or was to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditView {
    /// Grows from call to call.
    pub number: u64,
    /// When it was made, in seconds since 1970.
    pub at: u64,
    /// Which call, as the command that makes it is named.
    pub call: String,
    /// Whom it is about, if it is about somebody.
    pub about: Option<String>,
    /// What it asked for, where the call alone doesn't say that.
    pub detail: Option<String>,
    /// When it ended, in seconds since 1970. Null while it is being made, and where the host ended
    /// before it did.
    pub ended_at: Option<u64>,
    /// Why it wasn't done. Null where it was.
    pub error: Option<String>,
}

impl From<AuditEntry> for AuditView {
    fn from(entry: AuditEntry) -> AuditView {
        let (ended_at, error) = match entry.end {
            Some(end) => (Some(end.at), end.error),
            None => (None, None),
        };
        AuditView {
            number: entry.number,
            at: entry.call.at,
            call: entry.call.call,
            about: entry.call.about,
            detail: entry.call.detail,
            ended_at,
            error,
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AuditPage {
    /// Only calls before this number.
    #[serde(default)]
    before: Option<u64>,
}

/// Calls that changed something, the latest first: at most 500.
#[utoipa::path(get, path = "/admin/audit", responses((status = OK, body = Vec<AuditView>), AdminError))]
pub(super) async fn audit(
    State(admin): State<Arc<Admin>>,
    Query(page): Query<AuditPage>,
) -> Result<Json<Vec<AuditView>>, AdminError> {
    let calls = admin.audit.audited_calls(page.before, PAGE).await?;
    Ok(Json(calls.into_iter().map(AuditView::from).collect()))
}
