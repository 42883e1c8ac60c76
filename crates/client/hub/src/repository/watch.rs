//! `hub watch`, which syncs continuously. It records changes when file system events arrive, and stays
//! connected to one host.
//!
//! The work runs in *sessions*, each of which opens the repository and holds its lock. A session is
//! cancelled at an `await` when another command wants the lock or a signal arrives. It also ends on any
//! local error, so that the next session reloads the state from the disk.

use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use std::mem::replace;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hub_core::{BlobId, Frontier};
use minca_client::MemberError;
use minca_client::client::reconnect::{
    DisconnectReason, ReconnectBackoff, requires_smaller_messages,
};
use minca_client::client::{Connection, ConnectionError, FetchError};
use minca_client::replica::Replica;
use minca_client::sync::SyncStatus;
use minca_record::version::Version;
use tokio::signal::unix::{SignalKind, signal};

use super::changes::UnstablePathError;
use super::completeness::ExchangeOutcome;
use super::lock::Lock;
use super::monitor::{Monitor, QuietPeriods};
use super::sync::REMOVED;
use super::{ConflictReport, Location, Login, RecordOptions, Repair, Repository, SyncOptions};
use crate::console::short_id;
use crate::space::SpaceError;
use crate::worktree::{LocalChanges, Reason, SkipReason};

/// The interval at which timers and file system events are checked.
const TICK: Duration = Duration::from_millis(25);
/// The longest time for which a checkout waits for local changes to be recorded.
const MAX_RECORD_WAIT: Duration = Duration::from_secs(6);
const MIRROR_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between hello messages while this device and the host have the same records.
const HELLO_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between hello messages while this device and the host have different records.
const HELLO_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between syncs of the account, which also reach the space's other hosts.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(3600);
/// The shortest interval between syncs that send new records to all hosts. It applies only if the space has
/// several hosts, because `watch` stays connected to just one.
const OTHER_HOSTS_INTERVAL: Duration = Duration::from_secs(20);
/// How long one iteration of the main loop waits for the host to confirm uploaded file contents. The upload
/// continues after this time.
const CONFIRM_WAIT: Duration = Duration::from_millis(150);
const EXCHANGE_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between checks whether a space without a host has gained a host.
const NO_HOST_INTERVAL: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of download attempts, about 2 s in total, after which a checkout proceeds without the missing
/// contents.
const AWAITED_DOWNLOADS: u32 = 8;
/// An upload counts as refused once the host has requested no chunk for this long. `watch` also waits this
/// long for the rest of another device's change before it reports the folder as partly synced.
const REFUSAL_DELAY: Duration = Duration::from_secs(10);
/// Deletions that follow each other within this time are added up when checking for a mass deletion.
const DELETION_WINDOW: Duration = Duration::from_secs(30);
const PROBLEMS_FILE: &str = "watch-problems";
const PINNED: &str = "not recording while pinned: return to head with `hub checkout`";
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// An event that `hub watch` reports to the user.
pub(crate) enum Event {
    /// The working directory is being monitored.
    Ready,
    Connected,
    Disconnected(String),
    /// Changes were recorded. The fields are the new version, the number of changes, and the number of
    /// deleted files.
    Recorded(Frontier, usize, usize),
    /// The files were updated. The fields are the checked-out version and the number of files written,
    /// moved or removed.
    Updated(Frontier, usize),
    /// New conflicts have appeared. The fields are the number of all open conflicts, and the new conflicts.
    Conflicts(usize, Vec<ConflictReport>),
    /// Every host has all records and current files, and the files on disk are up to date. The field is the
    /// folder's latest version.
    Synced(Frontier),
    /// Nothing is in progress, but something is missing on a host or on this device.
    PartlySynced(Frontier),
    Error(String),
    /// A warning for the user, for example that some changes are held back until the user acts.
    Problem(String),
}

/// The parts of the work of `watch` that can fail on their own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Monitor,
    Record,
    Connect,
    Upload,
    Receive,
    Update,
}

/// Returns the current problems of the `hub watch` that runs in this working directory, if there is such a
/// process.
pub(crate) fn watch_problems(location: &Location) -> Vec<String> {
    let text = std::fs::read_to_string(location.state_path(PROBLEMS_FILE)).unwrap_or_default();
    let is_running = || matches!(Lock::try_acquire(&location.state_path("watch")), Ok(None));
    if text.is_empty() || !is_running() {
        return Vec::new();
    }
    text.lines().map(str::to_owned).collect()
}

