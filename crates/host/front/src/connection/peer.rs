//! One socket's event loop, with its timeouts, rate limits and memory accounting.

use crate::config::Timeouts;
use crate::inbox::CloseCommand;
use crate::limits::kernel_buffers::Buffers;
use crate::limits::memory::{MemoryShare, MemoryUsage};
use crate::limits::rate_timer::RateTimer;
use crate::limits::sockets::SocketPermit;
use crate::shared::Shared;
use crate::websocket::frame::{FrameError, Incoming};
use crate::websocket::heartbeat::{Heartbeat, HeartbeatAction};
use crate::websocket::socket::Stream;
use crate::websocket::socket::{Socket, WriteProgress};
use jobs::consume_budget_for;
use link::ToWorker;
use link::{LinkSender, Slot};
use minca_sync::close::Close;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How often a socket rechecks an exhausted memory budget.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The fixed cost of a message or control frame, in bytes of the rate limit.
const MESSAGE_COST: usize = 4 << 10;

/// What a ping or pong costs its task's turn, in bytes. One read can hold thousands of them and no
/// backpressure stops them, so a flood would otherwise delay every other task.
const CONTROL_FRAME_COST: usize = 32 << 10;

/// Why a socket ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// The host closes it with this code, immediately or after queued output.
    Close { code: u16, after_output: bool },
    /// The peer closed it, with this code.
    ByPeer(Option<u16>),
    /// The socket is dropped without a close frame.
    Dropped(DropReason),
}

/// Why a socket is dropped without a close frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// EOF or an I/O error.
    ConnectionLost,
    /// The heartbeat timed out.
    HeartbeatTimeout,
    /// A message took too long to arrive.
    ReceiveTimeout,
    /// The peer reads too slowly.
    SendTimeout,
    /// The memory budget was exhausted.
    Evicted,
}

impl Disconnect {
    /// Closes immediately, discarding queued output.
    pub(crate) fn close(close: Close) -> Self {
        Self::Close {
            code: close.code(),
            after_output: false,
        }
    }
}

impl From<CloseCommand> for Disconnect {
    fn from(command: CloseCommand) -> Self {
        match command {
            CloseCommand::AfterOutput(code) => Self::Close {
                code,
                after_output: true,
            },
            CloseCommand::Immediate(code) => Self::Close {
                code,
                after_output: false,
            },
            CloseCommand::Drop => Self::Dropped(DropReason::Evicted),
        }
    }
}

impl From<FrameError> for Disconnect {
    fn from(error: FrameError) -> Self {
        Self::close(match error {
            FrameError::Protocol => Close::Framing,
            FrameError::NotUtf8 => Close::NotUtf8,
            FrameError::TooBig => Close::TooBig,
        })
    }
}

impl From<io::Error> for Disconnect {
    fn from(_: io::Error) -> Self {
        Self::Dropped(DropReason::ConnectionLost)
    }
}

/// The result of [`Peer::next_event`].
pub(crate) enum Event<'link> {
    /// A complete text or binary message.
    Message(Incoming),
    /// The requested slot in the link's queue.
    Slot(Slot<'link, ToWorker>),
    /// A slot was requested, but the link is down.
    LinkDown,
    /// The inbox changed, a timer fired or I/O progressed.
    Woken,
}

enum Decoded {
    Message(Incoming),
    Control,
    /// A step of inflating, with this cost in bytes. More steps may follow.
    Inflated(usize),
    Incomplete,
}

enum Io {
    Read(usize),
    WriteProgress(WriteProgress),
}

pub(crate) struct Peer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) permit: SocketPermit,
    pub(crate) socket: Socket,
    /// A message that arrived while the handshake was waiting for a worker. The next read returns
    /// it.
    pub(crate) early_message: Option<Incoming>,
    /// Bytes of messages written since the relay was last told.
    pub(crate) written: usize,
    /// Bytes of input that count against the memory budget while no relay reports them: a hello
    /// that is not verified yet, or writes that outlive a closing socket.
    pub(crate) held_input: usize,
    /// All bytes read and written.
    pub(crate) moved_bytes: u64,
    pub(crate) kernel_buffers: Weak<Buffers>,
    pub(crate) is_admitted: bool,
    is_waiting_for_host: bool,
    is_close_postponed: bool,
    /// False once the connection is lost.
    can_send: bool,
    heartbeat: Heartbeat,
    receive_timer: Option<(Instant, RateTimer)>,
    /// Set while output is queued.
    send_timer: Option<RateTimer>,
    /// Set if the socket's last input overdrew its address's rate limit. Later input of other
    /// sockets does not extend it, so a busy neighbour cannot starve this one.
    throttled_until: Option<Instant>,
    memory: MemoryShare,
}

