//! Reads the audit log.

use std::sync::Arc;

use axum::extract::Query;
use axum::{Extension, Json};
use control_plane::wording::FormatNumber;
use serde::{Deserialize, Serialize};
use store::AuditEntry;
use utoipa::{IntoParams, ToSchema};

use super::error::AdminError;
use super::{Admin, PAGE_SIZE};

/// A login, or an admin request that attempted to change or export data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditView {
    /// An increasing sequence number.
    pub id: u64,
    /// When the request started, in seconds since 1970.
    pub started_at: u64,
    /// The operator's name, `bootstrap` for the host's own token, `unknown` for a failed login, or
    /// `the subscriber`.
    pub actor: String,
    /// The operation, named after its CLI command.
    pub operation: String,
    /// The subscription, space, account or address concerned, if any.
    pub target: Option<String>,
    /// The operation's argument, if any.
    pub detail: Option<String>,
    /// When it finished, in seconds since 1970. Null if it is still running or the process died.
    pub ended_at: Option<u64>,
    /// The error message. Null on success.
    pub error: Option<String>,
}

impl AuditView {
    /// The detail for people, with a date or a size in place of its number.
    pub fn readable_detail(&self) -> Option<String> {
        let detail = self.detail.as_ref()?;
        Some(match (self.operation.as_str(), detail.parse::<u64>()) {
            ("paid-until", Ok(time)) => time.date(),
            ("quota" | "allowances", Ok(bytes)) => bytes.size(),
            _ => detail.clone(),
        })
    }
}

impl From<AuditEntry> for AuditView {
    fn from(entry: AuditEntry) -> AuditView {
        let (ended_at, error) = match entry.outcome {
            Some(end) => (Some(end.at), end.error),
            None => (None, None),
        };
        AuditView {
            id: entry.number,
            started_at: entry.call.at,
            actor: entry.call.actor,
            operation: entry.call.call,
            target: entry.call.subject,
            detail: entry.call.detail,
            ended_at,
            error,
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AuditQuery {
    /// The last entry id of the previous page.
    #[serde(default)]
    pub(super) before: Option<u64>,
}

/// Lists up to 500 audit entries, newest first.
#[utoipa::path(
    get,
    path = "/admin/audit",
    params(AuditQuery),
    responses((status = OK, body = Vec<AuditView>), AdminError)
)]
pub(super) async fn list_audit_entries(
    Extension(admin): Extension<Arc<Admin>>,
    Query(query): Query<AuditQuery>,
) -> Result<Json<Vec<AuditView>>, AdminError> {
    let entries = admin.store.audit_entries(query.before, PAGE_SIZE).await?;
    Ok(Json(entries.into_iter().map(AuditView::from).collect()))
}