/// Syncs until SIGINT or SIGTERM.
pub(crate) async fn watch(login: &Login, report: &dyn Fn(Event)) -> Result<()> {
    let _only_watcher = Lock::try_acquire(&login.location.state_path("watch"))?
        .context("`hub watch` is already running in this directory")?;
    crate::fs::remove(&login.location.state_path(PROBLEMS_FILE))?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let now = Instant::now();
    let mut watcher = Watcher {
        login,
        report,
        monitor: Monitor::new(login),
        resume_backoff: Backoff::new(Duration::from_secs(2), Duration::from_secs(30)),
        maintenance_backoff: Backoff::new(Duration::from_secs(2), Duration::from_secs(30)),
        record_backoff: Backoff::new(Duration::from_secs(2), Duration::from_secs(30)),
        update_backoff: Backoff::new(Duration::from_secs(2), Duration::from_secs(30)),
        outdated_paths_backoff: Backoff::new(Duration::from_secs(2), Duration::from_secs(30)),
        download_backoff: Backoff::new(Duration::from_millis(50), Duration::from_secs(5)),
        upload_backoff: Backoff::new(Duration::from_millis(250), Duration::from_secs(2)),
        host_check_backoff: Backoff::new(Duration::from_millis(250), Duration::from_secs(30)),
        connect_backoff: ReconnectBackoff::default(),
        next_connect_at: now,
        next_exchange_at: now,
        last_exchange: None,
        failed_connects: 0,
        quiet_periods: QuietPeriods::default(),
        recent_deletions: (0, now),
        version_before_deletions: Frontier::default(),
        is_deletion_pending: false,
        is_fully_recorded: false,
        has_deferred: false,
        missing_blobs: Vec::new(),
        has_new_contents: false,
        problems: BTreeMap::new(),
        conflicts: Vec::new(),
        is_ready: false,
        has_exchanged: false,
        is_connected: None,
        reported_outcome: None,
        last_error: None,
    };
    tokio::select! {
        result = Box::pin(watcher.run()) => result.map(drop),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// The state of `hub watch` that outlives the open repository. `watch` closes and reopens the repository
/// after an error, and to let another command take the lock.
struct Watcher<'a> {
    login: &'a Login,
    report: &'a dyn Fn(Event),
    monitor: Monitor,
    /// The backoff for resuming an interrupted checkout.
    resume_backoff: Backoff,
    /// The backoff for [`Watcher::maintain`].
    maintenance_backoff: Backoff,
    /// The backoff for recording local changes.
    record_backoff: Backoff,
    /// The backoff for merging concurrent edits and checking out the folder's latest version.
    update_backoff: Backoff,
    /// The backoff for repeating a checkout in order to retry the files that an earlier checkout could not
    /// update.
    outdated_paths_backoff: Backoff,
    /// The backoff for downloading the missing contents.
    download_backoff: Backoff,
    /// The backoff for waiting until the host confirms the file contents that this device uploads.
    upload_backoff: Backoff,
    /// The backoff for asking a host again which files it lacks.
    host_check_backoff: Backoff,
    /// The backoff for connecting to a host.
    connect_backoff: ReconnectBackoff,
    /// The earliest time of the next connection attempt.
    next_connect_at: Instant,
    /// When the next exchange with all hosts is due.
    next_exchange_at: Instant,
    /// The time of the last sync with all hosts, and the number of records that this device then had.
    /// `None` if that sync failed, or before the first one.
    last_exchange: Option<(Instant, usize)>,
    /// The number of failed connection attempts. Modulo the number of hosts, it selects the next host to
    /// try.
    failed_connects: usize,
    quiet_periods: QuietPeriods,
    /// The number of files whose deletion was recorded lately, and the time of the last deletion.
    recent_deletions: (usize, Instant),
    /// The version that was checked out before the first of the `recent_deletions`.
    version_before_deletions: Frontier,
    /// Whether a mass deletion waits for its confirmation.
    is_deletion_pending: bool,
    /// Whether the last scan recorded every change, apart from files that it postponed because they were
    /// still being written.
    is_fully_recorded: bool,
    /// Whether the last scan deferred a file that is still changing.
    has_deferred: bool,
    /// The hashes of the file contents that this device still has to download.
    missing_blobs: Vec<BlobId>,
    /// Whether contents have arrived since the last checkout.
    has_new_contents: bool,
    /// The current problems of each task, as sentences for the user.
    problems: BTreeMap<Task, Vec<String>>,
    /// The open conflicts at the last check. Only conflicts outside this list are reported as new.
    conflicts: Vec<ConflictReport>,
    /// Whether [`Event::Ready`] has been reported.
    is_ready: bool,
    /// Whether `watch` has attempted a sync with the hosts. No change is recorded before the first attempt,
    /// because that sync may bring a new space key.
    has_exchanged: bool,
    /// `Some(true)` if the last connection event was `Connected`, and `Some(false)` if it was
    /// `Disconnected`. `None` before the first such event.
    is_connected: Option<bool>,
    /// The folder version in the last report of the sync's outcome, with `true` for `Event::Synced` and
    /// `false` for `Event::PartlySynced`. `None` before the first report and after a disconnection.
    reported_outcome: Option<(Frontier, bool)>,
    /// The error that was reported last. The same error is not reported twice in a row.
    last_error: Option<String>,
}

/// A connection to a host.
struct HostConnection {
    connection: Connection,
    /// The host's node URL.
    url: String,
    has_other_hosts: bool,
    last_hello: Instant,
    /// When this device last wrote or received a record. The initial value is the time at which the
    /// connection opened.
    changed_at: Instant,
    /// A sentence for each reason why hosts lack current files. `None` until the upload has ended and this
    /// host has been asked which files it lacks.
    host_problems: Option<Vec<String>>,
    /// The number of file chunks uploaded to this host, and the time of the last progress. Progress means
    /// that the host requested a chunk, or that this device pushed a record to the host.
    upload_progress: (usize, Instant),
}

impl Watcher<'_> {
    /// Opens the repository and runs `session` on it, and starts over after an error or after another
    /// command has taken the lock. Fails only if the repository cannot be opened on the first attempt, or
    /// if `.hub` is gone.
    async fn run(&mut self) -> Result<Infallible> {
        let login = self.login;
        loop {
            let error = match Repository::open(login).await {
                Err(error) if !self.is_ready => return Err(error),
                Err(error) if !login.location.state_directory().exists() => return Err(error),
                Err(error) => error,
                Ok(repository) => tokio::select! {
                    Err(error) = Box::pin(self.session(repository)) => error,
                    () = Lock::contended(&login.location) => continue,
                },
            };
            self.report_error(login.console.explain(error));
            tokio::time::sleep(REOPEN_DELAY).await;
        }
    }

    async fn session(&mut self, mut repository: Repository) -> Result<Infallible> {
        let mut link: Option<HostConnection> = None;
        let mut known = None;
        let mut mirrored_at = Instant::now();
        if !replace(&mut self.is_ready, true) {
            (self.report)(Event::Ready);
        }
        loop {
            let mut records = Vec::new();
            if mirrored_at.elapsed() >= MIRROR_INTERVAL {
                let pulled = repository.replica.sync_mirrors()?;
                if let Some(link) = link.as_mut().filter(|_| !pulled.is_empty()) {
                    link.connection.send_hello(&mut repository.replica);
                }
                mirrored_at = Instant::now();
            }
            let state = |repository: &Repository| {
                (
                    repository.replica.store().len(),
                    repository.store.waiting().len(),
                )
            };
            let is_changed = known != Some(state(&repository));
            if is_changed {
                repository.store.refresh(&repository.replica)?;
                self.find_missing(&mut repository)?;
            }
            // The next two steps, `maintain` and `resume_checkout`, may fail for lack of data from the
            // host. A failure restarts this function. Each step therefore backs off after a failure, so
            // that the next run skips the step and connects to the host.
            if (is_changed || self.maintenance_backoff.has_failed())
                && self.maintenance_backoff.start()
            {
                if repository.is_key_forked() {
                    close(&mut link, &mut repository).await;
                }
                records.extend(self.maintain(&mut repository, link.is_some())?);
                self.maintenance_backoff.reset();
            }
            let base = repository.target();
            if (known.is_none() || self.resume_backoff.has_failed()) && self.resume_backoff.start()
            {
                repository.resume_checkout()?;
                self.resume_backoff.reset();
            }
            // Skip `record` and `update` while an interrupted checkout cannot be resumed. Both would try to
            // resume it too. Their failure would restart this function before it can download the missing
            // contents.
            if !self.resume_backoff.has_failed() {
                records.extend(self.record(&mut repository)?);
                records.extend(self.update(&mut repository, link.is_some())?);
            }
            self.set_problems(
                Task::Monitor,
                self.monitor.problem().into_iter().collect::<Vec<_>>(),
            );
            if !records.is_empty() {
                repository.replica.sync_mirrors()?;
            }
            if is_changed || base != repository.target() {
                let open: Vec<_> = repository.save_caches()?.conflicts().cloned().collect();
                let new: Vec<_> = open
                    .iter()
                    .filter(|conflict| !self.conflicts.iter().any(|old| old.is_like(conflict)))
                    .cloned()
                    .collect();
                if !new.is_empty() {
                    (self.report)(Event::Conflicts(open.len(), new));
                }
                self.conflicts = open;
            }
            known = Some(state(&repository));
            if let Some(link) = link.as_mut().filter(|_| is_changed || !records.is_empty()) {
                link.changed_at = Instant::now();
                link.host_problems = None;
                self.host_check_backoff.reset();
            }
            if is_changed && repository.needs_upgrade() {
                self.set_problems(Task::Receive, repository.describe_unreceived());
            }
            if let Some(link) = &link {
                self.report_outcome(link, &repository);
            }

            if Instant::now() >= self.next_exchange_at {
                close(&mut link, &mut repository).await;
            }
            match &mut link {
                Some(open) => {
                    if let Err(error) = self.drive(open, &mut repository, &records).await {
                        let source = connection_error(error)?;
                        close(&mut link, &mut repository).await;
                        let unacknowledged = 0;
                        let error = MemberError::Sync {
                            unacknowledged,
                            source,
                        };
                        self.disconnected(error, &mut repository);
                    }
                }
                None if Instant::now() < self.next_connect_at => tokio::time::sleep(TICK).await,
                None => (repository, link) = Box::pin(self.connect(repository)).await?,
            }
        }
    }

    /// Reacts to received records, for example by changing the space key or by restoring withdrawn changes.
    /// Returns the records that it wrote.
    fn maintain(&mut self, repository: &mut Repository, is_online: bool) -> Result<Vec<Version>> {
        let mut records = Vec::new();
        if is_online {
            let mut entry = repository.member.folder().space(self.login.space()?)?;
            let written = repository
                .member
                .maintain(&mut entry, &mut repository.replica)?;
            if !written.is_empty() {
                // Sync the account now, because the hosts need a new pass after a key change. Also refresh
                // the store, because the new records may include a fork proof, which withdraws changes.
                self.next_exchange_at = Instant::now();
                repository.store.refresh(&repository.replica)?;
                records.extend(written);
            }
        }
        records.extend(repository.recover_withdrawn()?.1);
        Ok(records)
    }

    fn record(&mut self, repository: &mut Repository) -> Result<Vec<Version>> {
        if !self.has_exchanged || !self.monitor.is_due(repository) {
            return Ok(Vec::new());
        }
        if repository.index.is_pinned() {
            self.report_error(PINNED.to_owned());
            return Ok(Vec::new());
        }
        if !self.record_backoff.start() {
            return Ok(Vec::new());
        }
        let started = Instant::now();
        let mut has_deferred = false;
        self.quiet_periods.expire(started);
        if self.recent_deletions.1.elapsed() > DELETION_WINDOW && !self.is_deletion_pending {
            self.recent_deletions.0 = 0;
        }
        if self.recent_deletions.0 == 0 {
            self.version_before_deletions = repository.index.base().clone();
        }
        let mut deferral = |path: &str, size, age| {
            let is_deferred = self
                .quiet_periods
                .is_deferred(path, size, age, Instant::now());
            has_deferred |= is_deferred;
            is_deferred
        };
        let mut options = RecordOptions::default();
        options.recent_deletions = self.recent_deletions.0;
        options.deferral = Some(&mut deferral);
        repository.adopt_files()?;
        let recording = match repository.record(options) {
            Err(error) if error.is::<UnstablePathError>() => None,
            // If the account is read-only, report the error without failing, so that `watch` stays
            // connected and receives updates.
            Err(error) if matches!(error.downcast_ref(), Some(SpaceError::ReadOnly)) => {
                self.report_error(self.login.console.explain(error));
                return Ok(Vec::new());
            }
            recording => Some(recording?),
        };
        self.record_backoff.reset();
        let Some(recording) = recording else {
            self.monitor.defer(started.elapsed());
            return Ok(Vec::new());
        };
        self.monitor.scanned(has_deferred);
        self.is_fully_recorded = recording.is_complete();
        self.has_deferred = has_deferred;
        let lasting = recording.skipped.iter().filter(|skipped| {
            matches!(
                skipped.reason,
                SkipReason::Unreadable(_) | SkipReason::MountChanged | SkipReason::UnusableRules
            )
        });
        let lasting = lasting
            .map(|skipped| format!("{:?} is not recorded: {}", skipped.path, skipped.reason));
        let count = self.recent_deletions.0;
        let version = short_id(&self.version_before_deletions);
        let synced = recording.withheld.filter(|_| count > 0).map(|_| {
            format!("the deletion of {count} more files was synced just before. `hub restore --at {version} .` brings back all of them")
        });
        let problems = recording.problems().into_iter().chain(synced);
        self.set_problems(Task::Record, problems.chain(lasting).collect());
        self.is_deletion_pending = recording.withheld.is_some();
        if recording.deleted_files > 0 {
            self.recent_deletions = (
                self.recent_deletions.0 + recording.deleted_files,
                Instant::now(),
            );
        }
        if !recording.records.is_empty() {
            self.last_error = None;
            let version = repository.index.base().clone();
            (self.report)(Event::Recorded(
                version,
                recording.changes.len(),
                recording.deleted_files,
            ));
        }
        Ok(recording.records)
    }

    /// Updates the list of contents to download.
    fn find_missing(&mut self, repository: &mut Repository) -> Result<()> {
        let version = if repository.index.is_pinned() {
            repository.index.base().clone()
        } else {
            repository.store.head().clone()
        };
        let old = replace(
            &mut self.missing_blobs,
            repository.missing_contents(&version)?,
        );
        let old: HashSet<_> = old.into_iter().collect();
        if !self.missing_blobs.iter().all(|blob| old.contains(blob)) {
            self.download_backoff.reset();
        }
        Ok(())
    }

    /// Merges concurrent edits and checks out the folder's latest version. This waits until the recording
    /// of local changes has succeeded or failed, up to `MAX_RECORD_WAIT`. Also retries the paths that an
    /// earlier checkout left outdated. Returns the records that the merge wrote.
    fn update(&mut self, repository: &mut Repository, is_online: bool) -> Result<Vec<Version>> {
        let index = &repository.index;
        let is_behind = index.base() != repository.store.head() || self.has_new_contents;
        let is_outdated = || {
            index
                .unmaterialized()
                .any(|(_, reason)| reason.is_temporary())
        };
        let is_recording = self
            .monitor
            .pending_time()
            .is_some_and(|time| time < MAX_RECORD_WAIT);
        if index.is_pinned()
            || (is_recording && !self.record_backoff.has_failed())
            || (is_online
                && !self.missing_blobs.is_empty()
                && self.download_backoff.attempts < AWAITED_DOWNLOADS)
            || !(is_behind || (self.outdated_paths_backoff.is_due() && is_outdated()))
            || repository.is_removed()
            || !self.update_backoff.start()
        {
            return Ok(Vec::new());
        }
        let (_, records) = repository.merge()?;
        let updated = repository.checkout(None, LocalChanges::Keep)?;
        self.update_backoff.reset();
        self.has_new_contents = false;
        if is_behind || updated > 0 {
            self.outdated_paths_backoff.reset();
            self.last_error
                .take_if(|_| !self.record_backoff.has_failed());
            (self.report)(Event::Updated(repository.index.base().clone(), updated));
        }
        self.outdated_paths_backoff.start();
        if repository
            .index
            .unmaterialized()
            .any(|(_, reason)| reason == Reason::Unrecorded)
        {
            // The checkout found an unrecorded edit, whose file system event has probably not arrived yet.
            // Request a scan, so that the edit is recorded without waiting for that event.
            self.monitor.request_scan();
        }
        // Recompute the list of contents to download. The checkout may have freed disk space for more
        // downloads, or removed a damaged download that must be repeated.
        self.find_missing(repository)?;
        self.set_problems(Task::Update, repository.checkout_problems());
        Ok(records)
    }

    /// Syncs the account if that is due, and connects to a host if there is one.
    async fn connect(
        &mut self,
        mut repository: Repository,
    ) -> Result<(Repository, Option<HostConnection>)> {
        let mut failure = None;
        if Instant::now() >= self.next_exchange_at {
            let exchanged = repository.exchange_records(&SyncOptions::default()).await;
            self.has_exchanged = true;
            (repository, failure) = exchanged?;
            // `last_exchange` stores how many records all hosts are known to have. Count them before
            // `check_hosts`, because a record that arrives from one host during that call may not reach the
            // others.
            let records = repository.replica.store().len();
            if failure.is_none() && repository.nodes()?.len() > 1 {
                let checked = repository.check_hosts(
                    ExchangeOutcome::Nothing,
                    &Repair::NoHost,
                    FETCH_TIMEOUT,
                );
                failure = Box::pin(checked).await.err();
            }
            self.last_exchange = None;
            if failure.is_none() {
                self.last_exchange = Some((Instant::now(), records));
                self.next_exchange_at = Instant::now() + EXCHANGE_INTERVAL;
            }
        }
        let nodes = repository.nodes()?;
        let connected = match nodes.get(self.failed_connects % nodes.len().max(1)) {
            Some(node) => Some((repository.connect(node).await).map(|opened| (node, opened))),
            None => None,
        };
        let connection = match connected.transpose() {
            Ok(connection) => connection,
            Err(error) => {
                self.failed_connects += 1;
                self.disconnected(error, &mut repository);
                return Ok((repository, None));
            }
        };
        if let Some(failure) = failure {
            self.next_exchange_at = Instant::now() + EXCHANGE_RETRY_INTERVAL;
            self.report_error(self.login.console.explain(failure));
        }
        let Some((url, connection)) = connection else {
            self.next_connect_at = Instant::now() + NO_HOST_INTERVAL;
            return Ok((repository, None));
        };
        if self.is_connected.replace(true) != Some(true) {
            self.store_problems(Task::Connect, Vec::new());
            (self.report)(Event::Connected);
        }
        self.download_backoff.reset();
        let link = HostConnection {
            connection,
            url: url.clone(),
            has_other_hosts: nodes.len() > 1,
            last_hello: Instant::now(),
            changed_at: Instant::now(),
            host_problems: None,
            upload_progress: (0, Instant::now()),
        };
        Ok((repository, Some(link)))
    }

    fn disconnected(&mut self, error: MemberError, repository: &mut Repository) {
        let reason = error.disconnect_reason().unwrap_or(DisconnectReason::Lost);
        if requires_smaller_messages(reason) {
            repository.replica.sync_mut().reduce_message_size();
        }
        if error.is_admission_denied() {
            // Sync the account now. The host may have denied access because it lacks the pass with the
            // space's new key.
            self.next_exchange_at = Instant::now();
        }
        self.next_connect_at = Instant::now() + self.connect_backoff.next_delay(reason);
        if self.is_connected.replace(false) != Some(false) {
            self.reported_outcome = None;
            let cause = if repository.is_removed() {
                REMOVED.to_owned()
            } else {
                self.login.console.explain(error.into())
            };
            self.store_problems(
                Task::Connect,
                vec![format!("not connected, so head may be outdated: {cause}")],
            );
            (self.report)(Event::Disconnected(cause));
        }
    }

    /// Pushes `records` to the host. Then downloads missing contents, uploads contents, or handles the
    /// host's messages for up to one `TICK`, whichever is due.
    async fn drive(
        &mut self,
        link: &mut HostConnection,
        repository: &mut Repository,
        records: &[Version],
    ) -> Result<()> {
        let node = link.connection.node();
        let connection = &mut link.connection;
        for record in records {
            connection.push(&mut repository.replica, record).await?;
            link.upload_progress.1 = Instant::now();
        }
        if !self.missing_blobs.is_empty() && self.download_backoff.start() {
            let before = self.missing_blobs.len();
            repository
                .fetch(connection, &self.missing_blobs, FETCH_TIMEOUT)
                .await?;
            let left = repository
                .store
                .missing_blobs(&mut repository.replica, self.missing_blobs.drain(..))?;
            self.missing_blobs.extend(left.iter().map(|blob| blob.id));
            self.has_new_contents |= self.missing_blobs.len() < before;
            return Ok(());
        }
        let is_level = repository.replica.sync().status(&node) == SyncStatus::Level;
        let has_problems = link
            .host_problems
            .as_ref()
            .is_some_and(|all| !all.is_empty());
        if has_problems && self.host_check_backoff.start() {
            link.host_problems = None;
        }
        if is_level && link.host_problems.is_none() && self.upload_backoff.start() {
            return self.upload(link, repository).await;
        }
        let replica = &mut repository.replica;
        let interval = if is_level {
            HELLO_INTERVAL
        } else {
            HELLO_RETRY_INTERVAL
        };
        if link.last_hello.elapsed() >= interval {
            connection.send_hello(replica);
            link.last_hello = Instant::now();
        }
        let known = replica.store().len();
        let has_news = |replica: &Replica| replica.store().len() != known;
        match connection.drive(replica, TICK, has_news).await {
            Err(ConnectionError::TimedOut { .. }) => Ok(()),
            result => Ok(result?),
        }
    }

    /// Waits briefly for the host to confirm the packs (bundles of file contents) that this device uploads.
    /// Once the host has confirmed them or has stopped fetching them, asks the host which current files it
    /// lacks.
    async fn upload(
        &mut self,
        link: &mut HostConnection,
        repository: &mut Repository,
    ) -> Result<()> {
        let node = link.connection.node();
        let dispensable = repository.dispensable_packs()?;
        let mut packs = repository.replica.unconfirmed_files(&node);
        packs.extend(repository.resendable_packs(&link.url));
        packs.retain(|pack| !dispensable.contains(&pack.id));
        let replica = &mut repository.replica;
        let stored = link
            .connection
            .serve_until_stored(replica, &packs, FETCH_TIMEOUT, |_| {});
        if let Ok(stored) = tokio::time::timeout(CONFIRM_WAIT, stored).await {
            stored?;
        } else {
            let served = packs
                .iter()
                .map(|pack| replica.sync().chunks_served(&node, &pack.id))
                .sum();
            let (last_served, since) = &mut link.upload_progress;
            if replace(last_served, served) != served {
                *since = Instant::now();
            }
            if since.elapsed() < REFUSAL_DELAY {
                return Ok(());
            }
            *since = Instant::now();
            repository.note_refused_packs();
            let records = Box::pin(repository.repack(&Repair::NoHost)).await?;
            for record in &records {
                (link.connection.push(&mut repository.replica, record)).await?;
            }
            if !records.is_empty() {
                return Ok(());
            }
        }
        (repository.check_connected_host(&link.url, &mut link.connection, FETCH_TIMEOUT)).await?;
        let unsent = repository.unsent()?;
        // If a host lacks files that this device cannot upload, schedule an early sync with all hosts.
        // Another device may upload those files meanwhile. `watch` is connected to just one host, so it
        // notices such an upload to another host only during a sync with all hosts.
        if let Some((time, _)) = self.last_exchange.filter(|_| link.has_other_hosts)
            && !unsent.describe_unsendable().is_empty()
        {
            self.next_exchange_at = self.next_exchange_at.min(time + EXCHANGE_RETRY_INTERVAL);
        }
        link.host_problems = Some(unsent.problems());
        self.upload_backoff.reset();
        self.connect_backoff.reset();
        repository.save_caches()?;
        Ok(())
    }

    /// Reports the folder as synced or partly synced, if no work is in progress and the outcome differs
    /// from the last report.
    fn report_outcome(&mut self, link: &HostConnection, repository: &Repository) {
        let Some(host_problems) = &link.host_problems else {
            return;
        };
        let head = repository.store.head();
        let is_pinned = repository.index.is_pinned();
        let can_record = !is_pinned && !self.record_backoff.has_failed();
        let is_scan_due = self.monitor.pending_time().is_some() || self.has_deferred;
        let has_reached_all_hosts = match self.last_exchange {
            _ if !link.has_other_hosts => true,
            None => false,
            Some((_, records)) if records == repository.replica.store().len() => true,
            Some((time, _)) => {
                self.next_exchange_at = self.next_exchange_at.min(time + OTHER_HOSTS_INTERVAL);
                return;
            }
        };
        let is_complete = host_problems.is_empty()
            && has_reached_all_hosts
            && (is_pinned || (can_record && self.is_fully_recorded && !is_scan_due))
            && repository.is_checked_out()
            && repository.store.waiting().is_empty();
        if !is_complete && link.changed_at.elapsed() < REFUSAL_DELAY {
            return;
        }
        self.set_problems(Task::Upload, host_problems.clone());
        if !is_complete && can_record && is_scan_due {
            return;
        }
        self.set_problems(Task::Receive, repository.describe_unreceived());
        let outcome = Some((head.clone(), is_complete));
        if replace(&mut self.reported_outcome, outcome.clone()) != outcome {
            (self.report)(if is_complete {
                Event::Synced(head.clone())
            } else {
                Event::PartlySynced(head.clone())
            });
        }
    }

    /// Replaces the problems of a task, and reports the new ones.
    fn set_problems(&mut self, task: Task, problems: Vec<String>) {
        let old = self.store_problems(task, problems.clone());
        let new = problems
            .into_iter()
            .filter(|problem| !old.contains(problem));
        new.map(Event::Problem).for_each(self.report);
    }

    /// Replaces the problems of a task without reporting them, and returns the previous problems. Updates
    /// the file that `hub status` reads.
    fn store_problems(&mut self, task: Task, problems: Vec<String>) -> Vec<String> {
        let old = self.problems.insert(task, problems).unwrap_or_default();
        // Only the problems of `Task::Monitor` and `Task::Connect` go into the file, because `hub status`
        // detects the other problems itself.
        if old != self.problems[&task] && matches!(task, Task::Monitor | Task::Connect) {
            let lines = [Task::Monitor, Task::Connect]
                .into_iter()
                .filter_map(|task| self.problems.get(&task));
            let text: String = lines
                .flatten()
                .map(|problem| format!("`hub watch`: {problem}\n"))
                .collect();
            // Ignore a failed write, for example on a full disk: `watch` also prints the problem.
            crate::fs::write_atomic(
                &self.login.location.state_path(PROBLEMS_FILE),
                text.as_bytes(),
            )
            .ok();
        }
        old
    }

    /// Reports an error, unless it repeats the last one.
    fn report_error(&mut self, message: String) {
        if self.last_error.as_ref() != Some(&message) {
            self.last_error = Some(message.clone());
            (self.report)(Event::Error(message));
        }
    }
}

