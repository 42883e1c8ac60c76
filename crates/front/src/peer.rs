//! One socket and all that is counted of it; one turn of its task at a time.

use crate::arrival::Arrival;
use crate::config::Waits;
use crate::frame::{FrameFault, Incoming};
use crate::heartbeat::{Beat, Heartbeat};
use crate::mailbox::Order;
use crate::memory::{MemoryShare, Weight};
use crate::places::Place;
use crate::rate::Bucket;
use crate::shared::Shared;
use crate::socket::{Sent, Socket};
use crate::uptake::Uptake;
use link::{LinkSender, Slot};
use link::{ToWorker, consume_budget_for};
use minca_sync::close::Close;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep_until};

/// How often a socket that waits for message memory looks again.
const MEMORY_LOOK: Duration = Duration::from_millis(100);

/// Why a socket ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The host closes it: with this code, at once or once what waits has gone out.
    Close { code: u16, after_output: bool },
    /// The peer closed it, with this code.
    ByPeer(Option<u16>),
    /// It is dead or hopeless and ends without a close.
    Ended(Why),
}

/// Why a socket ends without a close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    /// The stream ended or broke.
    Left,
    /// Not a byte came for too long.
    Silent,
    /// A message took too long to arrive.
    SlowMessage,
    /// The peer takes next to nothing.
    Stalled,
    /// The host needs the memory.
    Memory,
}

impl End {
    /// Close at once; what waits is dropped.
    pub(crate) fn close(close: Close) -> Self {
        Self::Close {
            code: close.code(),
            after_output: false,
        }
    }
}

impl From<Order> for End {
    fn from(order: Order) -> Self {
        match order {
            Order::CloseAfter(code) => Self::Close {
                code,
                after_output: true,
            },
            Order::CloseNow(code) => Self::Close {
                code,
                after_output: false,
            },
            Order::Drop => Self::Ended(Why::Memory),
        }
    }
}

impl From<FrameFault> for End {
    fn from(fault: FrameFault) -> Self {
        Self::close(match fault {
            FrameFault::Protocol => Close::Framing,
            FrameFault::NotUtf8 => Close::NotUtf8,
            FrameFault::TooBig => Close::TooBig,
        })
    }
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> Self {
        Self::Ended(Why::Left)
    }
}

/// What a turn brought.
pub(crate) enum Turn<'link> {
    /// A whole text or binary message.
    Message(Incoming),
    /// Room in the link, where it was asked for.
    Slot(Slot<'link, ToWorker>),
    /// Room in the link was asked for, and the link is down.
    LinkDown,
    /// Something changed: the mailbox, the time, what was written.
    Woken,
}

enum Decoded {
    Message(Incoming),
    Control,
    Nothing,
}

enum Io {
    Read(usize),
    Sent(Sent),
}

