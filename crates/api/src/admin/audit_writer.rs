//! Records the start and the outcome of every admin request that changes state.

use std::sync::Arc;

use axum::http::StatusCode;
use store::{AuditTrail, AuditedCall, CallEnd};

use super::Admin;
use super::error::AdminError;

/// The description of a request in the audit log.
pub(super) struct AuditEvent {
    call: &'static str,
    about: Option<String>,
    detail: Option<String>,
}

impl AuditEvent {
    pub(super) fn new(call: &'static str) -> AuditEvent {
        AuditEvent {
            call,
            about: None,
            detail: None,
        }
    }

    pub(super) fn about(self, about: impl ToString) -> AuditEvent {
        AuditEvent {
            about: Some(about.to_string()),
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
    trail: Arc<dyn AuditTrail>,
    clock: fn() -> u64,
    event: AuditEvent,
    work: impl Future<Output = Result<T, AdminError>> + Send + 'static,
) -> Result<T, AdminError> {
    let call = AuditedCall {
        at: clock(),
        call: event.call.to_owned(),
        about: event.about,
        detail: event.detail,
    };
    let task = tokio::spawn(async move {
        let number = trail.begin_call(&call).await?;
        let done = work.await;
        let end = CallEnd {
            at: clock(),
            error: done.as_ref().err().map(|error| error.message.clone()),
        };
        if let Err(error) = trail.end_call(number, &end).await {
            tracing::warn!(%error, "could not record the outcome of an admin request");
        }
        done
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
    struct Trail {
        calls: Mutex<Vec<(AuditedCall, Option<CallEnd>)>>,
        fails_to_begin: bool,
        fails_to_end: bool,
    }

    fn failed() -> StoreError {
        StoreError::Unavailable("the disk is full".to_owned())
    }

    #[async_trait]
    impl AuditTrail for Trail {
        async fn begin_call(&self, call: &AuditedCall) -> Result<u64, StoreError> {
            if self.fails_to_begin {
                return Err(failed());
            }
            let mut calls = self.calls.lock().unwrap();
            calls.push((call.clone(), None));
            Ok(calls.len() as u64 - 1)
        }

        async fn end_call(&self, number: u64, end: &CallEnd) -> Result<(), StoreError> {
            if self.fails_to_end {
                return Err(failed());
            }
            self.calls.lock().unwrap()[number as usize].1 = Some(end.clone());
            Ok(())
        }

        async fn audited_calls(
            &self,
            _before: Option<u64>,
            _limit: usize,
        ) -> Result<Vec<AuditEntry>, StoreError> {
            Ok(Vec::new())
        }
    }

    /// Audits `work`, and returns its result and the recorded outcomes.
    async fn run_audited(
        trail: Trail,
        work: impl Future<Output = Result<(), AdminError>> + Send + 'static,
    ) -> (Result<(), StatusCode>, Vec<Option<Option<String>>>) {
        let trail = Arc::new(trail);
        let event = AuditEvent::new("quota").about("subject").detail(5);
        let result = audited(Arc::clone(&trail) as _, || 7, event, work).await;
        let calls = trail.calls.lock().unwrap();
        for (call, _) in calls.iter() {
            let parts = (call.at, call.call.as_str(), call.about.as_deref());
            assert_eq!(parts, (7, "quota", Some("subject")));
            assert_eq!(call.detail.as_deref(), Some("5"));
        }
        let ends = calls
            .iter()
            .map(|(_, end)| end.clone().map(|end| end.error));
        (result.map_err(|error| error.status), ends.collect())
    }

    #[tokio::test]
    async fn the_outcome_is_recorded() {
        let (result, ends) = run_audited(Trail::default(), async { Ok(()) }).await;
        assert_eq!((result, ends), (Ok(()), vec![Some(None)]));
        let (result, ends) =
            run_audited(Trail::default(), async { Err(AdminError::invalid("no")) }).await;
        let expected = vec![Some(Some("no".to_owned()))];
        assert_eq!(
            (result, ends),
            (Err(StatusCode::UNPROCESSABLE_ENTITY), expected)
        );
    }

    #[tokio::test]
    async fn work_is_skipped_if_its_start_cannot_be_recorded() {
        let trail = Trail {
            fails_to_begin: true,
            ..Trail::default()
        };
        let work = async { panic!("the work ran") };
        let (result, ends) = run_audited(trail, work).await;
        assert_eq!(
            (result, ends),
            (Err(StatusCode::SERVICE_UNAVAILABLE), vec![])
        );
    }

    #[tokio::test]
    async fn success_is_returned_even_if_it_cannot_be_recorded() {
        let trail = Trail {
            fails_to_end: true,
            ..Trail::default()
        };
        let (result, ends) = run_audited(trail, async { Ok(()) }).await;
        assert_eq!((result, ends), (Ok(()), vec![None]));
    }

    #[tokio::test]
    async fn a_panic_leaves_an_unfinished_entry() {
        let (result, ends) = run_audited(Trail::default(), async { panic!("a defect") }).await;
        assert_eq!(
            (result, ends),
            (Err(StatusCode::INTERNAL_SERVER_ERROR), vec![None])
        );
    }

    #[tokio::test]
    async fn work_completes_after_the_client_disconnects() {
        let trail = Arc::new(Trail::default());
        let (resume, resumed) = oneshot::channel::<()>();
        let (done, is_done) = oneshot::channel();
        let work = async move {
            resumed.await.unwrap();
            done.send(()).unwrap();
            Ok(())
        };
        let request = audited(
            Arc::clone(&trail) as _,
            || 7,
            AuditEvent::new("flush"),
            work,
        );
        tokio::select! {
            biased;
            _ = request => panic!("it ended early"),
            () = async {
                while trail.calls.lock().unwrap().is_empty() {
                    tokio::task::yield_now().await;
                }
            } => {}
        }
        resume.send(()).unwrap();
        is_done.await.unwrap();
        while trail.calls.lock().unwrap()[0].1.is_none() {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn a_crash_leaves_an_unfinished_entry() {
        let folder = tempfile::tempdir().unwrap();
        let runtime = || tokio::runtime::Runtime::new().unwrap();
        let killed = runtime();
        killed.block_on(async {
            let store = Arc::new(store::SqliteStore::open(folder.path()).await.unwrap());
            let (begun, is_begun) = oneshot::channel();
            let work = async move {
                begun.send(()).unwrap();
                pending::<Result<(), AdminError>>().await
            };
            let call = audited(store, || 7, AuditEvent::new("sweep"), work);
            tokio::select! {
                _ = call => panic!("it ended"),
                begun = is_begun => begun.unwrap(),
            }
        });
        drop(killed);
        runtime().block_on(async {
            let store = store::SqliteStore::open(folder.path()).await.unwrap();
            let calls = store.audited_calls(None, 9).await.unwrap();
            let [call] = calls.as_slice() else {
                panic!("expected one call, got {}", calls.len());
            };
            assert_eq!((call.call.call.as_str(), &call.end), ("sweep", &None));
        });
    }
}
