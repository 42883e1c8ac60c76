//! The relay mailbox at `/` (04 §1.4, 07 §5).
//!
//! Its sockets are anonymous, so they have a registry and a memory budget of their own, and every
//! per-address limit applies to a whole site. Only sockets that watch are admitted. The others are
//! evicted when the registry is full. See decision 0022.

pub(crate) mod config;
pub(crate) mod metrics;
mod session;
mod watchers;
mod write_budget;

use crate::config::Limits;
use crate::limits::rate::Rate;
use crate::limits::sockets::SocketRegistry;
use crate::limits::suspended::SuspendedAddresses;
use crate::metrics::FrontMetrics;
use config::MailboxConfig;
use limits::{Millis, Share};
use metrics::MailboxMetrics;
use minca_sync::relay::Refusal;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::time::Instant;
use watchers::Watchers;
use write_budget::{Write, WriteBudget};

pub(crate) use session::serve;

/// The rate limit on the bytes of all sockets. It bounds the CPU time for parsing and replying.
const TOTAL_TRAFFIC: Rate = Rate {
    per_second: 8 << 20,
    burst: 16 << 20,
};

/// The state that the mailbox's sockets share.
pub(crate) struct Mailbox {
    config: MailboxConfig,
    sockets: Arc<SocketRegistry>,
    /// A site's limit on sockets that watch. They stay open, so they leave a quarter of the
    /// registry for short calls.
    watching_sockets: Share,
    watchers: Watchers,
    writes: Mutex<WriteBudget>,
    started: Instant,
    metrics: MailboxMetrics,
}

impl Mailbox {
    pub(crate) fn new(
        config: MailboxConfig,
        front: &Limits,
        suspended: SuspendedAddresses,
        metrics: &FrontMetrics,
    ) -> Self {
        let limits = socket_limits(front);
        let sockets = SocketRegistry::new(limits, suspended, metrics.for_mailbox());
        let capacity = limits.sockets - limits.sockets.div_ceil(4);
        Self {
            config,
            sockets: Arc::new(sockets.anonymous(TOTAL_TRAFFIC)),
            watching_sockets: Share {
                capacity,
                max: limits.sockets_per_address.min(capacity.div_ceil(4)),
            },
            writes: Mutex::new(WriteBudget::new()),
            started: Instant::now(),
            watchers: Watchers::new(limits.sockets, metrics.mailbox.clone()),
            metrics: metrics.mailbox.clone(),
        }
    }

    pub(crate) fn sockets(&self) -> &Arc<SocketRegistry> {
        &self.sockets
    }

    /// Must precede every write to the storage, whether or not the write then changes anything.
    fn charge_write(&self, source: u64, write: Write) -> Result<(), Refusal> {
        let now = self.started.elapsed().as_millis() as Millis;
        let charged = self.writes.lock().charge(source, write, now);
        charged.inspect_err(|refusal| {
            self.metrics.record_limit(match refusal {
                Refusal::AddressQuota => "writes_per_address",
                _ => "writes",
            });
        })
    }

    /// Passes new blobs from the storage to this front-end's watchers. Never returns.
    pub(crate) async fn deliver_new_mail(self: Arc<Self>) {
        loop {
            for delivery in self.config.store.receive().await {
                self.watchers.deliver(delivery);
            }
        }
    }
}

fn socket_limits(front: &Limits) -> Limits {
    let sockets = (front.http_connections / 4).max(1);
    let message_memory = (sockets * (16 << 10)).max(2 << 20);
    Limits {
        sockets,
        sockets_per_address: 32,
        // A request to the storage takes the slot, so addresses take turns.
        handshakes_per_address: 1,
        connection_rate_per_address: Rate {
            per_second: 10,
            burst: 200,
        },
        // About 120 small messages a second. Replies and deliveries are charged too.
        read_bytes: Rate {
            per_second: 512 << 10,
            burst: 2 << 20,
        },
        message_memory,
        message_memory_per_address: message_memory / 2,
        ..*front
    }
}
