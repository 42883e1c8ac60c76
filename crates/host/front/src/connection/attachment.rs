//! Drives an admitted socket's [`Relay`]: forwards its messages, and finds it a new connection when
//! it loses its worker, is parked or is woken.

use crate::connection::delivery::{Delivery, apply_signals, queue_answers, receive};
use crate::connection::file_watch::{Action, FileWatch, Observation};
use crate::connection::peer::{Disconnect, Event, Peer};
use crate::inbox::{CloseCommand, Inbox};
use crate::metrics::Reattachment;
use crate::routing::{Applicant, Caller, Refusal, Route};
use crate::shared::Shared;
use crate::websocket::close_codes::REDIAL;
use instrumentation::GaugeGuard;
use link::{OUTBOUND_WINDOW, Relay, Signal, ToWorker, Urgency};
use minca_sync::close::Close;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;

/// A socket counts as detached once it has been without a worker for this long.
const DETACHED_THRESHOLD: Duration = Duration::from_secs(1);

/// An admitted socket's state, and its connection to a worker.
pub(super) struct Attachment {
    applicant: Applicant,
    relay: Relay,
    /// While the socket is being parked or woken, this is its previous connection. That one stays
    /// open until the worker has answered, so that the socket keeps its place in a full worker.
    route: Option<Route>,
    /// Set if the socket closes because it could not get another worker.
    failure: Option<Reattachment>,
    parked: Option<GaugeGuard>,
    file_watch: Option<Box<FileWatch>>,
    /// What [`Shared::interruptions`] was last told.
    unconfirmed_files: usize,
    /// A token of [`Shared::held_writes`].
    held_writes: Option<TaskTrackerToken>,
}

/// Why a socket gets no new connection.
enum Failure {
    Refused(Refusal),
    /// The socket has ended meanwhile.
    Disconnected(Disconnect),
}

impl Attachment {
    pub(super) fn new(applicant: Applicant, route: Route, shared: &Shared) -> Self {
        let now = Instant::now();
        let files = shared.interruptions.on_welcome(&applicant, now);
        let watch = || Box::new(FileWatch::after_interruption(applicant.peer, files, now));
        Self {
            applicant,
            relay: Relay::new(shared.identity.did),
            route: Some(route),
            failure: None,
            parked: None,
            file_watch: (files > 0).then(watch),
            unconfirmed_files: files,
            held_writes: None,
        }
    }

    /// Serves the socket until it must close.
    pub(super) async fn run(&mut self, peer: &mut Peer) -> Disconnect {
        loop {
            // The second future is boxed, so that an attached socket does not keep its memory.
            let result = match self.forward(peer).await {
                Ok(()) => Box::pin(self.change_connection(peer)).await,
                Err(end) => Err(end),
            };
            if let Err(end) = result {
                self.parked = None;
                return end;
            }
        }
    }

    /// Relays messages over the current connection until the relay must leave it.
    ///
    /// Reads nothing while queued output exceeds the outbound window (04 §7.2).
    async fn forward(&mut self, peer: &mut Peer) -> Result<(), Disconnect> {
        loop {
            if let Some(payer) = peer.permit.inbox.take_payer() {
                peer.permit.set_payer(payer);
            }
            apply_signals(&peer.permit.inbox, &mut self.relay);
            self.update(peer);
            if let Some(command) = peer.permit.inbox.close_command() {
                return Err(command.into());
            }

            let until = self.next_wake();
            let relay = &mut self.relay;
            let route = self.route.as_ref();
            let Some(route) = route.filter(|_| !relay.should_leave(Instant::now().into_std()))
            else {
                return Ok(());
            };

            let link = relay.has_message_for_worker().then(|| route.link());
            let event = peer.next_event(may_read(peer, relay), relay.buffered_bytes(), link, until);
            match event.await? {
                Event::Message(message) => receive(peer, relay, message),
                Event::Slot(slot) => {
                    if let Some(message) = relay.next_for_worker(route.id()) {
                        slot.send(message);
                    }
                }
                // The session may not have dispatched the worker's last messages yet.
                Event::LinkDown => {
                    relay.on_signal(Signal::Moved(
                        (Instant::now() + peer.shared.timeouts.grace).into_std(),
                    ));
                }
                Event::Woken => {}
            }
        }
    }

    /// When the relay must leave its connection, or [`Attachment::update`] is next due.
    fn next_wake(&self) -> Option<Instant> {
        let leave_at = self.relay.next_wake().map(Instant::from_std);
        leave_at.into_iter().chain(self.next_update()).min()
    }

    fn next_update(&self) -> Option<Instant> {
        let answer_at = self.relay.next_answer_at().map(Instant::from_std);
        let watch_at = self.file_watch.as_deref().and_then(FileWatch::next_wake);
        answer_at.into_iter().chain(watch_at).min()
    }

