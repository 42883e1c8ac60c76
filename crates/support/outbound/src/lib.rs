//! Outgoing connections: one TLS trust policy, HTTP client defaults and error diagnosis.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock};

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use rustls_native_certs::{CertificateResult, load_certs_from_paths, load_native_certs};

static SYSTEM_ROOTS: LazyLock<CertificateResult> = LazyLock::new(|| {
    let mut roots = load_native_certs();
    // `load_native_certs` ignores the system store if one of these variables is set. Load the store
    // as well, so that they only add CAs.
    let variables = ["SSL_CERT_FILE", "SSL_CERT_DIR"];
    if variables
        .iter()
        .any(|name| std::env::var_os(name).is_some())
    {
        for directory in openssl_probe::candidate_cert_dirs() {
            roots
                .certs
                .extend(load_certs_from_paths(None, Some(directory)).certs);
        }
    }
    roots
});

/// The system's CAs and those in `SSL_CERT_FILE` and `SSL_CERT_DIR`, read once per process.
pub fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(SYSTEM_ROOTS.certs.iter().cloned());
    roots
}

/// The certificates of [`system_roots`].
pub fn system_certificates() -> &'static [CertificateDer<'static>] {
    &SYSTEM_ROOTS.certs
}

/// A TLS client configuration that trusts [`system_roots`] and `extra_roots`. Having no CAs is not
/// an error, so plain HTTP works without them.
///
/// # Errors
/// One of `extra_roots` is malformed.
pub fn tls_config(extra_roots: &[CertificateDer<'static>]) -> io::Result<ClientConfig> {
    let mut roots = system_roots();
    for root in extra_roots {
        roots.add(root.clone()).map_err(io::Error::other)?;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// An HTTP client builder that uses [`tls_config`]. Redirects are disabled, because they would send
/// signed requests to another server. The caller sets the timeouts.
pub fn client_builder(
    extra_roots: &[CertificateDer<'static>],
) -> io::Result<reqwest::ClientBuilder> {
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(tls_config(extra_roots)?)
        .redirect(reqwest::redirect::Policy::none())
        .user_agent(concat!("holdfast/", env!("CARGO_PKG_VERSION"))))
}

/// Reads a response body, or returns `None` as soon as it exceeds `max_bytes`.
///
/// # Errors
/// The connection failed or timed out.
pub async fn read_body(
    response: &mut reqwest::Response,
    max_bytes: usize,
) -> reqwest::Result<Option<Vec<u8>>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > max_bytes {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}

/// Iterates over an error and its chain of causes.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        match error.downcast_ref::<io::Error>() {
            // `io::Error::source` skips the wrapped error.
            Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => error.source(),
        }
    })
}

/// The root cause of an error, preceded by its [`diagnose`] result if there is one.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let root = causes(error).last().unwrap_or(error);
    match diagnose(error) {
        Some(diagnosis) => format!("{diagnosis} ({root})"),
        None => root.to_string(),
    }
}

/// Whether a request failed in DNS or TCP or timed out, so that a retry may succeed.
pub fn is_transient(error: &(dyn Error + 'static)) -> bool {
    let request = causes(error).find_map(|cause| cause.downcast_ref::<reqwest::Error>());
    request.is_some_and(|error| !error.is_builder())
        && !causes(error).any(|cause| cause.is::<rustls::Error>())
}

/// The cause and remedy of a DNS, TCP or TLS failure. `None` for other errors.
pub fn diagnose(error: &(dyn Error + 'static)) -> Option<String> {
    causes(error).find_map(|cause| {
        if let Some(error) = cause.downcast_ref() {
            return Some(diagnose_tls(error));
        }
        let kind = match cause.downcast_ref::<reqwest::Error>() {
            Some(error) if error.is_timeout() => ErrorKind::TimedOut,
            _ => cause.downcast_ref::<io::Error>()?.kind(),
        };
        let diagnosis = match kind {
            ErrorKind::ConnectionRefused => "the connection was refused: check the address and port, and that the server is running",
            ErrorKind::TimedOut => "the request timed out: check the server's health and any firewall in between",
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => "there is no route to the server: check the address and the network",
            ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof => "the server closed the connection: check its log, and whether the port uses TLS",
            // Resolver failures have no `ErrorKind`.
            _ if cause.to_string().contains("failed to lookup address") => "the host name does not resolve: check its spelling and the DNS settings",
            _ => return None,
        };
        Some(diagnosis.to_owned())
    })
}

fn diagnose_tls(error: &rustls::Error) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForNameContext, NotValidYet,
        NotValidYetContext, UnknownIssuer,
    };
    let rustls::Error::InvalidCertificate(error) = error else {
        return "the TLS handshake failed: check that the port serves TLS 1.2 or later".to_owned();
    };
    let problem = match error {
        UnknownIssuer | BadSignature => match SYSTEM_ROOTS.errors.first() {
            Some(error) => &format!(
                "is not trusted, and loading CAs failed ({error}): check SSL_CERT_FILE and SSL_CERT_DIR"
            ),
            None if SYSTEM_ROOTS.certs.is_empty() => {
                "is not trusted, and the system has no CAs: install ca-certificates or set SSL_CERT_FILE"
            }
            None => {
                "is not trusted: the server must also send its intermediate certificate, as in \
                 fullchain.pem. For a private CA, add its CA to the system store or to SSL_CERT_FILE"
            }
        },
        NotValidForNameContext { .. } => "is for another host name: use a name that it lists",
        Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
            "has expired or is not yet valid: renew it, or correct this machine's clock"
        }
        _ => "is invalid: issue a server certificate that is not itself a CA certificate",
    };
    format!("the server's TLS certificate {problem}")
}