impl Peer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        permit: SocketPermit,
        io: Stream,
        unread: Vec<u8>,
    ) -> Self {
        let now = Instant::now();
        let limits = &shared.limits;
        Self {
            socket: Socket::new(io, unread, limits.handshake_message),
            early_message: None,
            written: 0,
            held_input: 0,
            moved_bytes: 0,
            kernel_buffers: Weak::new(),
            is_admitted: false,
            is_waiting_for_host: false,
            is_close_postponed: false,
            can_send: true,
            heartbeat: Heartbeat::new(now),
            receive_timer: None,
            send_timer: None,
            throttled_until: None,
            memory: permit.memory_share(),
            permit,
            shared,
        }
    }

    /// Waits for one event while handling writes, control frames and timeouts. Cancel-safe.
    ///
    /// Reads only if `reading`, reserves a slot in `link` if given, and returns by `until`.
    /// `in_flight` is the size of the peer's messages buffered elsewhere.
    pub(crate) async fn next_event<'link>(
        &mut self,
        reading: bool,
        in_flight: usize,
        link: Option<&'link LinkSender<ToWorker>>,
        until: Option<Instant>,
    ) -> Result<Event<'link>, Disconnect> {
        let is_closing = self.is_close_postponed || self.socket.is_closing();
        if let Some(command) = self.permit.inbox.close_command()
            && (command == CloseCommand::Drop || !is_closing)
        {
            return Err(command.into());
        }
        let now = Instant::now();
        self.check_timeouts(now)?;
        let paused_until = if reading {
            self.reading_paused_until(now)
        } else {
            None
        };
        let may_read = reading && paused_until.is_none();
        self.set_waiting_for_host(!may_read && self.is_paused_by_host(reading, now));
        if may_read {
            match self.decode(now)? {
                Decoded::Message(message) => return Ok(Event::Message(message)),
                // More frames may already be buffered.
                Decoded::Control => {
                    consume_budget_for(CONTROL_FRAME_COST).await;
                    return Ok(Event::Woken);
                }
                Decoded::Inflated(cost) => {
                    self.report_memory(in_flight);
                    consume_budget_for(cost).await;
                    return Ok(Event::Woken);
                }
                Decoded::Incomplete => {}
            }
        }
        self.report_memory(in_flight);
        let deadline = [Some(self.next_deadline(may_read)), paused_until, until]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(now);

        let inbox = Arc::clone(&self.permit.inbox);
        let socket = &mut self.socket;
        let send_timer = &mut self.send_timer;
        let can_send = self.can_send;
        let may_poll_read = may_read && socket.is_drained();
        let mut io = None;
        let mut slot = None;
        tokio::select! {
            biased;
            () = inbox.changed() => {}
            reserved = reserve(link) => slot = Some(reserved),
            event = poll_fn(|cx| {
                if can_send && let Poll::Ready(sent) = socket.poll_send(cx, &inbox) {
                    return Poll::Ready(sent.map(Io::WriteProgress));
                }
                if !socket.has_output() {
                    // All output is written. The next message gets a new deadline.
                    *send_timer = None;
                }
                if may_poll_read {
                    return socket.poll_read(cx).map_ok(Io::Read);
                }
                Poll::Pending
            }) => io = Some(event?),
            () = sleep_until(deadline) => {}
        }

        let after = Instant::now();
        if !may_read {
            self.record_pause(after, after - now);
        }
        match io {
            Some(Io::Read(0)) => return Err(Disconnect::Dropped(DropReason::ConnectionLost)),
            Some(Io::Read(bytes)) => {
                self.record_read(after, bytes);
                consume_budget_for(bytes).await;
            }
            Some(Io::WriteProgress(sent)) => {
                self.record_write(after, sent);
                consume_budget_for(sent.bytes).await;
            }
            None => {}
        }
        match slot {
            Some(Some(slot)) => Ok(Event::Slot(slot)),
            Some(None) => Ok(Event::LinkDown),
            None => Ok(Event::Woken),
        }
    }

    /// Makes [`Peer::next_event`] ignore the command to close, which the caller is carrying out.
    pub(crate) fn postpone_close(&mut self) {
        self.is_close_postponed = true;
    }

    /// Makes [`Peer::next_event`] only read, so that a failed write does not hide the input that
    /// has arrived.
    pub(crate) fn stop_sending(&mut self) {
        self.can_send = false;
        self.permit.inbox.discard_outgoing();
    }

    /// Whether the network or the device caused this end, and not the host. A device replaces a
    /// socket that it has lost before the host has noticed.
    pub(crate) fn is_lost(&self, end: Disconnect) -> bool {
        match end {
            Disconnect::ByPeer(_) => true,
            Disconnect::Close { code, .. } => code == Close::Replaced.code(),
            Disconnect::Dropped(reason) => {
                let buffers = self.kernel_buffers.upgrade();
                let was_reset = buffers.is_some_and(|buffers| buffers.was_reset());
                reason == DropReason::ConnectionLost && !was_reset
            }
        }
    }

    /// Whether a backlog at the host, and no limit of the peer's, has stopped the reading.
    fn is_paused_by_host(&self, reading: bool, now: Instant) -> bool {
        let inbox = &self.permit.inbox;
        let is_limited = inbox.is_throttled() || self.throttled_until.is_some_and(|at| at > now);
        // An honest device sends nothing more until its welcome.
        let is_peers_fault = is_limited || inbox.output_bytes() > 0 || !self.is_admitted;
        !is_peers_fault && (!reading || self.memory.is_backlogged())
    }

    fn set_waiting_for_host(&mut self, is_waiting: bool) {
        if std::mem::replace(&mut self.is_waiting_for_host, is_waiting) != is_waiting
            && let Some(buffers) = self.kernel_buffers.upgrade()
        {
            buffers.set_waiting_for_host(is_waiting);
        }
    }

    /// Reports the socket's buffered bytes to the memory budget.
    fn report_memory(&mut self, in_flight: usize) {
        self.memory.set(MemoryUsage {
            in_flight,
            is_throttled: self.permit.inbox.is_throttled(),
            incomplete: self.socket.input_bytes(),
            incomplete_since: self.receive_timer.map(|(since, _)| since),
            unsent: self.permit.inbox.output_bytes(),
            payer: self.permit.inbox.payer(),
        });
    }

    /// Reports the memory use of a closing socket, which reads no more input.
    pub(crate) fn report_closing_memory(&mut self) {
        self.receive_timer = None;
        self.report_memory(self.held_input);
    }

    /// Decodes one buffered message, or handles one control frame.
    fn decode(&mut self, now: Instant) -> Result<Decoded, Disconnect> {
        if let Some(message) = self.early_message.take() {
            return Ok(Decoded::Message(message));
        }
        let incoming = self.socket.next_incoming();
        let cost = self.socket.decoder.take_cost();
        let Some(incoming) = incoming? else {
            self.update_receive_timer(now);
            if cost == 0 && self.socket.is_drained() {
                return Ok(Decoded::Incomplete);
            }
            self.heartbeat.record_pause(now);
            self.charge(now, cost);
            return Ok(Decoded::Inflated(cost));
        };
        self.charge(now, MESSAGE_COST + cost);
        let metrics = &self.permit.metrics().messages;
        match incoming {
            Incoming::Ping(payload) => {
                metrics.with_label_values(&["ping"]).inc();
                self.socket.queue_pong(payload);
                Ok(Decoded::Control)
            }
            Incoming::Pong(payload) => {
                metrics.with_label_values(&["pong"]).inc();
                self.socket.record_pong(&payload);
                Ok(Decoded::Control)
            }
            Incoming::Close(code) => Err(Disconnect::ByPeer(code)),
            message @ (Incoming::Text(_) | Incoming::Binary(_)) => {
                self.receive_timer = None;
                Ok(Decoded::Message(message))
            }
        }
    }

    fn update_receive_timer(&mut self, now: Instant) {
        if !self.socket.decoder.is_partial() {
            self.receive_timer = None;
        } else if self.receive_timer.is_none() {
            self.receive_timer = Some((now, RateTimer::started(now, self.shared.timeouts.receive)));
        }
    }

    fn record_read(&mut self, now: Instant, bytes: usize) {
        self.heartbeat.record_read(now);
        self.moved_bytes += bytes as u64;
        self.charge(now, bytes);
        if let Some((_, receive_timer)) = &mut self.receive_timer {
            let min_rate = self.shared.limits.min_send_rate;
            receive_timer.record_transfer(now, bytes, self.shared.timeouts.receive, min_rate);
        }
    }

    /// Charges `bytes` to the address's rate limit, and pauses reading if that overdraws it.
    pub(crate) fn charge(&mut self, now: Instant, bytes: usize) {
        let was_throttled = self.throttled_until.is_some();
        self.throttled_until = self.permit.charge_read(now, bytes);
        if self.throttled_until.is_some() && !was_throttled {
            self.permit.metrics().record_limit("read_bytes");
        }
    }

    fn record_write(&mut self, now: Instant, sent: WriteProgress) {
        self.heartbeat.record_write(now);
        self.moved_bytes += sent.bytes as u64;
        if let Some(send_timer) = &mut self.send_timer {
            let min_rate = self.shared.limits.min_send_rate;
            send_timer.record_transfer(now, sent.bytes, self.shared.timeouts.send, min_rate);
        }
        if let Some(bytes) = sent.message {
            self.permit.inbox.record_written(bytes);
            self.written += bytes;
            self.permit.metrics().bytes_out.inc_by(bytes as u64);
        }
    }

    /// Time under backpressure does not count against the peer's timeouts.
    fn record_pause(&mut self, now: Instant, duration: Duration) {
        self.heartbeat.record_pause(now);
        if let Some((_, receive_timer)) = &mut self.receive_timer {
            receive_timer.record_pause(duration);
        }
    }

    fn check_timeouts(&mut self, now: Instant) -> Result<(), Disconnect> {
        let Timeouts { ping, send, .. } = self.shared.timeouts;
        match self.heartbeat.tick(now, ping) {
            HeartbeatAction::Wait => {}
            HeartbeatAction::Ping => self.socket.queue_ping(),
            HeartbeatAction::Dead => {
                return Err(self.timed_out("heartbeat_timeout", DropReason::HeartbeatTimeout));
            }
        }
        if let Some((_, timer)) = &self.receive_timer
            && timer.deadline() <= now
        {
            return Err(self.timed_out("receive_timeout", DropReason::ReceiveTimeout));
        }
        if !self.socket.has_output() && self.permit.inbox.unsent_bytes() == 0 {
            self.send_timer = None;
            return Ok(());
        }
        let send_timer = self.send_timer.get_or_insert(RateTimer::started(now, send));
        if send_timer.deadline() <= now {
            return Err(self.timed_out("send_timeout", DropReason::SendTimeout));
        }
        Ok(())
    }

    fn timed_out(&self, limit: &str, reason: DropReason) -> Disconnect {
        self.permit.metrics().record_limit(limit);
        Disconnect::Dropped(reason)
    }

    /// When to call [`check_timeouts`](Self::check_timeouts) next.
    fn next_deadline(&self, may_read: bool) -> Instant {
        let timeouts = &self.shared.timeouts;
        let mut next = self.heartbeat.deadline(timeouts.ping);
        if let Some((_, timer)) = &self.receive_timer
            && may_read
        {
            next = next.min(timer.deadline());
        }
        if let Some(send_timer) = &self.send_timer {
            next = next.min(send_timer.deadline());
        }
        next
    }

    /// When to try reading again, if a rate limit or the memory budget forbids it now.
    fn reading_paused_until(&self, now: Instant) -> Option<Instant> {
        if self.throttled_until.is_some_and(|until| until > now) {
            return self.throttled_until;
        }
        if !self.memory.may_read() {
            return Some(now + MEMORY_POLL_INTERVAL);
        }
        None
    }
}

