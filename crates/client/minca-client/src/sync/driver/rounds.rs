//! The state of the background task: the spaces that it syncs, and the account's own sync.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use minca_record::content_id::ContentId;
use tokio::time::Instant;

use super::account::{AccountSchedule, OpenSpace, RegistryListener};
use super::board::{Command, Selection, Status, SyncState};
use super::mirrors::MirrorSchedule;
use super::space::{SyncedSpace, Turn};
use crate::account::Spaces;
use crate::folder::FolderMonitor;
use crate::folder::entry::Purpose;
use crate::model::alarm::Alarm;
use crate::reports::{ClientError, Event, Notice, Result};
use crate::sync::account::AccountSync;
use crate::sync::sessions::{PassAge, Transfers};

/// The delay before a space is opened again after a local failure.
const REOPEN_DELAY: Duration = Duration::from_secs(10);

enum SpaceState {
    Open(Box<SyncedSpace>),
    /// The next refresh opens the space.
    Closed,
    /// The space is closed until this time.
    Failed(Instant),
}

pub(super) struct Driver {
    selection: Selection,
    states: BTreeMap<ContentId, SpaceState>,
    account: AccountSchedule,
    mirrors: MirrorSchedule,
    listener: Option<RegistryListener>,
    folder: FolderMonitor,
    /// Whether the folder's list of spaces, or their hosts, may have changed.
    is_refresh_due: bool,
    /// Whether the spaces that existed at the start have been listed.
    has_started: bool,
    alarm: Alarm,
    transfers: Arc<Transfers>,
    /// This field must stay last, so that the folder is unlocked only after the replicas are
    /// closed.
    spaces: Arc<Spaces>,
}

impl Driver {
    pub(super) fn new(
        spaces: Arc<Spaces>,
        transfers: Arc<Transfers>,
        account: Arc<AccountSync>,
        selection: Selection,
    ) -> Result<Driver> {
        let mut driver = Driver {
            selection,
            states: BTreeMap::new(),
            account: AccountSchedule::new(Arc::clone(&spaces), account),
            mirrors: MirrorSchedule::new(),
            listener: None,
            folder: spaces.folder().monitor()?,
            is_refresh_due: false,
            has_started: false,
            alarm: Alarm::default(),
            transfers,
            spaces,
        };
        driver.refresh()?;
        driver.has_started = true;
        Ok(driver)
    }

    pub(super) fn select(&mut self, selection: Selection) -> Result<()> {
        self.states.retain(|space, _| selection.includes(space));
        self.selection = selection;
        self.refresh()
    }

    /// Stops, and ends the event streams so that the app does not wait for further changes.
    pub(super) fn abandon(self) {
        self.spaces.subscribers().end_streams();
    }

    pub(super) fn statuses(&self) -> BTreeMap<ContentId, Status> {
        let status = |state: &SpaceState| match state {
            SpaceState::Open(open) => open.status(),
            SpaceState::Closed | SpaceState::Failed(_) => SyncState::Failed.into(),
        };
        self.states
            .iter()
            .map(|(space, state)| (*space, status(state)))
            .collect()
    }

    /// Does one round of the work that is due, and arranges the next poll.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, commands: Vec<Command>) {
        let mut requests = Vec::new();
        for command in commands {
            match command {
                Command::Refresh => self.is_refresh_due = true,
                Command::Reconnect => self.reconnect(),
                Command::Transfer(space, request, reply) => requests.push((space, request, reply)),
            }
        }

        let mut wake_at = self.poll_round(context, Instant::now());

        // The round may have opened their spaces.
        for (space, request, reply) in requests {
            if let Some(SpaceState::Open(open)) = self.states.get_mut(&space) {
                open.request(request, self.transfers.timeout(), reply);
                wake_at = Some(Instant::now());
            }
        }

