//! The table `[tls]`: the certificate of the public port.

use std::path::PathBuf;

use front::{Tls, TlsError};

use crate::config::Config;

table! {
    /// TLS on the public port. Both files are set, or neither.
    #[derive(Eq)]
    TlsConfig in "tls." {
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
    /// A file is unreadable or invalid.
    #[error("invalid `tls` settings: {0}")]
    Files(#[from] TlsError),
}

impl TlsConfig {
    /// Whether the public port serves TLS.
    pub fn is_enabled(&self) -> bool {
        self.certificate_file.is_some()
    }
}

impl Config {
    /// Loads the certificate, if one is set and this process has a public port.
    pub fn tls(&self) -> Result<Option<Tls>, TlsConfigError> {
        match (&self.tls.certificate_file, &self.tls.key_file) {
            _ if !self.role.has_front() => Ok(None),
            (Some(chain), Some(key)) => Ok(Some(Tls::load(chain, key)?)),
            (None, None) => Ok(None),
            _ => Err(TlsConfigError::Incomplete),
        }
    }
}
