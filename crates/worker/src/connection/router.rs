//! Routes link messages to connections, and starts and reaps the tasks of spaces. It never waits
//! for either.

use std::collections::HashMap;
use std::sync::Arc;

use instrumentation::gauge_value;
use link::ReadPolicy;
use link::{ConnectionId, ToFront, ToWorker};
use link::{LinkReceiver, LinkSender};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::parser::Parser;
use crate::connection::{AuthenticatedPeer, Connection};
use crate::shared::Shared;
use crate::space::{self, DisconnectCause, Input};

/// A command for the router.
#[derive(Debug)]
pub(crate) enum RouterCommand {
    /// Disconnects peers because their space's hosting state or read key changed.
    Disconnect {
        space: ContentId,
        cause: DisconnectCause,
        done: oneshot::Sender<()>,
    },
    /// Opens a space without a peer, to restore it or to derive its read key from its history.
    /// `done` is dropped on failure.
    Restore {
        space: ContentId,
        done: oneshot::Sender<()>,
    },
}

/// A finished task's space and receiver, which may contain a late join.
type EndedTask = (ContentId, mpsc::Receiver<Input>);

pub(crate) struct Router {
    shared: Arc<Shared>,
    to_front: LinkSender<ToFront>,
    /// An entry stays until its task has ended, so a space never has two tasks.
    spaces: HashMap<ContentId, mpsc::Sender<Input>>,
    tasks: JoinSet<EndedTask>,
    connections: HashMap<ConnectionId, Connection>,
    parser: Arc<Parser>,
}

impl Router {
    pub(crate) fn new(shared: Arc<Shared>, to_front: LinkSender<ToFront>) -> Router {
        Router {
            parser: Arc::new(Parser::new(
                Arc::clone(&shared.pool),
                &shared.config,
                &shared.metrics,
            )),
            shared,
            to_front,
            spaces: HashMap::new(),
            tasks: JoinSet::new(),
            connections: HashMap::new(),
        }
    }

    /// Runs until the link is down; then waits for the spaces' tasks to end.
    pub(crate) async fn run(
        mut self,
        mut from_front: LinkReceiver<ToWorker>,
        mut commands: mpsc::Receiver<RouterCommand>,
    ) {
        loop {
            tokio::select! {
                message = from_front.recv() => match message {
                    Some(message) => self.handle_message(message),
                    None => break,
                },
                Some(command) = commands.recv() => self.handle_command(command),
                Some(ended) = self.tasks.join_next(), if !self.tasks.is_empty() => self.reap(ended),
            }
            let count = gauge_value(self.connections.len());
            self.shared.metrics.connections.set(count);
        }
        drop(commands);
        self.connections.clear();
        self.spaces.clear();
        while self.tasks.join_next().await.is_some() {}
    }

    fn handle_message(&mut self, message: ToWorker) {
        match message {
            ToWorker::Lookup { request, space } => {
                let (shared, to_front) = (Arc::clone(&self.shared), self.to_front.clone());
                tokio::spawn(async move {
                    let policy = read_policy(&shared, &space).await;
                    let _ = to_front.send(ToFront::ReadPolicy { request, policy }).await;
                });
            }
            ToWorker::Admit {
                connection, space, ..
            } if self.shared.guard_for(&space).is_none() => {
                self.send(ToFront::NotOwner { connection });
            }
            ToWorker::Admit {
                connection,
                space,
                peer,
                read_key,
                address,
            } => {
                let authenticated = AuthenticatedPeer {
                    connection,
                    did: peer,
                    read_key,
                    address,
                };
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
            ToWorker::Message { connection, bytes } => {
                let fits = self
                    .connections
                    .get(&connection)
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
                if let Some(connection) = self.connections.get(&connection) {
                    connection.report_oversized();
                }
            }
            ToWorker::Closed { connection } => {
                self.connections.remove(&connection);
            }
        }
    }

    /// Sends without waiting for capacity on the link.
    fn send(&self, message: ToFront) {
        let to_front = self.to_front.clone();
        tokio::spawn(async move { to_front.send(message).await });
    }

    fn handle_command(&mut self, command: RouterCommand) {
        let (space, cause, done) = match command {
            RouterCommand::Disconnect { space, cause, done } => (space, cause, done),
            RouterCommand::Restore { space, done } => {
                let task = self.ensure_task(space);
                tokio::spawn(async move {
                    let _ = task.send(Input::Restore { done }).await;
                });
                return;
            }
        };
        match self.spaces.get(&space).cloned() {
            Some(task) => {
                tokio::spawn(async move {
                    let _ = task.send(Input::Disconnect { cause, done }).await;
                });
            }
            None => {
                let _ = done.send(());
            }
        }
    }

    /// The channel to a space's task, which is started if there is none.
    fn ensure_task(&mut self, space: ContentId) -> mpsc::Sender<Input> {
        if let Some(task) = self.spaces.get(&space) {
            return task.clone();
        }
        let (task, inputs) = space::channel();
        self.spaces.insert(space, task.clone());
        self.start(space, inputs);
        task
    }

    fn start(&mut self, space: ContentId, inputs: mpsc::Receiver<Input>) {
        let shared = Arc::clone(&self.shared);
        let to_front = self.to_front.clone();
        self.tasks.spawn(async move {
            let inputs = space::open_and_run(shared, space, inputs, to_front).await;
            (space, inputs)
        });
    }

    /// Removes a finished task, or restarts it if a connection can still send to it.
    fn reap(&mut self, ended: Result<EndedTask, tokio::task::JoinError>) {
        let Ok((space, inputs)) = ended else {
            // The closed channel closes its connections. The next peer reopens the space.
            tracing::error!("a space's task failed; its peers will reconnect");
            self.spaces.retain(|_, task| !task.is_closed());
            return;
        };
        // One sender is the router's own.
        if inputs.sender_strong_count() > 1 || !inputs.is_empty() {
            self.start(space, inputs);
        } else {
            self.spaces.remove(&space);
        }
    }
}

/// Needs no lease, and costs the same whether or not the space exists.
async fn read_policy(shared: &Shared, space: &ContentId) -> ReadPolicy {
    match shared.store.read_policy(space).await {
        Ok(Some(row)) => row
            .read_key
            .map_or(ReadPolicy::Public, |read_key| ReadPolicy::Private {
                read_key,
            }),
        Ok(None) => ReadPolicy::NotHosted,
        Err(_) => ReadPolicy::Unavailable,
    }
}
