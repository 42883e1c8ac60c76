//! Opens a space on demand: reserves memory, loads its state and assembles its task.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::{Engine, Millis, SpaceOptions, memory_to_open};
use instrumentation::{record_result, span};
use link::{LinkSender, ToFront};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::close::Close;
use store::HostingState;
use tokio::sync::mpsc;
use tracing::{Instrument, Span};

use super::DisconnectCause;
use super::activity::{Activity, EngineClock};
use super::bucket_reader::{BucketReader, BucketSource};
use super::executor::{EffectServices, Executor};
use super::input::{AuthenticatedPeer, Input};
use super::metrics::SpaceMetrics;
use super::open_spaces::OpenSpaces;
use super::peers::Peers;
use super::sockets::Sockets;
use super::storage::{LoadedSpace, MeasuredSpace, Rejection};
use super::task::SpaceTask;
use crate::accounts::MemoryShare;
use crate::config::WorkerConfig;
use crate::history::HistoryLoader;
use crate::hosting::UserTracker;
use crate::metrics::WorkerMetrics;
use crate::shards::{LeaseWatch, ShardGuard};

/// Once loading a space has taken this long, a change to the space's database row, such as a
/// suspension, aborts the load and starts it again. Without this limit, the change could not be
/// applied until the load had finished.
const LONG_LOAD_THRESHOLD: Duration = Duration::from_secs(1);

/// Opens and runs the spaces of a worker.
pub(crate) struct SpaceOpener {
    config: WorkerConfig,
    /// The host's DID.
    node: Did,
    clock: EngineClock,
    leases: LeaseWatch,
    open_spaces: OpenSpaces,
    services: EffectServices,
    bucket: Arc<BucketSource>,
    metrics: Arc<WorkerMetrics>,
}

impl SpaceOpener {
    pub(crate) fn new(
        config: &WorkerConfig,
        node: Did,
        leases: LeaseWatch,
        open_spaces: OpenSpaces,
        services: EffectServices,
        bucket: BucketSource,
        metrics: &WorkerMetrics,
    ) -> SpaceOpener {
        SpaceOpener {
            config: config.clone(),
            node,
            clock: EngineClock::start(),
            leases,
            open_spaces,
            services,
            bucket: Arc::new(bucket),
            metrics: Arc::new(metrics.clone()),
        }
    }

    /// Waits for a peer to join, opens the space and runs it until it closes. When this returns,
    /// `inputs` may still contain the join of a peer that arrived while the space was closing.
    pub(crate) async fn serve(
        &self,
        space: ContentId,
        inputs: &mut mpsc::Receiver<Input>,
        to_front: LinkSender<ToFront>,
    ) {
        // Box the two futures separately, so that a running space does not retain the memory of the
        // future that opened it.
        let opened = Box::pin(self.open_on_demand(space, inputs, to_front)).await;
        if let Some((task, joining)) = opened {
            Box::pin(task.run(inputs, joining)).await;
        }
    }

    /// Waits for a join or a restore request, and opens the space. Returns the space's task and the
    /// inputs that waited for it, or `None` if nothing needs the space.
    async fn open_on_demand(
        &self,
        space: ContentId,
        inputs: &mut mpsc::Receiver<Input>,
        to_front: LinkSender<ToFront>,
    ) -> Option<(Box<SpaceTask>, VecDeque<Input>)> {
        let mut waiters = Waiters::default();
        loop {
            if waiters.is_empty() {
                let first = tokio::time::timeout(self.config.idle_timeout, inputs.recv());
                waiters.handle(first.await.ok()??);
                continue;
            }
            let Some(guard) = self.leases.guard(&space) else {
                waiters.reject(Rejection::NotOwner, &to_front).await;
                continue;
            };
            let started = Instant::now();
            let span = span!(None, "open_space");
            let open = self.open(space, guard, &mut waiters, inputs, &to_front);
            match open.instrument(span.clone()).await {
                Ok(task) => {
                    self.count_open(&span, "ok");
                    let seconds = started.elapsed().as_secs_f64();
                    self.metrics.space_open_duration.observe(seconds);
                    return Some((task, waiters.joining));
                }
                Err(OpenError::Rejected(rejection)) => {
                    self.count_open(&span, result_label(rejection));
                    waiters.reject(rejection, &to_front).await;
                }
                Err(OpenError::Interrupted) => {}
                Err(OpenError::LinkDown) => return None,
            }
        }
    }

