//! Store middleware that reports every result to the monitor, so callers need not log errors.

use std::sync::Arc;

use store::{Middleware, Next, Operation, StoreResult};

use super::monitor::StoreMonitor;

pub(crate) struct MonitorMiddleware(pub(crate) Arc<StoreMonitor>);

#[async_trait::async_trait]
impl Middleware for MonitorMiddleware {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        let result = next.await;
        if let Some(kind) = operation.kind {
            self.0.record(kind, &result);
        }
        result
    }
}
