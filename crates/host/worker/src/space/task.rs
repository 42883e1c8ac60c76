//! The event loop of one open space.
//!
//! The loop receives peers' input over a bounded channel, feeds the engine one event at a time, and
//! dispatches the resulting effects.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use engine::{Effect, Engine, Event, FileEffect, Metric, Ticket};
use jobs::consume_budget_for;
use link::ToFront;
use minca_sync::close::Close;
use rows::StoredVersion;
use tokio::sync::mpsc::Receiver;
use tokio::time::{Duration, Instant, sleep_until};

use super::RestoreOutcome;
use super::activity::Activity;
use super::bucket_reader::{BucketEvent, BucketReader};
use super::executor::{Action, Executor};
use super::input::{AuthenticatedPeer, DisconnectCause, Input};
use super::metrics::SpaceMetrics;
use super::peers::{Peers, to_peer_id};
use super::sockets::Admission;
use crate::accounts::Pressure;
use crate::hosting::UserTracker;
use crate::shards::ShardGuard;

/// The space's task yields to the async runtime after it has handled a certain number of bytes.
/// Each event counts as at least this many bytes.
const MIN_EVENT_WEIGHT: usize = 4 << 10;

/// How long a space may take to finish its work in flight before it closes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// If restoring a space's access history takes longer than this, the peers that wait to join are
/// told to redial (08 §15).
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the task of a space that is being restored checks for shutdown. This duration has a
/// second use: even if the access history is restored sooner, joining peers wait up to this long
/// for the whole restore to finish. Most restores finish in that time, which saves the peers from
/// resending versions that the bucket has.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the loop sleeps when no timer is set.
const MAX_SLEEP: Duration = Duration::from_secs(3_600);

/// Whether the task keeps running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Continue,
    End,
}

/// What the loop does next. It either ends, or continues with an optional event for the engine.
type Next = ControlFlow<(), Option<Event>>;

/// The task of one open space. It owns the space's engine, and the components that feed the engine
/// and perform its effects.
pub(super) struct SpaceTask {
    guard: ShardGuard,
    engine: Engine,
    executor: Executor,
    bucket_reader: BucketReader,
    activity: Activity,
    peers: Peers,
    /// Counts the space's writers and readers. `None` if the host does not offer subscriptions.
    users: Option<UserTracker>,
    /// This field is last so that it is dropped last. The space then counts as open until it has
    /// released everything else.
    metrics: SpaceMetrics,
}

impl SpaceTask {
    /// Assembles the task. It is boxed because each future that it is moved through would otherwise
    /// reserve memory for the whole task.
    pub(super) fn new(
        engine: Engine,
        guard: ShardGuard,
        peers: Peers,
        executor: Executor,
        bucket_reader: BucketReader,
        activity: Activity,
        metrics: SpaceMetrics,
    ) -> Box<SpaceTask> {
        // The first peer is assigned a share of sockets before the engine has handled any event.
        let account = executor.account();
        account.set_audience(!peers.is_public(), engine.is_shared());

        Box::new(SpaceTask {
            guard,
            engine,
            executor,
            bucket_reader,
            activity,
            peers,
            users: None,
            metrics,
        })
    }

    /// Stores `users`, the tracker to which the task reports the space's writers and readers.
    /// `None` means that they are not tracked.
    pub(super) fn with_users(mut self: Box<Self>, users: Option<UserTracker>) -> Box<SpaceTask> {
        self.users = users;
        self
    }

