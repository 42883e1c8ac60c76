//! `hub watch`, which syncs continuously. It records changes when file system events arrive, and
//! stays connected to one host through a [`Session`].
//!
//! `watch` opens the repository and holds its lock. It is cancelled at an `await` when another
//! command wants the lock or a signal arrives. It also closes the repository after any local error,
//! so that the state is reloaded from the disk.
//!
//! Each *pass* lets every part do the work that is due. `watch` then sleeps until a file changes,
//! the host has news, or a part's timer expires.

mod backoff;
mod deletion_guard;
mod event;
mod exchanges;
mod monitor;
mod new_directories;
mod pacer;
mod recorder;
mod reporter;
mod updater;
mod uploader;
mod watches;

use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use minca_client::ClientError;
use minca_client::advanced::connection::{ConnectionError, FetchError};
use minca_client::advanced::folder::FolderMonitor;
use minca_client::advanced::sync::SyncStatus;
use minca_client::advanced::{Disconnection, Session, SessionEvent};
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep_until;

use crate::console::Console;
use crate::repository::{
    Lock, Login, MOVED, MirrorReport, REMOVED, Repository, describe_outdated, describe_unreceived,
    needs_upgrade, suggest_removal,
};
use crate::space::SpaceError;
use crate::sync::{SyncOptions, has_connected_mirror, is_key_forked, recover_withdrawn, sync};
use crate::worktree::Reason;
use backoff::Backoff;
use exchanges::{Exchanges, OtherHosts};
use recorder::{RecordState, Recorder};
use reporter::{Outcome, PROBLEMS_FILE, Reporter, Task};
use updater::{Downloader, Updater};
use uploader::Uploader;

pub(crate) use reporter::watch_problems;

/// The interval between exchanges with the mirrors. Plugging in a drive causes no file system
/// event.
const MIRROR_INTERVAL: Duration = Duration::from_secs(5);
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// The longest time for which the sync of deferred edits delays the exit.
const FINAL_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Syncs until SIGINT or SIGTERM. Unrecorded edits are then synced, unless a second signal arrives.
pub(crate) async fn watch(login: &Login, console: &Console) -> Result<()> {
    let _only_watcher = Lock::for_watch(login.location())
        .await?
        .context("`hub watch` is already running in this directory")?;
    crate::fs::remove(&login.location().state_path(PROBLEMS_FILE))?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut watcher = Watcher::new(login, login.space()?, Reporter::new(login, console));
    let mut stop_requested = async || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    tokio::select! {
        result = Box::pin(watcher.run()) => return result.map(drop),
        () = stop_requested() => {}
    }
    if !watcher.recorder.has_pending_change() {
        drop(watcher);
        // The next command measures the sizes if this fails.
        tokio::select! {
            _ = Box::pin(Repository::update_outdated_sizes(login)) => {}
            () = tokio::time::sleep(FINAL_SYNC_TIMEOUT) => {}
            () = stop_requested() => {}
        }
        return Ok(());
    }
    let mut reporter = watcher.reporter.clone();
    drop(watcher);
    reporter.outcome(Outcome::Syncing);
    let cause = tokio::select! {
        result = Box::pin(sync_deferred(login, &mut reporter)) => match result {
            Ok(()) => return Ok(()),
            Err(error) => login.notices().explain(error),
        },
        () = tokio::time::sleep(FINAL_SYNC_TIMEOUT) => "the sync took too long".to_owned(),
        () = stop_requested() => "the sync was interrupted".to_owned(),
    };
    reporter.warn(&format!(
        "the last edits may be only on this device until the next `hub sync` or `hub watch`: {cause}"
));
    Ok(())
}

/// Syncs once, as `hub sync` does, so that no edit stays deferred after `watch` has exited.
async fn sync_deferred(login: &Login, reporter: &mut Reporter<'_>) -> Result<()> {
    let repository = Repository::open(login).await?;
    let (repository, synced) = Box::pin(sync(repository, SyncOptions::default())).await?;
    let version = repository.index().base();
    if !synced.recording.changes.is_empty() {
        reporter.recorded(version, &synced.recording);
    }
    if synced.is_complete && !synced.hosts.is_empty() {
        reporter.outcome(Outcome::Synced(version.clone()));
    }
    for problem in synced.problems.errors() {
        reporter.warn(problem);
    }
    Ok(())
}

