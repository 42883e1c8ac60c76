//! Continuous sync: records on file system events, and stays connected to one host.
//!
//! A session holds the repository. It is cancelled at an `await` when another command wants the lock
//! or a signal arrives, and ends on any local error, so that the next one starts from the disk.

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

use super::changes::Unstable;
use super::completeness::Exchanged;
use super::lock::Lock;
use super::monitor::{Monitor, Patience};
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
/// Intervals between hellos while the records are level with the host, and while they are not.
const HELLO_INTERVAL: Duration = Duration::from_secs(30);
const HELLO_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The interval between syncs of the account, which also reach the space's other hosts.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(3600);
/// With several hosts, the shortest interval between the exchanges that take new records to all of them.
const OTHER_HOSTS_INTERVAL: Duration = Duration::from_secs(20);
/// The longest wait at a time for the host to confirm packs. The upload continues afterwards.
const CONFIRM_WAIT: Duration = Duration::from_millis(150);
const EXCHANGE_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which a space without a host is checked for one.
const NO_HOST_INTERVAL: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// A checkout waits for this many attempts to download its contents, which take about 2 s.
const AWAITED_DOWNLOADS: u32 = 8;
/// An upload of which the host has requested nothing for this long counts as refused. Other devices have as long to
/// deliver the rest of a change before that is reported.
const REFUSAL_DELAY: Duration = Duration::from_secs(10);
/// Deletions that follow each other within this time count as one for the guard against mass deletion.
const DELETION_WINDOW: Duration = Duration::from_secs(30);
const PROBLEMS_FILE: &str = "watch-problems";
const PINNED: &str = "not recording while pinned: return to head with `hub checkout`";
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// An occurrence that `watch` reports.
pub(crate) enum Event {
    /// The working directory is being monitored.
    Ready,
    Connected,
    Disconnected(String),
    /// This many changes were recorded, which delete this many files.
    Recorded(Frontier, usize, usize),
    /// This many files were written or removed.
    Updated(Frontier, usize),
    /// The number of open conflicts, and those that are new.
    Conflicts(usize, Vec<ConflictReport>),
    /// Every host has all records and current files, and the files show them.
    Synced(Frontier),
    /// Nothing is in progress, but something is missing on a host or on this device.
    PartlySynced(Frontier),
    Error(String),
    /// Some changes are held back until the user acts.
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

/// Returns what a running `watch` cannot do at present.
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
        resuming: Retry::new(Duration::from_secs(2), Duration::from_secs(30)),
        repairing: Retry::new(Duration::from_secs(2), Duration::from_secs(30)),
        recording: Retry::new(Duration::from_secs(2), Duration::from_secs(30)),
        updating: Retry::new(Duration::from_secs(2), Duration::from_secs(30)),
        retrying: Retry::new(Duration::from_secs(2), Duration::from_secs(30)),
        download: Retry::new(Duration::from_millis(50), Duration::from_secs(5)),
        upload: Retry::new(Duration::from_millis(250), Duration::from_secs(2)),
        checking: Retry::new(Duration::from_millis(250), Duration::from_secs(30)),
        backoff: ReconnectBackoff::default(),
        connect_at: now,
        exchange_at: now,
        last_exchange: None,
        failed_connects: 0,
        patience: Patience::default(),
        recent_deletions: (0, now),
        before_deletions: Frontier::default(),
        is_withholding: false,
        is_recorded: false,
        has_deferred: false,
        missing: Vec::new(),
        has_new_contents: false,
        problems: BTreeMap::new(),
        conflicts: Vec::new(),
        is_ready: false,
        has_exchanged: false,
        is_connected: None,
        reported: None,
        last_error: None,
    };
    tokio::select! {
        result = Box::pin(watcher.run()) => result.map(drop),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

/// The state that outlasts a session.
struct Watcher<'a> {
    login: &'a Login,
    report: &'a dyn Fn(Event),
    monitor: Monitor,
    resuming: Retry,
    repairing: Retry,
    recording: Retry,
    updating: Retry,
    /// Spaces out the checkouts that only retry outdated paths.
    retrying: Retry,
    download: Retry,
    upload: Retry,
    /// Spaces out the questions about files that a host lacks.
    checking: Retry,
    backoff: ReconnectBackoff,
    connect_at: Instant,
    exchange_at: Instant,
    /// The time of the last exchange with all hosts and the number of records after it, unless it failed.
    last_exchange: Option<(Instant, usize)>,
    /// Selects the next host to try.
    failed_connects: usize,
    patience: Patience,
    /// The number of files whose deletion was recorded lately, and the time of the last deletion.
    recent_deletions: (usize, Instant),
    /// The version before the first of those deletions.
    before_deletions: Frontier,
    /// Whether a mass deletion waits for its confirmation.
    is_withholding: bool,
    /// Whether the last scan recorded every change that it did not defer.
    is_recorded: bool,
    /// Whether the last scan left a file that is still changing for a later one.
    has_deferred: bool,
    /// The contents to download.
    missing: Vec<BlobId>,
    /// Whether contents have arrived since the last checkout.
    has_new_contents: bool,
    problems: BTreeMap<Task, Vec<String>>,
    conflicts: Vec<ConflictReport>,
    is_ready: bool,
    /// Recording waits for the first attempt to exchange, which may bring a new space key.
    has_exchanged: bool,
    /// The connection state that was last reported.
    is_connected: Option<bool>,
    /// The version that was last reported as synced or as partly synced, and whether it was complete.
    reported: Option<(Frontier, bool)>,
    last_error: Option<String>,
}