    /// Runs the space until it has been idle for too long or must close. `joining` holds the inputs
    /// that arrived while the space was opening, and they are handled before those from `inputs`.
    pub(super) async fn run(
        mut self: Box<Self>,
        inputs: &mut Receiver<Input>,
        mut joining: VecDeque<Input>,
    ) {
        if self.bucket_reader.needs_restore() && !self.restore_access(inputs, &mut joining).await {
            return;
        }

        let is_peer = |input: &Input| !matches!(input, Input::Restore { .. });
        let has_peers = joining.iter().any(is_peer) || !inputs.is_empty();
        if !self.bucket_reader.needs_restore() && !has_peers {
            for request in joining {
                self.handle_input(request).await;
            }
            return;
        }

        let mut just_ticked = false;
        loop {
            self.peers.release_barriers(&self.engine);
            let wake = self.next_deadline();
            // Alternate between due timers and other events, so that neither starves.
            let is_due = wake.is_some_and(|at| at <= Instant::now());
            let event = if let Some(first) = joining.pop_front() {
                self.handle_input(first).await
            } else if is_due && !just_ticked {
                just_ticked = true;
                Some(Event::Tick)
            } else {
                just_ticked = false;
                match self.wait_for_event(inputs, wake).await {
                    ControlFlow::Continue(event) => event,
                    ControlFlow::Break(()) => return,
                }
            };

            let Some(event) = event else {
                continue;
            };
            consume_budget_for(event_weight(&event)).await;
            if self.handle(event).await == Flow::End {
                return;
            }
        }
    }

    /// Waits for the next source that is ready, or until `wake`.
    async fn wait_for_event(
        &mut self,
        inputs: &mut Receiver<Input>,
        wake: Option<Instant>,
    ) -> Next {
        tokio::select! {
            biased;
            () = self.guard.closing() => {
                self.finish_work(|task| task.engine.is_ingesting()).await;
                self.peers.detach_all().await;
                Next::Break(())
            }
            pressure = self.activity.pressure() => {
                let has_inputs = !inputs.is_empty();
                self.handle_pressure(pressure, has_inputs).await
            }
            event = self.executor.next() => Next::Continue(Some(event)),
            released = self.peers.released() => {
                for message in released {
                    self.peers.send(message).await;
                }
                Next::Continue(None)
            }
            event = self.bucket_reader.next() => self.handle_bucket_event(event, inputs),
            input = inputs.recv() => match input {
                Some(Input::Disconnect { cause, done }) => {
                    let next = self.handle_disconnect(cause).await;
                    let _ = done.send(());
                    next
                }
                Some(input) => Next::Continue(self.handle_input(input).await),
                None => {
                    self.finish_work(|task| !task.engine.is_idle()).await;
                    Next::Break(())
                }
            },
            () = sleep_until(wake.unwrap_or_else(|| Instant::now() + MAX_SLEEP)) => {
                if inputs.is_empty() && self.activity.has_timed_out() {
                    Next::Break(())
                } else {
                    Next::Continue(Some(Event::Tick))
                }
            }
        }
    }

    /// Responds to memory pressure. `has_inputs` says whether inputs are waiting for the task.
    async fn handle_pressure(&mut self, pressure: Pressure, has_inputs: bool) -> Next {
        match pressure {
            Pressure::Close if self.is_idle() && !has_inputs => {
                self.activity.count_reclaim("evict");
                Next::Break(())
            }
            Pressure::Close => {
                let held = self.peers.held_memory();
                self.activity
                    .report_memory(&self.engine, held, self.is_idle());
                Next::Continue(None)
            }
            Pressure::Evict => {
                self.activity.count_reclaim("disconnect");
                self.peers.disconnect_all(Close::TryAgainLater).await;
                self.bucket_reader
                    .notify_waiters(RestoreOutcome::Interrupted);
                Next::Break(())
            }
            Pressure::Shrink => {
                self.activity.count_reclaim("shrink");
                Next::Continue(Some(Event::ReleaseMemory))
            }
            Pressure::BackpressureStarted => Next::Continue(Some(Event::MemoryPressure(true))),
            Pressure::BackpressureEnded => Next::Continue(Some(Event::MemoryPressure(false))),
        }
    }

