//! The admin token, and the files by which commands find a host that has a data folder.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use minca_record::base64url;

use crate::config::Config;
use crate::storage::host_key::{self, HostKeyError};
use durable_fs::write_private;

/// A copy of the token in the data folder.
pub const TOKEN_FILE: &str = "admin.token";
/// The file in the data folder that contains the admin API's address. A killed host leaves it
/// behind.
pub const ADDRESS_FILE: &str = "admin.address";
/// Like [`ADDRESS_FILE`], for the metrics port.
pub const METRICS_ADDRESS_FILE: &str = "metrics.address";

const MIN_TOKEN_LENGTH: usize = 16;

/// Why the admin token is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The token cannot be derived.
    #[error("the admin token needs `admin-token-file` or the host key: {0}")]
    HostKey(#[from] HostKeyError),
    /// A file cannot be read or written.
    #[error("cannot access {path}: {1}; check the path and its permissions", path = .0.display())]
    File(PathBuf, io::Error),
    /// The token is too short, or not valid in a header.
    #[error(
        "`admin-token-file` must contain at least {MIN_TOKEN_LENGTH} printable ASCII characters without spaces"
    )]
    Invalid,
}

/// The bootstrap token, which every process of the host accepts.
pub fn token(config: &Config) -> Result<String, TokenError> {
    let Some(file) = &config.admin_token_file else {
        let secret = host_key::derive_secret(&config.host_key_file(), "holdfast/admin-token/v1")?;
        return Ok(base64url::encode(&secret));
    };
    read_token(Path::new(file))
}

/// Reads the bootstrap token or an operator's token from `file`.
pub fn read_token(file: &Path) -> Result<String, TokenError> {
    let text =
        std::fs::read_to_string(file).map_err(|error| TokenError::File(file.into(), error))?;
    let token = text.trim();
    if token.len() < MIN_TOKEN_LENGTH || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(TokenError::Invalid);
    }
    Ok(token.to_owned())
}

/// Removes the address files from the data folder when dropped.
pub(crate) struct AdminFiles(PathBuf);

impl AdminFiles {
    /// Writes the token and the addresses to the data folder, if there is one.
    pub(crate) fn write(
        config: &Config,
        token: &str,
        admin: SocketAddr,
        metrics: SocketAddr,
    ) -> Result<Option<AdminFiles>, TokenError> {
        if config.is_stateless() {
            return Ok(None);
        }
        let admin = local_address(admin).to_string();
        let metrics = local_address(metrics).to_string();
        for (name, text) in [
            (TOKEN_FILE, token),
            (ADDRESS_FILE, &admin),
            (METRICS_ADDRESS_FILE, &metrics),
        ] {
            let path = config.data.join(name);
            write_private(&path, text.as_bytes()).map_err(|error| TokenError::File(path, error))?;
        }
        Ok(Some(AdminFiles(config.data.clone())))
    }
}

impl Drop for AdminFiles {
    fn drop(&mut self) {
        // Commands tolerate a stale file.
        for name in [ADDRESS_FILE, METRICS_ADDRESS_FILE] {
            let _ = std::fs::remove_file(self.0.join(name));
        }
    }
}

/// The address at which this machine reaches a listener.
pub fn local_address(bound: SocketAddr) -> SocketAddr {
    let ip = match bound.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other => other,
    };
    SocketAddr::new(ip, bound.port())
}