/// A connection to a host.
struct Link {
    connection: Connection,
    /// The host's node URL.
    url: String,
    has_other_hosts: bool,
    last_hello: Instant,
    /// When this device last got a new record, or connected.
    changed_at: Instant,
    /// The problems of the hosts' copy of head, or `None` until the upload has ended and the host has been asked.
    host_problems: Option<Vec<String>>,
    /// The number of chunks uploaded, and when the host last asked for one or received a record.
    upload_progress: (usize, Instant),
}

impl Watcher<'_> {
    /// Fails only if the first session cannot be opened or `.hub` is gone.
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
        let mut link: Option<Link> = None;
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
            let state = |r: &Repository| (r.replica.store().len(), r.store.waiting().len());
            let is_changed = known != Some(state(&repository));
            if is_changed {
                repository.store.refresh(&repository.replica)?;
                self.find_missing(&mut repository)?;
            }
            // These two steps may need the host, so a failure must not prevent connecting.
            if (is_changed || self.repairing.has_failed()) && self.repairing.start() {
                if repository.is_key_forked() {
                    close(&mut link, &mut repository).await;
                }
                records.extend(self.maintain(&mut repository, link.is_some())?);
                self.repairing.reset();
            }
            let base = repository.target();
            if (known.is_none() || self.resuming.has_failed()) && self.resuming.start() {
                repository.resume_checkout()?;
                self.resuming.reset();
            }
            // Both would resume too, and end the session before it can download a missing pack.
            if !self.resuming.has_failed() {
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
                    .filter(|it| !self.conflicts.iter().any(|old| old.is_like(it)))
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
                self.checking.reset();
            }
            if is_changed && repository.needs_upgrade() {
                self.set_problems(Task::Receive, repository.describe_unreceived());
            }
            if let Some(link) = &link {
                self.report_outcome(link, &repository);
            }

            if Instant::now() >= self.exchange_at {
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
                None if Instant::now() < self.connect_at => tokio::time::sleep(TICK).await,
                None => (repository, link) = Box::pin(self.connect(repository)).await?,
            }
        }
    }

    /// Makes the writes that new records call for.
    fn maintain(&mut self, repository: &mut Repository, is_online: bool) -> Result<Vec<Version>> {
        let mut records = Vec::new();
        if is_online {
            let mut entry = repository.member.folder().space(self.login.space()?)?;
            let written = (repository.member).maintain(&mut entry, &mut repository.replica)?;
            if !written.is_empty() {
                // A new key also needs a new pass, and a fork proof changes the verdicts.
                self.exchange_at = Instant::now();
                repository.store.refresh(&repository.replica)?;
                records.extend(written);
            }
        }
        records.extend(repository.repair()?.1);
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
        if !self.recording.start() {
            return Ok(Vec::new());
        }
        let started = Instant::now();
        let mut has_deferred = false;
        self.patience.expire(started);
        if self.recent_deletions.1.elapsed() > DELETION_WINDOW && !self.is_withholding {
            self.recent_deletions.0 = 0;
        }
        if self.recent_deletions.0 == 0 {
            self.before_deletions = repository.index.base().clone();
        }
        let mut deferral = |path: &str, size, age| {
            let is_deferred = self.patience.is_deferred(path, size, age, Instant::now());
            has_deferred |= is_deferred;
            is_deferred
        };
        let mut options = RecordOptions::default();
        options.recent_deletions = self.recent_deletions.0;
        options.deferral = Some(&mut deferral);
        repository.adopt_files()?;
        let recording = match repository.record(options) {
            Err(error) if error.is::<Unstable>() => None,
            // A viewer stays connected, to receive updates.
            Err(error) if matches!(error.downcast_ref(), Some(SpaceError::ReadOnly)) => {
                self.report_error(self.login.console.explain(error));
                return Ok(Vec::new());
            }
            recording => Some(recording?),
        };
        self.recording.reset();
        let Some(recording) = recording else {
            self.monitor.defer(started.elapsed());
            return Ok(Vec::new());
        };
        self.monitor.scanned(has_deferred);
        self.is_recorded = recording.is_complete();
        self.has_deferred = has_deferred;
        let lasting = recording.skipped.iter().filter(|it| {
            matches!(
                it.reason,
                SkipReason::Unreadable(_) | SkipReason::MountChanged | SkipReason::UnusableRules
            )
        });
        let lasting = lasting.map(|it| format!("{:?} is not recorded: {}", it.path, it.reason));
        let count = self.recent_deletions.0;
        let version = short_id(&self.before_deletions);
        let synced = recording.withheld.filter(|_| count > 0).map(|_| {
            format!("the deletion of {count} more files was synced just before. `hub restore --at {version} .` brings back all of them")
        });
        let problems = recording.problems().into_iter().chain(synced);
        self.set_problems(Task::Record, problems.chain(lasting).collect());
        self.is_withholding = recording.withheld.is_some();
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
        let old = replace(&mut self.missing, repository.missing_contents(&version)?);
        let old: HashSet<_> = old.into_iter().collect();
        if !self.missing.iter().all(|blob| old.contains(blob)) {
            self.download.reset();
        }
        Ok(())
    }

    /// Merges and checks out head, once local changes have been recorded or have failed to be. Also retries the
    /// paths that an earlier checkout left outdated. Returns the records of the merge.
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
            || (is_recording && !self.recording.has_failed())
            || (is_online && !self.missing.is_empty() && self.download.attempts < AWAITED_DOWNLOADS)
            || !(is_behind || (self.retrying.is_due() && is_outdated()))
            || repository.is_removed()
            || !self.updating.start()
        {
            return Ok(Vec::new());
        }
        let (_, records) = repository.merge()?;
        let updated = repository.checkout(None, LocalChanges::Keep)?;
        self.updating.reset();
        self.has_new_contents = false;
        if is_behind || updated > 0 {
            self.retrying.reset();
            self.last_error.take_if(|_| !self.recording.has_failed());
            (self.report)(Event::Updated(repository.index.base().clone(), updated));
        }
        self.retrying.start();
        if repository
            .index
            .unmaterialized()
            .any(|(_, reason)| reason == Reason::Unrecorded)
        {
            // The event of this edit has probably not arrived yet.
            self.monitor.request_scan();
        }
        // Space may have been freed, or a damaged copy removed.
        self.find_missing(repository)?;
        self.set_problems(Task::Update, repository.checkout_problems());
        Ok(records)
    }

    /// Syncs the account if that is due, and connects to a host if there is one.
    async fn connect(&mut self, mut repository: Repository) -> Result<(Repository, Option<Link>)> {
        let mut failure = None;
        if Instant::now() >= self.exchange_at {
            let exchanged = repository.exchange_records(&SyncOptions::default()).await;
            self.has_exchanged = true;
            (repository, failure) = exchanged?;
            // The check does not cover the files of records that arrive during it.
            let records = repository.replica.store().len();
            if failure.is_none() && repository.nodes()?.len() > 1 {
                let checked =
                    repository.check_hosts(Exchanged::Nothing, &Repair::NoHost, FETCH_TIMEOUT);
                failure = Box::pin(checked).await.err();
            }
            self.last_exchange = None;
            if failure.is_none() {
                self.last_exchange = Some((Instant::now(), records));
                self.exchange_at = Instant::now() + EXCHANGE_INTERVAL;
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
            self.exchange_at = Instant::now() + EXCHANGE_RETRY_INTERVAL;
            self.report_error(self.login.console.explain(failure));
        }
        let Some((url, connection)) = connection else {
            self.connect_at = Instant::now() + NO_HOST_INTERVAL;
            return Ok((repository, None));
        };
        if self.is_connected.replace(true) != Some(true) {
            self.store_problems(Task::Connect, Vec::new());
            (self.report)(Event::Connected);
        }
        self.download.reset();
        let link = Link {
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
            // The host may lack the pass for a new key.
            self.exchange_at = Instant::now();
        }
        self.connect_at = Instant::now() + self.backoff.next_delay(reason);
        if self.is_connected.replace(false) != Some(false) {
            self.reported = None;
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

    /// Pushes `records`, transfers packs, and handles messages for one tick.
    async fn drive(
        &mut self,
        link: &mut Link,
        repository: &mut Repository,
        records: &[Version],
    ) -> Result<()> {
        let node = link.connection.node();
        let connection = &mut link.connection;
        for record in records {
            connection.push(&mut repository.replica, record).await?;
            link.upload_progress.1 = Instant::now();
        }
        if !self.missing.is_empty() && self.download.start() {
            let before = self.missing.len();
            repository
                .fetch(connection, &self.missing, FETCH_TIMEOUT)
                .await?;
            let left = repository
                .store
                .missing_blobs(&mut repository.replica, self.missing.drain(..))?;
            self.missing.extend(left.iter().map(|blob| blob.id));
            self.has_new_contents |= self.missing.len() < before;
            return Ok(());
        }
        let is_level = repository.replica.sync().status(&node) == SyncStatus::Level;
        let has_problems = (link.host_problems.as_ref()).is_some_and(|all| !all.is_empty());
        if has_problems && self.checking.start() {
            link.host_problems = None;
        }
        if is_level && link.host_problems.is_none() && self.upload.start() {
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

    /// Waits briefly for the host to confirm the packs. Once it has, or has stopped fetching them, asks it which files
    /// of head it lacks.
    async fn upload(&mut self, link: &mut Link, repository: &mut Repository) -> Result<()> {
        let node = link.connection.node();
        let dispensable = repository.dispensable_packs()?;
        let mut packs = repository.replica.unconfirmed_files(&node);
        packs.extend(repository.resendable_packs(&link.url));
        packs.retain(|pack| !dispensable.contains(&pack.id));
        let replica = &mut repository.replica;
        let stored = (link.connection).serve_until_stored(replica, &packs, FETCH_TIMEOUT, |_| {});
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
        // Another device may supply the files, and only an exchange asks the other hosts again.
        if let Some((time, _)) = self.last_exchange.filter(|_| link.has_other_hosts)
            && !unsent.describe_stranded().is_empty()
        {
            self.exchange_at = self.exchange_at.min(time + EXCHANGE_RETRY_INTERVAL);
        }
        link.host_problems = Some(unsent.problems());
        self.upload.reset();
        self.backoff.reset();
        repository.save_caches()?;
        Ok(())
    }

    /// Reports whether the folder is synced, once nothing is in progress and if that has changed.
    fn report_outcome(&mut self, link: &Link, repository: &Repository) {
        let Some(host_problems) = &link.host_problems else {
            return;
        };
        let head = repository.store.head();
        let is_pinned = repository.index.is_pinned();
        let can_record = !is_pinned && !self.recording.has_failed();
        let is_scan_due = self.monitor.pending_time().is_some() || self.has_deferred;
        let has_reached_all_hosts = match self.last_exchange {
            _ if !link.has_other_hosts => true,
            None => false,
            Some((_, records)) if records == repository.replica.store().len() => true,
            Some((time, _)) => {
                self.exchange_at = self.exchange_at.min(time + OTHER_HOSTS_INTERVAL);
                return;
            }
        };
        let is_complete = host_problems.is_empty()
            && has_reached_all_hosts
            && (is_pinned || (can_record && self.is_recorded && !is_scan_due))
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
        if replace(&mut self.reported, outcome.clone()) != outcome {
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
        let new = problems.into_iter().filter(|it| !old.contains(it));
        new.map(Event::Problem).for_each(self.report);
    }

    /// Replaces the problems of a task for `status`, and returns the previous ones.
    fn store_problems(&mut self, task: Task, problems: Vec<String>) -> Vec<String> {
        let old = self.problems.insert(task, problems).unwrap_or_default();
        // `status` finds the problems of the other tasks itself.
        if old != self.problems[&task] && matches!(task, Task::Monitor | Task::Connect) {
            let lines = [Task::Monitor, Task::Connect]
                .into_iter()
                .filter_map(|it| self.problems.get(&it));
            let text: String = lines
                .flatten()
                .map(|it| format!("`hub watch`: {it}\n"))
                .collect();
            // The problem is also printed, so a full disk loses nothing here.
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

async fn close(link: &mut Option<Link>, repository: &mut Repository) {
    if let Some(link) = link.take() {
        link.connection.close(&mut repository.replica).await;
    }
}

/// Extracts an error of the connection. Local errors are returned as `Err`.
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

/// Spaces out the attempts of a task, until it is reset after a success.
struct Retry {
    min_delay: Duration,
    max_delay: Duration,
    attempts: u32,
    next_at: Instant,
}

impl Retry {
    fn new(min_delay: Duration, max_delay: Duration) -> Retry {
        Retry {
            min_delay,
            max_delay,
            attempts: 0,
            next_at: Instant::now(),
        }
    }

    /// Returns whether an attempt is due, and counts it.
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
        *self = Retry::new(self.min_delay, self.max_delay);
    }
}
