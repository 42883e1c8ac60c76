//! Opens a space: reserves memory, loads its state and starts its engine.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::Judge;
use engine::rows::{IngestPolicy, WaitingRow};
use futures::FutureExt;
use futures::future::BoxFuture;
use instrumentation::{GaugeGuard, record_result, span};
use link::{LinkSender, ToFront};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, Value};
use minca_sync::close::Close;
use minca_sync::shallow::Sums;
use store::{Lease, StoreError};
use tokio::sync::mpsc;
use tracing::Instrument;

use crate::connection::AuthenticatedPeer;
use crate::hosting::apply_passes;
use crate::memory::MemoryShare;
use crate::shared::Shared;
use crate::space::{Input, SpaceTask};

/// Waits for a peer, opens the space and runs it until it closes. Returns the receiver, which may
/// contain a late join.
pub(crate) async fn open_and_run(
    shared: Arc<Shared>,
    space: ContentId,
    inputs: mpsc::Receiver<Input>,
    to_front: LinkSender<ToFront>,
) -> mpsc::Receiver<Input> {
    // Boxed separately, so that a running space does not retain the opening future's memory.
    match Box::pin(open_on_demand(shared, space, inputs, to_front)).await {
        Ok(running) => running.await,
        Err(inputs) => inputs,
    }
}

/// Returns the future that runs the opened space, or the receiver if no peer needs the space.
async fn open_on_demand(
    shared: Arc<Shared>,
    space: ContentId,
    mut inputs: mpsc::Receiver<Input>,
    to_front: LinkSender<ToFront>,
) -> Result<BoxFuture<'static, mpsc::Receiver<Input>>, mpsc::Receiver<Input>> {
    loop {
        let mut waiters = Waiters::default();
        let first = tokio::time::timeout(shared.config.idle_timeout, inputs.recv()).await;
        let Ok(Some(first)) = first else {
            return Err(inputs);
        };
        waiters.handle(first);
        if waiters.is_empty() {
            continue;
        }
        let Some(mut guard) = shared.guard_for(&space) else {
            waiters.reject(Rejection::NotOwner, &to_front).await;
            continue;
        };
        let lease = guard.lease();
        let (started, span) = (Instant::now(), span!(None, "open_space"));
        let count = |result: &str| {
            let opens = &shared.metrics.space_opens;
            opens.with_label_values(&[result]).inc();
            record_result(&span, result, !matches!(result, "ok" | "not_found"));
        };
        let mut share = shared.memory.share(space);
        let limit = shared.config.memory_wait_timeout;
        let wait = tokio::select! {
            wait = waiters.wait_for(&mut share, &mut inputs, limit) => wait,
            () = guard.closing() => MemoryWait::ShardClosing,
        };
        let rejection = match wait {
            MemoryWait::Granted => {
                // Registered before the first read, so that the task learns of every later change.
                let registration = shared.open_spaces.register(space);
                let opened = tokio::select! {
                    opened = open(&shared, space, lease).instrument(span.clone()) => opened,
                    () = guard.closing() => Err(Rejection::NotOwner),
                };
                match opened {
                    Ok(opened) => {
                        count("ok");
                        let seconds = started.elapsed().as_secs_f64();
                        shared.metrics.space_open_duration.observe(seconds);
                        let while_open = (
                            registration,
                            GaugeGuard::new(shared.metrics.open_spaces.clone()),
                        );
                        let task =
                            SpaceTask::new(shared, space, guard, opened, share, inputs, to_front);
                        let running = task.run(waiters.joining).map(move |inputs| {
                            drop(while_open);
                            inputs
                        });
                        return Ok(running.boxed());
                    }
                    Err(rejection) => rejection,
                }
            }
            MemoryWait::TimedOut => Close::TryAgainLater.into(),
            MemoryWait::ShardClosing => Rejection::NotOwner,
            MemoryWait::Abandoned => continue,
            MemoryWait::LinkDown => return Err(inputs),
        };
        count(rejection.label());
        waiters.reject(rejection, &to_front).await;
    }
}

/// Why a space was not opened.
#[derive(Clone, Copy)]
enum Rejection {
    /// The front-end holds the handshake and retries.
    NotOwner,
    Refused(Close),
}

impl Rejection {
    /// The `result` label in metrics.
    fn label(self) -> &'static str {
        match self {
            Rejection::NotOwner => "unavailable",
            Rejection::Refused(Close::NotAReader) => "not_found",
            Rejection::Refused(Close::TryAgainLater) => "no_memory",
            Rejection::Refused(_) => "error",
        }
    }
}

impl From<Close> for Rejection {
    fn from(close: Close) -> Rejection {
        Rejection::Refused(close)
    }
}

impl From<StoreError> for Rejection {
    fn from(error: StoreError) -> Rejection {
        match error {
            StoreError::Unavailable(_) | StoreError::Aborted(_) | StoreError::Fenced => {
                Rejection::NotOwner
            }
            _ => Close::CouldNotOpen.into(),
        }
    }
}

