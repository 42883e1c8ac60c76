//! The state of the background task: the spaces that it syncs, and the account's own sync.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::account::{AccountSchedule, RegistryListener};
use super::downloads::Downloads;
use super::mirrors::MirrorSchedule;
use super::space::{SyncState, SyncedSpace, Turn};
use crate::api::shared::Shared;
use crate::api::transfers::PassAge;
use crate::api::{ClientError, Event, Notice, Result};
use crate::connection::alarm::Alarm;
use crate::folder::FolderMonitor;
use crate::folder::entry::Purpose;

/// The delay before a space is opened again after a local failure.
const REOPEN_DELAY: Duration = Duration::from_secs(10);

/// The spaces to sync.
pub(in crate::api) enum Selection {
    All,
    Only(BTreeSet<ContentId>),
}

impl Selection {
    fn includes(&self, space: &ContentId) -> bool {
        match self {
            Selection::All => true,
            Selection::Only(spaces) => spaces.contains(space),
        }
    }
}

enum SpaceState {
    Open(Box<SyncedSpace>),
    /// The next refresh opens the space.
    Closed,
    /// The space is closed until this time.
    Failed(Instant),
}

pub(super) struct Driver {
    selection: Selection,
    spaces: BTreeMap<ContentId, SpaceState>,
    /// The downloads of the spaces that have any.
    downloads: BTreeMap<ContentId, Downloads>,
    account: AccountSchedule,
    mirrors: MirrorSchedule,
    listener: Option<RegistryListener>,
    folder: FolderMonitor,
    /// Whether the folder's list of spaces, or their hosts, may have changed.
    is_refresh_due: bool,
    alarm: Alarm,
    task: Waker,
    /// This field must stay last, so that the folder is unlocked only after the replicas are closed.
    shared: Arc<Shared>,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, selection: Selection) -> Result<Driver> {
        let mut driver = Driver {
            selection,
            spaces: BTreeMap::new(),
            downloads: BTreeMap::new(),
            account: AccountSchedule::new(),
            mirrors: MirrorSchedule::new(),
            listener: None,
            folder: shared.folder().monitor()?,
            is_refresh_due: false,
            alarm: Alarm::default(),
            task: Waker::noop().clone(),
            shared,
        };
        driver.refresh()?;
        Ok(driver)
    }

    pub(super) fn select(&mut self, selection: Selection) -> Result<()> {
        self.spaces.retain(|space, _| selection.includes(space));
        self.selection = selection;
        self.task.wake_by_ref();
        self.refresh()
    }

    pub(super) fn request_refresh(&mut self) {
        self.is_refresh_due = true;
        self.task.wake_by_ref();
    }

    pub(super) fn reconnect(&mut self) {
        for state in self.spaces.values_mut() {
            if let SpaceState::Open(open) = state {
                open.reconnect();
            }
        }
        self.account.restart();
        self.listener = None;
        self.request_refresh();
    }

    pub(super) fn announce(&mut self, space: ContentId) {
        if let Some(SpaceState::Open(open)) = self.spaces.get_mut(&space) {
            open.announce();
            self.task.wake_by_ref();
        }
    }

    /// Stops, and ends the event streams so that the app does not wait for further changes.
    pub(super) fn abandon(self) {
        self.shared.subscribers().end_streams();
    }

    pub(super) fn state(&self, space: ContentId) -> SyncState {
        match self.spaces.get(&space) {
            Some(SpaceState::Open(open)) => open.state(),
            Some(SpaceState::Failed(_)) => SyncState::Failed,
            _ if self.is_refresh_due && self.selection.includes(&space) => SyncState::Connecting,
            Some(SpaceState::Closed) => SyncState::Failed,
            None => SyncState::Stopped,
        }
    }

    /// Starts a download, and returns the receiver of its result. The sender is dropped if the space is not open.
    pub(super) fn download(
        &mut self,
        space: ContentId,
        file: FileRef,
    ) -> oneshot::Receiver<Result<()>> {
        let (reply, result) = oneshot::channel();
        self.downloads
            .entry(space)
            .or_insert_with(|| Downloads::new(self.shared.timeout()))
            .push(file, reply);
        self.task.wake_by_ref();
        result
    }

    /// Does one round of the work that is due, and arranges the next poll.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        self.task.clone_from(context.waker());
        let mut wake_at = self.poll_round(context, Instant::now());
        self.downloads.retain(|space, downloads| {
            !downloads.is_empty() && matches!(self.spaces.get(space), Some(SpaceState::Open(_)))
        });
        for state in self.spaces.values() {
            if let SpaceState::Failed(time) = state {
                wake_at = wake_at.into_iter().chain([*time]).min();
            }
        }
        if let Some(time) = wake_at
            && self.alarm.poll_until(context, time).is_ready()
        {
            context.waker().wake_by_ref();
        }
    }

    /// Returns when the next round is due, unless a connection, a write or the folder wakes the task earlier.
    fn poll_round(&mut self, context: &mut Context<'_>, now: Instant) -> Option<Instant> {
        let account_outcome = self.account.poll_finished(context);
        if let Poll::Ready(pass_age) = account_outcome {
            self.on_account_synced(pass_age);
        }
        let is_folder_due = self.folder.poll_sync_due(context).is_ready();
        self.is_refresh_due |= is_folder_due;
        for state in self.spaces.values_mut() {
            if matches!(state, SpaceState::Failed(time) if *time <= now) {
                *state = SpaceState::Closed;
                self.is_refresh_due = true;
            }
        }
        if let Err(error) = self.follow_account() {
            self.shared.notify(Notice::Failed(error));
        }

        let shared = &*self.shared;
        let mut turn = Turn {
            now,
            shared,
            account: &mut self.account,
            is_folder_due,
            wake_at: is_folder_due.then_some(now),
        };
        for (space, state) in &mut self.spaces {
            let SpaceState::Open(open) = state else {
                continue;
            };
            // The account's sync adds its hosts to a new space.
            if account_outcome.is_ready() && turn.account.due_at() > Some(Instant::now()) {
                open.report_missing_host(shared);
            }
            match open.poll(context, &mut turn, self.downloads.get_mut(space)) {
                Ok(false) => {}
                Ok(true) => {
                    self.folder.request_sync();
                    turn.repeat();
                }
                Err(_) if !shared.folder().has_space(*space) => {
                    *state = SpaceState::Closed;
                    self.is_refresh_due = true;
                    turn.repeat();
                }
                Err(error) => *state = fail(*space, error, shared),
            }
        }
        if let Some(listener) = &mut self.listener {
            turn.wake_by(listener.visit_other_hosts());
            if listener.poll_step(context).is_ready() {
                turn.repeat();
            }
        }
        let due_at = turn.account.due_at();
        // A sync of the account may add spaces, which the mirrors need too.
        if due_at > Some(Instant::now()) {
            let open = self.spaces.values_mut().filter_map(|state| match state {
                SpaceState::Open(open) => Some(&mut **open),
                SpaceState::Closed | SpaceState::Failed(_) => None,
            });
            turn.wake_by(Some(self.mirrors.poll(shared, open, now)));
        }
        turn.wake_by(due_at);
        let wake_at = turn.wake_at;
        if due_at.is_some_and(|time| time <= Instant::now()) {
            let open = self.open_spaces();
            self.account.start(Arc::clone(&self.shared), open);
        }
        wake_at
    }

    fn on_account_synced(&mut self, pass_age: PassAge) {
        self.is_refresh_due = true;
        for state in self.spaces.values_mut() {
            if let SpaceState::Open(open) = state {
                open.request_maintenance();
                if pass_age == PassAge::New {
                    open.expect_admission();
                }
            }
        }
    }

    fn follow_account(&mut self) -> Result<()> {
        if std::mem::take(&mut self.is_refresh_due) {
            self.refresh()?;
        }
        if let Some(listener) = &mut self.listener
            && self.account.due_at().is_some()
            && listener.has_news(&self.shared)?
        {
            self.account.request();
        }
        Ok(())
    }

    /// Opens, updates and closes spaces to match the folder.
    fn refresh(&mut self) -> Result<()> {
        let shared = &*self.shared;
        let entries = shared.folder().spaces()?;
        let listed: BTreeSet<ContentId> = entries.iter().map(|entry| entry.space.id()).collect();
        // The list also omits a damaged entry, which does not mean that the account has left.
        let has_left =
            |space: &ContentId| !listed.contains(space) && matches!(shared.entry(*space), Ok(None));
        for (space, state) in self.spaces.extract_if(.., |space, _| has_left(space)) {
            if let SpaceState::Open(open) = state {
                open.close();
            }
            shared.subscribers().push(Event::Left { space });
        }
        for entry in &entries {
            let space = entry.space.id();
            if entry.purpose != Purpose::Records || !self.selection.includes(&space) {
                continue;
            }
            let state = self.spaces.entry(space).or_insert_with(|| {
                // The account's hosts may need a pass for the new space.
                self.account.request();
                SpaceState::Closed
            });
            match state {
                SpaceState::Open(open) => open.follow_entry(entry),
                SpaceState::Closed => {
                    *state = match SyncedSpace::open(shared, entry) {
                        Ok(open) => SpaceState::Open(Box::new(open)),
                        Err(error) => fail(space, error, shared),
                    };
                }
                SpaceState::Failed(_) => {}
            }
        }
        if entries
            .iter()
            .any(|entry| entry.purpose == Purpose::Registry)
        {
            let registry = shared.registry_entry()?;
            match &mut self.listener {
                Some(listener) => listener.set_hosts(registry.nodes),
                None => self.listener = Some(RegistryListener::new(shared, registry)?),
            }
        }
        Ok(())
    }

    /// Returns each open space with its hosts.
    fn open_spaces(&self) -> Vec<(ContentId, Vec<String>)> {
        self.spaces
            .iter()
            .filter_map(|(space, state)| match state {
                SpaceState::Open(open) => Some((*space, open.hosts().to_vec())),
                _ => None,
            })
            .collect()
    }
}

fn fail(space: ContentId, error: ClientError, shared: &Shared) -> SpaceState {
    let error = Arc::new(error);
    shared.subscribers().push(Event::Failed { space, error });
    SpaceState::Failed(Instant::now() + REOPEN_DELAY)
}
