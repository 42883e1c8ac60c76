//! One peer's connection, and the handle through which components act on its behalf.
//!
//! Every message to a peer passes through here. That makes this the one place that tracks the send
//! backlog and hides a space's data from peers without read access.

use std::fmt::Display;

use bytes::Bytes;
use minca_record::did::Did;
use minca_sync::close::Close;
use minca_sync::envelope::{write_sync, write_who};

use crate::access::{Judge, Presence};
use crate::config::EngineConfig;
use crate::event::{Effect, Millis, PeerId, Principal};
use crate::limits::{CpuLimiter, Throttled};
use crate::outbox::Outbox;
use crate::send_window::SendWindow;

/// Timeout for the response to a `reconcile`, `want` or `want-file`.
pub(crate) const RESPONSE_TIMEOUT: Millis = 30_000;

/// Malformed messages tolerated before the connection is closed (04 §7.2).
const MAX_MALFORMED_MESSAGES: u32 = 100;

/// Replaces `max_backlog_bytes` for a slowed peer, whose messages the driver may hold in memory.
const MAX_SLOWED_BACKLOG_BYTES: usize = 64 << 10;

/// Encodes a sync message in its envelope (04 §9). `host` is the host's DID or its string.
pub(crate) fn encode(host: &impl Display, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut message = write_sync(host, write);
    // The budgets count a queued message by its length.
    message.shrink_to_fit();
    Bytes::from(message)
}

/// Looks up connections, for components that choose which peer to send to.
pub(crate) trait Connections {
    fn connection(&mut self, id: PeerId) -> Option<&mut Connection>;
}

/// The identity and send side of a connected peer.
#[derive(Debug)]
pub(crate) struct Connection {
    id: PeerId,
    host: Did,
    /// The string of `host`, which every message contains.
    host_text: String,
    /// Opaque id of the client address.
    address: u64,
    presence: Presence,
    window: SendWindow,
    is_slowed: bool,
    malformed_messages: u32,
}

impl Connection {
    pub(crate) fn new(id: PeerId, host: Did, address: u64, presence: Presence) -> Connection {
        Connection {
            id,
            host,
            host_text: host.to_string(),
            address,
            presence,
            window: SendWindow::default(),
            is_slowed: false,
            malformed_messages: 0,
        }
    }

    pub(crate) fn presence(&self) -> &Presence {
        &self.presence
    }

    pub(crate) fn presence_mut(&mut self) -> &mut Presence {
        &mut self.presence
    }

    /// Whether the peer may be sent the space's data.
    pub(crate) fn is_open(&self) -> bool {
        self.presence.is_open()
    }

    /// Whether the send backlog is so long that the peer's next message must wait.
    pub(crate) fn is_backlogged(&self, config: &EngineConfig) -> bool {
        let backlog = self.window.backlog();
        backlog > config.max_backlog_bytes || (self.is_slowed && backlog > MAX_SLOWED_BACKLOG_BYTES)
    }

    /// See [`Event::Slowed`](crate::Event::Slowed).
    pub(crate) fn is_slowed(&self) -> bool {
        self.is_slowed
    }

    pub(crate) fn set_slowed(&mut self, is_slowed: bool) {
        self.is_slowed = is_slowed;
    }

    /// The account or address that the peer's work is charged to.
    pub(crate) fn principal(&self, judge: &Judge) -> Principal {
        let account = self.presence.named_account(judge);
        let member = account.filter(|account| !judge.was_found_removed(account));
        member.map_or(Principal::Address(self.address), Principal::Account)
    }

    /// Whether the peer is a member's device. Brings [`Connection::principal`] up to date.
    pub(crate) fn check_member(&self, judge: &mut Judge) -> bool {
        let account = self.presence.named_account(judge);
        account.is_some_and(|account| judge.check_member(&account))
    }

