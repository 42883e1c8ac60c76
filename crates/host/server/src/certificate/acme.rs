//! Decides when to obtain a certificate by ACME, and stores it in the data folder.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use durable_fs::{create_folder_if_missing, ignore_not_found, write_private};
use front::{Certificate, Tls};
use instant_acme::Key;
use minca_record::{hash::sha256, hex};
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::time::{Instant, timeout};

use super::order::{AcmeError, order_certificate};

const ACCOUNT_KEY_FILE: &str = "account.key";
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// A domain and the certificate authority that certifies it.
#[derive(Clone, Debug)]
pub struct Acme {
    domain: String,
    directory_url: String,
    folder: PathBuf,
}

impl Acme {
    /// Each authority has its own folder below `data`, so that a certificate from a staging
    /// authority is not served after a change to the real one.
    pub(crate) fn new(domain: &str, directory_url: &str, data: &Path) -> Acme {
        let authority = hex::encode(&sha256(directory_url.as_bytes())[..8]);
        Acme {
            domain: domain.to_owned(),
            directory_url: directory_url.to_owned(),
            folder: data.join("acme").join(authority),
        }
    }

    /// `None` if there is none or it is damaged. In both cases, the host obtains a new one.
    pub(super) fn stored_certificate(&self) -> Option<Certificate> {
        let file = self.certificate_file();
        Certificate::read(&file, &file).ok()
    }

    /// The folder that holds the certificate and the account's key. It need not exist yet.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// One file has the key and the chain, so that a crash cannot separate them.
    fn certificate_file(&self) -> PathBuf {
        self.folder.join(format!("{}.pem", self.domain))
    }

    /// Reads the account's key, or creates it. An account is free, so a damaged key is replaced.
    fn account_key(&self) -> Result<(Key, PrivatePkcs8KeyDer<'static>), AcmeError> {
        let file = self.folder.join(ACCOUNT_KEY_FILE);
        let failed = |error| AcmeError::File(file.clone(), error);
        if let Some(stored) = ignore_not_found(std::fs::read(&file)).map_err(failed)?
            && let Ok(key) = Key::from_pkcs8_der(stored.as_slice().into())
        {
            return Ok((key, stored.into()));
        }
        let (key, encoded) = Key::generate_pkcs8()?;
        create_folder_if_missing(&self.folder).map_err(failed)?;
        write_private(&file, encoded.secret_pkcs8_der()).map_err(failed)?;
        Ok((key, encoded))
    }

    /// Returns the certificate, and the contents of its file.
    async fn obtain(&self, tls: &Tls) -> Result<(Certificate, String), AcmeError> {
        let order = order_certificate(&self.directory_url, self.account_key()?, &self.domain, tls);
        let ordered = timeout(ORDER_TIMEOUT, Box::pin(order)).await;
        tls.set_challenge(None);
        let pem = ordered.map_err(|_| instant_acme::Error::Timeout(None))??;
        let file = self.certificate_file();
        let certificate = Certificate::parse((&file, pem.as_bytes()), (&file, pem.as_bytes()))?;
        Ok((certificate, pem))
    }

    fn save(&self, pem: &str) -> Result<(), AcmeError> {
        let file = self.certificate_file();
        create_folder_if_missing(&self.folder)
            .and_then(|()| write_private(&file, pem.as_bytes()))
            .map_err(|error| AcmeError::File(file, error))
    }
}

/// The schedule of a certificate's renewals.
pub(super) struct Renewal {
    acme: Acme,
    /// The earliest time of the next order.
    not_before: Instant,
    /// The delays of further retries. `None` unless the last order failed.
    retries: Option<ExponentialBackoff>,
    /// The file of a certificate that is served but could not be saved yet.
    unsaved: Option<String>,
}

impl Renewal {
    pub(super) fn new(acme: Acme) -> Renewal {
        Renewal {
            acme,
            not_before: Instant::now(),
            retries: None,
            unsaved: None,
        }
    }

    /// Orders a certificate if there is none or it is due. `skips_delay` retries a failure at once.
    pub(super) async fn run_if_due(&mut self, tls: &Tls, skips_delay: bool) {
        self.unsaved.take_if(|pem| self.acme.save(pem).is_ok());
        let current = tls.certificate();
        let renews_at = current
            .as_ref()
            .map_or(0, |certificate| renewal_time(certificate.validity()));
        let may_order =
            self.not_before <= Instant::now() || (skips_delay && self.retries.is_some());
        if clock::unix_seconds() < renews_at || !may_order {
            return;
        }
        let delay = match self.acme.obtain(tls).await {
            Ok((certificate, pem)) => {
                // Ordering again would only use up the authority's limit on duplicate certificates.
                self.unsaved = self.acme.save(&pem).err().map(|error| {
                    tracing::error!(%error, "cannot save the new certificate yet; serving it anyway");
                    pem
                });
                let Range { start, end } = certificate.validity();
                tls.set_certificate(certificate);
                tracing::info!("obtained a TLS certificate");
                self.retries = None;
                // If the clock is far ahead, every new certificate seems due.
                Duration::from_secs(end.saturating_sub(start) / 3)
            }
            Err(error) => {
                let delay = self.retries.get_or_insert_with(retry_delays).next();
                let delay = delay.unwrap_or(MAX_RETRY_DELAY);
                let effect = match current {
                    Some(_) => "still serving the previous one",
                    None => "devices cannot connect yet",
                };
                let retry_in = units::format_duration(delay);
                tracing::error!(%error, retry_in, "cannot obtain a certificate; {effect}");
                delay
            }
        };
        self.not_before = Instant::now() + delay;
    }
}

/// When a third of the certificate's lifetime remains.
fn renewal_time(Range { start, end }: Range<u64>) -> u64 {
    end - end.saturating_sub(start) / 3
}

/// Let's Encrypt allows five failed validations per hour.
fn retry_delays() -> ExponentialBackoff {
    ExponentialBuilder::new()
        .with_min_delay(Duration::from_secs(15))
        .with_factor(4.0)
        .with_max_delay(MAX_RETRY_DELAY)
        .without_max_times()
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_five_orders_fail_in_any_hour() {
        let first_five: Duration = retry_delays().take(5).sum();
        assert!(first_five > Duration::from_secs(3_600));
        assert_eq!(retry_delays().nth(100), Some(MAX_RETRY_DELAY));
    }

    #[test]
    fn the_account_key_is_kept_unless_it_is_damaged() {
        let data = tempfile::tempdir().unwrap();
        let acme = Acme::new("host.example", "https://ca.example", data.path());
        let key = || acme.account_key().unwrap().1.secret_pkcs8_der().to_vec();
        let first = key();
        assert_eq!(key(), first);
        std::fs::write(acme.folder.join(ACCOUNT_KEY_FILE), &first[..20]).unwrap();
        assert_ne!(key(), first);
    }
}