async fn close(link: &mut Option<HostConnection>, repository: &mut Repository) {
    if let Some(link) = link.take() {
        link.connection.close(&mut repository.replica).await;
    }
}

/// Returns `Ok` with the connection error that `error` holds. Returns `Err` for a local error, such as a
/// failed write to the journal.
fn connection_error(error: anyhow::Error) -> Result<ConnectionError> {
    let error = match error.downcast::<SpaceError>() {
        Ok(SpaceError::Fetch(FetchError::Connection(error))) => error,
        Ok(error) => return Err(error.into()),
        Err(error) => error.downcast()?,
    };
    match error {
        ConnectionError::Journal(error) => Err(error.into()),
        error => Ok(error),
    }
}

/// Exponential backoff for one task. The delay grows with each attempt, until the caller resets it after a
/// success.
struct Backoff {
    min_delay: Duration,
    max_delay: Duration,
    attempts: u32,
    next_at: Instant,
}

impl Backoff {
    fn new(min_delay: Duration, max_delay: Duration) -> Backoff {
        Backoff {
            min_delay,
            max_delay,
            attempts: 0,
            next_at: Instant::now(),
        }
    }

    /// Returns whether an attempt is due. If so, counts the attempt and schedules the next.
    fn start(&mut self) -> bool {
        let is_due = self.is_due();
        if is_due {
            let delay = self
                .min_delay
                .mul_f64(1.5_f64.powf(self.attempts.min(32).into()));
            self.next_at = Instant::now() + delay.min(self.max_delay);
            self.attempts = self.attempts.saturating_add(1);
        }
        is_due
    }

    fn is_due(&self) -> bool {
        Instant::now() >= self.next_at
    }

    fn has_failed(&self) -> bool {
        self.attempts > 0
    }

    fn reset(&mut self) {
        *self = Backoff::new(self.min_delay, self.max_delay);
    }
}