/// Returns a sentence for each reason why this device lacks changes or contents of other devices.
fn describe_missing(repository: &Repository) -> Vec<String> {
    let mut problems = describe_unreceived(repository);
    let contents = describe_outdated(repository, |reason| reason == Reason::NotDownloaded);
    problems.extend(contents);
    problems.extend(suggest_removal(repository));
    problems
}

/// The state of `hub watch` that outlives the open repository. `watch` closes and reopens the
/// repository after an error, and to let another command take the lock.
struct Watcher<'a> {
    login: &'a Login,
    space: ContentId,
    reporter: Reporter<'a>,
    session: Session,
    exchanges: Exchanges,
    recorder: Recorder,
    downloader: Downloader,
    updater: Updater,
    uploader: Uploader,
    /// The backoff for resuming an interrupted checkout.
    resume_backoff: Backoff,
    /// The backoff for [`Watcher::maintain`].
    maintenance_backoff: Backoff,
    /// When [`Watcher::sync_folder`] last ran.
    folder_synced_at: Instant,
}

/// How the repository has changed since the last pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    /// It was just opened.
    Opened,
    NewRecords,
    Nothing,
}

impl<'a> Watcher<'a> {
    fn new(login: &'a Login, space: ContentId, reporter: Reporter<'a>) -> Watcher<'a> {
        Watcher {
            login,
            space,
            reporter,
            session: Session::new(Vec::new()),
            exchanges: Exchanges::new(),
            recorder: Recorder::new(login),
            downloader: Downloader::new(),
            updater: Updater::new(),
            uploader: Uploader::new(),
            resume_backoff: Backoff::for_local_task(),
            maintenance_backoff: Backoff::for_local_task(),
            folder_synced_at: Instant::now(),
        }
    }

    /// Opens the repository and runs `work` on it, and starts over after an error or after another
    /// command has taken the lock. Fails only if the repository cannot be opened on the first
    /// attempt, or if `.hub` is gone.
    async fn run(&mut self) -> Result<Infallible> {
        let login = self.login;
        loop {
            let error = match Repository::open(login).await {
                Err(error) if !self.reporter.is_ready() => return Err(error),
                Err(error) if !login.location().state_directory().exists() => return Err(error),
                Err(error) => error,
                Ok(repository) => tokio::select! {
                    result = Box::pin(self.work(repository)) => match result {
                        Ok(()) => continue,
                        Err(error) => error,
                    },
                    () = Lock::contended(login.location()) => {
                        // No save is noticed while the other command runs.
                        self.reporter.outcome(Outcome::Syncing);
                        continue;
                    }
                },
            };
            self.reporter.outcome(Outcome::Syncing);
            self.reporter.error(error);
            tokio::time::sleep(REOPEN_DELAY).await;
        }
    }

    /// Returns once the list of the account's mirrors has changed, which only opening the
    /// repository reads.
    async fn work(&mut self, mut repository: Repository) -> Result<()> {
        let read_account_mirrors = self.login.account_mirror_reader()?;
        let account_mirrors = read_account_mirrors()?;
        let space = repository.login().space()?;
        if self.space != space {
            // `hub prune` has moved the working directory, so forget the state of the previous
            // space.
            *self = Watcher::new(self.login, space, self.reporter.clone());
        }
        let mut folder = repository.client.folder().monitor()?;
        self.session.detach();
        self.recorder.note_reopened();
        self.updater.note_reopened();
        repository.pace_sizes();
        repository.activity = None;
        self.update_hosts(&mut repository)?;
        self.reporter.ready();
        if self.recorder.state() != RecordState::Complete {
            // The command that had the lock may have recorded the remaining changes, or returned to
            // head.
            self.recorder.request_scan();
        }
        let mut known_counts = None;
        while read_account_mirrors()? == account_mirrors {
            let started = Instant::now();
            let change = match known_counts {
                None => Change::Opened,
                Some(counts) if counts == record_counts(&repository) => Change::Nothing,
                Some(_) => Change::NewRecords,
            };
            let has_written = self.work_locally(&mut repository, change).await?;
            known_counts = Some(record_counts(&repository));
            if has_written {
                self.sync_folder(&mut repository)?;
            }
            if change != Change::Nothing {
                folder.request_sync();
            }
            self.report_outcome(&repository);

            let has_exchanged = Instant::now() >= self.exchanges.due_at();
            if has_exchanged {
                repository = Box::pin(self.exchange(repository)).await?;
            }
            if self.expects_connection(&repository) {
                let event = self
                    .session
                    .next(&repository.client, &mut repository.replica)
                    .await?;
                self.handle(event, &repository);
                continue;
            }
            let has_transferred = Box::pin(self.transfer(&mut repository)).await?;
            if has_transferred {
                folder.request_sync();
            }
            let deadline = if has_written || has_exchanged || has_transferred {
                started
            } else {
                self.next_timer(&repository, started)
            };
            self.sleep(&mut repository, &mut folder, deadline).await?;
        }
        Ok(())
    }

    /// Reacts to new records, records local changes and updates the files, as far as each is due.
    /// Queues the resulting records for the host, and returns whether there are any.
    async fn work_locally(&mut self, repository: &mut Repository, change: Change) -> Result<bool> {
        let is_changed = change != Change::Nothing;
        let mut records = Vec::new();
        if is_changed {
            repository.store.refresh(&repository.replica)?;
            repository.correct_times();
            self.downloader.find_missing(repository)?;
        }

        // The next two steps, `maintain` and `resume_checkout`, may fail for lack of data from the
        // host. A failure reopens the repository. Each step therefore backs off after a failure, so
        // that the next pass skips the step and connects to the host.
        if (is_changed || self.maintenance_backoff.has_failed()) && self.maintenance_backoff.start()
        {
            if is_key_forked(repository) {
                self.session.close(&mut repository.replica).await;
            }
            records.extend(self.maintain(repository)?);
            self.maintenance_backoff.reset();
        }

        let base = repository.target();
        let has_history = !repository.awaits_history()?;
        if has_history
            && (change == Change::Opened || self.resume_backoff.has_failed())
            && self.resume_backoff.start()
        {
            repository.resume_checkout()?;
            self.resume_backoff.reset();
        }

        // Skip recording and updating while an interrupted checkout cannot be resumed. Both would
        // try to resume it too, and would fail before the missing contents can be downloaded.
        if has_history && !self.resume_backoff.has_failed() {
            // The first exchange may bring a new space key, so nothing is recorded before it.
            if self.exchanges.has_attempted() {
                records.extend(self.recorder.record(repository, &mut self.reporter)?);
            }
            if !(self.is_connected(repository) && self.downloader.delays_checkout()) {
                records.extend(self.updater.update(
                    repository,
                    &mut self.downloader,
                    &mut self.recorder,
                    &mut self.reporter,
                )?);
            }
        }

        let problems = self.recorder.monitor.problem().into_iter().collect();
        self.reporter.set_problems(Task::Monitor, problems);

        if !records.is_empty() {
            self.session.send(&mut repository.replica, &records);
            self.uploader.note_write();
        }

        let are_sizes_due = repository
            .sizes_due_at()
            .is_some_and(|time| time <= Instant::now());
        if is_changed || base != repository.target() || are_sizes_due {
            let summary = repository.save_caches()?;
            let open = summary.conflicts().cloned().collect();
            self.reporter.set_conflicts(open);
            let warnings = summary.sibling_warning.into_iter().collect();
            self.reporter.set_problems(Task::Merge, warnings);
        }

        if is_changed || !records.is_empty() {
            self.uploader.note_change();
        }
        if is_changed && needs_upgrade(repository) {
            let problems = describe_missing(repository);
            self.reporter.set_problems(Task::Receive, problems);
        }

        Ok(!records.is_empty())
    }

    /// Reacts to received records, for example by changing the space key or by restoring withdrawn
    /// changes. Returns the records that it wrote.
    fn maintain(&mut self, repository: &mut Repository) -> Result<Vec<Version>> {
        let mut records = Vec::new();
        if self.is_connected(repository) || has_connected_mirror(repository) {
            let written = repository
                .client
                .manual()
                .maintain(&mut repository.replica)?;
            if !written.is_empty() {
                // Sync the account now, because the hosts need a new pass after a key change. Also
                // refresh the store, because the new records may include a fork proof, which
                // withdraws changes.
                self.exchanges.request(Duration::ZERO);
                repository.store.refresh(&repository.replica)?;
                records.extend(written);
            }
        }
        records.extend(recover_withdrawn(repository)?.1);
        Ok(records)
    }

    /// Exchanges records with the mirrors and the data folder, where another process may also have
    /// added a host.
    fn sync_folder(&mut self, repository: &mut Repository) -> Result<()> {
        if !repository.replica.sync_mirrors()?.is_empty() {
            self.session.announce(&mut repository.replica);
        }
        self.folder_synced_at = Instant::now();
        if repository.have_mirrors_changed() {
            let unplugged = unplugged_account_mirrors(repository);
            repository.save_caches()?;
            if unplugged_account_mirrors(repository) < unplugged {
                // Only an exchange gives that mirror the account's registry.
                self.exchanges.request(Duration::ZERO);
            }
        }
        self.update_hosts(repository)
    }

    fn update_hosts(&mut self, repository: &mut Repository) -> Result<()> {
        let nodes = repository.nodes()?;
        self.session.set_hosts(&mut repository.replica, nodes);
        Ok(())
    }

    async fn exchange(&mut self, mut repository: Repository) -> Result<Repository> {
        // No save is noticed during the exchange.
        self.reporter.outcome(Outcome::Syncing);
        self.session.close(&mut repository.replica).await;
        let mut repository = self.exchanges.run(repository).await?;
        self.update_hosts(&mut repository)?;
        if self.session.host_count() == 0
            && let Some(failure) = self.exchanges.note_reachable()
        {
            self.reporter.error(failure);
        }
        Ok(repository)
    }

    fn is_connected(&self, repository: &Repository) -> bool {
        self.session.status(&repository.replica).is_some()
    }

    /// Returns whether the next connection attempt will probably succeed. The next pass then waits
    /// for it, so that a checkout does not proceed without contents that the host has.
    fn expects_connection(&self, repository: &Repository) -> bool {
        self.session.host_count() > 0
            && !self.is_connected(repository)
            && !self.reporter.has_reported_disconnection()
    }

    fn handle(&mut self, event: SessionEvent, repository: &Repository) {
        match event {
            SessionEvent::Connected => {
                if let Some(failure) = self.exchanges.note_reachable() {
                    self.reporter.error(failure);
                }
                self.reporter.connected();
                self.downloader.restart();
                self.uploader = Uploader::new();
            }
            SessionEvent::Disconnected(lost) => self.handle_disconnection(lost, repository),
            _ => {}
        }
    }

    fn handle_disconnection(&mut self, lost: Disconnection, repository: &Repository) {
        self.exchanges.note_disconnected();
        if lost.error.is_not_served() {
            // The host may lack the pass with the space's new key, which an exchange sends.
            self.exchanges.request(lost.retry_in);
        }
        let cause = if repository.is_removed() {
            REMOVED.to_owned()
        } else if repository.has_moved() {
            MOVED.to_owned()
        } else {
            self.login.notices().explain(lost.error.into())
        };
        self.reporter.disconnected(lost.url, &cause);
    }

    /// Downloads or uploads file contents if either is due. Returns whether it was.
    async fn transfer(&mut self, repository: &mut Repository) -> Result<bool> {
        let error = match self.try_transfer(repository).await {
            Ok(has_transferred) => return Ok(has_transferred),
            Err(error) => connection_error(error)?,
        };
        let lost = self.session.fail(&mut repository.replica, error)?;
        self.handle_disconnection(lost, repository);
        Ok(true)
    }

    async fn try_transfer(&mut self, repository: &mut Repository) -> Result<bool> {
        let Some(connection) = self.session.connection() else {
            return Ok(false);
        };
        if self
            .downloader
            .download(connection, repository, &self.recorder, &mut self.reporter)
            .await?
        {
            return Ok(true);
        }
        if self.session.status(&repository.replica) != Some(SyncStatus::Level) {
            return Ok(false);
        }
        self.uploader
            .step(
                &mut self.session,
                repository,
                &mut self.exchanges,
                &mut self.reporter,
            )
            .await
    }

    /// Returns the earliest timer that had not expired when the pass `started`. That pass has
    /// handled the others.
    fn next_timer(&self, repository: &Repository, started: Instant) -> Instant {
        let mut timers = self.recorder.timers();
        timers.extend(self.updater.timers());
        timers.extend(self.uploader.timers());
        timers.extend(repository.sizes_due_at());
        timers.push(self.downloader.timer());
        timers.push(self.resume_backoff.due_at());
        timers.push(self.maintenance_backoff.due_at());
        timers
            .into_iter()
            .filter(|time| *time >= started)
            .fold(self.exchanges.due_at(), Instant::min)
    }

    /// Runs the session until there is a reason for another pass: news from the data folder, a
    /// mirror or the host, a changed file, or the `deadline`.
    async fn sleep(
        &mut self,
        repository: &mut Repository,
        folder: &mut FolderMonitor,
        deadline: Instant,
    ) -> Result<()> {
        let has_mirrors = !repository.mirrors().is_empty();
        let mirrors_due_at = self.folder_synced_at + MIRROR_INTERVAL;
        tokio::select! {
            biased;
            () = folder.sync_due() => self.sync_folder(repository)?,
            () = sleep_until(mirrors_due_at.into()), if has_mirrors => self.sync_folder(repository)?,
            event = next_news(&mut self.session, repository) => self.handle(event?, repository),
            () = self.recorder.monitor.changed() => {}
            () = sleep_until(deadline.into()) => {}
        }
        Ok(())
    }

    /// Reports the state of the folder.
    fn report_outcome(&mut self, repository: &Repository) {
        let outcome = match (self.final_outcome(repository), self.recorder.deferred()) {
            (Some(outcome), _) => outcome,
            (None, Some((path, files))) => Outcome::Deferred(path, files),
            (None, None) => Outcome::Syncing,
        };
        self.reporter.outcome(outcome);
    }

    /// Reports new problems, and returns whether the folder is synced or partly synced. Returns
    /// `None` while work is in progress, or no host or mirror is connected.
    fn final_outcome(&mut self, repository: &Repository) -> Option<Outcome> {
        let mirrors = repository.mirrors();
        let failures = mirrors.iter().filter_map(MirrorReport::describe_failure);
        self.reporter.set_mirror_failures(failures.collect());

        // The advice for a missing content is wrong, and harmful, while that content arrives.
        if self.downloader.is_running() && self.is_connected(repository) {
            return None;
        }

        let mut upload_problems = if self.is_connected(repository) {
            self.uploader.problems()?.to_vec()
        } else if self.session.host_count() == 0 && mirrors.iter().any(|mirror| mirror.connected) {
            if repository.is_removed() {
                self.reporter.error_message(REMOVED.to_owned());
                return None;
            }
            Vec::new()
        } else {
            return None;
        };

        // No disconnection reports the prune while a host or a mirror still has the old space.
        if repository.has_moved() {
            self.reporter.error_message(MOVED.to_owned());
        }
        upload_problems.extend(mirrors.iter().filter_map(MirrorReport::describe_missing));

        let other_hosts = if self.session.host_count() > 1 {
            self.exchanges.update_other_hosts(repository)
        } else {
            OtherHosts::Current
        };
        if other_hosts == OtherHosts::Scheduled {
            return None;
        }

        let recording = self.recorder.state();
        let is_complete = upload_problems.is_empty()
            && mirrors.iter().all(MirrorReport::is_current)
            && other_hosts == OtherHosts::Current
            && recording == RecordState::Complete
            && repository.is_checked_out()
            && !repository.has_moved()
            && repository.store.waiting().is_empty();
        if !is_complete && self.uploader.has_recent_change() {
            return None;
        }

        self.reporter.set_problems(Task::Upload, upload_problems);
        if recording == RecordState::Pending {
            return None;
        }
        self.reporter
            .set_problems(Task::Receive, describe_missing(repository));

        let head = repository.store.head().clone();
        Some(if is_complete {
            Outcome::Synced(head)
        } else {
            Outcome::PartlySynced(head)
        })
    }
}

