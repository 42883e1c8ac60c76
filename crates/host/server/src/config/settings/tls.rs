//! The table `[tls]`: the certificate of the public port.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use front::TlsError;
use rustls::pki_types::DnsName;

use crate::certificate::{Acme, CertificateSource};
use crate::config::{Config, Role};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const HTTPS_PORT: u16 = 443;

table! {
    /// TLS on the public port, for a domain or from two files.
    #[derive(Eq)]
    TlsConfig in "tls." {
        /// Domain name for which the host obtains and renews a certificate by ACME. Its port 443
        /// must reach `listen`. Setting it accepts the certificate authority's terms, and makes the
        /// default a private host on port 443 [default: none]
        #[arg(value_name = "NAME", value_parser = domain_name)]
        domain: Option<String>,

        /// ACME directory of the certificate authority for `tls.domain` [default: Let's Encrypt]
        #[arg(value_name = "URL", value_parser = directory_url)]
        acme_url: Option<String>,

        /// PEM certificate chain for TLS on the public port, which then accepts only TLS. The
        /// certificate and its key are reloaded when they change [default: none]
        #[arg(value_name = "FILE")]
        certificate_file: Option<PathBuf>,

        /// Unencrypted PEM private key of `tls.certificate-file` [default: none]
        #[arg(value_name = "FILE")]
        key_file: Option<PathBuf>,
    }
}

/// Why the `tls` settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    /// Only one of the files is set.
    #[error("set both `tls.certificate-file` and `tls.key-file`, or neither")]
    Incomplete,
    /// The certificate has two sources.
    #[error("set either `tls.domain` or the certificate's files, not both")]
    TwoSources,
    /// An authority is set without a domain.
    #[error("`tls.acme-url` requires `tls.domain`")]
    NoDomain,
    /// The challenge could reach another process, and the certificate could not be stored.
    #[error(
        "`tls.domain` is for a single server with a data folder: set `data` and the role `all`. In a \
         cluster, use `tls.certificate-file` or a load balancer"
    )]
    NotSingleServer,
    /// A file is unreadable or invalid.
    #[error("invalid `tls` settings: {0}")]
    Files(#[from] TlsError),
}

impl TlsConfig {
    /// Whether the public port serves TLS.
    pub fn is_enabled(&self) -> bool {
        self.certificate_file.is_some() || self.domain.is_some()
    }

    /// The domain whose certificate the host obtains itself.
    pub fn domain(&self) -> Option<&str> {
        self.domain.as_deref()
    }
}

impl Config {
    /// Where the certificate comes from. `None` without TLS, or if this process has no public port.
    /// Reads no file.
    pub fn certificate_source(&self) -> Result<Option<CertificateSource>, TlsConfigError> {
        let tls = &self.tls;
        match (
            &tls.domain,
            tls.certificate_file.clone(),
            tls.key_file.clone(),
        ) {
            _ if !self.role.has_front() => Ok(None),
            (Some(_), None, None) if self.role != Role::All || self.is_stateless() => {
                Err(TlsConfigError::NotSingleServer)
            }
            (Some(domain), None, None) => {
                let url = tls.acme_url.as_deref().unwrap_or(LETS_ENCRYPT);
                Ok(Some(CertificateSource::Acme(Acme::new(
                    domain, url, &self.data,
                ))))
            }
            (Some(_), ..) => Err(TlsConfigError::TwoSources),
            (None, ..) if tls.acme_url.is_some() => Err(TlsConfigError::NoDomain),
            (None, Some(chain), Some(key)) => Ok(Some(CertificateSource::Files { chain, key })),
            (None, None, None) => Ok(None),
            (None, ..) => Err(TlsConfigError::Incomplete),
        }
    }

    /// Makes `tls.domain` sufficient for a private host that apps can reach.
    pub(crate) fn apply_domain_defaults(&mut self, is_unset: impl Fn(&str) -> bool) {
        let Some(domain) = &self.tls.domain else {
            return;
        };
        let hosting = &mut self.hosting;
        hosting
            .url
            .get_or_insert_with(|| format!("https://{domain}"));
        if is_unset("hosting.enabled") {
            hosting.enabled = true;
            hosting.free |= is_unset("hosting.free") && is_unset("billing.price-per-gb");
            hosting.approval |= hosting.free && is_unset("hosting.approval");
        }
        if is_unset("listen") {
            self.listen = match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)) {
                Ok(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, HTTPS_PORT)),
                Err(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, HTTPS_PORT)),
            };
        }
    }
}

fn domain_name(text: &str) -> Result<String, &'static str> {
    match DnsName::try_from(text.trim_end_matches('.')) {
        Ok(name) => Ok(name.as_ref().to_ascii_lowercase()),
        Err(_) => Err("expected a domain name such as host.example, without https:// or a port"),
    }
}

fn directory_url(text: &str) -> Result<String, &'static str> {
    let is_valid = reqwest::Url::parse(text).is_ok_and(|url| url.scheme() == "https");
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected the https URL of an ACME directory")
}
