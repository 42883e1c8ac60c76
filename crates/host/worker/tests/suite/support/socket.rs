//! A scripted socket that keeps its ticket, and can be parked and attached again.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use link::{ConnectionId, Parking, SocketId, ToFront, ToWorker};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_sync::envelope::write_who;
use minca_sync::message::{Hello, Message, RequestId, write_want};
use testkit::poll::TIMEOUT;
use testkit::signer::version_id;

use super::{Front, decode_sync};

/// The ids of sockets and their connections. They start above those that tests choose.
pub(super) const IDS: Range<u64> = 1 << 32..1 << 48;

pub(super) fn unique_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(IDS.start);
    NEXT.fetch_add(1, Ordering::SeqCst)
}

/// What a front-end keeps for one device's socket.
pub struct Socket {
    id: SocketId,
    space: ContentId,
    session: Did,
    read_key: Option<Did>,
    connection: u64,
    ticket: Option<Bytes>,
    /// The highest ticket number of the current connection.
    ticket_number: u64,
    /// The latest offer to park the socket.
    parking: Option<Box<Parking>>,
}

impl Socket {
    /// A socket that has proved the constitution's read key, and has not been admitted yet.
    pub fn new(space: &Constitution, session: Did) -> Socket {
        Socket {
            id: SocketId(unique_id()),
            space: space.id(),
            session,
            read_key: space.read_key().copied(),
            connection: 0,
            ticket: None,
            ticket_number: 0,
            parking: None,
        }
    }

    /// A new socket that the worker has admitted.
    pub async fn join(front: &mut Front, space: &Constitution, session: Did) -> Socket {
        let mut socket = Socket::new(space, session);
        socket.attach(front).await;
        socket
    }

    /// The socket's current connection.
    pub fn connection(&self) -> ConnectionId {
        ConnectionId(self.connection)
    }

    /// The latest offer to park the socket.
    pub fn parking(&self) -> &Parking {
        self.parking.as_deref().expect("an offer to park")
    }

    /// Ends the current connection, and sends an `Admit` with the socket's ticket, if it has one.
    pub async fn request_admission(&mut self, front: &mut Front) {
        self.leave(front).await;
        self.connection = unique_id();
        self.ticket_number = 0;
        let admit = ToWorker::Admit {
            connection: self.connection(),
            space: self.space,
            peer: self.session,
            read_key: self.read_key,
            address: self.id.0,
            socket: self.id,
            ticket: self.ticket.clone(),
        };
        front.send(admit).await;
    }

    /// Requests admission, and asserts that the worker grants it.
    pub async fn attach(&mut self, front: &mut Front) {
        self.request_admission(front).await;
        self.assert_admitted(front).await;
    }

    /// Ends the current connection. The socket keeps its ticket and its offer.
    pub async fn leave(&mut self, front: &mut Front) {
        if self.connection != 0 {
            front.disconnect(self.connection).await;
            self.connection = 0;
        }
    }

    /// Ends the current connection, and sends a `Watch` with the stamp of the latest offer.
    pub async fn request_watch(&mut self, front: &mut Front) {
        self.leave(front).await;
        self.connection = self.send_watch(front).await;
    }

    async fn send_watch(&self, front: &mut Front) -> u64 {
        let connection = unique_id();
        let watch = ToWorker::Watch {
            connection: ConnectionId(connection),
            space: self.space,
            stamp: self.parking().stamp,
            socket: self.id,
            address: self.id.0,
            payer: self.parking().payer,
        };
        front.send(watch).await;
        connection
    }

    /// Accepts the worker's offer to park the socket. Skips offers that a later change has
    /// outdated.
    pub async fn park(&mut self, front: &mut Front) {
        let started = Instant::now();
        loop {
            self.until_offered(front).await;
            let watch = self.send_watch(front).await;
            let answer = front.next(watch).await;
            if let ToFront::Admitted { .. } = answer {
                self.leave(front).await;
                self.connection = watch;
                return;
            }
            assert!(started.elapsed() < TIMEOUT, "{answer:?}");
            front.disconnect(watch).await;
        }
    }

