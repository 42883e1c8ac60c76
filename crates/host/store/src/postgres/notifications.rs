//! Receives notifications with LISTEN, on one connection per store. The same connection
//! periodically checks the pool's [sessions](super::sessions).
//!
//! Postgres commits the transactions that send a notification one at a time. Ordinary commits must
//! not send one, because they would then all wait for each other.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use parking_lot::Mutex;
use sqlx::postgres::PgListener;
use sqlx::{Acquire, Connection};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::connect::Session;
use super::error::{NO_ANSWER, store_error};
use super::pool::Pool;
use super::sessions::{ServerSession, Sessions};
use super::{OpenError, PostgresOptions};
use crate::error::{StoreResult, unavailable};
use crate::model::{Listener, Notifier, Topic};

/// The Postgres `LISTEN` channel that carries the notifications of every `Topic`. A notification's
/// payload is the name of its topic.
const CHANNEL: &str = "holdfast";
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(50);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The lower bound of the keepalive period, which paces and limits the health checks on the
/// listening connection. The period is a third of the lease duration, clamped between this value
/// and `MAX_KEEPALIVE`.
const MIN_KEEPALIVE: Duration = Duration::from_secs(1);
const MAX_KEEPALIVE: Duration = Duration::from_secs(10);

/// An SQL expression that notifies `topic` when its transaction commits.
pub(super) fn notify_sql(topic: Topic) -> String {
    format!("pg_notify('{CHANNEL}', '{}')", topic.name())
}

/// Forwards the database's notifications to this process. Connects on first use.
pub(super) struct Notifications {
    options: PostgresOptions,
    pool: Arc<Pool>,
    notifier: Notifier,
    /// The background tasks, or `None` once the store is closed. Dropping the set aborts the tasks.
    task: Mutex<Option<JoinSet<()>>>,
}

impl Notifications {
    pub(super) fn new(options: &PostgresOptions, pool: Arc<Pool>) -> Notifications {
        Notifications {
            options: options.clone(),
            pool,
            notifier: Notifier::default(),
            task: Mutex::new(Some(JoinSet::new())),
        }
    }

    pub(super) fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        let listener = self.notifier.listen(topic, poll_interval);
        if let Some(task) = self.task.lock().as_mut().filter(|task| task.is_empty()) {
            let options = self.options.clone();
            let pool = Arc::clone(&self.pool);
            task.spawn(run(
                options.clone(),
                Arc::clone(&pool),
                self.notifier.clone(),
            ));
            task.spawn(follow_primary(options, pool));
        }
        listener
    }

    pub(super) fn close(&self) {
        self.task.lock().take();
    }
}

fn keepalive(options: &PostgresOptions) -> Duration {
    (options.lease / 3).clamp(MIN_KEEPALIVE, MAX_KEEPALIVE)
}

fn unchecked_session(options: &PostgresOptions) -> Session {
    Session {
        check_pooler: false,
        ..options.session()
    }
}

/// Opens a new connection once per lease period, to find out whether it reaches a different server
/// than the existing connections. The existing connections cannot reveal a failover by themselves,
/// because the former primary may keep answering them as if nothing had happened.
async fn follow_primary(options: PostgresOptions, pool: Arc<Pool>) {
    let keepalive = keepalive(&options);
    loop {
        sleep(3 * keepalive).await;
        let connect = options
            .connector
            .connect_to_latest(unchecked_session(&options));
        // Ignore a failure to connect: the operations that need a connection report the cause.
        if let Ok(mut connection) = connect.await {
            let _ = timeout(keepalive, pool.sessions().register(&mut connection)).await;
            let _ = timeout(keepalive, connection.close()).await;
        }
    }
}

async fn run(options: PostgresOptions, pool: Arc<Pool>, notifier: Notifier) {
    let keepalive = keepalive(&options);
    let sessions = pool.sessions();
    let backoff = ExponentialBuilder::new()
        .with_min_delay(MIN_RECONNECT_DELAY)
        .with_max_delay(MAX_RECONNECT_DELAY)
        .with_max_times(30)
        .with_jitter();
    loop {
        match (|| Box::pin(connect(&options, sessions)))
            .retry(backoff)
            .await
        {
            Ok((connection, session)) => {
                // Wake every listener, because notifications that were sent during the
                // disconnection are lost.
                notifier.wake_if(|_| true);
                let Err(error) =
                    forward(connection, &session, sessions, &notifier, keepalive).await;
                tracing::info!(%error, "lost the notification connection; reconnecting");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot listen for notifications; polling instead")
            }
        }
        sleep(MIN_RECONNECT_DELAY).await;
    }
}

async fn connect(
    options: &PostgresOptions,
    sessions: &Sessions,
) -> Result<(PgListener, Arc<ServerSession>), OpenError> {
    let mut listener: PgListener = options
        .connector
        .connect_as(unchecked_session(options))
        .await?;
    let listen = async {
        listener.listen(CHANNEL).await.map_err(store_error)?;
        sessions
            .register(listener.acquire().await.map_err(store_error)?)
            .await
    };
    let session = with_timeout(keepalive(options), Box::pin(listen)).await?;
    Ok((listener, session))
}

/// Forwards the notifications from `listener` to `notifier`, and periodically checks the pool's
/// `sessions` for stuck requests. Returns an error when the listening connection fails, or when its
/// own session `own` is abandoned.
async fn forward(
    mut listener: PgListener,
    own: &ServerSession,
    sessions: &Sessions,
    notifier: &Notifier,
    keepalive: Duration,
) -> StoreResult<Infallible> {
    // Check the pool's sessions twice per keepalive period, so that a request that gets no answer
    // is abandoned within one lease period. The checks run on the listening connection, and the
    // interval leaves enough time to replace that connection if it has stopped answering too.
    let interval = keepalive / 2;
    loop {
        let check_at = Instant::now() + interval;
        while let Ok(received) = timeout_at(check_at, listener.try_recv()).await {
            let received = received.map_err(store_error)?;
            let notification = received.ok_or_else(|| unavailable("the connection was closed"))?;
            notifier.wake_if(|topic| topic.name() == notification.payload());
        }
        if own.is_abandoned() {
            return Err(unavailable("new connections lead to another server"));
        }
        let check = async {
            let connection = listener.acquire().await.map_err(store_error)?;
            sessions.check(connection, own.server(), keepalive).await
        };
        with_timeout(keepalive, check).await?;
    }
}

async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = StoreResult<T>>,
) -> StoreResult<T> {
    let result = timeout(limit, request).await;
    result.map_err(|_| unavailable(NO_ANSWER))?
}
