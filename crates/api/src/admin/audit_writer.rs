//! Notes the operator's calls that change something: before they are done, and how they ended.

use std::sync::Arc;

use axum::http::StatusCode;
use store::{AuditTrail, AuditedCall, CallEnd};

use super::Admin;
use super::error::AdminError;

/// What is noted of a call before it is made.
pub(super) struct AuditEvent {
    pub(super) call: &'static str,
    pub(super) about: Option<String>,
    pub(super) detail: Option<String>,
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
    /// Does what changes something, and notes it (see [`audited`]).
    pub(super) async fn audited<T: Send + 'static>(
        &self,
        event: AuditEvent,
        work: impl Future<Output = Result<T, AdminError>> + Send + 'static,
    ) -> Result<T, AdminError> {
        audited(Arc::clone(&self.audit), self.clock, event, work).await
    }
}

/// Does what changes something: it is noted first, and afterwards how it ended. What was begun is
/// done to its end, even if whoever asked for it is gone by then.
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
    let doing = tokio::spawn(async move {
        let number = trail.begin_call(&call).await?;
        let done = work.await;
        let end = CallEnd {
            at: clock(),
            error: done.as_ref().err().map(|error| error.why.clone()),
        };
        if let Err(error) = trail.end_call(number, &end).await {
            tracing::warn!(%error, "how a call of the operator's ended could not be noted");
        }
        done
    });
    doing.await.unwrap_or_else(|_| {
        let why = "the host failed at it; what it printed says where";
        Err(AdminError::new(StatusCode::INTERNAL_SERVER_ERROR, why))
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

    /// Keeps calls in memory, and fails where it is told to.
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

    /// Makes a call that does `work`, and gives its answer and how it is noted to have ended.
    async fn made(
        trail: Trail,
        work: impl Future<Output = Result<(), AdminError>> + Send + 'static,
    ) -> (Result<(), StatusCode>, Vec<Option<Option<String>>>) {
        let trail = Arc::new(trail);
        let event = AuditEvent::new("quota").about("somebody").detail(5);
        let answer = audited(Arc::clone(&trail) as _, || 7, event, work).await;
        let calls = trail.calls.lock().unwrap();
        for (call, _) in calls.iter() {
            let parts = (call.at, call.call.as_str(), call.about.as_deref());
            assert_eq!(parts, (7, "quota", Some("somebody")));
            assert_eq!(call.detail.as_deref(), Some("5"));
        }
        let ends = calls
            .iter()
            .map(|(_, end)| end.clone().map(|end| end.error));
        (answer.map_err(|error| error.status), ends.collect())
    }

    #[tokio::test]
    async fn a_call_is_noted_with_how_it_ended() {
        let (answer, ends) = made(Trail::default(), async { Ok(()) }).await;
        assert_eq!((answer, ends), (Ok(()), vec![Some(None)]));
        let (answer, ends) = made(Trail::default(), async { Err(AdminError::invalid("no")) }).await;
        let expected = vec![Some(Some("no".to_owned()))];
        assert_eq!(
            (answer, ends),
            (Err(StatusCode::UNPROCESSABLE_ENTITY), expected)
        );
    }

    #[tokio::test]
    async fn what_cannot_be_noted_is_not_done() {
        let trail = Trail {
            fails_to_begin: true,
            ..Trail::default()
        };
        let work = async { panic!("it was done") };
        let (answer, ends) = made(trail, work).await;
        assert_eq!(
            (answer, ends),
            (Err(StatusCode::SERVICE_UNAVAILABLE), vec![])
        );
    }

    #[tokio::test]
    async fn what_was_done_is_answered_so_even_if_its_end_cannot_be_noted() {
        let trail = Trail {
            fails_to_end: true,
            ..Trail::default()
        };
        let (answer, ends) = made(trail, async { Ok(()) }).await;
        assert_eq!((answer, ends), (Ok(()), vec![None]));
    }

    #[tokio::test]
    async fn a_call_that_the_host_fails_at_is_noted_without_an_end() {
        let (answer, ends) = made(Trail::default(), async { panic!("a defect") }).await;
        assert_eq!(
            (answer, ends),
            (Err(StatusCode::INTERNAL_SERVER_ERROR), vec![None])
        );
    }

    #[tokio::test]
    async fn what_was_begun_is_done_even_if_nobody_waits_for_it() {
        let trail = Arc::new(Trail::default());
        let (go_on, told_to) = oneshot::channel::<()>();
        let (done, is_done) = oneshot::channel();
        let work = async move {
            told_to.await.unwrap();
            done.send(()).unwrap();
            Ok(())
        };
        let asked = audited(
            Arc::clone(&trail) as _,
            || 7,
            AuditEvent::new("flush"),
            work,
        );
        tokio::select! {
            biased;
            _ = asked => panic!("it ended early"),
            () = async {
                while trail.calls.lock().unwrap().is_empty() {
                    tokio::task::yield_now().await;
                }
            } => {}
        }
        go_on.send(()).unwrap();
        is_done.await.unwrap();
        while trail.calls.lock().unwrap()[0].1.is_none() {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn a_host_that_is_killed_in_a_call_leaves_it_without_an_end() {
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
