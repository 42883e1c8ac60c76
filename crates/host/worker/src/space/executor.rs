//! Runs an engine's asynchronous effects: verification, store reads, commits and file transfers.
//!
//! The space's task polls the work in flight, so ending the task cancels it.

use std::sync::Arc;

use engine::{Effect, Event, Metric, Millis, ParkingOffer, PeerId, StorageGrant};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use link::ToFront;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;
use rows::OpenedSpace;
use store::Lease;

use super::file_effects::FileEffects;
use super::peers::to_connection_id;
use super::storage::SpaceStorage;
use super::trace::WriteTrace;
use crate::accounts::{PeerMeter, SpaceAccount};
use crate::batcher::Cost;
use crate::damage::Damage;
use crate::files::{Downloader, PartBuffers, Uploader};
use crate::hosting::{UserRecorder, may_change_passes};
use crate::last_connections::LastConnections;
use crate::parked::ParkedSockets;
use crate::scheduling::Submitter;
use crate::shards::LeaseWatch;
use crate::verify::{NoteVerifier, VersionVerifier};

/// The longest collection name, in bytes, for which a space's database queries count as having a
/// bounded cost. The store returns the name with each version, and the protocol does not limit its
/// length. The queries of a space with a longer name may be expensive, so the batcher keeps them
/// apart from the cheap queries.
const MAX_EXPRESS_NAME_BYTES: usize = 1 << 10;

/// The process-wide components to which executors delegate.
pub(crate) struct EffectServices {
    pub(crate) storage: Arc<SpaceStorage>,
    pub(crate) versions: Arc<VersionVerifier>,
    pub(crate) notes: Arc<NoteVerifier>,
    pub(crate) downloader: Arc<Downloader>,
    pub(crate) uploader: Arc<Uploader>,
    pub(crate) part_buffers: Arc<PartBuffers>,
    /// Records who reads and writes each space. `None` if the host does not offer subscriptions.
    pub(crate) users: Option<Arc<UserRecorder>>,
    pub(crate) connections: Arc<LastConnections>,
    pub(crate) parked: Arc<ParkedSockets>,
}

/// An effect that the space's task must apply itself, in order.
pub(super) enum Action {
    Send(ToFront),
    Park(PeerId, Box<ParkingOffer>),
    /// The engine has finished with the batch of versions that a restore or a pull gave it.
    BatchIngested,
    FileStored(FileId),
    ReadKeyChanged(Did),
    Count(Metric),
    /// The space must close.
    Abandon,
}

/// The effects in flight for one open space.
pub(super) struct Executor {
    space: ContentId,
    lease: Lease,
    leases: LeaseWatch,
    storage: Arc<SpaceStorage>,
    versions: Arc<VersionVerifier>,
    notes: Arc<NoteVerifier>,
    connections: Arc<LastConnections>,
    parked: Arc<ParkedSockets>,
    account: Arc<SpaceAccount>,
    files: FileEffects,
    in_flight: InFlight,
    passes: PassCommitState,
    cost: Cost,
    trace: WriteTrace,
}

/// Whether the space can contain passes, and whether a commit is changing them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PassCommitState {
    NotACarrySpace,
    Unchanged,
    /// The commit in flight may change passes.
    Committing,
}

impl Executor {
    /// An executor for a space that was opened under `lease`.
    pub(super) fn new(
        services: &EffectServices,
        leases: LeaseWatch,
        account: Arc<SpaceAccount>,
        lease: Lease,
        stored: &OpenedSpace,
    ) -> Executor {
        let space = account.space();
        Executor {
            cost: cost_of(stored.sums.iter().map(|(name, _)| name)),
            space,
            lease,
            leases,
            storage: Arc::clone(&services.storage),
            versions: Arc::clone(&services.versions),
            notes: Arc::clone(&services.notes),
            connections: Arc::clone(&services.connections),
            parked: Arc::clone(&services.parked),
            account: Arc::clone(&account),
            files: FileEffects::new(
                account,
                Arc::clone(&services.storage),
                Arc::clone(&services.downloader),
                services.uploader.for_space(space, lease),
                Arc::clone(&services.part_buffers),
            ),
            in_flight: InFlight::new(),
            passes: if stored.policy.is_carry_space {
                PassCommitState::Unchanged
            } else {
                PassCommitState::NotACarrySpace
            },
            trace: WriteTrace::default(),
        }
    }

    pub(super) fn account(&self) -> &SpaceAccount {
        &self.account
    }

