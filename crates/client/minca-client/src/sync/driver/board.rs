//! [`Board`], through which the app's calls and the background task communicate without waiting for
//! each other.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use futures::task::AtomicWaker;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::sync::space::{FileRequest, Reply};

/// The state of a space's background connection, from
/// [`SpaceHandle::sync_state`](crate::SpaceHandle::sync_state). Writes are kept on the device in
/// every state except `Failed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncState {
    /// The space does not [sync in the background](crate::Client::start_syncing).
    Stopped,
    /// The space has no host.
    NoHost,
    /// The first attempt to connect has not ended.
    Connecting,
    /// The host cannot be reached, or has stopped answering. The client keeps trying.
    Offline,
    /// Every host denies access. See [`Event::AccessDenied`](crate::Event::AccessDenied).
    Denied,
    /// Records or files are in transit.
    Syncing,
    /// The host answers, but does not accept everything. See
    /// [`Event::Stalled`](crate::Event::Stalled).
    Stalled,
    /// The host has all of this device's writes and files, and this device has all of the host's
    /// records.
    Synced,
    /// The space cannot be read or written on this device. See
    /// [`Event::Failed`](crate::Event::Failed).
    Failed,
}

/// The spaces to sync.
#[derive(Clone)]
pub(crate) enum Selection {
    All,
    Only(BTreeSet<ContentId>),
}

impl Selection {
    pub(super) fn includes(&self, space: &ContentId) -> bool {
        match self {
            Selection::All => true,
            Selection::Only(spaces) => spaces.contains(space),
        }
    }
}

/// A space's state after the task's last round.
#[derive(Clone, Copy)]
pub(super) struct Status {
    pub(super) state: SyncState,
    /// The latest revision of the store that a host has confirmed since the space last connected.
    pub(super) delivered: Option<u64>,
}

impl From<SyncState> for Status {
    fn from(state: SyncState) -> Status {
        let delivered = None;
        Status { state, delivered }
    }
}

/// A request to the task.
pub(super) enum Command {
    /// Read the folder's list of spaces.
    Refresh,
    Reconnect,
    /// Transfer a file. The reply is dropped if the task does not sync the space.
    Transfer(ContentId, FileRequest, Reply),
}

/// The commands to the task, and its last statuses.
#[derive(Default)]
pub(super) struct Board {
    state: Mutex<State>,
    task: AtomicWaker,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// `None` while the task is stopped.
    selection: Option<Selection>,
    commands: Vec<Command>,
    statuses: BTreeMap<ContentId, Status>,
    /// Whether `statuses` may lack a new space.
    is_refreshing: bool,
}

impl Board {
    pub(super) fn select(&self, selection: Selection) {
        self.state.lock().selection = Some(selection);
        self.send(Command::Refresh);
    }

    pub(super) fn stop(&self) {
        *self.state.lock() = State::default();
        self.changed.notify_waiters();
    }

    /// Drops `command` if the task is stopped.
    pub(super) fn send(&self, command: Command) {
        let mut state = self.state.lock();
        if state.selection.is_none() {
            return;
        }
        match command {
            Command::Refresh => state.is_refreshing = true,
            Command::Reconnect => {
                let statuses = state.statuses.values_mut();
                for status in statuses
                    .filter(|status| !matches!(status.state, SyncState::NoHost | SyncState::Failed))
                {
                    *status = SyncState::Connecting.into();
                }
            }
            Command::Transfer(..) => {}
        }
        state.commands.push(command);
        self.task.wake();
    }

    /// Takes the commands. `waker` is woken by the next one.
    pub(super) fn take_commands(&self, waker: &Waker) -> Vec<Command> {
        self.task.register(waker);
        std::mem::take(&mut self.state.lock().commands)
    }

    /// Replaces the statuses, unless a command has outdated them.
    pub(super) fn publish(&self, statuses: BTreeMap<ContentId, Status>) {
        let mut state = self.state.lock();
        if state.commands.is_empty() {
            state.statuses = statuses;
            state.is_refreshing = false;
            self.changed.notify_waiters();
        }
    }

    pub(super) fn status(&self, space: ContentId) -> Status {
        let state = self.state.lock();
        let is_selected = state
            .selection
            .as_ref()
            .is_some_and(|selection| selection.includes(&space));
        match state.statuses.get(&space) {
            Some(status) if is_selected => *status,
            None if is_selected && state.is_refreshing => SyncState::Connecting.into(),
            _ => SyncState::Stopped.into(),
        }
    }

    /// Returns a future that ends at the next change of the statuses.
    pub(super) fn changed(&self) -> impl Future<Output = ()> {
        self.changed.notified()
    }
}
