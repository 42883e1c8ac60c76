//! Keeps one session per worker, and retries handshake requests until the owner answers.

use super::session::{Route, Session};
use super::{Directory, WorkerRef};
use crate::inbox::Inbox;
use crate::metrics::FrontMetrics;
use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use instrumentation::{GaugeGuard, child_span};
use link::{ConnectionId, FrontEnd, ReadPolicy, ToFront, ToWorker};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_BACKOFF: Duration = Duration::from_millis(25);
/// The maximum delay before jitter, which can double it.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A worker's refusal to admit a peer.
pub(crate) enum Refusal {
    /// The close code.
    Code(u16),
    /// The peer is over a per-space or per-address limit.
    Limited,
}

pub(crate) struct Router {
    directory: Arc<dyn Directory>,
    /// One entry per running [`Self::maintain_session`]; `None` while it is disconnected.
    sessions: Mutex<HashMap<WorkerRef, Option<Arc<Session>>>>,
    /// Wakes waiting requests when the map changes or a session opens.
    retry: watch::Sender<()>,
    refresh: Notify,
    stop: CancellationToken,
    metrics: FrontMetrics,
}

impl Router {
    pub(crate) fn new(directory: Arc<dyn Directory>, metrics: FrontMetrics) -> Self {
        Self {
            directory,
            sessions: Mutex::default(),
            retry: watch::Sender::new(()),
            refresh: Notify::new(),
            stop: CancellationToken::new(),
            metrics,
        }
    }

    /// Follows the shard map forever. Dropping the future ends all sessions.
    pub(crate) async fn run(self: Arc<Self>) {
        let _stop = self.stop.clone().drop_guard();
        let follow_map = async {
            let mut changes = self.directory.changes();
            changes.mark_changed();
            while changes.changed().await.is_ok() {
                let sessions = self.sessions.lock().clone();
                for (worker, session) in sessions {
                    if let Some(session) = session {
                        session.detach(|space| self.has_moved(space, &worker));
                    }
                }
                for worker in self.directory.workers() {
                    self.session(&worker);
                }
                self.retry.send_replace(());
            }
        };
        let coalesce_refreshes = async {
            while !self.stop.is_cancelled() {
                self.refresh.notified().await;
                self.directory.request_refresh();
                sleep(MIN_REFRESH_INTERVAL).await;
            }
        };
        futures::future::join(follow_map, coalesce_refreshes).await;
    }

    /// Whether a different worker now owns the space's shard. A shard without an owner has not
    /// moved: its lease may be renewed after a database outage, and until then no other worker can
    /// change its spaces.
    fn has_moved(&self, space: &ContentId, worker: &WorkerRef) -> bool {
        let owner = self.directory.owner(space);
        owner.is_some_and(|owner| owner != *worker)
    }

    /// The space's read policy, never [`ReadPolicy::Unavailable`]. Retries until dropped.
    /// `read_keys` are the keys that the peer claims, if its hello has arrived.
    pub(crate) async fn lookup(
        self: &Arc<Self>,
        space: ContentId,
        read_keys: &[Did],
    ) -> ReadPolicy {
        let message = |ConnectionId(request)| ToWorker::Lookup {
            request,
            space,
            read_keys: read_keys.to_vec(),
        };
        self.request("lookup", space, None, message, |reply, _| match reply {
            ToFront::ReadPolicy { policy, .. } if policy != ReadPolicy::Unavailable => Some(policy),
            _ => None,
        })
        .await
    }

