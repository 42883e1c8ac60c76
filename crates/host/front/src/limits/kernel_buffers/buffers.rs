//! Measures and limits the kernel's buffers of one connection.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use limits::AddressKey;
use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::send_queues::SendQueues;
use crate::http::listener::MAX_UNSENT;

/// The size to which recent versions of Linux grow a receive buffer by default.
pub(super) const LARGEST_BUFFER: usize = 32 << 20;

/// The kernel fills a packet of this size before it applies [`MAX_UNSENT`].
const LARGEST_PACKET: usize = 64 << 10;

/// The most output that waits for a peer that does not read.
const MAX_BLOCKED_OUTPUT: usize = MAX_UNSENT as usize + LARGEST_PACKET;

/// Less output than this is not worth a sample.
const SMALL_OUTPUT: usize = MAX_UNSENT as usize / 2;

/// Input in tiny packets takes up to this many times its size.
const TINY_PACKET_FACTOR: usize = 8;

/// The bytes that each connection may hold, if there is a limit now.
#[derive(Default)]
pub(super) struct Share(AtomicUsize);

impl Share {
    pub(super) fn get(&self) -> Option<usize> {
        Some(self.0.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(super) fn set(&self, bytes: Option<usize>) {
        self.0.store(bytes.unwrap_or(0), Relaxed);
    }
}

#[derive(Default)]
pub(super) struct Shares {
    /// For input that waits for the host.
    pub(super) input: Share,
    /// For unacknowledged output.
    pub(super) output: Share,
}

impl Shares {
    pub(super) fn apply(&self) -> bool {
        self.input.get().is_some() || self.output.get().is_some()
    }
}

/// What a connection holds, in bytes. These are estimates, because the kernel reports only the
/// size of the payload.
pub(super) struct Sample {
    pub(super) address: AddressKey,
    /// Input and output that stay because of the peer.
    pub(super) pinned: usize,
    /// Input that stays because of a backlog at the host.
    pub(super) waiting: usize,
    /// Output that was sent, and is not acknowledged.
    pub(super) in_transit: usize,
    /// For how long the peer has acknowledged none of it.
    pub(super) silence: Duration,
}

/// One connection's buffers.
pub(crate) struct Buffers {
    tcp: Mutex<TcpStream>,
    address: Mutex<AddressKey>,
    shares: Arc<Shares>,
    is_waiting_for_host: AtomicBool,
    is_shrunk: AtomicBool,
    /// The output that the last sample found, plus the bytes written since.
    output: AtomicUsize,
    /// Since when samples have found output, but no acknowledgement.
    silent_since: Mutex<Option<Instant>>,
    /// The task whose write waits for the next sample.
    writer: AtomicWaker,
}

impl Buffers {
    pub(super) fn new(tcp: TcpStream, address: AddressKey, shares: Arc<Shares>) -> Buffers {
        Buffers {
            tcp: Mutex::new(tcp),
            address: Mutex::new(address),
            shares,
            is_waiting_for_host: AtomicBool::new(false),
            is_shrunk: AtomicBool::new(false),
            output: AtomicUsize::new(0),
            silent_since: Mutex::new(None),
            writer: AtomicWaker::new(),
        }
    }

    pub(super) fn tcp(&self) -> MutexGuard<'_, TcpStream> {
        self.tcp.lock()
    }

    /// Names the client behind a proxy.
    pub(crate) fn set_address(&self, address: AddressKey) {
        *self.address.lock() = address;
    }

    /// Input that is unread because of a backlog at the host is not the peer's fault.
    pub(crate) fn set_waiting_for_host(&self, is_waiting: bool) {
        self.is_waiting_for_host.store(is_waiting, Relaxed);
        self.fit_receive_buffer();
    }

    /// Makes no system call, so that idle connections cost nearly nothing.
    pub(super) fn needs_sample(&self) -> bool {
        self.may_hold_output() || self.is_shrunk.load(Relaxed) || self.may_hold_input()
    }

    fn may_hold_input(&self) -> bool {
        self.tcp().try_io(Interest::READABLE, || Ok(())).is_ok()
    }

    fn may_hold_output(&self) -> bool {
        self.output.load(Relaxed) >= SMALL_OUTPUT
    }

    pub(super) fn sample(&self, queues: &SendQueues) -> Sample {
        let mut sample = Sample {
            address: *self.address.lock(),
            pinned: 0,
            waiting: 0,
            in_transit: 0,
            silence: Duration::ZERO,
        };
        // A connection with a shrunk buffer may still be catching up after a backlog.
        if self.is_waiting_for_host.load(Relaxed) || self.is_shrunk.load(Relaxed) {
            sample.waiting = self.input_bytes();
        } else {
            sample.pinned = self.input_bytes();
        }
        if self.may_hold_output() {
            self.sample_output(queues, &mut sample);
        }
        sample
    }

    fn input_bytes(&self) -> usize {
        if !self.may_hold_input() {
            return 0;
        }
        let tcp = self.tcp();
        let Ok(unread @ 1..) = rustix::io::ioctl_fionread(&*tcp) else {
            return 0;
        };
        let unread = unread as usize;
        let charged = (unread * TINY_PACKET_FACTOR).min(unread + LARGEST_PACKET);
        let capacity = SockRef::from(&*tcp).recv_buffer_size().unwrap_or(charged);
        // A buffer that has shrunk keeps its contents.
        charged.min(capacity).max(unread)
    }

    fn sample_output(&self, queues: &SendQueues, sample: &mut Sample) {
        // Writes count their bytes under this lock too.
        let tcp = self.tcp();
        let mut writable = [PollFd::new(&*tcp, PollFlags::OUT)];
        let is_blocked = poll(&mut writable, Some(&Timespec::default())) == Ok(0);
        let written = self.output.load(Relaxed);
        let max_blocked = if is_blocked { MAX_BLOCKED_OUTPUT } else { 0 };
        let queued = queues.length(&tcp).unwrap_or(written.min(max_blocked));
        self.output.store(queued, Relaxed);

        let blocked = queued.min(max_blocked);
        sample.pinned += blocked;
        sample.in_transit = queued - blocked;

        let mut silent_since = self.silent_since.lock();
        if queued < written {
            *silent_since = None;
        } else {
            sample.silence = silent_since.get_or_insert_with(Instant::now).elapsed();
        }
    }

    /// Acts on a new sample and the current shares.
    pub(super) fn apply_shares(&self) {
        self.fit_receive_buffer();
        self.writer.wake();
    }

    /// Shrinks the buffer of a waiting connection while input has a share, and then grows it again.
    fn fit_receive_buffer(&self) {
        let is_shrunk = self.is_shrunk.load(Relaxed);
        let size = match self.shares.input.get() {
            Some(share) if !is_shrunk && self.is_waiting_for_host.load(Relaxed) => share,
            // The kernel no longer tunes the size, so ask for the most that it allows.
            None if is_shrunk => LARGEST_BUFFER,
            _ => return,
        };

        let tcp = self.tcp();
        let socket = SockRef::from(&*tcp);
        if !is_shrunk
            && socket
                .recv_buffer_size()
                .is_ok_and(|current| current <= size)
        {
            return;
        }
        // Linux doubles the value.
        match socket.set_recv_buffer_size(size / 2) {
            Ok(()) => self.is_shrunk.store(!is_shrunk, Relaxed),
            Err(error) => tracing::debug!(%error, "cannot resize a receive buffer"),
        }
    }

    /// The bytes that may be written now.
    pub(super) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<usize> {
        if self.shares.output.get().is_some() {
            self.writer.register(cx.waker());
        }
        let Some(share) = self.shares.output.get() else {
            return Poll::Ready(usize::MAX);
        };
        match share.saturating_sub(self.output.load(Relaxed)) {
            0 => Poll::Pending,
            room => Poll::Ready(room),
        }
    }

    /// The caller must still hold the lock under which it wrote.
    pub(super) fn count_written(&self, bytes: usize) {
        self.output.fetch_add(bytes, Relaxed);
    }

    /// The kernel would keep a closed connection's output for minutes, where no sample finds it.
    pub(super) fn discard_large_output(&self, queues: &SendQueues) {
        let is_large = |bytes: usize| bytes > 2 * MAX_BLOCKED_OUTPUT;
        if !is_large(self.output.load(Relaxed)) {
            return;
        }
        let queued = queues.length(&self.tcp());
        if queued.is_some_and(is_large) {
            self.reset();
        }
    }

    /// Frees the buffers at once. The connection's task fails when it next reads or writes.
    pub(super) fn reset(&self) {
        #[cfg(target_os = "linux")]
        let result = rustix::net::connect_unspec(&*self.tcp());
        #[cfg(not(target_os = "linux"))]
        let result = SockRef::from(&*self.tcp()).shutdown(std::net::Shutdown::Both);
        if let Err(error) = result {
            tracing::debug!(%error, "cannot reset a connection");
        }
        self.output.store(0, Relaxed);
        self.writer.wake();
    }
}
