//! The parked sockets of this worker's shards.
//!
//! A parked socket is no peer of an engine, so its space can close. The front-end answers the
//! device's hellos until this module *wakes* the socket, which makes the front-end attach it again.
//!
//! A socket is registered before its stamp is compared with the database. An earlier change
//! therefore shows in the stamp, and a later one wakes the socket directly. The stamps are also
//! compared periodically, so a change that wakes no socket causes only a delay.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use billing::shared_space_limit::day_of;
use clock::unix_seconds;
use futures::future::join_all;
use jobs::{Error, Job, Runner};
use link::{ConnectionId, LinkSender, Stamp, ToFront, TrySendError};
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use rows::IngestMode;
use store::{Bounded, Shard, SpaceSummary, Store, StoreError, StoreResult};
use tokio_util::task::AbortOnDropHandle;

use crate::config::WorkerConfig;
use crate::database::GroupedReader;
use crate::hosting::UserRecorder;
use crate::shards::{LeaseWatch, ShardGuard};

/// How many idle timeouts pass between two comparisons of all stamps. By default that is four
/// minutes.
const IDLE_TIMEOUTS_PER_CHECK: u32 = 4;
/// The longest time between two comparisons, which bounds the delay that a lost wake-up causes.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(240);
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

const SPACES_PER_STATEMENT: usize = 1_000;

/// Registers parked sockets, and wakes them when their spaces change.
pub(crate) struct ParkedSockets {
    allows_parking: bool,
    state: Mutex<State>,
    summaries: GroupedReader<ContentId, Option<SpaceSummary>>,
    leases: LeaseWatch,
    to_front: LinkSender<ToFront>,
    /// `None` if the host does not offer subscriptions.
    users: Option<Arc<UserRecorder>>,
    /// The last day on which all parked spaces were recorded as active.
    recorded_day: AtomicU64,
}

#[derive(Default)]
struct State {
    spaces: HashMap<ContentId, ParkedSpace>,
    /// The space of each connection. An entry stays until the front-end ends the connection.
    connections: HashMap<ConnectionId, ContentId>,
    /// For each shard that has had parked sockets, the task that releases them when the shard
    /// closes.
    shards: HashMap<Shard, AbortOnDropHandle<()>>,
}

struct ParkedSpace {
    shard: Shard,
    /// The sockets that have not been woken.
    sockets: Vec<ParkedSocket>,
}

#[derive(Clone, Copy)]
struct ParkedSocket {
    connection: ConnectionId,
    stamp: Stamp,
    /// The payer's share of sockets that this socket counts against.
    share: u64,
}

/// The parked sockets that count against one of a payer's shares.
#[derive(Clone, Copy)]
pub(crate) struct ParkedShare {
    pub(crate) sockets: u64,
    /// The space of one of these sockets, from which the payer can be found.
    pub(crate) space: ContentId,
}

impl ParkedSockets {
    pub(crate) fn new(
        config: &WorkerConfig,
        store: &Arc<Store>,
        leases: LeaseWatch,
        to_front: LinkSender<ToFront>,
        users: Option<Arc<UserRecorder>>,
    ) -> Arc<ParkedSockets> {
        Arc::new(ParkedSockets {
            allows_parking: config.allows_parking(),
            state: Mutex::default(),
            summaries: GroupedReader::start(store, Store::space_summaries, SPACES_PER_STATEMENT),
            leases,
            to_front,
            users,
            recorded_day: AtomicU64::new(0),
        })
    }

