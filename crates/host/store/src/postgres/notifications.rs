//! LISTEN/NOTIFY, on one connection per store.
//!
//! Postgres serializes the commits of all transactions that notify, so ordinary commits must not.

use std::convert::Infallible;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use parking_lot::Mutex;
use sqlx::postgres::PgListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connect::Session;
use super::error::{NO_ANSWER, READ_ONLY, store_error};
use super::{OpenError, PostgresOptions};
use crate::error::{StoreResult, unavailable};
use crate::model::{Listener, Notifier, Topic};

/// All topics share one channel. The payload is the topic's name.
const CHANNEL: &str = "holdfast";
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(50);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Bounds of the keepalive interval and timeout, which are otherwise a third of a lease.
const MIN_KEEPALIVE: Duration = Duration::from_secs(1);
const MAX_KEEPALIVE: Duration = Duration::from_secs(10);

/// An SQL expression that notifies `topic` when its transaction commits.
pub(super) fn notify_sql(topic: Topic) -> String {
    format!("pg_notify('{CHANNEL}', '{}')", topic.name())
}

/// Forwards the database's notifications to this process. Connects on first use.
pub(super) struct Notifications {
    options: PostgresOptions,
    notifier: Notifier,
    /// `None` once closed. Dropping the set aborts the task.
    task: Mutex<Option<JoinSet<()>>>,
}

impl Notifications {
    pub(super) fn new(options: &PostgresOptions) -> Notifications {
        Notifications {
            options: options.clone(),
            notifier: Notifier::default(),
            task: Mutex::new(Some(JoinSet::new())),
        }
    }

    pub(super) fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        let listener = self.notifier.listen(topic, poll_interval);
        if let Some(task) = self.task.lock().as_mut().filter(|task| task.is_empty()) {
            task.spawn(run(self.options.clone(), self.notifier.clone()));
        }
        listener
    }

    pub(super) fn close(&self) {
        self.task.lock().take();
    }
}

async fn run(options: PostgresOptions, notifier: Notifier) {
    let keepalive = (options.lease / 3).clamp(MIN_KEEPALIVE, MAX_KEEPALIVE);
    let backoff = ExponentialBuilder::new()
        .with_min_delay(MIN_RECONNECT_DELAY)
        .with_max_delay(MAX_RECONNECT_DELAY)
        .with_max_times(30)
        .with_jitter();
    loop {
        match (|| Box::pin(connect(&options, keepalive)))
            .retry(backoff)
            .await
        {
            Ok(connection) => {
                // Notifications sent while disconnected are lost.
                notifier.wake_if(|_| true);
                let Err(error) = forward(connection, &notifier, keepalive).await;
                tracing::info!(%error, "lost the notification connection; reconnecting");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot listen for notifications; polling instead")
            }
        }
        sleep(MIN_RECONNECT_DELAY).await;
    }
}

async fn connect(options: &PostgresOptions, keepalive: Duration) -> Result<PgListener, OpenError> {
    let session = Session {
        check_pooler: false,
        ..options.session()
    };
    let mut connection: PgListener = options.connector.connect_as(session).await?;
    with_timeout(keepalive, connection.listen(CHANNEL)).await?;
    Ok(connection)
}

/// Forwards notifications until the connection fails.
async fn forward(
    mut connection: PgListener,
    notifier: &Notifier,
    keepalive: Duration,
) -> StoreResult<Infallible> {
    loop {
        while let Ok(received) = timeout(keepalive, connection.try_recv()).await {
            let received = received.map_err(store_error)?;
            let notification = received.ok_or_else(|| unavailable("the connection was closed"))?;
            notifier.wake_if(|topic| topic.name() == notification.payload());
        }
        // A half-open connection and a demoted primary are both silent.
        let read_only = sqlx::query_scalar("SELECT current_setting('transaction_read_only')::bool");
        if with_timeout(keepalive, read_only.fetch_one(&mut connection)).await? {
            return Err(unavailable(READ_ONLY));
        }
    }
}

async fn with_timeout<T>(
    limit: Duration,
    query: impl Future<Output = sqlx::Result<T>>,
) -> StoreResult<T> {
    let result = timeout(limit, query).await;
    result
        .map_err(|_| unavailable(NO_ANSWER))?
        .map_err(store_error)
}