    /// Queues the front-end's own answers and pings, and updates the metrics.
    fn update(&mut self, peer: &mut Peer) {
        queue_answers(peer, &mut self.relay);
        self.watch_files(peer);
        if self.relay.has_held_writes() {
            self.held_writes
                .get_or_insert_with(|| peer.shared.held_writes.token());
        } else if self.relay.is_drained() {
            self.held_writes = None;
        }
        let metrics = &peer.shared.metrics;
        if self.relay.is_parked() {
            self.parked
                .get_or_insert_with(|| GaugeGuard::new(metrics.parked_sockets.clone()));
        } else if self.parked.take().is_some() {
            let cause = if self.relay.is_drained() {
                "space"
            } else {
                "device"
            };
            metrics.wakeups.with_label_values(&[cause]).inc();
        }
    }

    fn watch_files(&mut self, peer: &mut Peer) {
        let relay = &mut self.relay;
        let latest_request = relay.latest_file_request();
        let failed_request = relay.take_failed_file_request();
        let is_downloading = latest_request.is_some() || failed_request.is_some();
        if self.file_watch.is_none() && is_downloading && relay.may_give_up_files() {
            let watch = FileWatch::new(self.applicant.peer, Instant::now());
            self.file_watch = Some(Box::new(watch));
        }
        let Some(watch) = &mut self.file_watch else {
            return;
        };

        let socket = Observation {
            latest_request,
            failed_request,
            open_requests: relay.open_file_requests(),
            is_idle: relay.is_ready_for_file_requests(),
            is_ping_answered: peer.socket.is_ping_answered(),
            moved_bytes: peer.moved_bytes,
        };
        match watch.poll(socket, &peer.shared.file_failures, Instant::now()) {
            Action::Wait => {}
            Action::Ping => peer.socket.queue_numbered_ping(),
            Action::End => self.file_watch = None,
            Action::Close(cause) => {
                let cause = cause.label();
                tracing::debug!(
                    cause,
                    "making a device redial, so that it asks for its files"
                );
                let redials = &peer.shared.metrics.forced_redials;
                redials.with_label_values(&[cause]).inc();
                peer.permit.inbox.close(CloseCommand::AfterOutput(REDIAL));
                self.file_watch = None;
            }
        }

        let files = self
            .file_watch
            .as_deref()
            .map_or(0, FileWatch::unconfirmed_files);
        if std::mem::replace(&mut self.unconfirmed_files, files) != files {
            peer.shared.interruptions.on_change(&self.applicant, files);
        }
    }

    /// Leaves the current connection and gets another, or fails with the reason to close the
    /// socket.
    async fn change_connection(&mut self, peer: &mut Peer) -> Result<(), Disconnect> {
        let shared = Arc::clone(&peer.shared);
        self.stop_receiving(&peer.permit.inbox);
        let has_lost_worker = self.relay.has_lost_worker();
        if has_lost_worker {
            self.route = None;
        }

        // Parking and waking are routine, and would hide the results of real changes of worker.
        let count = |result| {
            if has_lost_worker || result == Reattachment::Expired {
                shared.metrics.record_reattachment(result);
            }
        };

        let unwritten = peer.permit.inbox.unsent_bytes();
        let (result, code) = if has_lost_worker && shared.is_stopping_worker() {
            (Reattachment::Abandoned, Close::ShuttingDown.code())
        } else if let Err(close) = self.relay.leave(unwritten) {
            if let Err(end) = self.wait_for_turn_to_close(peer).await {
                count(Reattachment::Abandoned);
                return Err(end);
            }
            (Reattachment::Busy, close.code())
        } else {
            match self.connect(peer).await {
                Ok(route) => {
                    self.route = Some(route);
                    count(Reattachment::Attached);
                    return Ok(());
                }
                Err(Failure::Disconnected(end)) => {
                    self.route = None;
                    count(Reattachment::Abandoned);
                    return Err(end);
                }
                // After `1013`, Holdfast's client would wait 30 s. After this code it redials at
                // once, and its handshake completes as soon as the shard has an owner.
                Err(Failure::Refused(Refusal::Expired)) => {
                    (Reattachment::Expired, Close::ShuttingDown.code())
                }
                Err(Failure::Refused(refusal)) => (classify(refusal), refusal.code()),
            }
        };

        count(result);
        self.failure = Some(result);
        Err(Disconnect::Close {
            code,
            after_output: true,
        })
    }

