//! Store middleware that reports every result to the monitor, so callers need not log errors.

use std::sync::Arc;

use store::{Middleware, Operation, StoreResult};

use super::monitor::StoreMonitor;

pub(crate) struct MonitorMiddleware(pub(crate) Arc<StoreMonitor>);

impl Middleware for MonitorMiddleware {
    async fn call<T: Send>(
        &self,
        operation: Operation,
        result: impl Future<Output = StoreResult<T>> + Send,
    ) -> StoreResult<T> {
        let result = result.await;
        self.0.record(operation.kind, &result);
        result
    }
}