async fn reserve<'link>(
    link: Option<&'link LinkSender<ToWorker>>,
) -> Option<Slot<'link, ToWorker>> {
    match link {
        Some(link) => link.reserve().await.ok(),
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{FrontConfig, HostIdentity};
    use crate::metrics::FrontMetrics;
    use limits::AddressKey;
    use minca_record::signing::SigningKey;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::sleep;

    const MESSAGE_SIZE: usize = 60_000;

    /// The host's end of a socket, and the worker's end of the link.
    fn peer(config: &FrontConfig, io: DuplexStream) -> (Peer, link::WorkerEnd) {
        let (link, worker) = link::pair();
        let identity = HostIdentity::new(SigningKey::from_scalar(&[1; 32]).unwrap());
        let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
        let shared = Arc::new(Shared::new(
            config,
            identity,
            Arc::new(crate::SingleWorker::new(link)),
            metrics,
        ));
        let address = AddressKey::of([192, 0, 2, 1].into());
        let permit = shared.sockets.try_acquire(address, Instant::now()).unwrap();
        permit.inbox.open();
        (Peer::new(shared, permit, Box::new(io), Vec::new()), worker)
    }

    /// The disconnect reason for a peer that reads `chunk_size` bytes every 10 ms, or `None` if it
    /// stays connected.
    async fn outcome_for_reader(chunk_size: usize) -> Option<Disconnect> {
        let mut config = FrontConfig::default();
        config.timeouts.send = Duration::from_millis(500);
        config.limits.min_send_rate = 10_000;
        // The pipe buffers only one read.
        let (io, mut client) = duplex(chunk_size);
        let (mut peer, _worker) = peer(&config, io);
        peer.permit.inbox.send(vec![0; MESSAGE_SIZE].into(), false);
        let serving = async {
            loop {
                if let Err(end) = peer.next_event(true, 0, None, None).await {
                    return end;
                }
            }
        };
        let reading = async {
            let mut bytes = vec![0; chunk_size];
            let mut bytes_read = 0;
            while bytes_read < MESSAGE_SIZE {
                bytes_read += client.read(&mut bytes).await.unwrap();
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            end = serving => Some(end),
            () = reading => None,
        }
    }

    #[tokio::test]
    async fn a_flood_of_pongs_yields_after_a_few() {
        let (io, mut client) = duplex(1 << 20);
        let (mut peer, _worker) = peer(&FrontConfig::default(), io);
        let pongs = [0x8a, 0x80, 0, 0, 0, 0].repeat(30_000);
        client.write_all(&pongs).await.unwrap();
        tokio::task::yield_now().await;

        let reading = async { while peer.next_event(true, 0, None, None).await.is_ok() {} };
        tokio::select! {
            biased;
            () = reading => panic!("the socket ended"),
            () = std::future::ready(()) => {}
        }

        let handled = peer.permit.metrics().messages.with_label_values(&["pong"]);
        assert!((1..=16).contains(&handled.get()), "{}", handled.get());
    }

    #[tokio::test]
    async fn reading_a_large_message_yields() {
        const LARGE_MESSAGE_SIZE: u32 = 4 << 20;
        let (io, mut client) = duplex(2 * LARGE_MESSAGE_SIZE as usize);
        let (mut peer, _worker) = peer(&FrontConfig::default(), io);
        peer.socket
            .decoder
            .set_admitted(2 * LARGE_MESSAGE_SIZE as usize);
        let mut frame = vec![0x82, 0xff, 0, 0, 0, 0];
        frame.extend_from_slice(&LARGE_MESSAGE_SIZE.to_be_bytes());
        frame.resize(frame.len() + LARGE_MESSAGE_SIZE as usize, 0);
        client.write_all(&frame).await.unwrap();
        // Resets the task's cooperative budget.
        tokio::task::yield_now().await;
        let reading = async {
            while !matches!(
                peer.next_event(true, 0, None, None).await,
                Ok(Event::Message(_))
            ) {}
        };
        // The second branch completes as soon as the first yields.
        tokio::select! {
            biased;
            () = reading => panic!("the whole message was read without yielding"),
            () = std::future::ready(()) => {}
        }
        assert!((1..1 << 20).contains(&peer.socket.decoder.buffered_bytes()));
    }

    #[tokio::test]
    async fn undecoded_input_and_arriving_output_count_while_reading_is_paused() {
        let (io, mut client) = duplex(10_000);
        let (mut peer, _worker) = peer(&FrontConfig::default(), io);
        let counted = peer.shared.metrics.message_memory.clone();
        client.write_all(&[0; 10_000]).await.unwrap();
        peer.next_event(true, 0, None, None).await.unwrap();

        let now = Some(Instant::now());
        peer.next_event(false, 0, None, now).await.unwrap();
        assert_eq!(counted.get(), 10_000);

        peer.permit.inbox.set_arriving_bytes(1_000_000);
        peer.next_event(false, 0, None, now).await.unwrap();
        assert_eq!(counted.get(), 1_010_000);
    }

    #[tokio::test]
    async fn only_readers_below_the_minimum_rate_are_dropped() {
        let stalled = Some(Disconnect::Dropped(DropReason::SendTimeout));
        assert_eq!(outcome_for_reader(10).await, stalled);
        // Reading the message takes twice the send timeout.
        assert_eq!(outcome_for_reader(600).await, None);
    }
}
