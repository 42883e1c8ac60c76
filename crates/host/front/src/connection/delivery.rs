//! Delivers the writes of a socket that has closed. A device counts a write as kept once it is
//! sent, and may then exit (05 §9).

use crate::connection::peer::{Disconnect, DropReason, Event, Peer};
use crate::inbox::{CloseCommand, Inbox};
use crate::metrics::{Abandonment, Reattachment};
use crate::routing::{Applicant, Caller, Refusal, Route};
use crate::shared::Shared;
use crate::websocket::close_codes::REDIAL;
use crate::websocket::frame::Incoming;
use backon::{BackoffBuilder, ExponentialBuilder};
use link::{Relay, Signal, Urgency};
use minca_sync::close::Close;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The pauses before the writes are offered again to a worker that has declined them.
const RETRY_DELAYS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(1))
    .without_max_times();

/// The close codes with which a worker asks a device to redial.
const TRANSIENT_CLOSES: [Close; 3] = [
    Close::ShuttingDown,
    Close::InternalError,
    Close::TryAgainLater,
];

/// The input of a closed socket. Dropping it counts the writes that no worker has handled.
pub(super) struct Delivery {
    shared: Arc<Shared>,
    applicant: Applicant,
    relay: Relay,
    route: Option<Route>,
    /// The cause under which a drop counts the unhandled writes.
    cause: Abandonment,
    /// Whether a worker in this process was stopping when the socket lost its connection. There may
    /// be no next owner, so the delivery must not hold up the process for long.
    is_hurried: bool,
    /// Whether the socket's end allows its writes to be delivered. Otherwise they are only counted.
    may_deliver: bool,
    /// A token of [`Shared::held_writes`]. `None` if there is nothing to deliver.
    pending: Option<TaskTrackerToken>,
}

impl Delivery {
    /// Takes over from a socket whose current or previous connection is `route`.
    pub(super) fn new(
        applicant: Applicant,
        mut relay: Relay,
        route: Option<Route>,
        shared: &Arc<Shared>,
    ) -> Self {
        relay.on_closed(Instant::now().into_std());
        Self {
            shared: Arc::clone(shared),
            applicant,
            relay,
            route,
            cause: Abandonment::Stopped,
            is_hurried: shared.is_stopping_worker(),
            may_deliver: true,
            pending: None,
        }
    }

    /// Decides whether there are writes to deliver, and charges their memory to the socket.
    /// `failure` is set if the socket closes because it could not get another worker.
    pub(super) fn start(
        &mut self,
        end: Disconnect,
        failure: Option<Reattachment>,
        peer: &mut Peer,
    ) {
        if let Some(cause) = reason_to_abandon(end, failure) {
            self.cause = cause;
            self.may_deliver = false;
        } else if self.relay.unhandled_writes() > 0 {
            self.pending = Some(self.shared.held_writes.token());
            peer.held_input = self.relay.buffered_bytes();
        }
    }

    /// Whether there is room for more input of the closing socket.
    pub(super) fn wants_input(&self) -> bool {
        self.relay.wants_input()
    }

    /// Serves one event of the closing socket within its usual limits, and keeps a write that
    /// arrives. Returns by `until`.
    pub(super) async fn read(&mut self, peer: &mut Peer, until: Instant) -> Result<(), Disconnect> {
        let event = peer.next_event(true, self.relay.buffered_bytes(), None, Some(until));
        if let Event::Message(message) = event.await? {
            self.keep(peer, message);
        }
        Ok(())
    }

    /// Like [`Delivery::read`], but also sends the writes to the socket's worker, and returns when
    /// a file request needs an answer.
    pub(super) async fn relay(
        &mut self,
        peer: &mut Peer,
        until: Instant,
    ) -> Result<(), Disconnect> {
        apply_signals(&peer.permit.inbox, &mut self.relay);
        let relay = &mut self.relay;
        let route = self
            .route
            .as_ref()
            .filter(|_| relay.has_message_for_worker());
        let answer_at = relay.next_answer_at().map(Instant::from_std);
        let until = answer_at.map_or(until, |at| at.min(until));
        let link = route.map(Route::link);
        let event = peer.next_event(true, relay.buffered_bytes(), link, Some(until));

        let received = match event.await? {
            Event::Message(message) => Some(message),
            Event::Slot(slot) => {
                if let Some(message) = route.and_then(|route| relay.next_for_worker(route.id())) {
                    slot.send(message);
                }
                None
            }
            Event::LinkDown => {
                relay.on_signal(Signal::Lost);
                None
            }
            Event::Woken => None,
        };
        if let Some(message) = received {
            self.keep(peer, message);
        }
        Ok(())
    }