    /// Starts a check of whether the space's payers now have room for data that was refused
    /// earlier, if such a check is due.
    pub(super) fn poll_for_storage(&mut self) {
        if let Some(poll) = self.account.poll_for_storage() {
            self.start(poll.map(|has_room| {
                if has_room {
                    Event::RoomFreed
                } else {
                    Event::Tick
                }
            }));
        }
    }

    /// Notes that a device has connected to the space.
    pub(super) fn record_connection(&self) {
        self.connections.record(self.space);
    }

    pub(super) fn trace(&mut self) -> &mut WriteTrace {
        &mut self.trace
    }

    pub(super) fn is_committing_passes(&self) -> bool {
        self.passes == PassCommitState::Committing
    }

    /// The result of the next effect to finish. Pending while none is in flight. Cancel-safe.
    pub(super) async fn next(&mut self) -> Event {
        let event = self.in_flight.next().await;
        if let Event::Committed { .. } = event {
            // This includes a failed commit, which may have succeeded nevertheless.
            self.parked.wake(&self.space);
            if self.is_committing_passes() {
                self.passes = PassCommitState::Unchanged;
            }
        }
        event
    }

    /// Starts an asynchronous effect and returns `None`. For a synchronous effect, returns the
    /// action that the caller must perform, if any. If the effect reads versions or a file for a
    /// peer, `meter` must be that peer's traffic meter, or `None` if the peer has left.
    pub(super) fn execute(
        &mut self,
        effect: Effect,
        meter: Option<Arc<PeerMeter>>,
        now: Millis,
    ) -> Option<Action> {
        let space = self.space;
        let lease = self.lease;
        let storage = Arc::clone(&self.storage);
        let cost = self.cost;
        let send = |message| Some(Action::Send(message));
        match effect {
            Effect::Verify {
                job,
                principal,
                peer,
                lane,
                in_carry_space,
                is_new,
                checks_files,
                versions,
                micros,
            } => {
                let from = Submitter {
                    lane,
                    space,
                    principal,
                    peer,
                };
                let verifier = Arc::clone(&self.versions);
                let account = Arc::clone(&self.account);
                let span = self.trace.verify(job, versions.len());
                self.start(async move {
                    let outcomes = verifier
                        .verify(from, in_carry_space, versions, micros)
                        .await;
                    drop(span);

                    let valid: Vec<_> = outcomes.results.iter().flatten().collect();
                    let room = if is_new && !valid.is_empty() {
                        // Box the future, because it is large and would otherwise enlarge the
                        // future of every verification.
                        Box::pin(account.admit(&valid, !checks_files, principal)).await
                    } else {
                        StorageGrant::All
                    };
                    Event::Verified {
                        room,
                        ceiling: account.ceiling(),
                        job,
                        outcomes: outcomes.results,
                        notes_checked: outcomes.notes,
                    }
                })
            }
            Effect::CheckWho {
                peer,
                session,
                payload,
            } => {
                let notes = Arc::clone(&self.notes);
                self.start(async move {
                    let note = notes.verify(session, payload).await.map(Box::new);
                    Event::WhoChecked { peer, note }
                })
            }
            Effect::ReadRows { job, query } => self.start(async move {
                let rows = storage.read(space, query, cost).await;
                Event::RowsRead { job, rows }
            }),
            Effect::ReadRuns {
                job,
                collections,
                depth,
            } => self.start_fenced(async move {
                let runs = storage.store().runs(&space, &collections, depth).await;
                let runs = runs.map_err(|error| storage.failure(space, error));
                Event::RunsRead { job, runs }
            }),
            Effect::ReadItems { job, spans, depth } => self.start_fenced(async move {
                let items = storage.store().items_of_collections(&space, &spans, depth);
                let items = items.await.map_err(|error| storage.failure(space, error));
                Event::ItemsRead { job, items }
            }),
            Effect::ReadVersions {
                job,
                principal,
                peer,
                ids,
                max_bytes,
            } => self.start_fenced(async move {
                let from = Submitter::bulk(space, principal, peer);
                let versions = storage.versions_for_peer(from, ids, max_bytes, meter).await;
                Event::VersionsRead { job, versions }
            }),
            Effect::Commit { job, batch } => {
                let has_passes =
                    self.passes != PassCommitState::NotACarrySpace && may_change_passes(&batch);
                if has_passes {
                    self.passes = PassCommitState::Committing;
                }
                if cost == Cost::Bounded {
                    self.cost = cost_of(batch.inserts.iter().map(|row| &row.collection));
                }

                let cost = self.cost;
                let account = Arc::clone(&self.account);
                let span = self.trace.commit(batch.inserts.len());
                self.start(async move {
                    let outcome = storage
                        .commit(lease, &account, batch, cost, has_passes, span)
                        .await;
                    Event::Committed { job, outcome }
                })
            }
            Effect::File(effect) => {
                let event = self.files.execute(effect, meter)?;
                self.start_fenced(event.map(Event::File))
            }
            Effect::CpuUsed { account, micros } => {
                let until = self.account.charge_cpu(account, micros, now)?;
                self.start(async move { Event::Throttle { account, until } })
            }
            Effect::Send { peer, message } => send(ToFront::Send {
                connection: to_connection_id(peer),
                bytes: message,
            }),
            Effect::SendPriority { peer, message } => send(ToFront::SendPriority {
                connection: to_connection_id(peer),
                bytes: message,
            }),
            Effect::Handled { peer, .. } if peer == PeerId::BUCKET => Some(Action::BatchIngested),
            Effect::Handled { peer, bytes } => send(ToFront::Credit {
                connection: to_connection_id(peer),
                bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            }),
            Effect::Throttled { peer, is_throttled } => send(ToFront::Throttled {
                connection: to_connection_id(peer),
                is_throttled,
            }),
            Effect::Close { peer, code } => send(ToFront::Close {
                connection: to_connection_id(peer),
                code,
            }),
            Effect::Ticket {
                peer,
                number,
                ticket,
            } => send(ToFront::Ticket {
                connection: to_connection_id(peer),
                number,
                ticket,
            }),
            Effect::Park { peer, offer } => Some(Action::Park(peer, offer)),
            Effect::WakeParked => {
                self.parked.wake(&space);
                None
            }
            Effect::FileStored(file) => Some(Action::FileStored(file)),
            Effect::ReadKeyChanged(read_key) => Some(Action::ReadKeyChanged(read_key)),
            Effect::ReportMissingRows => {
                storage.report(space, Damage::MissingRows);
                None
            }
            Effect::Metric(metric) => Some(Action::Count(metric)),
            Effect::Abandon => Some(Action::Abandon),
        }
    }

