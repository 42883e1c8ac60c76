//! The mailbox's storage in the database.
//!
//! A process runs one fetch and one write at a time, besides the feed, so the mailbox occupies at
//! most three connections. The feed passes new blobs to watchers through a cursor on their sequence
//! numbers: a notification only says that it is worth reading.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use clock::unix_seconds;
use front::MailStore;
use instrumentation::gauge_value;
use jobs::{Job, Runner};
use minca_sync::relay::{Delivery, Item, Post, Refusal};
use prometheus::IntGauge;
use store::{Control, Listener, NewMail, Store, StoreError, StoreResult, Topic};
use tokio::sync::Mutex;

/// The longest delay that a lost notification causes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// Blobs per read of the feed. A page must fit in a watcher's send buffer.
const FEED_PAGE: usize = 32;

/// Runs one operation at a time, in arrival order.
type Lane = Arc<Mutex<()>>;

pub(crate) struct DatabaseMailStore {
    store: Arc<Store>,
    /// In bytes.
    capacity: usize,
    reads: Lane,
    writes: Lane,
    feed: Mutex<Feed>,
}

struct Feed {
    /// Created on first use, so that a mailbox that is turned off does not listen.
    listener: Option<Listener>,
    /// The sequence number of the last blob that was delivered.
    cursor: u64,
    is_caught_up: bool,
}

impl DatabaseMailStore {
    pub(crate) async fn open(store: Arc<Store>, capacity: u64) -> StoreResult<Arc<Self>> {
        let feed = Feed {
            listener: None,
            cursor: store.mailbox_usage().await?.last_seq,
            is_caught_up: false,
        };
        Ok(Arc::new(DatabaseMailStore {
            store,
            capacity: capacity.try_into().unwrap_or(usize::MAX),
            reads: Lane::default(),
            writes: Lane::default(),
            feed: Mutex::new(feed),
        }))
    }

    /// Periodically deletes expired mail and exports the size of the rest.
    pub(crate) fn spawn_expiry(self: &Arc<Self>, jobs: &Runner, stored_bytes: IntGauge) {
        let context = (Arc::clone(self), stored_bytes);
        let job = Job::new("expire_mail");
        jobs.spawn_periodic(job, EXPIRY_INTERVAL, context, |(this, gauge)| async move {
            let expire = |store: Arc<Store>| async move { store.expire_mail(unix_seconds()).await };
            while this.run(&this.writes, expire).await? {}
            let usage = this.run(
                &this.reads,
                |store| async move { store.mailbox_usage().await },
            );
            gauge.set(gauge_value(usage.await?.bytes));
            Ok(())
        });
    }

    /// Runs an operation in `lane`. Once started, it is not cancelled with its caller, because that
    /// would close a Postgres connection.
    async fn run<T, F>(
        &self,
        lane: &Lane,
        operation: impl FnOnce(Arc<Store>) -> F,
    ) -> StoreResult<T>
    where
        T: Send + 'static,
        F: Future<Output = StoreResult<T>> + Send + 'static,
    {
        let turn = Arc::clone(lane).lock_owned().await;
        let operation = operation(Arc::clone(&self.store));
        let task = tokio::spawn(async move {
            let _turn = turn;
            operation.await
        });
        let aborted = |_| StoreError::Unavailable("a mailbox operation was aborted".to_owned());
        task.await.map_err(aborted)?
    }
}

#[async_trait]
impl MailStore for DatabaseMailStore {
    async fn store(&self, post: Post, source: i64, ttl: u64) -> Result<(), Refusal> {
        let capacity = self.capacity;
        let mail = NewMail { post, source, ttl };
        let stored = self.run(&self.writes, |store| async move {
            let result = store.store_mail(&mail, capacity, unix_seconds()).await?;
            if result.is_ok() {
                Control::new(store).publish(Topic::Mailbox).await;
            }
            Ok(result)
        });
        stored.await.map_err(unavailable)?
    }

    async fn contains(&self, topic: String, id: [u8; 32]) -> Result<bool, Refusal> {
        let found = self.run(&self.reads, |store| async move {
            store.has_mail(&topic, &id, unix_seconds()).await
        });
        found.await.map_err(unavailable)
    }

    async fn publish(&self, post: Post) -> Result<(), Refusal> {
        let published = self.run(&self.writes, |store| async move {
            store.publish_mail(&post, unix_seconds()).await?;
            Control::new(store).publish(Topic::Mailbox).await;
            Ok(())
        });
        published.await.map_err(unavailable)
    }

    async fn fetch(&self, topic: String, after: u64, limit: usize) -> Result<Vec<Item>, Refusal> {
        let items = self.run(&self.reads, |store| async move {
            store.fetch_mail(&topic, after, limit, unix_seconds()).await
        });
        items.await.map_err(unavailable)
    }

    async fn purge(&self, topic: String, ids: Option<Vec<[u8; 32]>>) -> Result<u64, Refusal> {
        let count = self.run(&self.writes, |store| async move {
            store.purge_mail(&topic, ids.as_deref()).await
        });
        count.await.map_err(unavailable)
    }

    async fn receive(&self) -> Vec<Delivery> {
        let feed = &mut *self.feed.lock().await;
        let listen = || self.store.listen(Topic::Mailbox, POLL_INTERVAL);
        let listener = feed.listener.get_or_insert_with(listen);
        if feed.is_caught_up {
            listener.changed().await;
        }
        let after = feed.cursor;
        // Not in a lane, because published blobs would expire while it waits behind fetches.
        let page = self.store.mail_after(after, FEED_PAGE, unix_seconds());
        // After an error, the next poll reads from the same position.
        let page = page.await.map_err(unavailable).unwrap_or_default();
        feed.is_caught_up = page.len() < FEED_PAGE;
        feed.cursor = page.last().map_or(after, |(seq, _)| *seq);
        page.into_iter().map(|(_, delivery)| delivery).collect()
    }
}

impl fmt::Debug for DatabaseMailStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("DatabaseMailStore")
    }
}

/// Logs at the debug level, because anonymous clients could flood the log during an outage.
fn unavailable(error: StoreError) -> Refusal {
    tracing::debug!(%error, "a mailbox operation failed");
    Refusal::Unavailable
}
