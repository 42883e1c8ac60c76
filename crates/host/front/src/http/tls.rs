//! TLS on the public port, with a certificate that is reloaded when its files change.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::metrics::FrontMetrics;

/// Files are polled, because Kubernetes and certbot replace them by swapping symbolic links.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Encrypted bytes buffered per connection: one full record.
const MAX_UNSENT: usize = 16 << 10;

/// Why a certificate cannot be used. Never quotes a file's contents.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is missing or unreadable.
    #[error("cannot read {}: {}; check its path and permissions", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// The certificate file is not a PEM certificate chain.
    #[error("{} has no valid certificate: expected a PEM chain that begins with the server's certificate", .0.display())]
    Certificate(PathBuf),
    /// The key file is not a supported PEM private key.
    #[error("{} has no valid private key: expected an unencrypted PEM key (ECDSA, Ed25519, or RSA with 2048 bits or more)", .0.display())]
    Key(PathBuf),
    /// The key belongs to another certificate.
    #[error("the key does not match the first certificate in {}: use the key that it was issued for, and put it before any intermediate certificates", .0.display())]
    Mismatch(PathBuf),
    /// The TLS library rejected the configuration.
    #[error("cannot set up TLS: {0}")]
    Setup(#[from] rustls::Error),
}

/// The public port's TLS settings. Clones share the certificate.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ServerConfig>,
    certificate: Arc<CertificateFiles>,
}

impl Tls {
    /// Estimated memory of a busy connection: one record each being sent, received and decrypted.
    pub const CONNECTION_BYTES: u64 = 50_000;

    /// Loads a PEM certificate chain and its key. A running front-end checks both for changes
    /// every 5 s.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the key does not match the certificate.
    pub fn load(chain_file: &Path, key_file: &Path) -> Result<Tls, TlsError> {
        let certificate = Arc::new(CertificateFiles {
            current: RwLock::new(Arc::new(read_pair(chain_file, key_file)?)),
            chain_file: chain_file.to_owned(),
            key_file: key_file.to_owned(),
        });
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&certificate) as _);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Tls {
            config: Arc::new(config),
            certificate,
        })
    }

    /// Performs the handshake within `time_limit`. `None` if it fails.
    pub(crate) async fn accept<S>(
        &self,
        io: S,
        time_limit: Duration,
        metrics: &FrontMetrics,
    ) -> Option<Box<TlsStream<S>>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let handshake = TlsAcceptor::from(Arc::clone(&self.config))
            .accept_with(io, |session| session.set_buffer_limit(Some(MAX_UNSENT)));
        let error = match timeout(time_limit, Box::pin(handshake)).await {
            Ok(Ok(stream)) => return Some(Box::new(stream)),
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        // TCP health checks connect and hang up.
        if let io::ErrorKind::InvalidData | io::ErrorKind::TimedOut = error.kind() {
            metrics.tls_handshake_failures.inc();
        }
        tracing::debug!(%error, "TLS handshake failed");
        None
    }

    /// Reloads the certificate until cancelled. Open connections are not affected.
    pub(crate) async fn watch(self) {
        let mut last_error = None;
        loop {
            sleep(POLL_INTERVAL).await;
            let files = Arc::clone(&self.certificate);
            let Ok(reloaded) = spawn_blocking(move || files.reload()).await else {
                continue;
            };
            let error = reloaded.err().map(|error| error.to_string());
            if let Some(error) = error
                .as_ref()
                .filter(|error| Some(*error) != last_error.as_ref())
            {
                tracing::warn!(%error, "cannot reload the TLS certificate; still serving the previous one");
            }
            last_error = error;
        }
    }
}

#[derive(Debug)]
struct CertificateFiles {
    chain_file: PathBuf,
    key_file: PathBuf,
    current: RwLock<Arc<CertifiedKey>>,
}

impl CertificateFiles {
    fn reload(&self) -> Result<(), TlsError> {
        let pair = read_pair(&self.chain_file, &self.key_file)?;
        if pair.cert != self.current.read().cert {
            *self.current.write() = Arc::new(pair);
            tracing::info!("reloaded the TLS certificate");
        }
        Ok(())
    }
}

impl ResolvesServerCert for CertificateFiles {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

fn read_pair(chain_file: &Path, key_file: &Path) -> Result<CertifiedKey, TlsError> {
    let read =
        |path: &Path| std::fs::read(path).map_err(|error| TlsError::Read(path.to_owned(), error));
    let invalid_chain = || TlsError::Certificate(chain_file.to_owned());
    let chain = CertificateDer::pem_slice_iter(&read(chain_file)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| invalid_chain())?;
    let key = PrivateKeyDer::from_pem_slice(&read(key_file)?)
        .ok()
        .and_then(|key| default_provider().key_provider.load_private_key(key).ok())
        .ok_or_else(|| TlsError::Key(key_file.to_owned()))?;
    let pair = CertifiedKey::new(chain, key);
    match pair.keys_match() {
        Ok(()) => Ok(pair),
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err(TlsError::Mismatch(chain_file.to_owned()))
        }
        Err(_) => Err(invalid_chain()),
    }
}
