//! The relay mailbox at `/` (04 §1.4, 07 §5).
//!
//! Its sockets are anonymous, so they have a registry and a memory budget of their own. They are
//! never admitted: when the registry is full, a new socket evicts one of the address that has the
//! most. See docs/decisions/0022-relay-mailbox.md.

mod metrics;
mod session;
mod watchers;

use crate::config::Limits;
use crate::limits::rate::Rate;
use crate::limits::sockets::SocketRegistry;
use crate::limits::suspended::SuspendedAddresses;
use crate::metrics::FrontMetrics;
use async_trait::async_trait;
use minca_sync::relay::{Delivery, Item, Post, Refusal, Turn};
use std::fmt::Debug;
use std::sync::Arc;
use watchers::Watchers;

pub(crate) use metrics::MailboxMetrics;
pub(crate) use session::serve;

/// The storage of a mailbox, shared by all front-ends. It must bound its own concurrency, and its
/// calls may be cancelled. A failure is reported as [`Refusal::Unavailable`].
#[async_trait]
pub trait MailStore: Debug + Send + Sync {
    /// Stores a blob for `ttl` seconds, and charges it to `source`, a keyed hash of a network.
    async fn store(&self, post: Post, source: i64, ttl: u64) -> Result<(), Refusal>;

    /// Passes a blob to all front-ends. Only called if the mailbox [is
    /// shared](MailboxConfig::is_shared).
    async fn publish(&self, post: Post) -> Result<(), Refusal>;

    /// The topic's hosted link if `after` is 0, and at most `limit` stored blobs after `after`.
    async fn fetch(&self, topic: String, after: u64, limit: usize) -> Result<Vec<Item>, Refusal>;

    /// Deletes the topic's blobs with these hashes, or all of them. Returns their number.
    async fn purge(&self, topic: String, ids: Option<Vec<[u8; 32]>>) -> Result<u64, Refusal>;

    /// Waits for the next blobs that any front-end has stored or published.
    async fn receive(&self) -> Vec<Delivery>;
}

/// The mailbox's settings.
#[derive(Clone, Debug)]
pub struct MailboxConfig {
    /// The storage.
    pub store: Arc<dyn MailStore>,
    /// Whether other front-ends may use the storage. If not, published blobs bypass it.
    pub is_shared: bool,
    /// The TURN servers to offer.
    pub turn: Option<Turn>,
}

/// The state that the mailbox's sockets share.
pub(crate) struct Mailbox {
    config: MailboxConfig,
    sockets: Arc<SocketRegistry>,
    watchers: Watchers,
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
        Self {
            config,
            sockets: Arc::new(SocketRegistry::new(
                limits,
                suspended,
                metrics.for_mailbox(),
            )),
            watchers: Watchers::new(limits.sockets, metrics.mailbox.clone()),
            metrics: metrics.mailbox.clone(),
        }
    }

    pub(crate) fn sockets(&self) -> &Arc<SocketRegistry> {
        &self.sockets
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
