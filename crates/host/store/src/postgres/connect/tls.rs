//! TLS with libpq's rules for `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, RootCertStore,
    SignatureScheme,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::conninfo::{ConnInfo, invalid};
use super::files::{locate, read, read_secret};
use crate::postgres::OpenError;

/// The `SSLRequest` message: its length, then the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// The effective `sslmode`. The endpoint limits the default, `prefer`, to loopback addresses.
pub(super) fn mode(info: &ConnInfo) -> Result<&str, OpenError> {
    match (info.get("sslrootcert"), info.get("sslmode")) {
        (Some("system"), None | Some("verify-full")) => Ok("verify-full"),
        (Some("system"), _) => Err(invalid(
            "sslmode",
            "must be verify-full with sslrootcert=system",
        )),
        (_, mode) => Ok(mode.unwrap_or("prefer")),
    }
}

/// Builds the TLS connector for the parameters in `info`. Reads the certificates and the client key
/// with blocking I/O.
pub(super) fn connector(info: &ConnInfo) -> Result<TlsConnector, OpenError> {
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let verifier = Verifier::load(info, provider.signature_verification_algorithms)?;
    let identity = client_identity(info, &provider)?;
    let versions: &[_] = match info.get("ssl_min_protocol_version") {
        Some("TLSv1.3") => &[&rustls::version::TLS13],
        _ => rustls::DEFAULT_VERSIONS,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(|error| invalid("ssl_min_protocol_version", error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(identity)),
        None => builder.with_no_client_auth(),
    };
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Opens a TLS connection. Returns `None` if the server does not offer TLS.
pub(super) async fn connect(
    connector: &TlsConnector,
    address: SocketAddr,
    name: Option<ServerName<'static>>,
) -> Result<Option<TlsStream<TcpStream>>, sqlx::Error> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    stream.write_all(&SSL_REQUEST).await?;
    let name = name.unwrap_or(address.ip().into());
    match stream.read_u8().await? {
        b'S' => Ok(Some(connector.connect(name, stream).await?)),
        b'N' => Ok(None),
        // The server could not start a backend.
        b'E' => Err(sqlx::Error::Io(
            std::io::ErrorKind::ConnectionAborted.into(),
        )),
        _ => Err(sqlx::Error::Protocol(
            "invalid reply to SSLRequest".to_owned(),
        )),
    }
}

fn certificates(parameter: &str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, OpenError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let parsed = parsed.ok().filter(|parsed| !parsed.is_empty());
    parsed.ok_or_else(|| invalid(parameter, "must name a file of PEM certificates"))
}

fn client_identity(
    info: &ConnInfo,
    provider: &CryptoProvider,
) -> Result<Option<SingleCertAndKey>, OpenError> {
    let Some(path) = locate(info, "sslcert", ".postgresql/postgresql.crt") else {
        return Ok(None);
    };
    let chain = certificates("sslcert", &read("sslcert", &path)?)?;
    let path = locate(info, "sslkey", ".postgresql/postgresql.key")
        .ok_or_else(|| invalid("sslkey", "is required with a client certificate"))?;
    let key = PrivateKeyDer::from_pem_slice(&read_secret("sslkey", &path)?)
        .ok()
        .and_then(|key| provider.key_provider.load_private_key(key).ok())
        .ok_or_else(|| invalid("sslkey", "must name an unencrypted PEM private key"))?;
    let identity = CertifiedKey::new(chain, key);
    // Fail only if the key is known not to match the certificate. `keys_match` also fails for a
    // certificate that rustls cannot parse, but Postgres may accept such a certificate.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(invalid(
            "sslkey",
            "does not match `sslcert`; provide that certificate's key",
        ));
    }
    Ok(Some(identity.into()))
}

#[derive(Debug)]
struct Verifier {
    /// The trusted root certificates. With `None`, the connection is encrypted but the server is
    /// not authenticated.
    trusted: Option<Vec<CertificateDer<'static>>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn load(info: &ConnInfo, algorithms: WebPkiSupportedAlgorithms) -> Result<Self, OpenError> {
        let mode = mode(info)?;
        // If there is a root certificate, libpq verifies the chain in every mode.
        let trusted = match locate(info, "sslrootcert", ".postgresql/root.crt") {
            Some(path) if path.as_os_str() == "system" => {
                Some(rustls_native_certs::load_native_certs().certs)
            }
            Some(path) => Some(certificates("sslrootcert", &read("sslrootcert", &path)?)?),
            None if mode.starts_with("verify") => {
                let problem = "is required to verify the server; set it to the CA's certificate \
                               file, or to `system` for the system's trust store";
                return Err(invalid("sslrootcert", problem));
            }
            None => None,
        };
        if trusted.is_some() && locate(info, "sslcrl", ".postgresql/root.crl").is_some() {
            return Err(invalid(
                "sslcrl",
                "is not supported; remove ~/.postgresql/root.crl",
            ));
        }
        Ok(Verifier {
            trusted,
            checks_name: mode == "verify-full",
            algorithms,
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };

        let parsed = ParsedCertificate::try_from(certificate)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let algorithms = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &roots,
            intermediates,
            now,
            algorithms,
        ) {
            // `openssl req -x509` marks a self-signed certificate as a CA, and webpki rejects a CA
            // certificate as a server's certificate. libpq accepts it if it is itself a trusted
            // root, so do the same. An expired certificate cannot get here, because webpki checks
            // the validity period first.
            Err(Error::InvalidCertificate(CertificateError::Other(error)))
                if error.to_string() == "CaUsedAsEndEntity" =>
            {
                if !trusted.contains(certificate) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
            }
            result => result?,
        }

        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Without trusted roots, the server's certificate is not verified, so a handshake signature
        // by that certificate's key proves nothing. Skip the signature check, because it would
        // needlessly reject a server that has an X.509 v1 certificate.
        if self.trusted.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.trusted.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
