//! Opening a space: room for it, what the store has of it, and the engine over that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use engine::Judge;
use engine::rows::{Terms, WaitingRow};
use futures::FutureExt;
use futures::future::BoxFuture;
use link::{LinkSender, ToFront};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, Value};
use minca_sync::close::Close;
use minca_sync::shallow::Sums;
use prometheus::IntGauge;
use store::{Lease, StoreError};
use tokio::sync::mpsc;

use crate::connection::Proven;
use crate::hosting::apply_passes;
use crate::memory::Share;
use crate::shared::Shared;
use crate::space::{Input, SpaceTask};

/// Waits for someone to come, opens the space and runs it. Where it can't be opened
/// whoever waits is refused. Ends when nobody needs the space; whoever comes in the
/// last moment is in the receiver.
pub(crate) async fn open_and_run(
    shared: Arc<Shared>,
    space: ContentId,
    inputs: mpsc::Receiver<Input>,
    to_front: LinkSender<ToFront>,
) -> mpsc::Receiver<Input> {
    // Each boxed for itself: else a space that runs keeps the room that opening it took.
    match Box::pin(begin(shared, space, inputs, to_front)).await {
        Ok(running) => running.await,
        Err(inputs) => inputs,
    }
}

/// Opens a space for whoever comes and gives what runs it; or the inputs back, where nobody
/// needs it.
async fn begin(
    shared: Arc<Shared>,
    space: ContentId,
    mut inputs: mpsc::Receiver<Input>,
    to_front: LinkSender<ToFront>,
) -> Result<BoxFuture<'static, mpsc::Receiver<Input>>, mpsc::Receiver<Input>> {
    loop {
        let mut lobby = Lobby::default();
        let first = tokio::time::timeout(shared.config.idle_close, inputs.recv()).await;
        let Ok(Some(first)) = first else {
            return Err(inputs);
        };
        lobby.take(first);
        if lobby.is_empty() {
            continue;
        }
        let Some(mut guard) = shared.guard_for(&space) else {
            lobby.reject(Rejection::NotOwner, &to_front).await;
            continue;
        };
        let lease = guard.lease();
        let mut share = shared.memory.share(space);
        let limit = shared.config.wait_for_memory;
        let wait = tokio::select! {
            wait = lobby.wait_for(&mut share, &mut inputs, limit) => wait,
            () = guard.closing() => Wait::ShardClosing,
        };
        let rejection = match wait {
            Wait::IsOver => {
                // Registered before the first read, so that the task learns of every later change.
                let registration = shared.open_spaces.opens(space);
                let opened = tokio::select! {
                    opened = open(&shared, space, lease) => opened,
                    () = guard.closing() => Err(Rejection::NotOwner),
                };
                match opened {
                    Ok(opened) => {
                        let while_open = (registration, CountedOpen::new(&shared));
                        let task =
                            SpaceTask::new(shared, space, guard, opened, share, inputs, to_front);
                        let running = task.run(lobby.joining).map(move |inputs| {
                            drop(while_open);
                            inputs
                        });
                        return Ok(running.boxed());
                    }
                    Err(rejection) => rejection,
                }
            }
            Wait::TookTooLong => {
                share.freed("refused");
                Close::TryAgainLater.into()
            }
            Wait::ShardClosing => Rejection::NotOwner,
            Wait::IsInVain => continue,
            Wait::HostStops => return Err(inputs),
        };
        lobby.reject(rejection, &to_front).await;
    }
}

/// Why a space was not opened.
#[derive(Clone, Copy)]
enum Rejection {
    /// The front-end holds the handshake and retries.
    NotOwner,
    Refused(Close),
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

/// Who wants to join a space that isn't open yet.
#[derive(Default)]
struct Lobby {
    joining: VecDeque<Input>,
}

/// How waiting for memory ended.
enum Wait {
    IsOver,
    TookTooLong,
    /// Whoever waited is gone.
    IsInVain,
    ShardClosing,
    HostStops,
}

impl Lobby {
    fn is_empty(&self) -> bool {
        self.joining.is_empty()
    }