    fn keep(&mut self, peer: &mut Peer, message: Incoming) {
        receive(peer, &mut self.relay, message);
        peer.held_input = self.relay.buffered_bytes();
        if self.may_deliver && self.relay.has_held_writes() {
            self.pending
                .get_or_insert_with(|| self.shared.held_writes.token());
        }
    }

    /// Whether the device will redial after this end, and may then lack its files.
    pub(super) fn must_settle_file_requests(&self, end: Disconnect) -> bool {
        let invites_redial =
            matches!(end, Disconnect::Close { code, after_output: true } if is_transient(code));
        invites_redial && self.relay.may_give_up_files()
    }

    pub(super) fn expects_file_request(&self, now: Instant) -> bool {
        self.relay.expects_file_request(now.into_std())
    }

    pub(super) fn answer_file_requests(&mut self, peer: &mut Peer) {
        queue_answers(peer, &mut self.relay);
    }

    /// Sends the writes to the shard's owners until one has handled them. Gives up when an open
    /// socket would be closed. The socket still counts against the limits, and can be evicted.
    /// Cancel-safe.
    pub(super) async fn run(&mut self, peer: &mut Peer) {
        // The closing handshake had no room for these messages, and any of them may be a write.
        self.count(Abandonment::Refused, peer.socket.discarded_messages());
        if self.pending.is_some()
            && let Err(cause) = self.deliver(peer).await
        {
            self.cause = cause;
        }
    }

    async fn deliver(&mut self, peer: &mut Peer) -> Result<(), Abandonment> {
        let inbox = Arc::clone(&peer.permit.inbox);
        loop {
            timeout(self.shared.timeouts.reattach, self.send_input(peer))
                .await
                .map_err(|_| Abandonment::Expired)??;
            if let Some(route) = &self.route {
                route.stop_delivery();
            }
            apply_signals(&inbox, &mut self.relay);
            // Otherwise the previous connection keeps the socket's place in a full worker.
            if self.relay.has_lost_worker() {
                self.route = None;
            }
            inbox.set_throttled(false);
            if self.relay.unhandled_writes() == 0 {
                return Ok(());
            }
            self.relay.leave(0).map_err(|_| Abandonment::Failed)?;
            self.is_hurried |= self.shared.is_stopping_worker();
            self.report_memory(peer);
            let route = tokio::select! {
                route = self.attach(&inbox) => route?,
                () = inbox.dropped() => return Err(Abandonment::Refused),
            };
            self.route = Some(route);
            self.relay.on_admitted();
        }
    }

