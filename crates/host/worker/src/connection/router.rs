//! Routes link messages to connections, and starts and cleans up the tasks of spaces. The router
//! never waits for a connection or a space, so a slow one cannot block the link.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use instrumentation::gauge_value;
use link::{ConnectionId, LinkReceiver, LinkSender, ReadPolicy, ToFront, ToWorker};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use prometheus::IntGauge;
use store::{PolicyLookup, Store, StoreResult};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::parser::Parser;
use super::task::Connection;
use crate::database::GroupedReader;
use crate::metrics::WorkerMetrics;
use crate::parked::ParkedSockets;
use crate::shards::LeaseWatch;
use crate::space::{self, AuthenticatedPeer, DisconnectCause, Input, RestoreOutcome, SpaceOpener};

const COMMAND_QUEUE_CAPACITY: usize = 16;

/// The number of lookups and claimed read keys at which a statement takes no more lookups.
const MAX_LOOKUP_GROUP_WEIGHT: usize = 512;

/// Lets the rest of the worker reach the tasks of spaces.
#[derive(Clone)]
pub(crate) struct RouterHandle {
    commands: mpsc::Sender<(ContentId, Input)>,
    connection_count: Arc<AtomicUsize>,
}

impl RouterHandle {
    /// Tells an open space that its database row changed, and waits until the space has
    /// disconnected the peers that `cause` affects.
    pub(crate) async fn disconnect(&self, space: ContentId, cause: DisconnectCause) {
        let (done, closed) = oneshot::channel();
        let input = Input::Disconnect { cause, done };
        // Sending or waiting fails only if the router or the space's task has ended, in which case
        // the peers are already disconnected.
        let _ = self.commands.send((space, input)).await;
        let _ = closed.await;
    }

    /// Opens a space without a peer, to restore the space or to derive its read key from its
    /// history. Returns `None` if opening or restoring failed.
    pub(crate) async fn restore(&self, space: ContentId) -> Option<RestoreOutcome> {
        let (done, restored) = oneshot::channel();
        let _ = self.commands.send((space, Input::Restore { done })).await;
        restored.await.ok()
    }

    /// If the space is open, makes it look for files that it has yet to fetch.
    pub(crate) async fn rescan_files(&self, space: ContentId) {
        let _ = self.commands.send((space, Input::RescanFiles)).await;
    }

    pub(crate) fn connection_count(&self) -> usize {
        self.connection_count.load(Ordering::Relaxed)
    }

    /// Whether the router has stopped, because the link is down or the router panicked.
    pub(crate) fn is_closed(&self) -> bool {
        self.commands.is_closed()
    }
}

/// What a space's task returns when it ends: the space id and the input channel, in which a peer's
/// join may still be waiting.
type EndedTask = (ContentId, mpsc::Receiver<Input>);

/// Owns the connections and the tasks of spaces.
pub(crate) struct Router {
    opener: Arc<SpaceOpener>,
    parser: Arc<Parser>,
    parked: Arc<ParkedSockets>,
    lookups: Arc<GroupedReader<PolicyLookup, Option<store::ReadPolicy>>>,
    leases: LeaseWatch,
    to_front: LinkSender<ToFront>,
    commands: mpsc::Receiver<(ContentId, Input)>,
    /// The input channel of each space's task. An entry stays until the task has ended, so a space
    /// never has two tasks.
    spaces: HashMap<ContentId, mpsc::Sender<Input>>,
    tasks: JoinSet<EndedTask>,
    connections: HashMap<ConnectionId, Connection>,
    connection_count: Arc<AtomicUsize>,
    connection_gauge: IntGauge,
}

impl Router {
    pub(crate) fn new(
        opener: SpaceOpener,
        parser: Parser,
        parked: Arc<ParkedSockets>,
        store: &Arc<Store>,
        leases: LeaseWatch,
        to_front: LinkSender<ToFront>,
        metrics: &WorkerMetrics,
    ) -> (Router, RouterHandle) {
        let (sender, commands) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let handle = RouterHandle {
            commands: sender,
            connection_count: Arc::default(),
        };
        let lookups = GroupedReader::start(store, Store::read_policies, MAX_LOOKUP_GROUP_WEIGHT);
        let router = Router {
            opener: Arc::new(opener),
            parser: Arc::new(parser),
            parked,
            lookups: Arc::new(lookups),
            leases,
            to_front,
            commands,
            spaces: HashMap::new(),
            tasks: JoinSet::new(),
            connections: HashMap::new(),
            connection_count: Arc::clone(&handle.connection_count),
            connection_gauge: metrics.connections.clone(),
        };
        (router, handle)
    }

    /// Routes messages until the link is down, and then waits for the spaces' tasks to end.
    pub(crate) async fn run(mut self, mut from_front: LinkReceiver<ToWorker>) {
        loop {
            tokio::select! {
                message = from_front.recv() => match message {
                    Some(message) => self.handle_message(message),
                    None => break,
                },
                Some((space, input)) = self.commands.recv() => self.handle_command(space, input),
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => self.reap(ended),
            }
            let count = self.connections.len() + self.parked.count();
            self.connection_count.store(count, Ordering::Relaxed);
            self.connection_gauge.set(gauge_value(count));
        }
        drop(self.commands);
        self.connections.clear();
        self.spaces.clear();
        while self.tasks.join_next().await.is_some() {}
    }