    async fn reject(self, rejection: Rejection, to_front: &LinkSender<ToFront>) {
        for input in self.joining {
            let Input::Join(Proven { connection, .. }) = input else {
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

    fn take(&mut self, input: Input) {
        match input {
            join @ (Input::Join(_) | Input::ReadBack { .. }) => self.joining.push_back(join),
            // What a join is judged by is read when the space is opened.
            Input::LetGo { done, .. } => {
                let _ = done.send(());
            }
            Input::Leave { connection } => self.joining.retain(
                |input| !matches!(input, Input::Join(proven) if proven.connection == connection),
            ),
            // Of connections that were let go.
            Input::Message { .. } | Input::Barrier(..) | Input::Room { .. } => {}
        }
    }

    /// Waits until there is memory for the space, as long as anybody wants in.
    async fn wait_for(
        &mut self,
        share: &mut Share,
        inputs: &mut mpsc::Receiver<Input>,
        most: Duration,
    ) -> Wait {
        let too_long = tokio::time::sleep(most);
        tokio::pin!(too_long);
        while !self.is_empty() {
            tokio::select! {
                biased;
                () = share.is_there() => return Wait::IsOver,
                input = inputs.recv() => match input {
                    Some(input) => self.take(input),
                    None => return Wait::HostStops,
                },
                () = &mut too_long => return Wait::TookTooLong,
            }
        }
        Wait::IsInVain
    }
}

/// Counts a space as open for as long as it lives.
struct CountedOpen(IntGauge);

impl CountedOpen {
    fn new(shared: &Shared) -> CountedOpen {
        let open = shared.metrics.spaces.with_label_values(&["open"]);
        open.inc();
        CountedOpen(open)
    }
}

impl Drop for CountedOpen {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// What a space's task begins with.
pub(crate) struct Opened {
    /// Count and sum of every collection with at least one version.
    pub(crate) sums: Vec<(String, Sums)>,
    /// Who may write what, by the access versions stored.
    pub(crate) judge: Judge,
    /// The versions that wait for a dependency.
    pub(crate) waiting: Vec<WaitingRow>,
    /// What readers of a private space prove.
    pub(crate) read_key: Option<Did>,
    /// Whether it is yet to be read back from the bucket.
    pub(crate) is_lost: bool,
    /// Whether files of it are to be fetched.
    pub(crate) wants_files: bool,
    /// What is taken in of it.
    pub(crate) terms: Terms,
}

/// Loads a space. `lease` predates the first read, so the result is current for as long as it lasts.
async fn open(shared: &Arc<Shared>, space: ContentId, lease: Lease) -> Result<Opened, Rejection> {
    let settled = shared.committer.settle(lease.shard).await;
    settled.map_err(|_| Close::CouldNotOpen)?;
    let door = shared.store.door(&space).await?;
    let door = door.ok_or(Close::NotAReader)?;
    let opened = shared.store.open(&space).await?;
    let opened = opened.ok_or(Close::NotAReader)?;
    if opened.terms.is_carry_space {
        // A peer that finds itself level concludes that its passes are in effect.
        apply_passes(shared, lease, space).await?;
    }
    let constitution = read_constitution(space, &opened.constitution).ok_or_else(|| {
        tracing::error!("a space's stored constitution does not check out");
        Close::CouldNotOpen
    })?;
    // Replaying a long history takes too long for a thread that serves.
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
    Ok(Opened {
        sums: opened.sums,
        waiting: opened.waiting,
        judge,
        read_key: door.read_key,
        is_lost: opened.is_lost,
        wants_files: opened.wants_files,
        terms: opened.terms,
    })
}

/// The constitution as it is stored: without its id, which is the space's.
pub(crate) fn read_constitution(space: ContentId, canonical: &[u8]) -> Option<Constitution> {
    let Ok(Value::Object(mut object)) = json::read(canonical, json::MESSAGE_DEPTH) else {
        return None;
    };
    object.insert("id", space.to_string());
    Constitution::check(Value::Object(object)).ok()
}
