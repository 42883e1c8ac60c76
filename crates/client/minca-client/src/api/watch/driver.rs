//! The state behind a [`Watch`](super::Watch), which the background task polls and the app reads and writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;

use super::account::{AccountOutcome, AccountSync, RegistryListener};
use super::downloads::Downloads;
use super::events::{EventQueue, WatchEvent};
use super::space::{Turn, WatchedSpace};
use crate::api::download::needs_download;
use crate::api::sync::PassAge;
use crate::api::{Member, MemberError, Notice, Result};
use crate::client::alarm::Alarm;
use crate::folder::FolderMonitor;
use crate::folder::entry::Purpose;
use crate::replica::Replica;

/// The delay before a space is opened again after a local failure.
const REOPEN_DELAY: Duration = Duration::from_secs(10);

/// The spaces to watch.
pub(super) enum Selection {
    All,
    Only(BTreeSet<ContentId>),
}

enum SpaceState {
    Open(Box<WatchedSpace>),
    /// The next refresh opens the space.
    Closed,
    /// The space is closed until this time.
    Failed(Instant),
    /// The space is closed until the account's next sync has ended, which should drop the space.
    Leaving,
}

pub(super) struct Driver {
    selection: Selection,
    spaces: BTreeMap<ContentId, SpaceState>,
    /// The downloads of the spaces that have any. They are kept apart from `spaces` to outlast a pause.
    downloads: BTreeMap<ContentId, Downloads>,
    download_timeout: Duration,
    account: AccountSync,
    listener: Option<RegistryListener>,
    folder: FolderMonitor,
    /// Whether the folder's list of spaces, or their hosts, may have changed.
    is_refresh_due: bool,
    is_paused: bool,
    events: EventQueue,
    alarm: Alarm,
    task: Waker,
    /// The app's task, if it waits for an event. The watch's methods that wait take `&mut self`.
    reader: Option<Waker>,
    /// Locked by a sync of the account, and while the watch is paused. This field must stay last, so that
    /// the folder is unlocked only after the replicas are closed.
    member: Arc<Mutex<Member>>,
}

impl Driver {
    pub(super) fn new(member: Member, selection: Selection) -> Result<Driver> {
        let mut driver = Driver {
            folder: member.folder.monitor()?,
            downloads: BTreeMap::new(),
            download_timeout: member.timeout,
            member: Arc::new(Mutex::new(member)),
            selection,
            spaces: BTreeMap::new(),
            account: AccountSync::new(),
            listener: None,
            is_refresh_due: false,
            is_paused: false,
            events: EventQueue::default(),
            alarm: Alarm::default(),
            task: Waker::noop().clone(),
            reader: None,
        };
        driver.refresh_now()?;
        Ok(driver)
    }

    pub(super) fn spaces(&self) -> Vec<ContentId> {
        self.spaces.keys().copied().collect()
    }

    /// Calls `access` with a space's replica, and then reports and sends what it has written.
    pub(super) fn with_replica<T>(
        &mut self,
        space: ContentId,
        access: impl FnOnce(&mut Replica) -> T,
    ) -> Result<T> {
        let Some(SpaceState::Open(open)) = self.spaces.get_mut(&space) else {
            return Err(MemberError::NotWatched(space));
        };
        let result = access(open.replica());
        match open.publish_changes(&mut self.events) {
            Ok(false) => return Ok(result),
            Ok(true) => self.folder.request_sync(),
            Err(error) => {
                self.spaces
                    .insert(space, fail(space, error, &mut self.events));
            }
        }
        self.task.wake_by_ref();
        Ok(result)
    }

    /// Starts a download, and returns the receiver of its result. Returns `None` if this device has the file.
    pub(super) fn download(
        &mut self,
        space: ContentId,
        file: FileRef,
    ) -> Result<Option<oneshot::Receiver<Result<()>>>> {
        if !self.with_replica(space, |replica| needs_download(replica, file))?? {
            return Ok(None);
        }
        let (reply, result) = oneshot::channel();
        self.downloads
            .entry(space)
            .or_insert_with(|| Downloads::new(self.download_timeout))
            .push(file, reply);
        self.task.wake_by_ref();
        Ok(Some(result))
    }

    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<WatchEvent> {
        match self.events.pop() {
            Some(event) => Poll::Ready(event),
            None => self.wait(context),
        }
    }

    pub(super) fn poll_synced(
        &mut self,
        context: &mut Context<'_>,
        space: ContentId,
    ) -> Poll<Result<()>> {
        let is_synced = match self.spaces.get(&space) {
            Some(SpaceState::Open(open)) => open.is_synced(),
            _ => return Poll::Ready(Err(MemberError::NotWatched(space))),
        };
        if is_synced {
            Poll::Ready(Ok(()))
        } else {
            self.wait(context)
        }
    }

    /// Closes all spaces and connections. Returns the member, which is not locked.
    pub(super) fn pause(&mut self) -> Arc<Mutex<Member>> {
        self.is_paused = true;
        self.account.cancel();
        self.listener = None;
        for state in self.spaces.values_mut() {
            *state = SpaceState::Closed;
        }
        Arc::clone(&self.member)
    }

    /// Opens the spaces again. The member must not be locked.
    pub(super) fn resume(&mut self) {
        self.is_paused = false;
        for downloads in self.downloads.values_mut() {
            downloads.restart_timeout();
        }
        if let Err(error) = self.refresh_now() {
            self.events.push(WatchEvent::Notice(Notice::Failed(error)));
        }
        self.task.wake_by_ref();
    }

