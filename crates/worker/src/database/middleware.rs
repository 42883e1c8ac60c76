//! Store middleware that reports every result to the monitor, so callers need not log errors.

use std::sync::Arc;

use store::{Answer, Around, Step};

use crate::database::StoreMonitor;

pub(crate) struct MonitorMiddleware(pub(crate) Arc<StoreMonitor>);

impl Around for MonitorMiddleware {
    async fn around<T: Send>(
        &self,
        step: Step,
        result: impl Future<Output = Answer<T>> + Send,
    ) -> Answer<T> {
        let result = result.await;
        self.0.record(step.kind, &result);
        result
    }
}
