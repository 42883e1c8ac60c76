//! Tests of `src/audit_writer.rs`.

use std::future::pending;
use std::sync::Arc;

use admin::internals::AdminError;
use admin::internals::{AuditEvent, audited};
use async_trait::async_trait;
use axum::http::StatusCode;
use store::Store;
use store::{Middleware, Next, Operation, StoreError, StoreResult};
use testkit::eventually;
use tokio::sync::oneshot;

/// Store middleware that fails every operation with the given name.
struct Failing(&'static str);

#[async_trait]
impl Middleware for Failing {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        if operation.name == self.0 {
            return Err(StoreError::Unavailable("the disk is full".to_owned()));
        }
        next.await
    }
}

/// Runs `work` as an audited request, on a store whose operation named `failing` always fails.
/// Returns the result and the outcome of each audit entry: `None` if unfinished, `Some(None)`
/// for a success, and otherwise the error message.
async fn run_audited(
    failing: &'static str,
    work: impl Future<Output = Result<(), AdminError>> + Send + 'static,
) -> (Result<(), StatusCode>, Vec<Option<Option<String>>>) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open_sqlite(dir.path()).await.unwrap();
    let audit_log = store.with_middleware(Arc::new(Failing(failing)));
    let event = AuditEvent::new("quota").target("subject").detail(5);
    let result = audited(audit_log, || 7, "ann", event, Box::pin(work)).await;
    let entries = store.audit_entries(None, 9).await.unwrap();
    for call in entries.iter().map(|entry| &entry.call) {
        let parts = (call.at, call.call.as_str(), call.subject.as_deref());
        assert_eq!(parts, (7, "quota", Some("subject")));
        assert_eq!(call.detail.as_deref(), Some("5"));
    }
    let outcomes = entries
        .into_iter()
        .map(|entry| entry.outcome.map(|end| end.error));
    (result.map_err(|error| error.status), outcomes.collect())
}

#[tokio::test]
async fn the_outcome_is_recorded() {
    let (result, outcomes) = run_audited("nothing", async { Ok(()) }).await;
    assert_eq!((result, outcomes), (Ok(()), vec![Some(None)]));
    let (result, outcomes) = run_audited("nothing", async { Err(AdminError::invalid("no")) }).await;
    let expected = vec![Some(Some("no".to_owned()))];
    assert_eq!(
        (result, outcomes),
        (Err(StatusCode::UNPROCESSABLE_ENTITY), expected)
    );
}

#[tokio::test]
async fn work_is_skipped_if_its_start_cannot_be_recorded() {
    let work = async { panic!("the work ran") };
    let (result, outcomes) = run_audited("begin_audit_entry", work).await;
    assert_eq!(
        (result, outcomes),
        (Err(StatusCode::SERVICE_UNAVAILABLE), vec![])
    );
}

#[tokio::test]
async fn success_is_returned_even_if_it_cannot_be_recorded() {
    let (result, outcomes) = run_audited("finish_audit_entry", async { Ok(()) }).await;
    assert_eq!((result, outcomes), (Ok(()), vec![None]));
}

#[tokio::test]
async fn a_panic_leaves_an_unfinished_entry() {
    let (result, outcomes) = run_audited("nothing", async { panic!("a defect") }).await;
    assert_eq!(
        (result, outcomes),
        (Err(StatusCode::INTERNAL_SERVER_ERROR), vec![None])
    );
}

#[tokio::test]
async fn work_completes_after_the_client_disconnects() {
    let dir = tempfile::tempdir().unwrap();
    let audit_log = Arc::new(Store::open_sqlite(dir.path()).await.unwrap());
    let entries = async || audit_log.audit_entries(None, 9).await.unwrap();
    let (resume_tx, resume_rx) = oneshot::channel::<()>();
    let (started_tx, started_rx) = oneshot::channel();
    let (done_tx, done_rx) = oneshot::channel();
    let work = async move {
        started_tx.send(()).unwrap();
        resume_rx.await.unwrap();
        done_tx.send(()).unwrap();
        Ok(())
    };
    let request = audited(
        Arc::clone(&audit_log),
        || 7,
        "ann",
        AuditEvent::new("flush"),
        Box::pin(work),
    );
    tokio::select! {
        biased;
        _ = request => panic!("the request finished early"),
        begun = started_rx => begun.unwrap(),
    }
    resume_tx.send(()).unwrap();
    done_rx.await.unwrap();
    eventually!(entries().await[0].outcome.is_some());
}

#[test]
fn a_crash_leaves_an_unfinished_entry() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let killed = runtime();
    killed.block_on(async {
        let store = Arc::new(store::Store::open_sqlite(dir.path()).await.unwrap());
        let (started_tx, started_rx) = oneshot::channel();
        let work = async move {
            started_tx.send(()).unwrap();
            pending::<Result<(), AdminError>>().await
        };
        let request = audited(store, || 7, "ann", AuditEvent::new("sweep"), Box::pin(work));
        tokio::select! {
            _ = request => panic!("the request finished"),
            begun = started_rx => begun.unwrap(),
        }
    });
    drop(killed);
    runtime().block_on(async {
        let store = store::Store::open_sqlite(dir.path()).await.unwrap();
        let entries = store.audit_entries(None, 9).await.unwrap();
        let [entry] = entries.as_slice() else {
            panic!("expected one entry, got {}", entries.len());
        };
        assert_eq!((entry.call.call.as_str(), &entry.outcome), ("sweep", &None));
    });
}