    /// Starts the job that compares all stamps with the database. `idle_timeout` is the time for
    /// which a space must be quiet before its sockets are parked.
    pub(crate) fn spawn(self: &Arc<Self>, runner: &Runner, idle_timeout: Duration) {
        let interval = idle_timeout.saturating_mul(IDLE_TIMEOUTS_PER_CHECK);
        let interval = interval.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL);
        runner.spawn_periodic(
            Job::new("check_parked"),
            interval,
            Arc::clone(self),
            Self::check_all,
        );
    }

    /// The number of parked connections.
    pub(crate) fn count(&self) -> usize {
        self.state.lock().connections.len()
    }

    /// Counts the parked sockets of each share.
    pub(crate) fn count_by_share(&self) -> HashMap<u64, ParkedShare> {
        let mut shares = HashMap::new();
        let state = self.state.lock();
        for (space, parked) in &state.spaces {
            for socket in &parked.sockets {
                let share = shares.entry(socket.share).or_insert(ParkedShare {
                    sockets: 0,
                    space: *space,
                });
                share.sockets += 1;
            }
        }
        shares
    }

    /// Handles a [`link::ToWorker::Watch`], and answers it from a new task.
    pub(crate) fn watch(
        self: &Arc<Self>,
        connection: ConnectionId,
        space: ContentId,
        stamp: Stamp,
        payer: u64,
    ) {
        // A previous owner with other settings may have parked the socket.
        if !self.allows_parking {
            return self.send(ToFront::Wake { connection });
        }
        let socket = ParkedSocket {
            connection,
            stamp,
            share: payer,
        };
        if !self.register(space, socket) {
            return self.send(ToFront::NotOwner { connection });
        }
        let parked = Arc::clone(self);
        tokio::spawn(async move {
            match parked.current_stamp(space).await {
                Ok(current) if current == Some(stamp) => {
                    if let Some(users) = &parked.users {
                        users.record_connected(space);
                    }
                    let _ = parked
                        .to_front
                        .send(ToFront::Payer { connection, payer })
                        .await;
                    let _ = parked.to_front.send(ToFront::Admitted { connection }).await;
                }
                Ok(_) => parked.send(ToFront::Wake { connection }),
                Err(_) => parked.send(ToFront::NotOwner { connection }),
            }
        });
    }

    /// Adds a socket. Returns false if the space's shard admits no peers.
    fn register(self: &Arc<Self>, space: ContentId, socket: ParkedSocket) -> bool {
        // The guard is taken under the lock, so that the shard's task cannot miss this socket.
        let mut state = self.state.lock();
        let Some(guard) = self.leases.guard(&space) else {
            return false;
        };
        let shard = guard.lease().shard;
        state.shards.entry(shard).or_insert_with(|| {
            AbortOnDropHandle::new(tokio::spawn(Self::release_when_closing(
                Arc::downgrade(self),
                guard,
            )))
        });
        state.connections.insert(socket.connection, space);
        let parked = state.spaces.entry(space).or_insert_with(|| ParkedSpace {
            shard,
            sockets: Vec::with_capacity(1),
        });
        parked.sockets.push(socket);
        true
    }

    /// Forgets a connection that has ended. Does nothing if it is not parked.
    pub(crate) fn remove(&self, connection: ConnectionId) {
        let mut state = self.state.lock();
        if let Some(space) = state.connections.remove(&connection)
            && let Entry::Occupied(mut entry) = state.spaces.entry(space)
        {
            let sockets = &mut entry.get_mut().sockets;
            sockets.retain(|socket| socket.connection != connection);
            if sockets.is_empty() {
                entry.remove();
            }
        }
    }

    /// Wakes the parked sockets of a space that has changed, or is about to.
    pub(crate) fn wake(&self, space: &ContentId) {
        let parked = self.state.lock().spaces.remove(space);
        for socket in parked.into_iter().flat_map(|parked| parked.sockets) {
            let connection = socket.connection;
            self.send(ToFront::Wake { connection });
        }
    }

    /// Compares the stamps of all parked sockets with the database. Once a day, also records their
    /// spaces as active, so that a free account with a connected device does not count as idle.
    async fn check_all(self: Arc<Self>) -> Result<(), Error> {
        let spaces: Vec<ContentId> = self.state.lock().spaces.keys().copied().collect();
        let day = day_of(unix_seconds());
        if let Some(users) = &self.users
            && self.recorded_day.swap(day, Ordering::Relaxed) != day
        {
            for space in &spaces {
                users.record_connected(*space);
            }
        }
        for page in spaces.chunks(SPACES_PER_STATEMENT) {
            let stamps = join_all(page.iter().map(|space| self.current_stamp(*space))).await;
            for (space, current) in page.iter().zip(stamps) {
                if self.has_other_stamp(space, current?) {
                    self.wake(space);
                }
            }
        }
        Ok(())
    }

    fn has_other_stamp(&self, space: &ContentId, current: Option<Stamp>) -> bool {
        let state = self.state.lock();
        let mut sockets = state
            .spaces
            .get(space)
            .into_iter()
            .flat_map(|parked| &parked.sockets);
        sockets.any(|socket| Some(socket.stamp) != current)
    }

    /// Reads a space's stamp from the database. `None` if the space must have no parked sockets.
    async fn current_stamp(&self, space: ContentId) -> StoreResult<Option<Stamp>> {
        match self.summaries.read(space, 1).await {
            Ok(summary) => Ok(summary.as_ref().and_then(stamp_of)),
            // Opening the space starts its repair.
            Err(StoreError::Corrupt(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Waits until the guard's shard closes on this worker, and then releases its parked sockets. A
    /// handover waits for the guard.
    async fn release_when_closing(parked: Weak<Self>, mut guard: ShardGuard) {
        guard.closing().await;
        let Some(parked) = parked.upgrade() else {
            return;
        };
        let shard = guard.lease().shard;
        let mut state = parked.state.lock();
        state.shards.remove(&shard);
        let spaces = state.spaces.extract_if(|_, space| space.shard == shard);
        for socket in spaces.flat_map(|(_, space)| space.sockets) {
            let connection = socket.connection;
            parked.send(ToFront::Detach { connection });
        }
    }

    /// Sends a message without waiting for capacity on the link.
    fn send(&self, message: ToFront) {
        if let Err(TrySendError::Full(message)) = self.to_front.try_send(message) {
            let to_front = self.to_front.clone();
            tokio::spawn(async move { to_front.send(message).await });
        }
    }
}

/// The stamp of a stored space, or `None` if the space is not hosted or needs its peers: to restore
/// it, to repair it, or as sources of files.
fn stamp_of(summary: &SpaceSummary) -> Option<Stamp> {
    let state = summary.state?;
    let Bounded::Within(sums) = &summary.sums else {
        return None;
    };
    let fetches_files = summary.has_pending_files && state.policy.mode == IngestMode::All;
    if summary.needs_restore || summary.is_damaged || fetches_files {
        return None;
    }
    let sums = sums.iter().map(|(name, sums)| (name, sums));
    Some(engine::stamp(sums, state.read_key, state.policy))
}
