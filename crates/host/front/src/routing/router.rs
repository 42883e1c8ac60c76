//! Keeps one session per worker, and repeats each request until the owner answers.

use super::request::{Applicant, Caller, Refusal};
use super::session::{Route, Session};
use super::{Directory, WorkerRef};
use crate::inbox::Inbox;
use crate::metrics::FrontMetrics;
use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use instrumentation::{GaugeGuard, child_span};
use link::{ConnectionId, FrontEnd, LinkEvent, ReadPolicy, Request, ToFront, ToWorker, Urgency};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::close::Close;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_BACKOFF: Duration = Duration::from_millis(25);
/// The maximum delay before jitter, which can double it.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// How often a session frees the places of slow requests, and checks whether it is still needed.
const SESSION_TICK: Duration = Duration::from_secs(1);

/// A request to the owner of a space's shard.
struct Operation<'a, M> {
    /// The label in metrics and traces.
    name: &'static str,
    space: ContentId,
    /// Whether the worker may have to open the space before it answers.
    may_open: bool,
    /// Receives the connection's messages once it is admitted. `None` for a lookup.
    inbox: Option<&'a Arc<Inbox>>,
    /// Builds the message of one attempt.
    message: M,
}

/// The result of one attempt.
enum Attempt {
    /// The worker's final answer, and the connection that it concerns.
    Answered(ToFront, Route),
    Failed(Refusal),
    /// The shard has no reachable owner, or has moved. The router signals when that changes.
    NoOwner,
    /// The owner in the map cannot serve the space at the moment. Nothing signals when it can.
    Unavailable,
}

pub(crate) struct Router {
    directory: Arc<dyn Directory>,
    /// One entry per running [`Self::maintain_session`]; `None` while it is disconnected.
    sessions: Mutex<HashMap<WorkerRef, Option<Arc<Session>>>>,
    /// Wakes waiting requests when the map changes or a session opens.
    retry: watch::Sender<()>,
    refresh: Notify,
    stop: CancellationToken,
    session_tasks: TaskTracker,
    /// How long a shard's previous owner may finish its work.
    grace: Duration,
    metrics: FrontMetrics,
}

