//! The sockets of this front-end that watch each topic.

use super::metrics::MailboxMetrics;
use crate::inbox::{CloseCommand, Inbox};
use crate::limits::concurrency::{AddressLimiter, AddressPermit};
use bytes::Bytes;
use limits::AddressKey;
use limits::Share;
use minca_sync::relay::{Delivery, Reply};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

const MAX_WATCHERS_PER_TOPIC: usize = 64;

/// The total number of watches is limited to this many per socket.
const AVERAGE_WATCHES_PER_SOCKET: usize = 32;

/// One address may use this fraction of the watches, and less as others use them.
const ADDRESSES_PER_FRONT: usize = 16;

/// A watcher with more unsent bytes is disconnected.
const MAX_UNSENT_BYTES: usize = 1 << 20;

pub(super) struct Watchers {
    inner: Mutex<Inner>,
    share: Share,
    per_address: Arc<AddressLimiter>,
    metrics: MailboxMetrics,
}

#[derive(Default)]
struct Inner {
    topics: HashMap<String, Vec<Watcher>>,
    total: usize,
}

struct Watcher {
    socket: i64,
    inbox: Arc<Inbox>,
    _permit: AddressPermit,
}

impl Watchers {
    /// `sockets` is the mailbox's socket limit.
    pub(super) fn new(sockets: usize, metrics: MailboxMetrics) -> Self {
        let capacity = sockets * AVERAGE_WATCHES_PER_SOCKET;
        Self {
            inner: Mutex::default(),
            share: Share {
                capacity,
                max: capacity / ADDRESSES_PER_FRONT,
            },
            per_address: Arc::default(),
            metrics,
        }
    }

    /// Adds a socket that does not watch `topic` yet. Returns false if a limit prevents that.
    pub(super) fn add(
        &self,
        topic: &str,
        socket: i64,
        address: AddressKey,
        inbox: Arc<Inbox>,
    ) -> bool {
        let mut inner = self.inner.lock();
        let has_room = inner.topics.get(topic).map_or(0, Vec::len) < MAX_WATCHERS_PER_TOPIC;
        let allows = |own| has_room && self.share.allows(own, inner.total - own);
        let Some(permit) = self.per_address.try_acquire(address, allows) else {
            return false;
        };
        inner.total += 1;
        let watcher = Watcher {
            socket,
            inbox,
            _permit: permit,
        };
        inner
            .topics
            .entry(topic.to_owned())
            .or_default()
            .push(watcher);
        true
    }

    /// Removes a socket that watches `topic`.
    pub(super) fn remove(&self, topic: &str, socket: i64) {
        let mut inner = self.inner.lock();
        inner.total -= 1;
        if let Some(watchers) = inner.topics.get_mut(topic) {
            watchers.retain(|watcher| watcher.socket != socket);
            if watchers.is_empty() {
                inner.topics.remove(topic);
            }
        }
    }

    /// The number of sockets that watch `topic`.
    pub(super) fn count(&self, topic: &str) -> usize {
        self.inner.lock().topics.get(topic).map_or(0, Vec::len)
    }

    /// Sends a blob to the topic's watchers, except its sender.
    pub(super) fn deliver(&self, delivery: Delivery) {
        let inner = self.inner.lock();
        let Some(watchers) = inner.topics.get(&delivery.topic) else {
            return;
        };
        let mail = Reply::Mail {
            topic: &delivery.topic,
            items: &[delivery.item],
            more: false,
        };
        let message = Bytes::from(mail.write());
        for Watcher { socket, inbox, .. } in watchers {
            if inbox.unsent_bytes() > MAX_UNSENT_BYTES {
                self.metrics.record_limit("send_buffer");
                inbox.close(CloseCommand::Drop);
            } else if *socket != delivery.sender {
                inbox.send(message.clone(), false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_sync::relay::Item;

    fn watchers(sockets: usize) -> Watchers {
        let metrics = MailboxMetrics::register(&instrumentation::Registry::new()).unwrap();
        Watchers::new(sockets, metrics)
    }

    fn address(number: u8) -> AddressKey {
        AddressKey::of([192, 0, 2, number].into())
    }

    #[test]
    fn watches_are_limited_per_topic_per_address_and_in_total() {
        let watchers = watchers(64);
        let add = |topic: &str, number: u8| {
            watchers.add(topic, number.into(), address(number), Arc::default())
        };
        assert_eq!((0..100).filter(|number| add("one", *number)).count(), 64);
        watchers.remove("one", 0);
        assert!(add("one", 99));
        (1..64)
            .chain([99])
            .for_each(|socket| watchers.remove("one", socket));
        assert!(watchers.inner.lock().topics.is_empty());

        let fill = |number| {
            let topics = (0..).map(|topic| format!("{number} {topic}"));
            topics.take_while(|topic| add(topic, number)).count()
        };
        assert_eq!(fill(0), 128);
        assert_eq!((1..=255).map(fill).sum::<usize>(), 64 * 32 - 128);
    }

    #[test]
    fn a_watcher_that_does_not_read_is_dropped() {
        let watchers = watchers(64);
        let inbox = Arc::new(Inbox::default());
        assert!(watchers.add("topic", 1, address(1), Arc::clone(&inbox)));
        for _ in 0..200 {
            watchers.deliver(Delivery {
                topic: "topic".to_owned(),
                sender: 2,
                item: Item {
                    seq: None,
                    blob: "a".repeat(12_000),
                },
            });
        }
        assert_eq!(inbox.close_command(), Some(CloseCommand::Drop));
        assert!(inbox.unsent_bytes() < MAX_UNSENT_BYTES + 13_000);
    }
}