    /// Delays the close of a socket that cannot be re-attached by its [`jitter`], unless the host
    /// can serve a redial sooner. During a database outage, every active socket is in that state
    /// when its worker gives it up. After a crash, every socket that was in mid-exchange is.
    async fn wait_for_turn_to_close(&mut self, peer: &mut Peer) -> Result<(), Disconnect> {
        let shared = Arc::clone(&peer.shared);
        let delay = jitter(&self.applicant, &shared);
        let caller = Caller::new(self.applicant.address, delay, Urgency::Ordinary);
        let mut lookup = pin!(shared.router.lookup(self.applicant.space, &[], &caller));
        loop {
            self.update(peer);
            let until = self.next_update();
            let relay = &mut self.relay;
            let reading = may_read(peer, relay);
            tokio::select! {
                _ = &mut lookup => return Ok(()),
                event = peer.next_event(reading, relay.buffered_bytes(), None, until) => {
                    if let Event::Message(message) = event? {
                        receive(peer, relay, message);
                    }
                }
            }
        }
    }

    /// Applies the connection's last signals. Nothing that its worker sends later reaches the
    /// socket.
    fn stop_receiving(&mut self, inbox: &Inbox) {
        if let Some(route) = &self.route {
            route.stop_delivery();
        }
        apply_signals(inbox, &mut self.relay);
        inbox.set_throttled(false);
    }

    /// Serves the socket without a worker until the shard's owner has admitted the relay's request.
    async fn connect(&mut self, peer: &mut Peer) -> Result<Route, Failure> {
        let shared = Arc::clone(&peer.shared);
        let inbox = Arc::clone(&peer.permit.inbox);
        let applicant = self.applicant;
        let caller = reattaching(&applicant, &shared, self.relay.urgency());
        let detached_at = Instant::now() + DETACHED_THRESHOLD;
        let mut detached = None;

        loop {
            // An abandoned `Watch` may have left signals, which do not concern the next request.
            inbox.take_signals().for_each(drop);
            let request = self.relay.request();
            let mut answer = pin!(shared.router.attach(
                &applicant,
                request.clone(),
                &inbox,
                &caller
            ));

            while self.relay.request() == request {
                self.update(peer);
                caller.set_urgency(self.relay.urgency());
                if Instant::now() >= detached_at {
                    detached.get_or_insert_with(|| {
                        GaugeGuard::new(shared.metrics.detached_sockets.clone())
                    });
                }

                let timers = [
                    self.next_update(),
                    detached.is_none().then_some(detached_at),
                ];
                let until = timers.into_iter().flatten().min();
                let relay = &mut self.relay;
                let reading = may_read(peer, relay);
                tokio::select! {
                    biased;
                    answer = &mut answer => match answer {
                        Ok(route) => {
                            relay.on_admitted();
                            return Ok(route);
                        }
                        Err(Refusal::Outdated) if relay.is_parked() => relay.on_signal(Signal::Wake),
                        Err(refusal) => return Err(Failure::Refused(refusal)),
                    },
                    event = peer.next_event(reading, relay.buffered_bytes(), None, until) => {
                        if let Event::Message(message) = event.map_err(Failure::Disconnected)? {
                            receive(peer, relay, message);
                        }
                    }
                }
            }
        }
    }

    /// Tells the worker that the peer has exceeded the message size limit.
    pub(super) async fn report_oversized(&self, limit: Duration) {
        if let Some(route) = &self.route {
            let connection = route.id();
            let _ = timeout(limit, route.link().send(ToWorker::Oversized { connection })).await;
        }
    }

    /// Ends the service of a socket that must close for the reason `end`.
    pub(super) fn into_delivery(mut self, end: Disconnect, peer: &mut Peer) -> Delivery {
        let interruptions = &peer.shared.interruptions;
        match self.unconfirmed_files {
            0 => {}
            files if peer.is_lost(end) => {
                interruptions.on_loss(&self.applicant, files, Instant::now());
            }
            _ => interruptions.on_change(&self.applicant, 0),
        }

        apply_signals(&peer.permit.inbox, &mut self.relay);
        let mut delivery = Delivery::new(self.applicant, self.relay, self.route, &peer.shared);
        delivery.start(end, self.failure, peer);
        delivery
    }
}

/// The caller for a socket that has just lost its connection.
fn reattaching(applicant: &Applicant, shared: &Shared, urgency: Urgency) -> Caller {
    let limit = shared.timeouts.reattach + jitter(applicant, shared);
    Caller::new(applicant.address, limit, urgency)
}

/// The delay that keeps the sockets of a shard without an owner from closing all at once. It is up
/// to a quarter of the timeout for re-attachment.
fn jitter(applicant: &Applicant, shared: &Shared) -> Duration {
    // The socket's id is random.
    (shared.timeouts.reattach / 4).mul_f64(applicant.socket.0 as f64 / u64::MAX as f64)
}

fn classify(refusal: Refusal) -> Reattachment {
    match refusal {
        Refusal::Code(_) | Refusal::Limited | Refusal::Outdated => Reattachment::Refused,
        Refusal::Expired => Reattachment::Expired,
    }
}

fn may_read(peer: &Peer, relay: &Relay) -> bool {
    relay.wants_input() && peer.permit.inbox.unsent_bytes() <= OUTBOUND_WINDOW
}
