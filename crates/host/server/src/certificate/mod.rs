//! Keeps certificates current: the public port's, from files or by ACME, and the link's.

mod acme;
mod link;
mod order;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use front::{Certificate, Tls, TlsError};
use prometheus::IntGaugeVec;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

pub use acme::Acme;
pub(crate) use link::LinkCredentials;

/// Files are polled, because Kubernetes and certbot replace them by swapping symbolic links. The
/// renewal date is polled too, because a timer does not count the time that a machine is suspended.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Where the certificate comes from.
#[derive(Clone, Debug)]
pub enum CertificateSource {
    /// PEM files that another program renews.
    Files {
        /// The certificate chain.
        chain: PathBuf,
        /// The private key.
        key: PathBuf,
    },
    /// A certificate authority, from which the host obtains it.
    Acme(Acme),
}

impl CertificateSource {
    /// The certificate on disk. `None` if ACME has yet to obtain one.
    ///
    /// # Errors
    /// The operator's files are unreadable or invalid.
    pub fn read(&self) -> Result<Option<Certificate>, TlsError> {
        match self {
            CertificateSource::Files { chain, key } => Certificate::read(chain, key).map(Some),
            CertificateSource::Acme(acme) => Ok(acme.stored_certificate()),
        }
    }
}

/// The task that replaces the certificate. It stops when this is dropped.
pub(crate) struct CertificateUpdater {
    request: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

impl CertificateUpdater {
    /// Keeps `tls` current, and its expiry time in `expiry`. The public port must be serving,
    /// because the certificate authority connects to it.
    pub(crate) fn start(source: CertificateSource, tls: Tls, expiry: &IntGaugeVec) -> Self {
        let (mut update, label) = match source {
            CertificateSource::Files { chain, key } => (Update::Files([chain, key], None), "files"),
            CertificateSource::Acme(acme) => (Update::Acme(acme::Renewal::new(acme)), "acme"),
        };
        let request = Arc::new(Notify::new());
        let expiry = expiry.with_label_values(&[label]);
        let requested = Arc::clone(&request);
        let task = tokio::spawn(async move {
            let export = || {
                let end = tls
                    .certificate()
                    .map_or(0, |certificate| certificate.validity().end);
                expiry.set(instrumentation::gauge_value(end));
            };
            let mut is_requested = false;
            export();
            loop {
                update.run(&tls, is_requested).await;
                export();
                is_requested = timeout(POLL_INTERVAL, requested.notified()).await.is_ok();
            }
        });
        CertificateUpdater {
            request,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Reads the files, or retries a failed renewal, without waiting for the next turn.
    pub(crate) fn update_now(&self) {
        self.request.notify_one();
    }
}

enum Update {
    /// The chain's and the key's files, and the error that was logged last.
    Files([PathBuf; 2], Option<String>),
    Acme(acme::Renewal),
}

impl Update {
    async fn run(&mut self, tls: &Tls, is_requested: bool) {
        let ([chain, key], last_error) = match self {
            Update::Acme(renewal) => return renewal.run_if_due(tls, is_requested).await,
            Update::Files(files, last_error) => (files.clone(), last_error),
        };
        let Ok(read) = spawn_blocking(move || Certificate::read(&chain, &key)).await else {
            return;
        };
        let previous = last_error.take();
        match read {
            Ok(certificate) if tls.certificate().as_ref() == Some(&certificate) => {}
            Ok(certificate) => {
                tls.set_certificate(certificate);
                tracing::info!("reloaded the TLS certificate");
            }
            Err(error) => {
                *last_error = Some(error.to_string());
                if is_requested || previous != *last_error {
                    tracing::warn!(%error, "cannot reload the TLS certificate; still serving the previous one");
                }
            }
        }
    }
}
