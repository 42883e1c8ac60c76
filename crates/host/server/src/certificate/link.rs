//! Keeps the operator's own link certificates current.

use std::sync::Arc;

use link::Credentials;
use prometheus::IntGaugeVec;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::POLL_INTERVAL;
use crate::config::LinkConfig;

/// The credentials for new links. Open links keep theirs. The files are polled until the last clone
/// is dropped.
#[derive(Clone)]
pub(crate) struct LinkCredentials {
    current: watch::Receiver<Credentials>,
    _task: Option<Arc<AbortOnDropHandle<()>>>,
}

impl LinkCredentials {
    /// Starts with `initial`. If `config` names certificate files, also keeps their expiry time in
    /// `expiry`.
    pub(crate) fn start(
        initial: Credentials,
        config: &LinkConfig,
        expiry: &IntGaugeVec,
    ) -> LinkCredentials {
        let (sender, current) = watch::channel(initial);
        let task = config.certificate_source().map(|source| {
            let config = config.clone();
            let expiry = expiry.with_label_values(&["link"]);
            let read = move || -> anyhow::Result<_> { Ok(config.credentials()?.zip(source.read()?)) };
            let task = tokio::spawn(async move {
                let mut last_error = None;
                while let Ok(result) = spawn_blocking(read.clone()).await {
                    let previous = last_error.take();
                    match result {
                        Ok(Some((credentials, certificate))) => {
                            sender.send_replace(credentials);
                            expiry.set(instrumentation::gauge_value(certificate.validity().end));
                        }
                        Ok(None) => {}
                        Err(error) => {
                            last_error = Some(error.to_string());
                            if previous != last_error {
                                tracing::warn!(%error, "cannot reload the link certificate; still using the previous one");
                            }
                        }
                    }
                    sleep(POLL_INTERVAL).await;
                }
            });
            Arc::new(AbortOnDropHandle::new(task))
        });
        LinkCredentials {
            current,
            _task: task,
        }
    }

    pub(crate) fn current(&self) -> Credentials {
        self.current.borrow().clone()
    }
}