    fn handle_message(&mut self, message: ToWorker) {
        match message {
            ToWorker::Lookup {
                request,
                space,
                read_keys,
            } => {
                let to_front = self.to_front.clone();
                let lookups = Arc::clone(&self.lookups);
                tokio::spawn(async move {
                    let weight = 1 + read_keys.len();
                    let lookup = PolicyLookup { space, read_keys };
                    let policy = to_link_policy(lookups.read(lookup, weight).await);
                    let _ = to_front.send(ToFront::ReadPolicy { request, policy }).await;
                });
            }
            ToWorker::Admit {
                connection, space, ..
            } if !self.leases.is_admitting(&space) => {
                self.send(ToFront::NotOwner { connection });
            }
            ToWorker::Admit {
                connection,
                space,
                peer,
                read_key,
                address,
                socket,
                ticket,
            } => {
                let authenticated = AuthenticatedPeer {
                    connection,
                    did: peer,
                    read_key,
                    address,
                    socket,
                    ticket: ticket.map(Box::new),
                };
                // The peer may have a write waiting, so its readers attach while the space opens.
                // After a handshake, the space wakes them once it knows that the peer may read.
                if authenticated.is_reattaching() {
                    self.parked.wake(&space);
                }

                let space_task = self.ensure_task(space);
                let to_front = self.to_front.clone();
                let handle = Connection::start(
                    authenticated,
                    space,
                    space_task,
                    to_front,
                    Arc::clone(&self.parser),
                );
                self.connections.insert(connection, handle);
            }
            ToWorker::Watch {
                connection,
                space,
                stamp,
                payer,
                ..
            } => self.parked.watch(connection, space, stamp, payer),
            ToWorker::Message { connection, bytes } => {
                let fits = self
                    .connections
                    .get_mut(&connection)
                    .is_none_or(|handle| handle.try_enqueue(bytes));
                if !fits {
                    self.connections.remove(&connection);
                    tracing::warn!("a front-end exceeded a connection's flow-control window");
                    let code = Close::InternalError.code();
                    self.send(ToFront::Close { connection, code });
                }
            }
            ToWorker::Credit { connection, bytes } => {
                if let Some(connection) = self.connections.get(&connection) {
                    connection.add_credit(bytes as usize);
                }
            }
            ToWorker::Oversized { connection } => {
                if let Some(connection) = self.connections.get_mut(&connection) {
                    connection.report_oversized();
                }
            }
            ToWorker::Closed { connection } => {
                self.connections.remove(&connection);
                self.parked.remove(connection);
            }
        }
    }

    /// Sends a message to the front-end from a new task, so that the router does not wait for
    /// capacity on the link.
    fn send(&self, message: ToFront) {
        let to_front = self.to_front.clone();
        tokio::spawn(async move { to_front.send(message).await });
    }

    /// Forwards a job's command to a space's task. A restore request opens the space; other
    /// commands apply only if the space is already open. Every command wakes the space's parked
    /// sockets.
    fn handle_command(&mut self, space: ContentId, input: Input) {
        self.parked.wake(&space);
        match input {
            Input::Disconnect { done, .. } if !self.spaces.contains_key(&space) => {
                let _ = done.send(());
            }
            Input::RescanFiles if !self.spaces.contains_key(&space) => {}
            input => {
                let task = self.ensure_task(space);
                tokio::spawn(async move { task.send(input).await.is_ok() });
            }
        }
    }

    /// Returns the channel to a space's task, and starts the task if it is not running.
    fn ensure_task(&mut self, space: ContentId) -> mpsc::Sender<Input> {
        if let Some(task) = self.spaces.get(&space) {
            return task.clone();
        }
        let (task, inputs) = space::channel();
        self.spaces.insert(space, task.clone());
        self.start(space, inputs);
        task
    }

    fn start(&mut self, space: ContentId, mut inputs: mpsc::Receiver<Input>) {
        let opener = Arc::clone(&self.opener);
        let to_front = self.to_front.clone();
        self.tasks.spawn(async move {
            opener.serve(space, &mut inputs, to_front).await;
            (space, inputs)
        });
    }

    /// Cleans up after a space's task has ended. The task is restarted if it has unread inputs or a
    /// connection can still send to it.
    fn reap(&mut self, ended: Result<EndedTask, tokio::task::JoinError>) {
        let Ok((space, inputs)) = ended else {
            // Forget the failed task. Its connections need no cleanup here: each one closes itself
            // when it finds the task's channel closed. The next peer that joins reopens the space.
            tracing::error!("a space's task failed; its peers will reconnect");
            self.spaces.retain(|_, task| !task.is_closed());
            return;
        };
        // Restart the task if an input is waiting or may still arrive. The router itself holds one
        // sender of the input channel, so a count above one means that a connection or a job's
        // command can still send.
        if inputs.sender_strong_count() > 1 || !inputs.is_empty() {
            self.start(space, inputs);
        } else {
            self.spaces.remove(&space);
        }
    }
}

/// Converts the result of a lookup for the front-end, which retries a lookup that failed.
fn to_link_policy(found: StoreResult<Option<store::ReadPolicy>>) -> ReadPolicy {
    match found.map(|policy| policy.map(|policy| policy.read_key)) {
        Err(_) => ReadPolicy::Unavailable,
        Ok(None) => ReadPolicy::NotHosted,
        Ok(Some(None)) => ReadPolicy::Public,
        Ok(Some(Some(read_key))) => ReadPolicy::Private { read_key },
    }
}