    /// Sends the input until the worker has handled all of it, or the connection ends.
    async fn send_input(&mut self, peer: &mut Peer) -> Result<(), Abandonment> {
        let inbox = Arc::clone(&peer.permit.inbox);
        loop {
            inbox.discard_outgoing();
            apply_signals(&inbox, &mut self.relay);
            if inbox.close_command() == Some(CloseCommand::Drop) {
                return Err(Abandonment::Refused);
            }
            self.report_memory(peer);
            let relay = &mut self.relay;
            let now = Instant::now();
            let has_ended = relay.request().is_some() || relay.should_leave(now.into_std());
            let route = self.route.as_ref();
            let Some(route) = route.filter(|_| !has_ended && !relay.is_drained()) else {
                return Ok(());
            };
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

    /// Gets a connection to the shard's owner. If the owner declines for now, an open socket's
    /// device redials. Here the device may have left, so the front-end repeats the request itself.
    async fn attach(&self, inbox: &Arc<Inbox>) -> Result<Route, Abandonment> {
        let timeouts = &self.shared.timeouts;
        let (limit, expired) = if self.is_hurried {
            (timeouts.grace, Abandonment::Stopped)
        } else {
            (timeouts.reattach, Abandonment::Expired)
        };
        let caller = Caller::new(self.applicant.address, limit, Urgency::Urgent);
        let deadline = Instant::now() + limit;
        let mut delays = RETRY_DELAYS.build();
        loop {
            let request = self.relay.request();
            let answer = self
                .shared
                .router
                .attach(&self.applicant, request, inbox, &caller);
            let cause = match answer.await {
                Ok(route) => return Ok(route),
                Err(Refusal::Expired) => return Err(expired),
                // The device may leave again before it has synced.
                Err(Refusal::Code(code)) if code == Close::Replaced.code() => {
                    Abandonment::Superseded
                }
                Err(refusal) if is_transient(refusal.code()) => expired,
                Err(_) => return Err(Abandonment::Refused),
            };
            let delay = delays
                .next()
                .filter(|delay| Instant::now() + *delay < deadline);
            sleep(delay.ok_or(cause)?).await;
        }
    }

    fn count(&self, cause: Abandonment, messages: usize) {
        let abandoned = &self.shared.metrics.abandoned_writes;
        abandoned
            .with_label_values(&[cause.label()])
            .inc_by(messages as u64);
    }

    fn report_memory(&self, peer: &mut Peer) {
        peer.held_input = self.relay.buffered_bytes();
        peer.report_closing_memory();
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let messages = self.relay.unhandled_writes();
        if messages == 0 {
            return;
        }
        self.count(self.cause, messages);
        // A client can bring about the other causes at will.
        if matches!(self.cause, Abandonment::Expired | Abandonment::Stopped) {
            tracing::warn!(
                cause = self.cause.label(),
                messages,
                "gave up a closed socket's writes; the device sends them again at its next sync"
            );
        }
    }
}

/// Why a socket's writes are not delivered after this end, or `None` if they are.
fn reason_to_abandon(end: Disconnect, failure: Option<Reattachment>) -> Option<Abandonment> {
    if failure == Some(Reattachment::Expired) {
        return Some(Abandonment::Expired);
    }
    match end {
        Disconnect::Dropped(DropReason::Evicted) => Some(Abandonment::Refused),
        Disconnect::ByPeer(_) | Disconnect::Dropped(_) => None,
        Disconnect::Close { code, .. } if code == Close::Replaced.code() => {
            Some(Abandonment::Superseded)
        }
        // The front-end's own limits close a socket without waiting for its output.
        Disconnect::Close { code, after_output } => {
            (!after_output || !is_transient(code)).then_some(Abandonment::Refused)
        }
    }
}

fn is_transient(code: u16) -> bool {
    code == REDIAL || TRANSIENT_CLOSES.iter().any(|close| close.code() == code)
}

pub(super) fn apply_signals(inbox: &Inbox, relay: &mut Relay) {
    for signal in inbox.take_signals() {
        relay.on_signal(signal);
    }
}

/// Reports the written output to the relay, and queues the relay's own answers.
pub(super) fn queue_answers(peer: &mut Peer, relay: &mut Relay) {
    relay.on_written(std::mem::take(&mut peer.written));
    let now = Instant::now().into_std();
    while let Some(answer) = relay.next_for_device(now) {
        peer.permit.inbox.answer(answer);
    }
}

/// Passes a binary message to the relay. Text messages are ignored (04 §9).
pub(super) fn receive(peer: &mut Peer, relay: &mut Relay, message: Incoming) {
    let metrics = &peer.shared.metrics;
    if let Incoming::Binary(message) = message {
        metrics.messages.with_label_values(&["binary"]).inc();
        metrics.bytes_in.inc_by(message.len() as u64);
        relay.on_input(message, Instant::now().into_std());
        peer.socket.protocol = relay.protocol();
        if let Some(number) = relay.unserved_version() {
            peer.shared.set_up.observe_unserved_version(number);
        }
    } else {
        metrics.messages.with_label_values(&["text"]).inc();
    }
}