pub(crate) struct Peer<S> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) place: Place,
    pub(crate) socket: Socket<S>,
    /// A message read while the handshake was held. The next read returns it.
    pub(crate) early_message: Option<Incoming>,
    /// Bytes of the worker's messages that were written since it was last told.
    pub(crate) room: usize,
    heartbeat: Heartbeat,
    arrival: Option<(Instant, Arrival)>,
    /// While something waits for the peer.
    uptake: Option<Uptake>,
    read_bytes: Bucket,
    read_messages: Bucket,
    /// The rate the socket is over, counted once each time it gets there.
    over_rate: Option<&'static str>,
    memory: MemoryShare,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Peer<S> {
    pub(crate) fn new(shared: Arc<Shared>, place: Place, io: S, unread: Vec<u8>) -> Self {
        let now = Instant::now();
        let limits = &shared.limits;
        Self {
            socket: Socket::new(io, unread, limits.handshake_message),
            early_message: None,
            room: 0,
            heartbeat: Heartbeat::new(now, shared.waits.ping),
            arrival: None,
            uptake: None,
            read_bytes: Bucket::full(limits.read_bytes, now),
            read_messages: Bucket::full(limits.read_messages, now),
            over_rate: None,
            memory: shared.memory.share(
                place.connection,
                place.address,
                Arc::clone(&place.mailbox),
            ),
            place,
            shared,
        }
    }

    /// Waits until one thing happens, and sees to pings, pongs and all times meanwhile.
    ///
    /// Reads only if `reading`; asks for room in `link` where one is given; comes back at
    /// `until` at the latest. `held` is what of the peer's messages lies elsewhere.
    /// Nothing is lost if the future is dropped.
    pub(crate) async fn turn<'link>(
        &mut self,
        reading: bool,
        held: usize,
        link: Option<&'link LinkSender<ToWorker>>,
        until: Option<Instant>,
    ) -> Result<Turn<'link>, End> {
        if let Some(order) = self.place.mailbox.ordered() {
            return Err(order.into());
        }
        let now = Instant::now();
        self.look_at_times(now)?;
        let not_before = if reading {
            self.wait_before_reading(now)
        } else {
            None
        };
        let may_read = reading && not_before.is_none();
        if may_read {
            match self.decode(now)? {
                Decoded::Message(message) => return Ok(Turn::Message(message)),
                // More may have been read than this.
                Decoded::Control => return Ok(Turn::Woken),
                Decoded::Nothing => {}
            }
        }
        self.weigh(held);
        let deadline = [Some(self.next_time(may_read)), not_before, until]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(now);

        let mailbox = Arc::clone(&self.place.mailbox);
        let socket = &mut self.socket;
        let uptake = &mut self.uptake;
        let may_poll_read = may_read && socket.is_drained();
        let mut io = None;
        let mut slot = None;
        tokio::select! {
            biased;
            () = mailbox.changed() => {}
            room = reserve(link) => slot = Some(room),
            event = poll_fn(|cx| {
                if let Poll::Ready(sent) = socket.poll_send(cx, &mailbox) {
                    return Poll::Ready(sent.map(Io::Sent));
                }
                if !socket.has_output() {
                    // The peer took all there was: what comes next has a time of its own.
                    *uptake = None;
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
            self.held_up(after, after - now);
        }
        match io {
            Some(Io::Read(0)) => return Err(End::Ended(Why::Left)),
            Some(Io::Read(bytes)) => {
                self.came(after, bytes);
                consume_budget_for(bytes).await;
            }
            Some(Io::Sent(sent)) => {
                self.went(after, sent);
                consume_budget_for(sent.bytes).await;
            }
            None => {}
        }
        match slot {
            Some(Some(slot)) => Ok(Turn::Slot(slot)),
            Some(None) => Ok(Turn::LinkDown),
            None => Ok(Turn::Woken),
        }
    }

    /// Tells the process what the socket's messages weigh.
    fn weigh(&mut self, held: usize) {
        self.memory.set(Weight {
            held,
            is_held_up: self.place.mailbox.is_held_up(),
            unfinished: self.socket.decoder.kept(),
            unfinished_since: self.arrival.map(|(since, _)| since),
            unsent: self.place.mailbox.waiting(),
        });
    }

    /// The same while it closes: nothing of the peer's is kept any more.
    pub(crate) fn weigh_closing(&mut self) {
        self.arrival = None;
        self.weigh(0);
    }

    /// Decodes what was read, up to one message. Control frames are seen to here.
    fn decode(&mut self, now: Instant) -> Result<Decoded, End> {
        if let Some(message) = self.early_message.take() {
            return Ok(Decoded::Message(message));
        }
        let Some(incoming) = self.socket.next_incoming()? else {
            self.note_arrival(now);
            return Ok(Decoded::Nothing);
        };
        let limits = &self.shared.limits;
        self.read_messages.spend(limits.read_messages, now, 1);
        let metrics = &self.shared.metrics.messages;
        match incoming {
            Incoming::Ping(payload) => {
                metrics.with_label_values(&["ping"]).inc();
                self.socket.queue_pong(payload);
                Ok(Decoded::Control)
            }
            Incoming::Pong => {
                metrics.with_label_values(&["pong"]).inc();
                Ok(Decoded::Control)
            }
            Incoming::Close(code) => Err(End::ByPeer(code)),
            message @ (Incoming::Text(_) | Incoming::Binary(_)) => {
                self.arrival = None;
                Ok(Decoded::Message(message))
            }
        }
    }

    fn note_arrival(&mut self, now: Instant) {
        if !self.socket.decoder.is_amid() {
            self.arrival = None;
        } else if self.arrival.is_none() {
            self.arrival = Some((now, Arrival::begun(now)));
        }
    }

    fn came(&mut self, now: Instant, bytes: usize) {
        self.heartbeat.heard(now);
        let rate = self.shared.limits.read_bytes;
        self.read_bytes.spend(rate, now, bytes);
        if let Some((_, arrival)) = &mut self.arrival {
            arrival.came(bytes);
        }
    }

    fn went(&mut self, now: Instant, sent: Sent) {
        let Waits { stalled, .. } = self.shared.waits;
        if let Some(uptake) = &mut self.uptake {
            let least = self.shared.limits.least_taken;
            uptake.took(now, sent.bytes, stalled, least);
        }
        if let Some(bytes) = sent.message {
            self.place.mailbox.written(bytes);
            self.room += bytes;
            self.shared.metrics.bytes_out.inc_by(bytes as u64);
        }
    }

    /// What the host holds up is not the peer's silence.
    fn held_up(&mut self, now: Instant, time: Duration) {
        self.heartbeat.heard(now);
        if let Some((_, arrival)) = &mut self.arrival {
            arrival.held_up(time);
        }
    }

    fn look_at_times(&mut self, now: Instant) -> Result<(), End> {
        let Waits {
            ping,
            arrival,
            stalled,
            ..
        } = self.shared.waits;
        match self.heartbeat.tick(now, ping) {
            Beat::Wait => {}
            Beat::Ping => self.socket.queue_ping(),
            Beat::Dead => return Err(self.out_of_time("silent", Why::Silent)),
        }
        if let Some((_, message)) = &self.arrival
            && message.deadline(arrival) <= now
        {
            return Err(self.out_of_time("arrival", Why::SlowMessage));
        }
        if !self.socket.has_output() && self.place.mailbox.waiting() == 0 {
            self.uptake = None;
            return Ok(());
        }
        let uptake = self.uptake.get_or_insert(Uptake::begun(now, stalled));
        if uptake.deadline() <= now {
            return Err(self.out_of_time("stalled", Why::Stalled));
        }
        Ok(())
    }

    fn out_of_time(&self, limit: &str, why: Why) -> End {
        self.shared.metrics.limit_took_effect(limit);
        End::Ended(why)
    }

    /// When [`look_at_times`](Self::look_at_times) may have something to say next.
    fn next_time(&self, may_read: bool) -> Instant {
        let waits = &self.shared.waits;
        let mut next = self.heartbeat.due();
        if let Some((_, message)) = &self.arrival
            && may_read
        {
            next = next.min(message.deadline(waits.arrival));
        }
        if let Some(uptake) = &self.uptake {
            next = next.min(uptake.deadline());
        }
        next
    }

    /// Until when the socket is not read, because of a rate or of the memory.
    fn wait_before_reading(&mut self, now: Instant) -> Option<Instant> {
        let limits = &self.shared.limits;
        let over_rate = [
            ("read_bytes", self.read_bytes.wait(limits.read_bytes, now)),
            (
                "read_messages",
                self.read_messages.wait(limits.read_messages, now),
            ),
        ];
        let mut over_rate = over_rate.into_iter();
        let over_rate = over_rate.find_map(|(limit, wait)| Some((limit, wait?)));
        let was_over = std::mem::replace(&mut self.over_rate, over_rate.map(|(limit, _)| limit));
        if let Some((limit, wait)) = over_rate {
            if was_over.is_none() {
                self.shared.metrics.limit_took_effect(limit);
            }
            return Some(now + wait);
        }
        if !self.memory.may_read() {
            return Some(now + MEMORY_LOOK);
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
    use crate::address::AddressKey;
    use crate::config::{FrontConfig, HostIdentity};
    use crate::metrics::FrontMetrics;
    use minca_record::signing::SigningKey;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::sleep;

    const MESSAGE: usize = 60_000;

    /// The host's end of a socket, and what keeps its link up.
    fn peer<S>(config: &FrontConfig, io: S) -> (Peer<S>, link::WorkerEnd)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (link, worker) = link::pair();
        let identity = HostIdentity::of(SigningKey::from_scalar(&[1; 32]).unwrap());
        let metrics = FrontMetrics::register(&prometheus::Registry::new()).unwrap();
        let shared = Arc::new(Shared::new(
            config,
            identity,
            Arc::new(crate::SingleWorker::new(link)),
            metrics,
        ));
        let address = AddressKey::of([192, 0, 2, 1].into());
        let place = shared.places.take(address, Instant::now()).unwrap();
        place.mailbox.open();
        (Peer::new(shared, place, io, Vec::new()), worker)
    }

    /// How a socket ends whose peer takes so many bytes of a message, and so many again every
    /// 10 ms; `None` if it can take it all.
    async fn end_of_one_that_takes(piece: usize) -> Option<End> {
        let mut config = FrontConfig::default();
        config.waits.stalled = Duration::from_millis(500);
        config.limits.least_taken = 10_000;
        // What lies between the two is no more than the peer takes at once.
        let (io, mut client) = duplex(piece);
        let (mut peer, _worker) = peer(&config, io);
        peer.place.mailbox.send(vec![0; MESSAGE].into(), false);
        let serving = async {
            loop {
                if let Err(end) = peer.turn(true, 0, None, None).await {
                    return end;
                }
            }
        };
        let taking = async {
            let mut bytes = vec![0; piece];
            let mut taken = 0;
            while taken < MESSAGE {
                taken += client.read(&mut bytes).await.unwrap();
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            end = serving => Some(end),
            () = taking => None,
        }
    }

    #[tokio::test]
    async fn others_run_while_a_peer_sends_all_it_may() {
        const LONG: u32 = 4 << 20;
        let (io, mut client) = duplex(2 * LONG as usize);
        let (mut peer, _worker) = peer(&FrontConfig::default(), io);
        peer.socket.decoder.admitted(2 * LONG as usize);
        let mut frame = vec![0x82, 0xff, 0, 0, 0, 0];
        frame.extend_from_slice(&LONG.to_be_bytes());
        frame.resize(frame.len() + LONG as usize, 0);
        client.write_all(&frame).await.unwrap();
        // Begins a new turn.
        tokio::task::yield_now().await;
        let reading = async {
            while !matches!(peer.turn(true, 0, None, None).await, Ok(Turn::Message(_))) {}
        };
        // The other one runs as soon as the first gives way, and ends both.
        tokio::select! {
            biased;
            () = reading => panic!("all was read before anybody else ran"),
            () = std::future::ready(()) => {}
        }
        assert!((1..1 << 20).contains(&peer.socket.decoder.kept()));
    }

    #[tokio::test]
    async fn a_peer_that_takes_a_trickle_is_ended_and_a_slow_one_is_not() {
        let stalled = Some(End::Ended(Why::Stalled));
        assert_eq!(end_of_one_that_takes(10).await, stalled);
        // Twice as long as one may take nothing.
        assert_eq!(end_of_one_that_takes(600).await, None);
    }
}
