//! Continuous sync: records on file system events, and stays connected to one host.
//!
//! A session holds the repository. It is cancelled at an `await` when another command wants the lock
//! or a signal arrives, and ends on any local error, so that the next one starts from the disk.

use std::convert::Infallible;
use std::mem::replace;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hub_core::Frontier;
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
use super::lock::Lock;
use super::monitor::Monitor;
use super::sync::REMOVED;
use super::{Login, Repository, SyncOptions};
use crate::space::SpaceError;
use crate::worktree;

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
/// The longest wait at a time for the host to confirm packs. The upload continues afterwards.
const CONFIRM_WAIT: Duration = Duration::from_millis(150);
const EXCHANGE_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which a space without a host is checked for one.
const NO_HOST_INTERVAL: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
const PINNED: &str = "not recording while pinned: return to head with `hub checkout`";
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// An occurrence that `watch` reports.
pub(crate) enum Event {
    /// The working directory is being monitored.
    Ready,
    Connected,
    Disconnected(String),
    /// This many changes were recorded.
    Recorded(Frontier, usize),
    /// This many files were written or removed.
    Updated(Frontier, usize),
    /// The number of open conflicts has risen to this.
    Conflicts(usize),
    /// The host has all records and packs.
    Synced(Frontier),
    Error(String),
}

/// Syncs until SIGINT or SIGTERM.
pub(crate) async fn watch(login: &Login, report: &dyn Fn(Event)) -> Result<()> {
    let _only_watcher = Lock::try_acquire(&login.location.state_path("watch"))?
        .context("`hub watch` is already running in this directory")?;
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
        download: Retry::new(Duration::from_millis(50), Duration::from_secs(5)),
        upload: Retry::new(Duration::from_millis(250), Duration::from_secs(2)),
        backoff: ReconnectBackoff::default(),
        connect_at: now,
        exchange_at: now,
        failed_connects: 0,
        conflicts: 0,
        is_ready: false,
        has_exchanged: false,
        is_connected: None,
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
    download: Retry,
    upload: Retry,
    backoff: ReconnectBackoff,
    connect_at: Instant,
    exchange_at: Instant,
    /// Selects the next host to try.
    failed_connects: usize,
    conflicts: usize,
    is_ready: bool,
    /// Recording waits for the first attempt to exchange, which may bring a new space key.
    has_exchanged: bool,
    /// The connection state that was last reported.
    is_connected: Option<bool>,
    last_error: Option<String>,
}

/// A connection to a host.
struct Link {
    connection: Connection,
    last_hello: Instant,
    is_synced: bool,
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
        let (mut known, mut mirrored_at) = (None, Instant::now());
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
                repository.store.refresh(&mut repository.replica)?;
                self.download.reset();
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
                self.update(&mut repository)?;
            }
            if !records.is_empty() {
                repository.replica.sync_mirrors()?;
            }
            if is_changed || base != repository.target() {
                let open = repository.save_caches()?.conflicts().count();
                if open > replace(&mut self.conflicts, open) {
                    (self.report)(Event::Conflicts(open));
                }
            }
            known = Some(state(&repository));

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
                repository.store.refresh(&mut repository.replica)?;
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
        let recording = match repository.record() {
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
        self.monitor.scanned();
        if !recording.records.is_empty() {
            self.last_error = None;
            let version = repository.index.base().clone();
            (self.report)(Event::Recorded(version, recording.changes.len()));
        }
        Ok(recording.records)
    }

    /// Checks out head, once local changes have been recorded or have failed to be.
    fn update(&mut self, repository: &mut Repository) -> Result<()> {
        let index = &repository.index;
        if index.is_pinned()
            || index.base() == repository.store.head()
            || (self
                .monitor
                .pending_time()
                .is_some_and(|time| time < MAX_RECORD_WAIT)
                && !self.recording.has_failed())
            || repository.is_removed()
            || !self.updating.start()
        {
            return Ok(());
        }
        let updated = repository.checkout(None, false);
        let cause = updated
            .as_ref()
            .err()
            .and_then(|error| error.downcast_ref());
        if let Some(worktree::Error::UnrecordedChanges(_)) = cause
            && self.updating.attempts == 1
        {
            // The event of this edit has probably not arrived yet.
            self.monitor.request_scan();
            self.updating.next_at = Instant::now();
            return Ok(());
        }
        let updated = updated?;
        self.updating.reset();
        self.last_error.take_if(|_| !self.recording.has_failed());
        (self.report)(Event::Updated(repository.index.base().clone(), updated));
        Ok(())
    }

    /// Syncs the account if that is due, and connects to a host if there is one.
    async fn connect(&mut self, mut repository: Repository) -> Result<(Repository, Option<Link>)> {
        let mut failure = None;
        if Instant::now() >= self.exchange_at {
            let exchanged = repository.exchange(&SyncOptions::default()).await;
            self.has_exchanged = true;
            (repository, failure) = exchanged?;
            if failure.is_none() {
                self.exchange_at = Instant::now() + EXCHANGE_INTERVAL;
            }
        }
        let nodes = repository.nodes()?;
        let connected = match nodes.get(self.failed_connects % nodes.len().max(1)) {
            Some(node) => Some(repository.connect(node).await),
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
        let Some(connection) = connection else {
            self.connect_at = Instant::now() + NO_HOST_INTERVAL;
            return Ok((repository, None));
        };
        if self.is_connected.replace(true) != Some(true) {
            (self.report)(Event::Connected);
        }
        self.download.reset();
        let link = Link {
            connection,
            last_hello: Instant::now(),
            is_synced: false,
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
            (self.report)(Event::Disconnected(if repository.is_removed() {
                REMOVED.to_owned()
            } else {
                self.login.console.explain(error.into())
            }));
        }
    }

    /// Pushes `records`, transfers packs, and handles messages for one tick.
    async fn drive(
        &mut self,
        link: &mut Link,
        repository: &mut Repository,
        records: &[Version],
    ) -> Result<()> {
        let (node, connection) = (link.connection.node(), &mut link.connection);
        for record in records {
            connection.push(&mut repository.replica, record).await?;
            link.is_synced = false;
        }
        if self.download.start()
            && !repository
                .store
                .missing_packs(&mut repository.replica)
                .is_empty()
        {
            return repository.fetch_packs(connection, FETCH_TIMEOUT).await;
        }
        let replica = &mut repository.replica;
        let is_level = replica.sync().status(&node) == SyncStatus::Level;
        if is_level && !link.is_synced && self.upload.start() {
            let packs = replica.unconfirmed_files(&node);
            let stored = connection.serve_until_stored(replica, &packs, FETCH_TIMEOUT, |_| {});
            if let Ok(stored) = tokio::time::timeout(CONFIRM_WAIT, stored).await {
                stored?;
                link.is_synced = true;
                self.upload.reset();
                self.backoff.reset();
                repository.save_caches()?;
                (self.report)(Event::Synced(repository.store.head().clone()));
            }
            return Ok(());
        }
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
        let is_due = Instant::now() >= self.next_at;
        if is_due {
            let delay = self
                .min_delay
                .mul_f64(1.5_f64.powf(self.attempts.min(32).into()));
            self.next_at = Instant::now() + delay.min(self.max_delay);
            self.attempts = self.attempts.saturating_add(1);
        }
        is_due
    }

    fn has_failed(&self) -> bool {
        self.attempts > 0
    }

    fn reset(&mut self) {
        *self = Retry::new(self.min_delay, self.max_delay);
    }
}