    /// Handles the progress of a restore. The task ends with the restore if it has no other work.
    fn handle_bucket_event(&mut self, event: BucketEvent, inputs: &Receiver<Input>) -> Next {
        match event {
            BucketEvent::Versions(versions) => {
                Next::Continue(Some(Event::Restore { versions, bytes: 0 }))
            }
            BucketEvent::VersionsRestored => Next::Continue(Some(Event::VersionsRestored)),
            BucketEvent::Restored => {
                let event = self.finish_restore();
                if self.is_idle() && inputs.is_empty() {
                    return Next::Break(());
                }
                Next::Continue(Some(event))
            }
            BucketEvent::RestoreFailed if self.engine.is_idle() && inputs.is_empty() => {
                Next::Break(())
            }
            BucketEvent::AccessRestored | BucketEvent::RestoreFailed => Next::Continue(None),
        }
    }

    /// Disconnects all peers and ends the task, if `cause` requires that.
    async fn handle_disconnect(&mut self, cause: DisconnectCause) -> Next {
        let Some(close) = self.peers.close_reason(cause) else {
            return Next::Continue(None);
        };

        // Finish a commit that changes passes before disconnecting. If that commit closes the carry
        // space (`carry:closed`), it is itself the cause of this disconnect, and its writer has not
        // received the acknowledgement yet.
        self.finish_work(|task| task.executor.is_committing_passes())
            .await;
        self.peers.disconnect_all(close).await;
        self.bucket_reader
            .notify_waiters(RestoreOutcome::Interrupted);
        Next::Break(())
    }

    /// Handles an event, and then enforces the limit on peers if the event may have identified one.
    async fn handle(&mut self, event: Event) -> Flow {
        let may_identify = matches!(event, Event::WhoChecked { .. } | Event::PeerJoined { .. });
        let flow = self.feed(event).await;
        if may_identify && flow == Flow::Continue {
            return Box::pin(self.evict_surplus()).await;
        }
        flow
    }

    /// Disconnects identified peers until they are within the space's limit.
    async fn evict_surplus(&mut self) -> Flow {
        let now = self.activity.clock().now();
        while let Some(connection) = self.peers.evict_surplus(&mut self.engine, now) {
            self.metrics.count(Metric::Limited("peers"));
            let close = Close::TryAgainLater;
            self.peers.disconnect(connection, close).await;
            self.peers.remove(connection);
            let peer = to_peer_id(connection);
            if self.feed(Event::PeerLeft { peer }).await == Flow::End {
                return Flow::End;
            }
        }
        Flow::Continue
    }

    /// Feeds an event to the engine, followed by the events that sending its messages has caused.
    async fn feed(&mut self, mut event: Event) -> Flow {
        while self.feed_one(event).await == Flow::Continue {
            match self.peers.next_event() {
                Some(next) => event = next,
                None => return Flow::Continue,
            }
        }
        Flow::End
    }

