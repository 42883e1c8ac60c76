//! Records the start and the outcome of every admin request that changes state.

use std::sync::Arc;

use axum::http::StatusCode;
use store::{AuditStore, AuditedCall, CallOutcome};

use super::Admin;
use super::error::AdminError;

/// The description of a request in the audit log.
pub(super) struct AuditEvent {
    operation: &'static str,
    target: Option<String>,
    detail: Option<String>,
}

impl AuditEvent {
    pub(super) fn new(operation: &'static str) -> AuditEvent {
        AuditEvent {
            operation,
            target: None,
            detail: None,
        }
    }

    pub(super) fn target(self, target: impl ToString) -> AuditEvent {
        AuditEvent {
            target: Some(target.to_string()),
            ..self
        }
    }

    pub(super) fn detail(self, detail: impl ToString) -> AuditEvent {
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
        audited(Arc::clone(&self.audit), self.clock, event, work).await
    }
}

/// Records `event`, runs `work` and records its outcome. The work runs to completion even if the
/// client disconnects.
async fn audited<T: Send + 'static>(
    audit_log: Arc<dyn AuditStore>,
    clock: fn() -> u64,
    event: AuditEvent,
    work: impl Future<Output = Result<T, AdminError>> + Send + 'static,
) -> Result<T, AdminError> {
    let call = AuditedCall {
        at: clock(),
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

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Mutex;

    use async_trait::async_trait;
    use store::{AuditEntry, StoreError};
    use tokio::sync::oneshot;

    use super::*;

    /// An in-memory audit log with injectable failures.
    #[derive(Default)]
    struct FakeAuditLog {
        calls: Mutex<Vec<(AuditedCall, Option<CallOutcome>)>>,
        fails_to_begin: bool,
        fails_to_end: bool,
    }

    fn injected_error() -> StoreError {
        StoreError::Unavailable("the disk is full".to_owned())
    }

    #[async_trait]
    impl AuditStore for FakeAuditLog {
        async fn begin_audit_entry(&self, call: &AuditedCall) -> Result<u64, StoreError> {
            if self.fails_to_begin {
                return Err(injected_error());
            }
            let mut calls = self.calls.lock().unwrap();
            calls.push((call.clone(), None));
            Ok(calls.len() as u64 - 1)
        }

        async fn finish_audit_entry(
            &self,
            number: u64,
            end: &CallOutcome,
        ) -> Result<(), StoreError> {
            if self.fails_to_end {
                return Err(injected_error());
            }
            self.calls.lock().unwrap()[number as usize].1 = Some(end.clone());
            Ok(())
        }

        async fn audit_entries(
            &self,
            _before: Option<u64>,
            _limit: usize,
        ) -> Result<Vec<AuditEntry>, StoreError> {
            Ok(Vec::new())
        }
    }

    /// Audits `work`, and returns its result and the recorded outcomes.
    async fn run_audited(
        audit_log: FakeAuditLog,
        work: impl Future<Output = Result<(), AdminError>> + Send + 'static,
    ) -> (Result<(), StatusCode>, Vec<Option<Option<String>>>) {
        let audit_log = Arc::new(audit_log);
        let event = AuditEvent::new("quota").target("subject").detail(5);
        let result = audited(Arc::clone(&audit_log) as _, || 7, event, work).await;
        let calls = audit_log.calls.lock().unwrap();
        for (call, _) in calls.iter() {
            let parts = (call.at, call.call.as_str(), call.subject.as_deref());
            assert_eq!(parts, (7, "quota", Some("subject")));
            assert_eq!(call.detail.as_deref(), Some("5"));
        }
        let outcomes = calls
            .iter()
            .map(|(_, end)| end.clone().map(|end| end.error));
        (result.map_err(|error| error.status), outcomes.collect())
    }

    #[tokio::test]
    async fn the_outcome_is_recorded() {
        let (result, outcomes) = run_audited(FakeAuditLog::default(), async { Ok(()) }).await;
        assert_eq!((result, outcomes), (Ok(()), vec![Some(None)]));
        let (result, outcomes) = run_audited(FakeAuditLog::default(), async {
            Err(AdminError::invalid("no"))
        })
        .await;
        let expected = vec![Some(Some("no".to_owned()))];
        assert_eq!(
            (result, outcomes),
            (Err(StatusCode::UNPROCESSABLE_ENTITY), expected)
        );
    }

    #[tokio::test]
    async fn work_is_skipped_if_its_start_cannot_be_recorded() {
        let audit_log = FakeAuditLog {
            fails_to_begin: true,
            ..FakeAuditLog::default()
        };
        let work = async { panic!("the work ran") };
        let (result, outcomes) = run_audited(audit_log, work).await;
        assert_eq!(
            (result, outcomes),
            (Err(StatusCode::SERVICE_UNAVAILABLE), vec![])
        );
    }

    #[tokio::test]
    async fn success_is_returned_even_if_it_cannot_be_recorded() {
        let audit_log = FakeAuditLog {
            fails_to_end: true,
            ..FakeAuditLog::default()
        };
        let (result, outcomes) = run_audited(audit_log, async { Ok(()) }).await;
        assert_eq!((result, outcomes), (Ok(()), vec![None]));
    }

    #[tokio::test]
    async fn a_panic_leaves_an_unfinished_entry() {
        let (result, outcomes) =
            run_audited(FakeAuditLog::default(), async { panic!("a defect") }).await;
        assert_eq!(
            (result, outcomes),
            (Err(StatusCode::INTERNAL_SERVER_ERROR), vec![None])
        );
    }

    #[tokio::test]
    async fn work_completes_after_the_client_disconnects() {
        let audit_log = Arc::new(FakeAuditLog::default());
        let (resume_tx, resume_rx) = oneshot::channel::<()>();
        let (done_tx, done_rx) = oneshot::channel();
        let work = async move {
            resume_rx.await.unwrap();
            done_tx.send(()).unwrap();
            Ok(())
        };
        let request = audited(
            Arc::clone(&audit_log) as _,
            || 7,
            AuditEvent::new("flush"),
            work,
        );
        tokio::select! {
            biased;
            _ = request => panic!("the request finished early"),
            () = async {
                while audit_log.calls.lock().unwrap().is_empty() {
                    tokio::task::yield_now().await;
                }
            } => {}
        }
        resume_tx.send(()).unwrap();
        done_rx.await.unwrap();
        while audit_log.calls.lock().unwrap()[0].1.is_none() {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn a_crash_leaves_an_unfinished_entry() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = || tokio::runtime::Runtime::new().unwrap();
        let killed = runtime();
        killed.block_on(async {
            let store = Arc::new(store::SqlStore::open_sqlite(dir.path()).await.unwrap());
            let (started_tx, started_rx) = oneshot::channel();
            let work = async move {
                started_tx.send(()).unwrap();
                pending::<Result<(), AdminError>>().await
            };
            let request = audited(store, || 7, AuditEvent::new("sweep"), work);
            tokio::select! {
                _ = request => panic!("the request finished"),
                begun = started_rx => begun.unwrap(),
            }
        });
        drop(killed);
        runtime().block_on(async {
            let store = store::SqlStore::open_sqlite(dir.path()).await.unwrap();
            let entries = store.audit_entries(None, 9).await.unwrap();
            let [entry] = entries.as_slice() else {
                panic!("expected one entry, got {}", entries.len());
            };
            assert_eq!((entry.call.call.as_str(), &entry.outcome), ("sweep", &None));
        });
    }
}