fn unplugged_account_mirrors(repository: &Repository) -> usize {
    let mirrors = repository.mirrors().iter();
    mirrors
        .filter(|mirror| mirror.is_account_mirror && !mirror.connected)
        .count()
}

/// Returns the number of records, and the number of changes that wait for others.
fn record_counts(repository: &Repository) -> (usize, usize) {
    (
        repository.replica.store().len(),
        repository.store.waiting().len(),
    )
}

/// Returns the session's next event, skipping messages that change neither the records nor the sync
/// status.
async fn next_news(
    session: &mut Session,
    repository: &mut Repository,
) -> Result<SessionEvent, ClientError> {
    let replica = &mut repository.replica;
    let records = replica.store().len();
    let status = session.status(replica);
    loop {
        let event = session.next(&repository.client, replica).await?;
        if !matches!(event, SessionEvent::Progress)
            || replica.store().len() != records
            || session.status(replica) != status
        {
            return Ok(event);
        }
    }
}

/// Returns `Ok` with the connection error that `error` holds, and `Err` for any other error.
fn connection_error(error: anyhow::Error) -> Result<ConnectionError> {
    match error.downcast::<SpaceError>() {
        Ok(SpaceError::Fetch(FetchError::Connection(error))) => Ok(error),
        Ok(error) => Err(error.into()),
        Err(error) => error.downcast(),
    }
}