    /// Feeds one event to the engine and dispatches its effects.
    async fn feed_one(&mut self, event: Event) -> Flow {
        let _span = self.executor.trace().before(&event);
        let clock = self.activity.clock();
        let mut effects = Vec::new();

        if let (Some(users), Event::Committed { outcome, .. }) = (&mut self.users, &event) {
            let is_counted = outcome.is_ok() && !self.bucket_reader.needs_restore();
            users.on_commit_finished(is_counted);
        }
        let identified = match &event {
            Event::WhoChecked { peer, .. }
            | Event::PeerJoined {
                peer,
                ticket: Some(_),
                ..
            } => Some(*peer),
            _ => None,
        };

        self.engine.handle(clock.now(), event, &mut effects);
        let account = self.executor.account();
        account.set_load(self.engine.peer_count(), self.engine.ingesting_bytes());
        account.set_audience(!self.peers.is_public(), self.engine.is_shared());

        if let Some(peer) = identified {
            self.peers.on_identified(peer, &mut self.engine).await;
        }
        self.peers.follow_access_changes(&mut self.engine).await;
        if let Some(users) = &mut self.users {
            users.check_membership(&mut self.engine);
            if self.engine.peer_count() > 0 {
                users.on_connected();
            }
        }

        for effect in effects {
            if let (Some(users), Effect::Commit { batch, .. }) = (&mut self.users, &effect) {
                users.on_commit_started(batch);
            }
            let meter = match effect {
                Effect::ReadVersions { peer, .. } | Effect::File(FileEffect::Open { peer, .. }) => {
                    self.peers.meter(peer, &mut self.engine)
                }
                _ => None,
            };

            match self.executor.execute(effect, meter, clock.now()) {
                None => {}
                Some(Action::Send(message)) => {
                    let has_slowed = self.peers.send_metered(message, &mut self.engine).await;
                    if has_slowed {
                        self.metrics.count(Metric::Limited("egress"));
                    }
                }
                Some(Action::Park(peer, offer)) => {
                    self.peers
                        .offer_parking(peer, *offer, &mut self.engine)
                        .await;
                }
                Some(Action::BatchIngested) => {
                    self.bucket_reader
                        .batch_ingested(|id| self.engine.was_refused(id));
                }
                Some(Action::FileStored(file)) => self.peers.announce_file(file).await,
                Some(Action::ReadKeyChanged(read_key)) => self.peers.set_read_key(read_key),
                Some(Action::Count(metric)) => self.metrics.count(metric),
                // The engine abandons the space when the store reports that the lease is lost or
                // that the space is no longer hosted, which can happen before this worker notices.
                // Disconnect the peers. They redial, and either reach the shard's new owner or are
                // refused.
                Some(Action::Abandon) => {
                    self.peers.disconnect_all(Close::TryAgainLater).await;
                    return Flow::End;
                }
            }
        }

        self.executor.poll_for_storage();
        self.executor.trace().after(self.engine.is_ingesting());
        let held = self.peers.held_memory();
        self.activity.update(&self.engine, held, self.is_idle());
        Flow::Continue
    }

    /// Handles an input and returns its engine event, if any.
    async fn handle_input(&mut self, input: Input) -> Option<Event> {
        match input {
            Input::Join(authenticated) => {
                self.activity.touch();
                self.bucket_reader.retry_now();
                self.join(authenticated).await
            }
            Input::Message {
                connection,
                message,
                bytes,
                span,
            } => {
                self.activity.touch();
                self.executor.trace().received(span);
                let peer = to_peer_id(connection);
                Some(Event::Message {
                    peer,
                    message: *message,
                    bytes,
                })
            }
            Input::Barrier(connection, barrier) => {
                self.peers.add_barrier(connection, barrier);
                None
            }
            Input::Credit { connection, bytes } => {
                let peer = to_peer_id(connection);
                Some(Event::Credit { peer, bytes })
            }
            Input::Leave { connection } => {
                self.peers.remove(connection);
                let peer = to_peer_id(connection);
                Some(Event::PeerLeft { peer })
            }
            Input::Restore { done } => {
                self.bucket_reader.request_restore(done);
                None
            }
            Input::RescanFiles => Some(Event::RescanFiles),
            // A `Disconnect` can end the space's task, which this method cannot do. The callers
            // therefore handle that input themselves.
            Input::Disconnect { .. } => None,
        }
    }