    /// Does one round of the work that is due, and arranges the next poll. The caller releases its lock between
    /// rounds, so the app can read and write during a long sync.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        self.task.clone_from(context.waker());
        if self.is_paused {
            return;
        }
        let now = Instant::now();
        let mut wake_at = self.poll_round(context, now);
        // Dropping a download tells its caller that the space is no longer watched.
        self.downloads.retain(|space, downloads| {
            let state = self.spaces.get(space);
            !downloads.is_empty() && matches!(state, Some(SpaceState::Open(_) | SpaceState::Closed))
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
        if self.events.take_news()
            && let Some(reader) = self.reader.take()
        {
            reader.wake();
        }
    }

    /// Returns when the next round is due, unless a connection or the folder wakes the task earlier.
    fn poll_round(&mut self, context: &mut Context<'_>, now: Instant) -> Option<Instant> {
        let account_outcome = self.account.poll_finished(context);
        let has_synced_account = account_outcome.is_ready();
        if let Poll::Ready(outcome) = account_outcome {
            self.apply_account_outcome(outcome);
        }
        let is_folder_due = self.folder.poll_sync_due(context).is_ready();
        self.is_refresh_due |= is_folder_due;
        for state in self.spaces.values_mut() {
            if matches!(state, SpaceState::Failed(time) if *time <= now) {
                *state = SpaceState::Closed;
                self.is_refresh_due = true;
            }
        }
        let mut member = Arc::clone(&self.member).try_lock_owned().ok();
        if let Some(member) = member.as_deref_mut() {
            let result = self.follow_account(member);
            member.notices.extend(result.err().map(Notice::Failed));
        }

        let mut turn = Turn {
            now,
            member: member.as_deref_mut(),
            account: &mut self.account,
            events: &mut self.events,
            wake_at: is_folder_due.then_some(now),
        };
        for (space, state) in &mut self.spaces {
            let SpaceState::Open(open) = state else {
                continue;
            };
            // The account's sync adds its hosts to a new space.
            if has_synced_account {
                open.report_missing_host(turn.events);
            }
            let synced = if is_folder_due {
                open.sync_folder(turn.events)
            } else {
                Ok(())
            };
            let downloads = self.downloads.get_mut(space);
            match synced.and_then(|()| open.poll(context, &mut turn, downloads)) {
                Ok(false) => {}
                Ok(true) => {
                    self.folder.request_sync();
                    turn.repeat();
                }
                Err(error) => *state = fail(*space, error, turn.events),
            }
        }
        if let Some(listener) = &mut self.listener
            && listener.poll_step(context).is_ready()
        {
            turn.repeat();
        }
        let due_at = turn.account.due_at();
        turn.wake_by(due_at);
        let wake_at = turn.wake_at;

        if let Some(mut member) = member {
            for notice in member.take_notices() {
                self.events.push(WatchEvent::Notice(notice));
            }
            if due_at.is_some_and(|time| time <= Instant::now()) {
                let open = self.open_spaces();
                self.account.start(member, open);
            }
        }
        wake_at
    }

    fn apply_account_outcome(&mut self, outcome: AccountOutcome) {
        self.is_refresh_due = true;
        for (space, state) in &mut self.spaces {
            match state {
                SpaceState::Leaving => *state = SpaceState::Closed,
                SpaceState::Open(_) if outcome.departed.contains(space) => {
                    *state = SpaceState::Leaving;
                    self.account.request();
                }
                SpaceState::Open(open) => {
                    open.request_maintenance();
                    if outcome.pass_age == PassAge::New {
                        open.expect_admission();
                    }
                }
                SpaceState::Closed | SpaceState::Failed(_) => {}
            }
        }
    }

    fn follow_account(&mut self, member: &mut Member) -> Result<()> {
        if std::mem::take(&mut self.is_refresh_due) {
            self.refresh(member)?;
        }
        if let Some(listener) = &mut self.listener
            && listener.has_news(member)?
        {
            self.account.request();
        }
        Ok(())
    }

    fn refresh_now(&mut self) -> Result<()> {
        match Arc::clone(&self.member).try_lock_owned() {
            Ok(mut member) => self.refresh(&mut member),
            Err(_) => {
                self.is_refresh_due = true;
                Ok(())
            }
        }
    }

    /// Opens, updates and closes spaces to match the folder.
    fn refresh(&mut self, member: &mut Member) -> Result<()> {
        let entries = member.folder.spaces()?;
        let listed: BTreeSet<ContentId> = entries.iter().map(|entry| entry.space.id()).collect();
        for space in self.spaces() {
            // The list also omits a damaged entry, which does not mean that the account has left.
            if !listed.contains(&space) && matches!(member.entry(space), Ok(None)) {
                self.spaces.remove(&space);
                self.events.push(WatchEvent::Left { space });
            }
        }
        for entry in &entries {
            let space = entry.space.id();
            let is_selected = match &self.selection {
                Selection::All => true,
                Selection::Only(spaces) => spaces.contains(&space),
            };
            if entry.purpose != Purpose::Records || !is_selected {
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
                    *state = match WatchedSpace::open(member, entry, &mut self.events) {
                        Ok(open) => SpaceState::Open(Box::new(open)),
                        Err(error) => fail(space, error, &mut self.events),
                    };
                }
                SpaceState::Failed(_) | SpaceState::Leaving => {}
            }
        }
        if entries
            .iter()
            .any(|entry| entry.purpose == Purpose::Registry)
        {
            let registry = member.registry_entry()?;
            match &mut self.listener {
                Some(listener) => listener.set_hosts(registry.nodes),
                None => self.listener = Some(RegistryListener::new(member, registry)?),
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

    fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        self.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

fn fail(space: ContentId, error: MemberError, events: &mut EventQueue) -> SpaceState {
    events.push(WatchEvent::Failed { space, error });
    SpaceState::Failed(Instant::now() + REOPEN_DELAY)
}