/// The joins and restore requests that wait for a space to open.
#[derive(Default)]
struct Waiters {
    joining: VecDeque<Input>,
}

/// How waiting for memory ended.
enum MemoryWait {
    Granted,
    TimedOut,
    /// All waiting peers have disconnected.
    Abandoned,
    ShardClosing,
    LinkDown,
}

impl Waiters {
    fn is_empty(&self) -> bool {
        self.joining.is_empty()
    }

    async fn reject(self, rejection: Rejection, to_front: &LinkSender<ToFront>) {
        for input in self.joining {
            let Input::Join(AuthenticatedPeer { connection, .. }) = input else {
                continue;
            };
            let reply = match rejection {
                Rejection::NotOwner => ToFront::NotOwner { connection },
                Rejection::Refused(close) => ToFront::Refused {
                    connection,
                    code: close.code(),
                },
            };
            let _ = to_front.send(reply).await;
        }
    }

    fn handle(&mut self, input: Input) {
        match input {
            join @ (Input::Join(_) | Input::Restore { .. }) => self.joining.push_back(join),
            // The hosting state is loaded when the space opens.
            Input::Disconnect { done, .. } => {
                let _ = done.send(());
            }
            Input::Leave { connection } => self.joining.retain(
                |input| !matches!(input, Input::Join(authenticated) if authenticated.connection == connection),
            ),
            // From connections that are already closed.
            Input::Message { .. } | Input::Barrier(..) | Input::Credit { .. } => {}
        }
    }

    /// Waits for memory while there are waiters, for at most `limit`.
    async fn wait_for(
        &mut self,
        share: &mut MemoryShare,
        inputs: &mut mpsc::Receiver<Input>,
        limit: Duration,
    ) -> MemoryWait {
        let deadline = tokio::time::sleep(limit);
        tokio::pin!(deadline);
        while !self.is_empty() {
            tokio::select! {
                biased;
                () = share.granted() => return MemoryWait::Granted,
                input = inputs.recv() => match input {
                    Some(input) => self.handle(input),
                    None => return MemoryWait::LinkDown,
                },
                () = &mut deadline => return MemoryWait::TimedOut,
            }
        }
        MemoryWait::Abandoned
    }
}

/// The initial state of a space's task.
pub(crate) struct LoadedSpace {
    /// Count and sum of every collection with at least one version.
    pub(crate) sums: Vec<(String, Sums)>,
    /// Write permissions according to the stored access versions.
    pub(crate) judge: Judge,
    /// The versions that wait for a dependency.
    pub(crate) waiting: Vec<WaitingRow>,
    /// The key that readers of a private space must prove.
    pub(crate) read_key: Option<Did>,
    pub(crate) needs_restore: bool,
    /// Whether files remain to be fetched.
    pub(crate) has_pending_files: bool,
    pub(crate) policy: IngestPolicy,
}

/// Loads a space. `lease` predates the first read, so the result is current for as long as it lasts.
async fn open(
    shared: &Arc<Shared>,
    space: ContentId,
    lease: Lease,
) -> Result<LoadedSpace, Rejection> {
    let settled = shared.committer.settle(lease.shard).await;
    settled.map_err(|_| Close::CouldNotOpen)?;
    let read_policy = shared.store.read_policy(&space).await?;
    let read_policy = read_policy.ok_or(Close::NotAReader)?;
    let opened = shared.store.open_space(&space).await?;
    let opened = opened.ok_or(Close::NotAReader)?;
    if opened.policy.is_carry_space {
        // A peer that finds itself level concludes that its passes are in effect.
        apply_passes(shared, lease, space).await?;
    }
    let constitution = parse_constitution(space, &opened.constitution).ok_or_else(|| {
        tracing::error!("a space's stored constitution is invalid");
        Close::CouldNotOpen
    })?;
    // Replaying a long history would block the runtime.
    let access = opened.access;
    let judge = tokio::task::spawn_blocking(move || Judge::open(constitution, &access));
    let judge = judge.await.map_err(|error| {
        tracing::error!(%error, "a space's history could not be replayed");
        Close::CouldNotOpen
    })?;
    let judge = judge.map_err(|error| {
        tracing::error!(%error, "a space could not be opened");
        Close::CouldNotOpen
    })?;
    Ok(LoadedSpace {
        sums: opened.sums,
        waiting: opened.waiting,
        judge,
        read_key: read_policy.read_key,
        needs_restore: opened.needs_restore,
        has_pending_files: opened.has_pending_files,
        policy: opened.policy,
    })
}

/// Parses a stored constitution, which omits its id because that equals the space's.
pub(crate) fn parse_constitution(space: ContentId, canonical: &[u8]) -> Option<Constitution> {
    let Ok(Value::Object(mut object)) = json::from_slice(canonical, json::MAX_MESSAGE_DEPTH) else {
        return None;
    };
    object.insert("id", space.to_string());
    Constitution::check(Value::Object(object)).ok()
}