    /// Admits or refuses a peer (04 §5.3 steps 7–9). Admitting takes up to three actions: closing a
    /// socket that the peer displaces, telling the front-end to send the welcome, and adding the
    /// peer to the engine through the returned event. No other input is handled between these
    /// actions.
    async fn join(&mut self, authenticated: AuthenticatedPeer) -> Option<Event> {
        let connection = authenticated.connection;
        if !self.guard.is_admitting() {
            self.peers.send(ToFront::NotOwner { connection }).await;
            return None;
        }

        let now = self.activity.clock().now();
        let encoded = authenticated
            .ticket
            .as_deref()
            .filter(|bytes| !bytes.is_empty());
        let ticket = encoded
            .and_then(|bytes| Ticket::decode(bytes))
            .map(Box::new);
        // Another release may have issued a ticket that this release cannot read.
        if encoded.is_some() && ticket.is_none() {
            self.peers.refuse(connection, Close::ShuttingDown).await;
            return None;
        }

        // A peer also counts as identified once its `who` is overdue, which no event reports.
        Box::pin(self.evict_surplus()).await;
        let Some(admission) =
            self.peers
                .admit(&authenticated, ticket.as_deref(), &mut self.engine, now)
        else {
            self.peers.refuse(connection, Close::NotAReader).await;
            return None;
        };

        if let Some(limit) = admission.exceeded_limit() {
            self.metrics.count(Metric::Limited(limit));
        }
        let displaced = match admission {
            Admission::Full | Admission::RateLimited => {
                self.peers.send(ToFront::Limited { connection }).await;
                return (admission == Admission::Full).then_some(Event::PeerRefused);
            }
            Admission::Superseded => {
                self.peers.refuse(connection, Close::Replaced).await;
                return None;
            }
            Admission::Admitted => None,
            Admission::Replaces(older) => {
                self.peers.disconnect(older, Close::Replaced).await;
                Some(older)
            }
            // The front-end has usually left that connection. If this request is the outdated one
            // instead, the front-end attaches the socket again.
            Admission::Resumes(older) => {
                self.peers.send(ToFront::Detach { connection: older }).await;
                Some(older)
            }
            Admission::Evicts(other, _) => {
                self.peers.disconnect(other, Close::TryAgainLater).await;
                Some(other)
            }
        };

        if let Some(displaced) = displaced {
            self.peers.remove(displaced);
            let peer = to_peer_id(displaced);
            self.feed(Event::PeerLeft { peer }).await;
        }

        self.peers.welcome(connection).await;
        if authenticated.is_reattaching() {
            self.peers.repeat_announcements(connection).await;
        }
        self.executor.record_connection();
        if let Some(users) = &self.users
            && self.peers.has_current_key(&authenticated)
        {
            let is_public = authenticated.read_key.is_none();
            users.on_admitted(&authenticated.did, is_public);
        }

        Some(Event::PeerJoined {
            peer: to_peer_id(connection),
            did: authenticated.did,
            read_key: authenticated.read_key,
            address: authenticated.address,
            ticket,
        })
    }

    /// Drives the effects in flight without taking new input, while `is_busy` holds and for at most
    /// [`FINISH_TIMEOUT`]. Call this before closing, so that peers need not send their versions
    /// again.
    async fn finish_work(&mut self, is_busy: fn(&SpaceTask) -> bool) {
        let end = Instant::now() + FINISH_TIMEOUT;
        while is_busy(self) && Instant::now() < end {
            let wake = self.next_deadline().map_or(end, |at| at.min(end));
            let event = tokio::select! {
                biased;
                event = self.executor.next() => event,
                () = self.guard.revoked() => return,
                () = sleep_until(wake) => Event::Tick,
            };
            if self.handle(event).await == Flow::End {
                return;
            }
        }
    }