    async fn open(
        &self,
        space: ContentId,
        mut guard: ShardGuard,
        waiters: &mut Waiters,
        inputs: &mut mpsc::Receiver<Input>,
        to_front: &LinkSender<ToFront>,
    ) -> Result<Box<SpaceTask>, OpenError> {
        let config = &self.config;
        let lease = guard.lease();
        let storage = &self.services.storage;
        let load = async {
            let measured = storage.measure(space, lease).await?;
            let bytes = memory_to_open(&measured.size);
            if bytes > config.max_space_bytes() {
                return Err(Rejection::TooLarge.into());
            }
            // Loading temporarily needs more memory than the open space does. Reserve that extra
            // memory only while the total stays within half of the worker's budget for spaces, so
            // that a large space need not wait for all other spaces to close.
            let with_peak = bytes.saturating_add(HistoryLoader::peak_bytes(&measured.size));
            let reserved = with_peak.min(config.space_memory / 2).max(bytes);
            let mut memory = measured.account.request_memory(reserved);
            waiters
                .wait_for_memory(&mut memory, inputs, config.memory_wait_timeout)
                .await?;
            // Register the space before reading its state, so that the task learns of every later
            // change.
            let registration = self.open_spaces.register(space);
            let loaded = tokio::select! {
                biased;
                loaded = storage.load(&measured, lease) => loaded?,
                () = memory.evicted() => return Err(Rejection::from(Close::TryAgainLater).into()),
                interruption = waiters.interruption(inputs) => return Err(interruption),
            };
            Ok::<_, OpenError>((measured, memory, registration, loaded))
        };
        let (MeasuredSpace { account, .. }, memory, registration, LoadedSpace { stored, judge }) = tokio::select! {
            loaded = load => loaded?,
            () = guard.closing() => return Err(Rejection::NotOwner.into()),
        };
        let policy = stored.policy;
        let read_key = stored.read_key;
        let needs_restore = stored.needs_restore;
        let sockets = Sockets::new(config.peers_per_space, config.replacements_per_minute);
        let state = stored
            .is_hosted
            .then_some(HostingState { read_key, policy });
        let peers = Peers::new(
            to_front.clone(),
            sockets,
            state,
            registration,
            Arc::clone(&account),
        );

        let idle_timeout = Millis::try_from(config.idle_timeout.as_millis()).unwrap_or(Millis::MAX);
        let options = SpaceOptions {
            ceiling: account.ceiling(),
            expects_discards: account.may_be_limited(),
            quiet_period: config.allows_parking().then_some(idle_timeout),
        };
        let executor = Executor::new(&self.services, self.leases.clone(), account, lease, &stored);
        let limits = Arc::clone(&config.engine);
        let mut engine = Engine::new(self.node, stored, judge, options, limits);
        let recorder = self.services.users.clone();
        let users = recorder.map(|recorder| UserTracker::new(recorder, space, lease, &mut engine));
        let is_idle = !needs_restore;
        let task = SpaceTask::new(
            engine,
            guard,
            peers,
            executor,
            BucketReader::new(
                Arc::clone(&self.bucket),
                space,
                lease,
                needs_restore,
                config.pull_interval,
            ),
            Activity::new(self.clock, config.idle_timeout, memory, is_idle),
            SpaceMetrics::new(Arc::clone(&self.metrics)),
        );
        Ok(task.with_users(users))
    }

    fn count_open(&self, span: &Span, result: &str) {
        self.metrics.space_opens.with_label_values(&[result]).inc();
        record_result(span, result, !matches!(result, "ok" | "not_found"));
    }
}