impl Router {
    pub(crate) fn new(
        directory: Arc<dyn Directory>,
        grace: Duration,
        metrics: FrontMetrics,
    ) -> Self {
        Self {
            directory,
            sessions: Mutex::default(),
            retry: watch::Sender::new(()),
            refresh: Notify::new(),
            stop: CancellationToken::new(),
            session_tasks: TaskTracker::new(),
            grace,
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
                        let deadline = Instant::now() + self.grace;
                        session.report_moves(|space| self.has_moved(space, &worker), deadline);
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

    /// Ends all sessions for good, and waits for their tasks. A link that closes afterwards does
    /// not count as lost.
    pub(crate) async fn end_sessions(&self) {
        self.stop.cancel();
        self.session_tasks.close();
        self.session_tasks.wait().await;
    }

    /// Whether a different worker now owns the space's shard. A shard without an owner has not
    /// moved: its lease may be renewed after a database outage, and until then no other worker can
    /// change its spaces.
    fn has_moved(&self, space: &ContentId, worker: &WorkerRef) -> bool {
        let owner = self.directory.owner(space);
        owner.is_some_and(|owner| owner != *worker)
    }

    /// The space's read policy, never [`ReadPolicy::Unavailable`]. `read_keys` are the keys that
    /// the peer claims, if its hello has arrived.
    pub(crate) async fn lookup(
        self: &Arc<Self>,
        space: ContentId,
        read_keys: &[Did],
        caller: &Caller,
    ) -> Result<ReadPolicy, Refusal> {
        let operation = Operation {
            name: "lookup",
            space,
            may_open: false,
            inbox: None,
            message: |ConnectionId(request)| ToWorker::Lookup {
                request,
                space,
                read_keys: read_keys.to_vec(),
            },
        };
        match self.request(&operation, caller).await? {
            (ToFront::ReadPolicy { policy, .. }, _) => Ok(policy),
            _ => Err(Refusal::Code(Close::InternalError.code())),
        }
    }

    /// Connects a socket to its space's owner, whose messages then arrive in `inbox`. `request` is
    /// `None` for the socket's first admission.
    pub(crate) async fn attach(
        self: &Arc<Self>,
        applicant: &Applicant,
        request: Option<Request>,
        inbox: &Arc<Inbox>,
        caller: &Caller,
    ) -> Result<Route, Refusal> {
        let is_watch = matches!(request, Some(Request::Watch { .. }));
        let operation = Operation {
            name: if is_watch { "watch" } else { "admit" },
            space: applicant.space,
            may_open: !is_watch,
            inbox: Some(inbox),
            message: |connection| applicant.message(request.clone(), connection),
        };
        let (answer, route) = self.request(&operation, caller).await?;
        match answer {
            ToFront::Admitted { .. } => Ok(route),
            ToFront::Refused { code, .. } | ToFront::Close { code, .. } => Err(Refusal::Code(code)),
            ToFront::Limited { .. } => Err(Refusal::Limited),
            ToFront::Wake { .. } => Err(Refusal::Outdated),
            _ => Err(Refusal::Code(Close::InternalError.code())),
        }
    }

    /// Asks the space's current owner until it gives a final answer, or the caller's deadline
    /// passes.
    async fn request(
        self: &Arc<Self>,
        operation: &Operation<'_, impl Fn(ConnectionId) -> ToWorker>,
        caller: &Caller,
    ) -> Result<(ToFront, Route), Refusal> {
        let mut delays = backoff();
        loop {
            let mut retry = self.retry.subscribe();
            // The attempt is boxed, so that a crowd without an owner does not keep its memory.
            let delay = match Box::pin(self.attempt(operation, caller)).await {
                Attempt::Answered(answer, route) => return Ok((answer, route)),
                Attempt::Failed(refusal) => return Err(refusal),
                Attempt::NoOwner => None,
                Attempt::Unavailable => Some(delays.next().unwrap_or(MAX_BACKOFF)),
            };

            self.refresh.notify_one();
            let _gauge = GaugeGuard::new(
                self.metrics
                    .admission_requests
                    .with_label_values(&["deferred"]),
            );

            let deadline = caller.deadline();
            let until = delay.map_or(deadline, |delay| deadline.min(Instant::now() + delay));
            let _ = timeout_at(until, retry.changed()).await;
            if Instant::now() >= deadline {
                return Err(Refusal::Expired);
            }
        }
    }

    /// Waits for a place in the owner's queue, sends the request and awaits the answer.
    async fn attempt(
        self: &Arc<Self>,
        operation: &Operation<'_, impl Fn(ConnectionId) -> ToWorker>,
        caller: &Caller,
    ) -> Attempt {
        let space = operation.space;
        let Some(worker) = self.directory.owner(&space) else {
            return Attempt::NoOwner;
        };
        let Some(session) = self.session(&worker) else {
            return Attempt::NoOwner;
        };
        let Some((mut route, mut reply)) = session.register(space, operation.inbox.cloned()) else {
            return Attempt::NoOwner;
        };
        // `run` may have handled a move just before the route was registered.
        if self.has_moved(&space, &worker) {
            return Attempt::NoOwner;
        }

        let mut urgency = caller.urgency();
        let opens = operation.may_open.then_some(space);
        let (entry, turn) =
            session
                .queue()
                .enter(caller.address(), opens, *urgency.borrow_and_update());
        let answer = {
            let mut exchange = pin!(async {
                tokio::select! {
                    _ = turn => {}
                    _ = &mut reply => return None,
                }
                let span = child_span!("link", operation = operation.name);
                let timer = self.metrics.link_requests.start(operation.name, span);
                let answer = route.request((operation.message)(route.id()), reply).await;
                timer.finish(answer.as_ref().is_some_and(is_final));
                answer
            });
            loop {
                let deadline = caller.deadline() + entry.time_in_progress();
                if Instant::now() >= deadline {
                    return Attempt::Failed(Refusal::Expired);
                }
                tokio::select! {
                    biased;
                    answer = &mut exchange => break answer,
                    Ok(()) = urgency.changed() => {
                        if *urgency.borrow() == Urgency::Urgent {
                            entry.promote();
                        }
                    }
                    () = sleep_until(deadline) => {}
                }
            }
        };

        caller.extend(entry.time_in_progress());
        match answer {
            Some(answer) if is_final(&answer) => {
                entry.finish();
                Attempt::Answered(answer, route)
            }
            Some(_) => Attempt::Unavailable,
            None => Attempt::NoOwner,
        }
    }

    /// The worker's session, if it is connected. The first call starts connecting.
    fn session(self: &Arc<Self>, worker: &WorkerRef) -> Option<Arc<Session>> {
        let mut sessions = self.sessions.lock();
        let session = sessions.entry(worker.clone()).or_insert_with(|| {
            let task = Arc::clone(self).maintain_session(worker.clone());
            let task = self.stop.clone().run_until_cancelled_owned(task);
            self.session_tasks.spawn(task);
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
        let session = Arc::new(Session::new(sender, &self.metrics));
        self.sessions
            .lock()
            .insert(worker.clone(), Some(Arc::clone(&session)));
        self.retry.send_replace(());
        self.directory.set_connected(worker, true);

        let dispatch = async {
            while let Some(event) = receiver.next_event().await {
                match event {
                    LinkEvent::Message(message) => session.dispatch(message),
                    LinkEvent::Reserved { connection, bytes } => {
                        session.set_arriving_bytes(connection, bytes);
                    }
                }
            }
        };
        let maintain = async {
            while !session.is_idle() || self.directory.workers().contains(worker) {
                sleep(SESSION_TICK).await;
                session.queue().free_overdue_places();
            }
        };
        tokio::select! {
            () = dispatch => {}
            () = maintain => {}
        }

        self.sessions.lock().insert(worker.clone(), None);
        self.directory.set_connected(worker, false);
        session.close();
    }
}

/// Whether an answer ends its request. Otherwise the request must be repeated.
fn is_final(answer: &ToFront) -> bool {
    !matches!(
        answer,
        ToFront::NotOwner { .. }
            | ToFront::Detach { .. }
            | ToFront::ReadPolicy {
                policy: ReadPolicy::Unavailable,
                ..
            }
    )
}

fn backoff() -> ExponentialBackoff {
    ExponentialBuilder::new()
        .with_min_delay(MIN_BACKOFF)
        .with_max_delay(MAX_BACKOFF)
        .with_jitter()
        .without_max_times()
        .build()
}