    /// Runs a restore until peers can be admitted. On failure, rejects the waiting peers and
    /// returns false; the next join retries.
    async fn restore_access(
        &mut self,
        inputs: &mut Receiver<Input>,
        joining: &mut VecDeque<Input>,
    ) -> bool {
        self.handle(Event::RestoreStarted).await;

        let started_at = Instant::now();
        let mut can_admit = false;
        while self.bucket_reader.needs_restore()
            && (!can_admit || started_at.elapsed() < RESTORE_POLL_INTERVAL)
        {
            let poll_at = if can_admit {
                started_at + RESTORE_POLL_INTERVAL
            } else {
                Instant::now() + RESTORE_POLL_INTERVAL
            };
            let wake = self.next_deadline().map_or(poll_at, |at| at.min(poll_at));

            let event = tokio::select! {
                biased;
                () = self.guard.closing() => {
                    can_admit = false;
                    break;
                }
                event = self.executor.next() => event,
                event = self.bucket_reader.next() => match event {
                    BucketEvent::Versions(versions) => Event::Restore { versions, bytes: 0 },
                    BucketEvent::AccessRestored => {
                        can_admit = true;
                        continue;
                    }
                    BucketEvent::VersionsRestored => Event::VersionsRestored,
                    BucketEvent::Restored => {
                        can_admit = true;
                        self.finish_restore()
                    }
                    BucketEvent::RestoreFailed => break,
                },
                () = sleep_until(wake) => Event::Tick,
            };

            if self.handle(event).await == Flow::End {
                can_admit = false;
                break;
            }
            if inputs.is_closed() {
                self.finish_work(|task| !task.engine.is_idle()).await;
                can_admit = false;
                break;
            }
            if !can_admit
                && started_at.elapsed() > ADMISSION_TIMEOUT
                && self.reject_waiters(inputs, joining).await == Flow::End
            {
                return false;
            }
        }

        if !can_admit {
            self.reject_waiters(inputs, joining).await;
        }
        can_admit
    }

    fn finish_restore(&mut self) -> Event {
        self.metrics.count_restore();
        self.bucket_reader.notify_waiters(RestoreOutcome::Restored);
        Event::RestoreComplete
    }

    /// Tells the peers that wait to join that they must redial. Returns [`Flow::End`] if a queued
    /// input reports a change to the space's database row that requires the space to close.
    async fn reject_waiters(
        &mut self,
        inputs: &mut Receiver<Input>,
        joining: &mut VecDeque<Input>,
    ) -> Flow {
        let mut flow = Flow::Continue;
        let mut waiting = std::mem::take(joining);
        while let Ok(input) = inputs.try_recv() {
            waiting.push_back(input);
        }

        for input in waiting {
            match input {
                Input::Join(AuthenticatedPeer { connection, .. }) => {
                    if self.guard.is_admitting() {
                        self.peers.refuse(connection, Close::TryAgainLater).await
                    } else {
                        self.peers.send(ToFront::NotOwner { connection }).await
                    }
                }
                // Keep the request, which is answered when the restore finishes.
                request @ Input::Restore { .. } => joining.push_back(request),
                Input::Disconnect { cause, done } => {
                    let _ = done.send(());
                    if self.peers.close_reason(cause).is_some() {
                        flow = Flow::End;
                    }
                }
                Input::Message { .. }
                | Input::RescanFiles
                | Input::Barrier(..)
                | Input::Credit { .. }
                | Input::Leave { .. } => {}
            }
        }

        if flow == Flow::End {
            for request in joining.drain(..) {
                if let Input::Restore { done } = request {
                    let _ = done.send(RestoreOutcome::Interrupted);
                }
            }
        }
        flow
    }

    /// The earliest timer of the engine or the task.
    fn next_deadline(&self) -> Option<Instant> {
        let clock = self.activity.clock();
        let engine = self.engine.next_wake().map(|at| clock.to_instant(at));
        engine
            .into_iter()
            .chain(self.activity.next_deadline())
            .min()
    }

    fn is_idle(&self) -> bool {
        self.engine.is_idle() && !self.bucket_reader.needs_restore()
    }
}

/// Returns the cost of handling an event, in bytes. The space's task yields to the async runtime
/// whenever these costs add up to a fixed budget.
fn event_weight(event: &Event) -> usize {
    match event {
        Event::Message { bytes, .. } => MIN_EVENT_WEIGHT.max(*bytes),
        Event::VersionsRead {
            versions: Ok(versions),
            ..
        } => {
            let bytes: usize = versions.iter().map(StoredVersion::stored_bytes).sum();
            MIN_EVENT_WEIGHT + bytes
        }
        _ => MIN_EVENT_WEIGHT,
    }
}
