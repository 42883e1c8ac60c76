//! A store whose every step is heard by the log and the metrics, so that who asks something of
//! it need not say that it failed.

use std::sync::Arc;

use store::{Answer, Around, Step};

use crate::database::StoreMonitor;

/// Has the log hear every step.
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