    /// Sends an `Admit` and returns the route, or the refusal. Retries until dropped.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        space: ContentId,
        inbox: Arc<Inbox>,
        message: impl Fn(ConnectionId) -> ToWorker,
    ) -> Result<Route, Refusal> {
        self.request(
            "admit",
            space,
            Some(inbox),
            message,
            |reply, route| match reply {
                ToFront::Admitted { .. } => Some(Ok(route)),
                ToFront::Refused { code, .. } | ToFront::Close { code, .. } => {
                    Some(Err(Refusal::Code(code)))
                }
                ToFront::Limited { .. } => Some(Err(Refusal::Limited)),
                _ => None,
            },
        )
        .await
    }

    /// Sends `message` to the space's current owner until `accept` returns a value.
    async fn request<T>(
        self: &Arc<Self>,
        operation: &'static str,
        space: ContentId,
        inbox: Option<Arc<Inbox>>,
        message: impl Fn(ConnectionId) -> ToWorker,
        accept: impl Fn(ToFront, Route) -> Option<T>,
    ) -> T {
        let mut delays = backoff();
        loop {
            let mut retry = self.retry.subscribe();
            let attempt = async {
                let worker = self.directory.owner(&space)?;
                let (mut route, reply) = self.session(&worker)?.register(space, inbox.clone())?;
                // `run` may have handled a move just before the route was registered.
                if self.has_moved(&space, &worker) {
                    return None;
                }
                let span = child_span!("link", operation);
                let timer = self.metrics.link_requests.start(operation, span);
                let reply = route.request(message(route.id()), reply).await;
                let value = reply.and_then(|reply| accept(reply, route));
                timer.finish(value.is_some());
                value
            };
            if let Some(value) = attempt.await {
                return value;
            }
            self.refresh.notify_one();
            let _ = timeout(delays.next().unwrap_or(MAX_BACKOFF), retry.changed()).await;
        }
    }

    /// The worker's session, if it is connected. The first call starts connecting.
    fn session(self: &Arc<Self>, worker: &WorkerRef) -> Option<Arc<Session>> {
        let mut sessions = self.sessions.lock();
        let session = sessions.entry(worker.clone()).or_insert_with(|| {
            let task = Arc::clone(self).maintain_session(worker.clone());
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(task));
            None
        });
        session.clone()
    }

    /// Connects and reconnects for as long as the worker is live.
    async fn maintain_session(self: Arc<Self>, worker: WorkerRef) {
        let id = worker.id();
        let address = worker.address();
        let failures = &self.metrics.link_failures;
        let mut delays = backoff();
        let mut has_warned = false;
        while !self.forget_if_gone(&worker) {
            let link = timeout(CONNECT_TIMEOUT, self.directory.connect(&worker)).await;
            match link.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(link) => {
                    if std::mem::take(&mut has_warned) {
                        tracing::info!(worker = id, address, "connected to the worker again");
                    }
                    let started = Instant::now();
                    self.serve(&worker, link).await;
                    // A worker without shards may have stopped in good order.
                    if self.directory.has_shards(&worker) {
                        failures.with_label_values(&["lost"]).inc();
                        tracing::warn!(
                            worker = id,
                            address,
                            "lost the link to a worker; reconnecting"
                        );
                    }
                    if started.elapsed() > MAX_BACKOFF {
                        delays = backoff();
                    }
                }
                Err(error) => {
                    failures.with_label_values(&["connect"]).inc();
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(worker = id, address, %error, "cannot connect to a worker; retrying");
                    }
                }
            }
            self.refresh.notify_one();
            sleep(delays.next().unwrap_or(MAX_BACKOFF)).await;
        }
    }

    /// Checked under the lock, so that a worker which has just returned is not left without a task.
    fn forget_if_gone(&self, worker: &WorkerRef) -> bool {
        let mut sessions = self.sessions.lock();
        let is_gone = !self.directory.workers().contains(worker);
        if is_gone {
            sessions.remove(worker);
        }
        is_gone
    }

    /// Dispatches the worker's messages until the link ends or is no longer needed.
    async fn serve(&self, worker: &WorkerRef, link: FrontEnd) {
        let _gauge = GaugeGuard::new(self.metrics.link_sessions.clone());
        let (sender, mut receiver) = link.split();
        let session = Arc::new(Session::new(sender));
        self.sessions
            .lock()
            .insert(worker.clone(), Some(Arc::clone(&session)));
        self.retry.send_replace(());
        self.directory.set_connected(worker, true);
        tokio::select! {
            () = async {
                while let Some(message) = receiver.recv().await {
                    session.dispatch(message);
                }
            } => {}
            () = async {
                while !session.is_idle() || self.directory.workers().contains(worker) {
                    sleep(IDLE_CHECK_INTERVAL).await;
                }
            } => {}
        }
        self.sessions.lock().insert(worker.clone(), None);
        self.directory.set_connected(worker, false);
        session.close();
    }
}

fn backoff() -> ExponentialBackoff {
    ExponentialBuilder::new()
        .with_min_delay(MIN_BACKOFF)
        .with_max_delay(MAX_BACKOFF)
        .with_jitter()
        .without_max_times()
        .build()
}
