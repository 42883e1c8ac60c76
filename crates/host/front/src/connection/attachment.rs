//! Drives an admitted socket's [`Relay`]: forwards its messages, and finds it a new connection when
//! it loses its worker, is parked or is woken.

use crate::connection::peer::{Disconnect, Event, Peer};
use crate::inbox::Inbox;
use crate::metrics::Reattachment;
use crate::routing::{Applicant, Caller, Refusal, Route};
use crate::shared::Shared;
use crate::websocket::frame::Incoming;
use instrumentation::GaugeGuard;
use link::{OUTBOUND_WINDOW, Relay, Signal, ToWorker, Urgency};
use minca_sync::close::Close;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;

/// A socket counts as detached once it has been without a worker for this long.
const DETACHED_THRESHOLD: Duration = Duration::from_secs(1);

/// The pause before a closed socket's writes are offered again to a worker that was too busy for them.
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// An admitted socket's state, and its connection to a worker.
pub(super) struct Attachment {
    applicant: Applicant,
    relay: Relay,
    /// While the socket is being parked or woken, this is its previous connection. That one stays
    /// open until the worker has answered, so that the socket keeps its place in a full worker.
    route: Option<Route>,
    /// Set once the socket cannot get another worker.
    has_failed: bool,
    parked: Option<GaugeGuard>,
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
        Self {
            applicant,
            relay: Relay::new(shared.identity.did),
            route: Some(route),
            has_failed: false,
            parked: None,
            held_writes: None,
        }
    }

    /// Serves the socket until it must close.
    pub(super) async fn run<S>(&mut self, peer: &mut Peer<S>) -> Disconnect
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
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
    async fn forward<S>(&mut self, peer: &mut Peer<S>) -> Result<(), Disconnect>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        loop {
            if let Some(payer) = peer.permit.inbox.take_payer() {
                peer.permit.set_payer(payer);
            }
            apply_signals(&peer.permit.inbox, &mut self.relay);
            self.update(peer);
            if let Some(command) = peer.permit.inbox.close_command() {
                return Err(command.into());
            }
            let relay = &mut self.relay;
            let route = self.route.as_ref();
            let Some(route) = route.filter(|_| !relay.should_leave(Instant::now().into_std()))
            else {
                return Ok(());
            };
            let link = relay.has_message_for_worker().then(|| route.link());
            let until = relay.next_wake().map(Instant::from_std);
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

    /// Reports written output to the relay, queues the relay's own replies, and updates the metrics.
    fn update<S>(&mut self, peer: &mut Peer<S>) {
        self.relay.on_written(std::mem::take(&mut peer.written));
        while let Some(reply) = self.relay.next_for_device(Instant::now().into_std()) {
            peer.permit.inbox.send(reply, false);
        }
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

    /// Leaves the current connection and gets another, or fails with the reason to close the socket.
    async fn change_connection<S>(&mut self, peer: &mut Peer<S>) -> Result<(), Disconnect>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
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
        } else if let Err(close) = self.relay.leave(unwritten, Instant::now().into_std()) {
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
        self.has_failed = true;
        Err(Disconnect::Close {
            code,
            after_output: true,
        })
    }

    /// Applies the connection's last signals. Nothing that its worker sends later reaches the socket.
    fn stop_receiving(&mut self, inbox: &Inbox) {
        if let Some(route) = &self.route {
            route.stop_delivery();
        }
        apply_signals(inbox, &mut self.relay);
        inbox.set_throttled(false);
    }

    /// Serves the socket without a worker until the shard's owner has admitted the relay's request.
    async fn connect<S>(&mut self, peer: &mut Peer<S>) -> Result<Route, Failure>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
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
                let relay = &mut self.relay;
                let timers = [
                    relay.next_wake().map(Instant::from_std),
                    detached.is_none().then_some(detached_at),
                ];
                let until = timers.into_iter().flatten().min();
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

    /// The memory in bytes of the input that [`Attachment::deliver_held_writes`] would deliver.
    pub(super) fn held_bytes(&self) -> usize {
        if self.has_failed || !self.relay.has_held_writes() {
            return 0;
        }
        self.relay.buffered_bytes()
    }

    /// After the socket has closed, delivers the input that arrived while it had no worker. A device
    /// counts a write as kept once it is sent, and may then exit (05 §9).
    ///
    /// Gives up when a live socket would be closed. Cancel-safe.
    pub(super) async fn deliver_held_writes<S>(&mut self, peer: &mut Peer<S>)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let shared = Arc::clone(&peer.shared);
        // The socket's inbox may hold a close command, which would hide the next worker's.
        let inbox = Arc::new(Inbox::default());
        self.stop_receiving(&peer.permit.inbox);
        while self.relay.leave(0, Instant::now().into_std()).is_ok() {
            report_held_input(peer, &self.relay, &inbox);
            let route = match self.attach_closed_socket(&inbox, &shared).await {
                Ok(route) => route,
                Err(Refusal::Expired) => {
                    tracing::warn!(
                        "discarded a closed socket's input, because no worker took it in time; the device sends any writes again at its next sync"
                    );
                    return;
                }
                Err(_) => return,
            };
            self.relay.on_admitted();
            let delivery = send_input(peer, &mut self.relay, &route, &inbox);
            let is_over = timeout(shared.timeouts.reattach, delivery).await.is_err();
            if is_over || self.relay.is_drained() || inbox.close_command().is_some() {
                return;
            }
            self.route = Some(route);
            self.stop_receiving(&inbox);
        }
    }

    /// Gets a connection for a socket that has closed. If the worker says to try again later, a live
    /// socket's device redials. Here the device has left, so the front-end repeats the request itself.
    async fn attach_closed_socket(
        &self,
        inbox: &Arc<Inbox>,
        shared: &Shared,
    ) -> Result<Route, Refusal> {
        let caller = reattaching(&self.applicant, shared, Urgency::Urgent);
        let deadline = Instant::now() + shared.timeouts.reattach;
        let busy = Refusal::Code(Close::TryAgainLater.code());
        let router = &shared.router;
        loop {
            let request = self.relay.request();
            match router
                .attach(&self.applicant, request, inbox, &caller)
                .await
            {
                Err(refusal) if refusal == busy && Instant::now() < deadline => {}
                answer => return answer,
            }
            sleep(BUSY_RETRY_DELAY).await;
        }
    }
}

