//! Records the start and the outcome of every login, and of every admin request that changes or
//! exports data.

use std::sync::Arc;

use axum::http::StatusCode;
use futures::future::BoxFuture;
use store::{AuditedCall, CallOutcome, Store};

use super::error::AdminError;
use super::{Admin, AdminContext};

/// The description of a request in the audit log.
#[derive(Clone)]
pub struct AuditEvent {
    operation: &'static str,
    target: Option<String>,
    detail: Option<String>,
}

impl AuditEvent {
    pub fn new(operation: &'static str) -> AuditEvent {
        AuditEvent {
            operation,
            target: None,
            detail: None,
        }
    }

    pub(super) fn operation(self, operation: &'static str) -> AuditEvent {
        AuditEvent { operation, ..self }
    }

    pub fn target(self, target: impl ToString) -> AuditEvent {
        AuditEvent {
            target: Some(target.to_string()),
            ..self
        }
    }

    pub fn detail(self, detail: impl ToString) -> AuditEvent {
        AuditEvent {
            detail: Some(detail.to_string()),
            ..self
        }
    }
}

impl Admin {
    /// Runs `work` and records it in the audit log; see [`audited`].
    pub(super) async fn audited<T: Send + 'static>(
        &self,
        event: AuditEvent,
        work: impl Future<Output = Result<T, AdminError>> + Send + 'static,
    ) -> Result<T, AdminError> {
        self.audited_as(&self.operator.name, event, work).await
    }
}

impl AdminContext {
    /// Like [`Admin::audited`], in the name of `actor`.
    pub(super) async fn audited_as<T: Send + 'static>(
        &self,
        actor: &str,
        event: AuditEvent,
        work: impl Future<Output = Result<T, AdminError>> + Send + 'static,
    ) -> Result<T, AdminError> {
        let audit_log = Arc::clone(&self.store);
        audited(audit_log, self.clock, actor, event, Box::pin(work)).await
    }
}

/// Records `event` in the audit log, runs `work` and records its outcome. The work runs to
/// completion even if the client disconnects. `work` is boxed because each handler's future has its
/// own type, and the compiler would otherwise generate a copy of this function for each type.
pub async fn audited<T: Send + 'static>(
    audit_log: Arc<Store>,
    clock: fn() -> u64,
    actor: &str,
    event: AuditEvent,
    work: BoxFuture<'static, Result<T, AdminError>>,
) -> Result<T, AdminError> {
    let call = AuditedCall {
        at: clock(),
        actor: actor.to_owned(),
        call: event.operation.to_owned(),
        subject: event.target,
        detail: event.detail,
    };
    let task = tokio::spawn(async move {
        let entry_id = audit_log.begin_audit_entry(&call).await?;
        let result = work.await;
        let outcome = CallOutcome {
            at: clock(),
            error: result.as_ref().err().map(|error| error.message.clone()),
        };
        if let Err(error) = audit_log.finish_audit_entry(entry_id, &outcome).await {
            tracing::warn!(%error, "could not record the outcome of an admin request");
        }
        result
    });
    task.await.unwrap_or_else(|_| {
        let message = "internal error; see the server log";
        Err(AdminError::new(StatusCode::INTERNAL_SERVER_ERROR, message))
    })
}