        for state in self.states.values() {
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

    /// Returns when the next round is due, unless a connection, a write or the folder wakes the
    /// task earlier.
    fn poll_round(&mut self, context: &mut Context<'_>, now: Instant) -> Option<Instant> {
        let account_outcome = self.account.poll_finished(context);
        if let Poll::Ready(pass_age) = account_outcome {
            self.on_account_synced(pass_age);
        }
        let is_folder_due = self.folder.poll_sync_due(context).is_ready();
        self.is_refresh_due |= is_folder_due;
        for state in self.states.values_mut() {
            if matches!(state, SpaceState::Failed(time) if *time <= now) {
                *state = SpaceState::Closed;
                self.is_refresh_due = true;
            }
        }
        if let Err(error) = self.follow_account() {
            self.spaces.notify(Notice::Failed(error));
        }

        let spaces = &*self.spaces;
        let mut turn = Turn {
            now,
            spaces,
            transfers: &self.transfers,
            account: &mut self.account,
            is_folder_due,
            wake_at: is_folder_due.then_some(now),
        };
        for (space, state) in &mut self.states {
            let SpaceState::Open(open) = state else {
                continue;
            };
            // The account's sync adds its hosts to a new space, and gives them its pass.
            if account_outcome.is_ready() && turn.account.due_at() > Some(Instant::now()) {
                open.report_refusals(spaces);
            }
            match open.poll(context, &mut turn) {
                Ok(false) => {}
                Ok(true) => {
                    self.folder.request_sync();
                    turn.repeat();
                }
                Err(_) if !spaces.folder().has_space(*space) => {
                    *state = SpaceState::Closed;
                    self.is_refresh_due = true;
                    turn.repeat();
                }
                Err(error) => *state = fail(*space, error, spaces),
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
            let open = self.states.values_mut().filter_map(|state| match state {
                SpaceState::Open(open) => Some(&mut **open),
                SpaceState::Closed | SpaceState::Failed(_) => None,
            });
            turn.wake_by(Some(self.mirrors.poll(spaces, open, now)));
        }
        turn.wake_by(due_at);
        let wake_at = turn.wake_at;
        if due_at.is_some_and(|time| time <= Instant::now()) {
            let open = self.open_spaces();
            self.account.start(open);
        }
        wake_at
    }

    fn reconnect(&mut self) {
        for state in self.states.values_mut() {
            if let SpaceState::Open(open) = state {
                open.reconnect();
            }
        }
        self.account.restart();
        self.listener = None;
        self.is_refresh_due = true;
    }

    fn on_account_synced(&mut self, pass_age: PassAge) {
        self.is_refresh_due = true;
        for state in self.states.values_mut() {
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
            && listener.has_news(&self.spaces)?
        {
            self.account.request();
        }
        Ok(())
    }

    /// Opens, updates and closes spaces to match the folder.
    fn refresh(&mut self) -> Result<()> {
        let spaces = &*self.spaces;
        let entries = spaces.folder().spaces()?;
        let listed: BTreeSet<ContentId> = entries.iter().map(|entry| entry.space.id()).collect();

        // The list also omits a damaged entry, which does not mean that the account has left.
        let has_left =
            |space: &ContentId| !listed.contains(space) && matches!(spaces.entry(*space), Ok(None));
        for (space, state) in self.states.extract_if(.., |space, _| has_left(space)) {
            if let SpaceState::Open(open) = state {
                open.close();
            }
            spaces.subscribers().push(Event::Left { space });
        }

        for entry in &entries {
            let space = entry.space.id();
            if entry.purpose != Purpose::Records || !self.selection.includes(&space) {
                continue;
            }
            let is_new = self.has_started && !self.states.contains_key(&space);
            let state = self.states.entry(space).or_insert_with(|| {
                // The account's hosts may need a pass for the new space.
                self.account.request();
                SpaceState::Closed
            });

            match state {
                SpaceState::Open(open) => open.follow_entry(entry),
                SpaceState::Closed => {
                    *state = match SyncedSpace::open(&self.spaces, entry) {
                        Ok(open) => SpaceState::Open(Box::new(open)),
                        Err(error) => fail(space, error, spaces),
                    };
                }
                SpaceState::Failed(_) => {}
            }

            // The pass may be another device's, which the hosts are still applying.
            if let (SpaceState::Open(open), true) = (state, is_new) {
                open.expect_admission();
            }
        }

        if entries
            .iter()
            .any(|entry| entry.purpose == Purpose::Registry)
        {
            let registry = spaces.registry_entry()?;
            match &mut self.listener {
                Some(listener) => listener.set_hosts(registry.nodes),
                None => self.listener = Some(RegistryListener::new(spaces, registry)?),
            }
        }
        Ok(())
    }

    fn open_spaces(&self) -> Vec<OpenSpace> {
        let open = self.states.values().filter_map(|state| match state {
            SpaceState::Open(open) => Some(open.describe()),
            _ => None,
        });
        open.collect()
    }
}

fn fail(space: ContentId, error: ClientError, spaces: &Spaces) -> SpaceState {
    let error = Arc::new(error);
    spaces.subscribers().push(Event::Failed { space, error });
    SpaceState::Failed(Instant::now() + REOPEN_DELAY)
}