/// Sends a closed socket's input until the worker has handled all of it, or the connection ends.
async fn send_input<S>(peer: &mut Peer<S>, relay: &mut Relay, route: &Route, inbox: &Inbox)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    loop {
        inbox.discard_outgoing();
        apply_signals(inbox, relay);
        report_held_input(peer, relay, inbox);
        let now = Instant::now();
        if relay.is_drained()
            || relay.should_leave(now.into_std())
            || inbox.close_command().is_some()
        {
            return;
        }
        let until = relay.next_wake().map(Instant::from_std);
        tokio::select! {
            () = inbox.changed() => {}
            () = sleep_until(until.unwrap_or(now)), if until.is_some() => {}
            Ok(slot) = route.link().reserve(), if relay.has_message_for_worker() => {
                if let Some(message) = relay.next_for_worker(route.id()) {
                    slot.send(message);
                }
            }
        }
    }
}

/// Reports a closed socket's input to the memory budget. `inbox` is that of its current connection.
/// As with an open socket, input that the peer's own rate limit delays can be evicted.
fn report_held_input<S>(peer: &mut Peer<S>, relay: &Relay, inbox: &Inbox)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    peer.permit.inbox.set_throttled(inbox.is_throttled());
    peer.held_input = relay.buffered_bytes();
    peer.report_closing_memory();
}

/// The caller for a socket that has just lost its connection. Its deadline is up to a quarter later
/// than the timeout, so that the sockets of a shard without an owner do not all close at once.
fn reattaching(applicant: &Applicant, shared: &Shared, urgency: Urgency) -> Caller {
    let limit = shared.timeouts.reattach;
    // The socket's id is random.
    let jitter = (limit / 4).mul_f64(applicant.socket.0 as f64 / u64::MAX as f64);
    Caller::new(applicant.address, limit + jitter, urgency)
}

fn classify(refusal: Refusal) -> Reattachment {
    match refusal {
        Refusal::Code(_) | Refusal::Limited | Refusal::Outdated => Reattachment::Refused,
        Refusal::Unsupported => Reattachment::Unsupported,
        Refusal::Expired => Reattachment::Expired,
    }
}

fn apply_signals(inbox: &Inbox, relay: &mut Relay) {
    for signal in inbox.take_signals() {
        relay.on_signal(signal);
    }
}

fn may_read<S>(peer: &Peer<S>, relay: &Relay) -> bool {
    relay.wants_input() && peer.permit.inbox.unsent_bytes() <= OUTBOUND_WINDOW
}

/// Passes a binary message to the relay. Text messages are ignored (04 §9).
fn receive<S>(peer: &Peer<S>, relay: &mut Relay, message: Incoming) {
    let metrics = &peer.shared.metrics;
    if let Incoming::Binary(message) = message {
        metrics.messages.with_label_values(&["binary"]).inc();
        metrics.bytes_in.inc_by(message.len() as u64);
        relay.on_input(message, Instant::now().into_std());
    } else {
        metrics.messages.with_label_values(&["text"]).inc();
    }
}