    /// Adds `work` to the effects in flight. Always returns `None`, so that [`Executor::execute`]
    /// can return the result directly.
    fn start(&mut self, work: impl Future<Output = Event> + Send + 'static) -> Option<Action> {
        self.in_flight.push(work);
        None
    }

    /// Like [`Executor::start`], but holds back the result of `read` while the lease is not valid.
    /// Another worker may have taken over the shard, so the result could contain versions that the
    /// other worker committed. That worker may also have committed a member's removal. This engine
    /// would not know of the removal, and could send the new versions to the removed member.
    fn start_fenced(
        &mut self,
        read: impl Future<Output = Event> + Send + 'static,
    ) -> Option<Action> {
        let valid = self.leases.until_valid(self.lease);
        self.start(read.then(|event| valid.map(|()| event)))
    }
}

/// The futures of the effects that have not finished yet.
struct InFlight(FuturesUnordered<BoxFuture<'static, Event>>);

impl InFlight {
    fn new() -> InFlight {
        // `FuturesUnordered` wakes its own task whenever it has polled all of its futures in one
        // call. A space usually has one effect in flight, so each effect would cause an extra run
        // of the task. A future that is never woken prevents that, and also keeps the stream from
        // ending.
        let futures = FuturesUnordered::new();
        futures.push(std::future::pending::<Event>().boxed());
        InFlight(futures)
    }

    fn push(&mut self, work: impl Future<Output = Event> + Send + 'static) {
        self.0.push(work.boxed());
    }

    /// The result of the next future to finish. Pending while there is none. Cancel-safe.
    async fn next(&mut self) -> Event {
        self.0.select_next_some().await
    }
}

fn cost_of<'a>(mut collections: impl Iterator<Item = &'a String>) -> Cost {
    if collections.any(|name| name.len() > MAX_EXPRESS_NAME_BYTES) {
        Cost::Unbounded
    } else {
        Cost::Bounded
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Wake, Waker};

    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn an_effect_wakes_its_task_only_when_it_finishes() {
        let wakes = Arc::new(WakeCount::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let poll = |in_flight: &mut InFlight| {
            let next = std::pin::pin!(in_flight.next());
            next.poll(&mut Context::from_waker(&waker))
        };
        let mut in_flight = InFlight::new();
        assert!(poll(&mut in_flight).is_pending());
        wakes.0.store(0, Ordering::Relaxed);

        let (finish, finished) = oneshot::channel::<()>();
        in_flight.push(finished.map(|_| Event::Tick));
        assert!(poll(&mut in_flight).is_pending());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);

        finish.send(()).unwrap();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert_matches!(poll(&mut in_flight), Poll::Ready(Event::Tick));
        assert!(poll(&mut in_flight).is_pending());
    }
}