    pub(crate) fn io<'a>(
        &'a mut self,
        judge: &Judge,
        cpu: &'a mut CpuLimiter,
        out: &'a mut Outbox,
        now: Millis,
    ) -> PeerIo<'a> {
        PeerIo {
            principal: self.principal(judge),
            connection: self,
            cpu,
            out,
            now,
        }
    }

    pub(crate) fn on_credit(&mut self, bytes: usize, now: Millis) {
        self.window.on_credit(bytes, now);
    }

    /// Closes the connection after too many malformed messages.
    pub(crate) fn on_malformed(&mut self, out: &mut Outbox) {
        out.record_limit("malformed");
        self.malformed_messages += 1;
        if self.malformed_messages > MAX_MALFORMED_MESSAGES {
            let peer = self.id;
            let code = Close::Malformed.code();
            out.push(Effect::Close { peer, code });
        }
    }

    /// Sends the host's empty `who`, which opens every conversation (04 §9.1).
    pub(crate) fn introduce(&mut self, out: &mut Outbox) {
        self.send_unchecked(write_who(&self.host, None).into(), out);
    }

    /// Sends a sync message if the peer has read access.
    pub(crate) fn send(&mut self, write: impl FnOnce(&mut Vec<u8>), out: &mut Outbox) {
        if self.is_open() {
            self.send_unchecked(encode(&self.host_text, write), out);
        }
    }

    /// Like [`Connection::send`], but overtakes a backlog. Returns the bytes of that backlog, of
    /// which one message may still be written first.
    pub(crate) fn send_urgent(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>),
        out: &mut Outbox,
    ) -> usize {
        // Without a backlog, the message could overtake the `who` that opens the conversation.
        if !self.window.is_behind() {
            self.send(write, out);
            return 0;
        }
        let backlog = self.window.backlog();
        self.send_priority(encode(&self.host_text, write), out);
        backlog
    }

    fn send_priority(&mut self, message: Bytes, out: &mut Outbox) -> u64 {
        if !self.is_open() {
            return 0;
        }
        let position = self.window.record_priority(message.len());
        let peer = self.id;
        out.push(Effect::SendPriority { peer, message });
        position
    }

    /// Sends an encoded message. The caller must have checked that the peer may receive it.
    pub(crate) fn send_unchecked(&mut self, message: Bytes, out: &mut Outbox) {
        self.window.record_ordinary(message.len());
        let peer = self.id;
        out.push(Effect::Send { peer, message });
    }
}

/// Sends to one peer and charges its CPU budget, at the time of the current event.
pub(crate) struct PeerIo<'a> {
    connection: &'a mut Connection,
    principal: Principal,
    cpu: &'a mut CpuLimiter,
    out: &'a mut Outbox,
    now: Millis,
}

impl PeerIo<'_> {
    pub(crate) fn id(&self) -> PeerId {
        self.connection.id
    }

    /// The DID of the peer's session key.
    pub(crate) fn did(&self) -> Did {
        self.connection.presence.session()
    }

    pub(crate) fn principal(&self) -> Principal {
        self.principal
    }

    /// Whether the host initiates sessions with the peer: its DID sorts first (05 §6.2).
    pub(crate) fn host_initiates(&self) -> bool {
        self.connection.host < self.did()
    }

    pub(crate) fn backlog(&self) -> usize {
        self.connection.window.backlog()
    }

    /// Whether a file frame of `bytes` may be sent now without delaying later messages for long.
    pub(crate) fn admits_file_frame(&self, bytes: usize) -> bool {
        self.connection.window.admits_frame(bytes, self.now)
    }

    pub(crate) fn is_backlogged(&self, config: &EngineConfig) -> bool {
        self.connection.is_backlogged(config)
    }

    pub(crate) fn is_slowed(&self) -> bool {
        self.connection.is_slowed
    }

    pub(crate) fn now(&self) -> Millis {
        self.now
    }

    pub(crate) fn out(&mut self) -> &mut Outbox {
        self.out
    }

    /// Schedules the peer to be polled.
    pub(crate) fn wake(&mut self) {
        self.out.wake(self.connection.id);
    }

    /// Sends a sync message if the peer has read access.
    pub(crate) fn send(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.connection.send(write, self.out);
    }

    pub(crate) fn encode(&self, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        encode(&self.connection.host_text, write)
    }

    /// Like [`PeerIo::send`], but ahead of the ordinary messages queued for the socket.
    /// Returns the message's position for [`PeerIo::is_unsent`].
    pub(crate) fn send_priority(&mut self, message: Bytes) -> u64 {
        self.connection.send_priority(message, self.out)
    }

    /// Whether the priority message at `position` is certainly still queued.
    pub(crate) fn is_unsent(&self, position: u64) -> bool {
        self.connection.window.is_unsent(position)
    }

    pub(crate) fn charge(&mut self, micros: u64) {
        self.cpu.charge(self.principal, micros);
    }

    /// When the peer has CPU budget again. May be in the past.
    pub(crate) fn budget_at(&self) -> Millis {
        self.cpu.free_at(&self.principal)
    }

    /// See [`CpuLimiter::admit`].
    pub(crate) fn admit(&mut self, is_change: bool, is_queued: bool) -> Result<(), Throttled> {
        self.cpu.admit(&self.principal, is_change, is_queued)
    }

    /// Queues the peer until its principal has CPU budget again.
    pub(crate) fn await_budget(&mut self) {
        self.cpu.enqueue(self.principal, self.connection.id);
    }
}