fn result_label(rejection: Rejection) -> &'static str {
    match rejection {
        Rejection::NotOwner => "unavailable",
        Rejection::TooLarge => "too_large",
        Rejection::Refused(Close::NotAReader) => "not_found",
        Rejection::Refused(Close::TryAgainLater) => "no_memory",
        Rejection::Refused(_) => "error",
    }
}

/// The joins and restore requests that wait for a space to open.
#[derive(Default)]
struct Waiters {
    joining: VecDeque<Input>,
}

/// Why an attempt to open a space ended.
enum OpenError {
    Rejected(Rejection),
    /// All waiting peers have disconnected, or the space's row has changed.
    Interrupted,
    LinkDown,
}

impl From<Rejection> for OpenError {
    fn from(rejection: Rejection) -> OpenError {
        OpenError::Rejected(rejection)
    }
}

impl Waiters {
    fn is_empty(&self) -> bool {
        self.joining.is_empty()
    }

    async fn reject(&mut self, rejection: Rejection, to_front: &LinkSender<ToFront>) {
        for input in std::mem::take(&mut self.joining) {
            let Input::Join(AuthenticatedPeer { connection, .. }) = input else {
                continue;
            };
            let reply = match rejection {
                Rejection::NotOwner => ToFront::NotOwner { connection },
                Rejection::TooLarge => ToFront::Refused {
                    connection,
                    code: Close::CouldNotOpen.code(),
                },
                Rejection::Refused(close) => ToFront::Refused {
                    connection,
                    code: close.code(),
                },
            };
            let _ = to_front.send(reply).await;
        }
    }

    fn handle(&mut self, input: Input) {
        match input {
            join @ (Input::Join(_) | Input::Restore { .. }) => self.joining.push_back(join),
            // Nothing needs disconnecting: the space reads its current hosting state when it opens.
            Input::Disconnect { done, .. } => {
                let _ = done.send(());
            }
            // Ignore the request, because the space reads its list of files to fetch anyway when it
            // opens.
            Input::RescanFiles => {}
            Input::Leave { connection } => self.joining.retain(
                |input| !matches!(input, Input::Join(authenticated) if authenticated.connection == connection),
            ),
            // No peer has been admitted yet, so these inputs come from connections that are already
            // closed.
            Input::Message { .. } | Input::Barrier(..) | Input::Credit { .. } => {}
        }
    }

    /// Waits until the space's memory is granted, and handles `inputs` meanwhile. Fails after
    /// `limit`, or once nothing is waiting for the space any more.
    async fn wait_for_memory(
        &mut self,
        share: &mut MemoryShare,
        inputs: &mut mpsc::Receiver<Input>,
        limit: Duration,
    ) -> Result<(), OpenError> {
        let deadline = tokio::time::sleep(limit);
        tokio::pin!(deadline);
        while !self.is_empty() {
            tokio::select! {
                biased;
                () = share.granted() => return Ok(()),
                input = inputs.recv() => match input {
                    // Abort this attempt to open the space, so that the caller starts a new one.
                    // The space may have been marked as damaged since this attempt read its size.
                    Some(Input::Disconnect { cause: DisconnectCause::RestoreNeeded, done }) => {
                        let _ = done.send(());
                        break;
                    }
                    Some(input) => self.handle(input),
                    None => return Err(OpenError::LinkDown),
                },
                () = &mut deadline => return Err(Rejection::from(Close::TryAgainLater).into()),
            }
        }
        Err(OpenError::Interrupted)
    }

    /// Waits for [`LONG_LOAD_THRESHOLD`], and then handles inputs until one requires aborting the
    /// space's load. Returns the reason to abort. Cancel-safe.
    async fn interruption(&mut self, inputs: &mut mpsc::Receiver<Input>) -> OpenError {
        tokio::time::sleep(LONG_LOAD_THRESHOLD).await;
        while let Some(input) = inputs.recv().await {
            match input {
                Input::Disconnect { done, .. } => {
                    let _ = done.send(());
                    return OpenError::Interrupted;
                }
                // Keep the request for the space's task. The load may already have read the list of
                // files to fetch, before the change that this request reports.
                Input::RescanFiles => self.joining.push_back(input),
                input => self.handle(input),
            }
        }
        OpenError::LinkDown
    }
}
