//! Mutual TLS 1.3 credentials, derived from the host key or supplied by the operator.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use zeroize::Zeroizing;

// Changing these names, or the key labels below, breaks rolling upgrades.
const SALT: &[u8] = b"holdfast link credentials v1";
const CA_NAME: &str = "Holdfast link CA";
/// Certificates name the cluster instead of an address, because addresses change.
const DNS_NAME: &str = "link.holdfast.internal";

type BoxError = Box<dyn Error + Send + Sync>;

/// A certificate or key is unusable.
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid link credentials: {0}; expected a CA, a certificate for {DNS_NAME} and its key, all in PEM"
)]
pub struct CredentialsError(BoxError);

/// Authenticates a process to the other processes of its host, as client and as server.
#[derive(Clone)]
pub struct Credentials {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
}

impl Credentials {
    /// Derives a CA and a certificate from the host key's secret bytes. They depend on nothing else
    /// and do not expire.
    ///
    /// # Errors
    /// Only if the cryptography library fails.
    pub fn derive(secret: &[u8]) -> Result<Self, CredentialsError> {
        let build = || {
            let ca_key = derive_key(secret, "ca")?;
            let key = derive_key(secret, "node")?;
            let mut ca = parameters(CA_NAME, &[])?;
            ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            let root = ca.self_signed(&ca_key)?;
            let leaf = parameters(DNS_NAME, &[DNS_NAME.to_owned()])?
                .signed_by(&key, &Issuer::new(ca, ca_key))?;
            let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
            Self::new(vec![root.into()], vec![leaf.into()], key)
        };
        build().map_err(CredentialsError)
    }

    /// Uses the operator's certificates. Both ends require a peer certificate that chains to one of
    /// the roots in `ca` and has the DNS name `link.holdfast.internal`. It must allow both client
    /// and server authentication.
    ///
    /// # Errors
    /// If an argument is empty or malformed, or the certificate lacks the name or does not match
    /// `key`.
    pub fn from_pem(ca: &[u8], cert: &[u8], key: &[u8]) -> Result<Self, CredentialsError> {
        let parse = |pem| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let build = || {
            Self::new(
                parse(ca)?,
                parse(cert)?,
                PrivateKeyDer::from_pem_slice(key)?,
            )
        };
        build().map_err(CredentialsError)
    }

    fn new(
        authorities: Vec<CertificateDer<'static>>,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, BoxError> {
        verify_name(&chain)?;
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority)?;
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(chain.clone(), key.clone_key())?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?;
        client.alpn_protocols = server.alpn_protocols.clone();
        client.resumption = Resumption::disabled();
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }

    pub(super) async fn connect(self, address: String) -> io::Result<client::TlsStream<TcpStream>> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(DNS_NAME).map_err(io::Error::other)?;
        TlsConnector::from(self.client).connect(name, stream).await
    }

    pub(super) async fn accept(
        self,
        stream: TcpStream,
    ) -> io::Result<server::TlsStream<TcpStream>> {
        stream.set_nodelay(true)?;
        let stream = TlsAcceptor::from(self.server).accept(stream).await?;
        // An operator's CA may also issue certificates to unrelated services.
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        verify_name(chain).map_err(io::Error::other)?;
        Ok(stream)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

fn verify_name(chain: &[CertificateDer<'_>]) -> Result<(), BoxError> {
    let leaf = chain.first().ok_or("no certificate")?;
    rustls::client::verify_server_name(&leaf.try_into()?, &DNS_NAME.try_into()?)?;
    Ok(())
}

fn derive_key(secret: &[u8], label: &str) -> Result<KeyPair, BoxError> {
    let mut seed = Zeroizing::new([0; 32]);
    Salt::new(HKDF_SHA256, SALT)
        .extract(secret)
        .expand(&[label.as_bytes()], HKDF_SHA256)?
        .fill(&mut *seed)?;
    let document = Ed25519KeyPair::from_seed_unchecked(&*seed)?.to_pkcs8v1()?;
    Ok(KeyPair::try_from(document.as_ref())?)
}

fn parameters(subject: &str, names: &[String]) -> Result<CertificateParams, BoxError> {
    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::CommonName, subject);
    // A wrong clock must not partition the cluster.
    parameters.not_before = rcgen::date_time_ymd(1970, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(9999, 1, 1);
    Ok(parameters)
}
