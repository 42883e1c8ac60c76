//! Connects one device to one space, with the reference client's backoff.

use std::sync::Arc;
use std::time::Duration;

use clock::UnixTime;
use minca_client::advanced::connection::push_only::{self, Pusher, ResponseReader};
use minca_client::advanced::connection::{ConnectError, DialParams};
use minca_client::advanced::identity::Device;
use minca_client::advanced::identity::randomness::random_bytes;
use minca_client::{Space, SystemRandomness};
use minca_record::did::Did;
use minca_record::url::NodeUrl;
use minca_sync::handshake::Nonce;

/// Concurrent handshakes while connecting and reading back.
pub(super) const CONCURRENCY: usize = 16;

/// Dials a host's URLs in rotation, as a load balancer would.
#[derive(Debug)]
pub struct Dialer {
    urls: Arc<[NodeUrl]>,
    next: usize,
    space: Space,
    device: Device,
}

impl Dialer {
    /// Starts with the URL at index `first`, modulo their number.
    ///
    /// # Panics
    /// If `urls` is empty.
    pub fn new(urls: Arc<[NodeUrl]>, first: usize, space: Space, device: Device) -> Dialer {
        let next = first % urls.len();
        Dialer {
            urls,
            next,
            space,
            device,
        }
    }

    pub(super) fn session(&self) -> Did {
        self.device.did()
    }

    /// Makes one attempt, at the next URL.
    pub(super) async fn dial(&mut self) -> Result<(Pusher, ResponseReader), ConnectError> {
        let url = &self.urls[self.next];
        self.next = (self.next + 1) % self.urls.len();
        let note = self.device.note(UnixTime::now(), &mut SystemRandomness)?;
        let params = DialParams {
            space: &self.space.id().to_string(),
            session: self.device.key(),
            read_keys: self.space.read_keys().collect(),
            nonce: Nonce(random_bytes(&mut SystemRandomness)?),
            extra_roots: Vec::new(),
        };
        Ok(push_only::open(url, &params, note.as_ref()).await?)
    }
}

/// The reference client's delay after `failures` failed dials in a row: `min(2^n, 30)` s ± 25 %,
/// whatever the close code.
pub fn redial_delay(failures: u32) -> Duration {
    let [jitter] = random_bytes(&mut SystemRandomness).unwrap_or([128]);
    let delay = Duration::from_secs(2u64.saturating_pow(failures).min(30));
    delay.mul_f64(0.75 + f64::from(jitter) / 512.0)
}