    /// The next message for the current connection.
    pub async fn next(&mut self, front: &mut Front) -> ToFront {
        let next = self.next_within(front, TIMEOUT).await;
        next.expect("a message before the timeout")
    }

    /// Like [`Socket::next`], but returns `None` after `wait` without a message.
    pub async fn next_within(&mut self, front: &mut Front, wait: Duration) -> Option<ToFront> {
        let message = front
            .receive_within(self.connection, wait, |_| true)
            .await?;
        match &message {
            ToFront::Ticket { number, ticket, .. } if *number > self.ticket_number => {
                self.ticket_number = *number;
                self.ticket.clone_from(ticket);
            }
            ToFront::Park { parking, .. } => self.parking = Some(parking.clone()),
            _ => {}
        }
        Some(message)
    }

    /// Skips messages until `select` returns a value.
    async fn find<T>(&mut self, front: &mut Front, select: impl Fn(ToFront) -> Option<T>) -> T {
        // The worker repeats its offers, so the timeout of a single message would never pass.
        let started = Instant::now();
        loop {
            if let Some(found) = select(self.next(front).await) {
                return found;
            }
            assert!(started.elapsed() < TIMEOUT, "the message did not arrive");
        }
    }

    /// Skips messages until `select` returns a value for a sync message.
    pub async fn find_sync<T>(
        &mut self,
        front: &mut Front,
        select: impl Fn(Message) -> Option<T>,
    ) -> T {
        self.find(front, |message| match message {
            ToFront::Ticket { .. } | ToFront::Park { .. } => None,
            other => decode_sync(other).and_then(&select),
        })
        .await
    }

    pub async fn next_hello(&mut self, front: &mut Front) -> Hello {
        self.find_sync(front, |message| match message {
            Message::Hello(hello) => Some(hello),
            _ => None,
        })
        .await
    }

    pub async fn until_ticketed(&mut self, front: &mut Front) {
        while self.ticket.is_none() {
            self.next(front).await;
        }
    }

    pub async fn until_offered(&mut self, front: &mut Front) {
        self.find(front, |message| {
            matches!(message, ToFront::Park { .. }).then_some(())
        })
        .await;
    }

    /// Asserts that the worker has made no offer to park the socket, and makes none until it has
    /// sent nothing for `wait`.
    pub async fn assert_not_offered(&mut self, front: &mut Front, wait: Duration) {
        while self.parking.is_none() && self.next_within(front, wait).await.is_some() {}
        assert_eq!(self.parking, None);
    }

    pub async fn assert_admitted(&mut self, front: &mut Front) {
        let connection = self.connection();
        assert_eq!(self.next(front).await, ToFront::Admitted { connection });
    }

    pub async fn assert_woken(&mut self, front: &mut Front) {
        let connection = self.connection();
        assert_eq!(self.next(front).await, ToFront::Wake { connection });
    }

    /// Skips messages until the connection is closed or refused, and returns the code.
    pub async fn next_code(&mut self, front: &mut Front) -> u16 {
        front.next_code(self.connection).await
    }

    /// Sends a `who`.
    pub async fn send_who(&mut self, front: &mut Front, note: Option<&Value>) {
        let connection = self.connection();
        let bytes = Bytes::from(write_who(&self.session, note));
        front.send(ToWorker::Message { connection, bytes }).await;
    }

    /// Sends a `who`, and waits until the worker has checked it.
    pub async fn identify(&mut self, front: &mut Front, note: Option<&Value>) {
        self.send_who(front, note).await;
        // The worker answers this request only after the check.
        let want = |out: &mut Vec<u8>| write_want(out, RequestId::from(1), &[]);
        front.send_sync(self.connection, want).await;
        self.find_sync(front, |message| {
            matches!(message, Message::Versions(_)).then_some(())
        })
        .await;
    }

    /// Pushes a version, and waits for its acknowledgement.
    pub async fn write(&mut self, front: &mut Front, version: &Object) {
        front.push(self.connection, version).await;
        let id = version_id(version);
        self.find_sync(front, |message| {
            matches!(message, Message::Stored(stored) if stored.ids.contains(&id)).then_some(())
        })
        .await;
    }
}
