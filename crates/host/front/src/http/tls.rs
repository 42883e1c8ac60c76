//! TLS on the public port, with a certificate that can be replaced while it is served.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use x509_cert::der::Decode;

use crate::metrics::FrontMetrics;

/// The protocol with which a certificate authority asks for an ACME challenge (RFC 8737).
const CHALLENGE_PROTOCOL: &[u8] = b"acme-tls/1";

/// Encrypted bytes buffered per connection: one full record.
const MAX_UNSENT: usize = 16 << 10;

/// Why a certificate cannot be used. Never quotes a file's contents.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is missing or unreadable.
    #[error("cannot read {}: {}; check its path and permissions", .0.display(), .1)]
    Read(PathBuf, io::Error),
    /// The certificate file is not a PEM certificate chain.
    #[error("{} has no valid certificate: expected a PEM chain of X.509 version 3 certificates that begins with the server's, without a byte order mark", .0.display())]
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

/// A certificate chain with its private key.
#[derive(Clone, Debug)]
pub struct Certificate {
    pair: Arc<CertifiedKey>,
    validity: Range<u64>,
}

impl Certificate {
    /// Reads a PEM certificate chain and its key, which may be in the same file.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the key does not match the certificate.
    pub fn read(chain_file: &Path, key_file: &Path) -> Result<Certificate, TlsError> {
        let read = |path: &Path| {
            std::fs::read(path).map_err(|error| TlsError::Read(path.to_owned(), error))
        };
        Certificate::parse(
            (chain_file, &read(chain_file)?),
            (key_file, &read(key_file)?),
        )
    }

    /// Like [`Certificate::read`], from each file's path and contents. The paths appear in errors.
    pub fn parse(
        (chain_file, chain): (&Path, &[u8]),
        (key_file, key): (&Path, &[u8]),
    ) -> Result<Certificate, TlsError> {
        let invalid_chain = || TlsError::Certificate(chain_file.to_owned());
        let chain = CertificateDer::pem_slice_iter(chain)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| invalid_chain())?;
        let leaf = chain
            .first()
            .map(|der| x509_cert::Certificate::from_der(der));
        let leaf = leaf.and_then(Result::ok).ok_or_else(invalid_chain)?;
        let dates = leaf.tbs_certificate().validity();
        let [start, end] =
            [dates.not_before, dates.not_after].map(|time| time.to_unix_duration().as_secs());
        let key = PrivateKeyDer::from_pem_slice(key)
            .ok()
            .and_then(|key| default_provider().key_provider.load_private_key(key).ok())
            .ok_or_else(|| TlsError::Key(key_file.to_owned()))?;
        let pair = Arc::new(CertifiedKey::new(chain, key));
        match pair.keys_match() {
            Ok(()) => Ok(Certificate {
                pair,
                validity: start..end,
            }),
            Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
                Err(TlsError::Mismatch(chain_file.to_owned()))
            }
            Err(_) => Err(invalid_chain()),
        }
    }

    /// Whether a client accepts it for the domain `name`, if the client trusts its issuer.
    pub fn is_for(&self, name: &str) -> bool {
        let leaf = self
            .pair
            .end_entity_cert()
            .and_then(ParsedCertificate::try_from);
        let both = leaf.ok().zip(ServerName::try_from(name).ok());
        both.is_some_and(|(leaf, name)| verify_server_name(&leaf, &name).is_ok())
    }

    /// Whether the chain is a single certificate that neither it itself nor a root among `trusted`
    /// has issued. An intermediate in `trusted` does not count, because devices lack it.
    pub fn lacks_intermediate(&self, trusted: &[CertificateDer<'_>]) -> bool {
        let names = |der: &CertificateDer<'_>| {
            let certificate = x509_cert::Certificate::from_der(der).ok()?;
            let fields = certificate.tbs_certificate();
            Some((fields.subject().clone(), fields.issuer().clone()))
        };
        let [leaf] = self.pair.cert.as_slice() else {
            return false;
        };
        names(leaf).is_some_and(|(_, issuer)| {
            let root = (issuer.clone(), issuer);
            let mut candidates = trusted.iter().chain([leaf]).filter_map(names);
            !candidates.any(|names| names == root)
        })
    }

    /// When the first certificate of the chain is valid, in seconds since 1970.
    pub fn validity(&self) -> Range<u64> {
        self.validity.clone()
    }
}

impl PartialEq for Certificate {
    fn eq(&self, other: &Certificate) -> bool {
        self.pair.cert == other.pair.cert
    }
}

/// The public port's TLS settings. Clones share the certificate.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ServerConfig>,
    served: Arc<Served>,
}

impl Tls {
    /// Estimated memory of a busy connection: one record each being sent, received and decrypted.
    pub const CONNECTION_BYTES: u64 = 50_000;

    /// Serves `certificate`. Without one, handshakes fail until [`Tls::set_certificate`].
    pub fn new(certificate: Option<Certificate>) -> Result<Tls, TlsError> {
        let served = Arc::new(Served {
            certificate: RwLock::new(certificate),
            challenge: RwLock::default(),
        });
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&served) as _);
        config.alpn_protocols = vec![b"http/1.1".to_vec(), CHALLENGE_PROTOCOL.to_vec()];
        Ok(Tls {
            config: Arc::new(config),
            served,
        })
    }

    /// The certificate that new connections get.
    pub fn certificate(&self) -> Option<Certificate> {
        self.served.certificate.read().clone()
    }

    /// Replaces the certificate. Open connections are not affected.
    pub fn set_certificate(&self, certificate: Certificate) {
        *self.served.certificate.write() = Some(certificate);
    }

    /// Sets or clears the certificate that answers a TLS-ALPN-01 challenge.
    pub fn set_challenge(&self, challenge: Option<CertifiedKey>) {
        *self.served.challenge.write() = challenge.map(Arc::new);
    }

    /// Performs the handshake within `time_limit`. `None` if it fails, or only answered a
    /// challenge.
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
            Ok(Ok(stream)) => {
                let is_challenge = stream.get_ref().1.alpn_protocol() == Some(CHALLENGE_PROTOCOL);
                return (!is_challenge).then(|| Box::new(stream));
            }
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
}

#[derive(Debug)]
struct Served {
    certificate: RwLock<Option<Certificate>>,
    challenge: RwLock<Option<Arc<CertifiedKey>>>,
}

impl ResolvesServerCert for Served {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello
            .alpn()
            .is_some_and(|offered| offered.eq([CHALLENGE_PROTOCOL]))
        {
            return self.challenge.read().clone();
        }
        Some(Arc::clone(&self.certificate.read().as_ref()?.pair))
    }
}
