//! Applies changed certificates and secrets to a running host.
//!
//! The components keep some secrets from their start, so a change to one restarts the host within
//! its process, as a rollback does.

use std::path::Path;

use futures::future::BoxFuture;
use minca_record::hash::sha256;

use super::{Host, HostError, check_settings};
use crate::config::Config;

/// The hash of each file in [`Config::start_up_secrets`], or `None` if it is unreadable.
#[derive(PartialEq, Eq)]
pub(super) struct SecretHashes(Vec<Option<[u8; 32]>>);

impl SecretHashes {
    pub(super) fn read(config: &Config) -> SecretHashes {
        let hash = |file: &Path| Some(sha256(&std::fs::read(file).ok()?));
        SecretHashes(config.start_up_secrets().map(hash).collect())
    }
}

impl Host {
    /// Updates the public port's certificate now. Returns whether a secret has changed, which
    /// [`Host::restart_for_secrets`] applies.
    ///
    /// # Errors
    /// A secret has changed, and the host could not start with it. The host keeps the old secrets.
    pub fn reload(&self, config: &Config) -> Result<bool, HostError> {
        if let Some(certificate) = &self.certificate {
            certificate.update_now();
        }
        if SecretHashes::read(config) == self.secrets {
            return Ok(false);
        }
        check_settings(config).map(|()| true)
    }

    /// Stops the host gracefully, and starts it again on the same addresses. Devices reconnect.
    ///
    /// # Errors
    /// As for [`Host::restart`].
    pub fn restart_for_secrets(self, config: &Config) -> BoxFuture<'_, Result<Host, HostError>> {
        let process = self.process.after_reload();
        Box::pin(self.restart_as(config, process))
    }
}
