//! Bounds the memory that peers pin in the kernel's socket buffers, which a container's memory
//! limit also counts (04 §7.2).
//!
//! Smaller buffers would slow distant devices. So a task samples the connections that have unread
//! input or blocked output, and resets the heaviest address's if together they hold too much.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use limits::AddressKey;
use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::http::listener::MAX_UNSENT;
use crate::metrics::FrontMetrics;

/// The size to which recent versions of Linux grow a receive buffer by default.
const LARGEST_BUFFER: usize = 32 << 20;

/// The kernel fills a packet of this size before it applies [`MAX_UNSENT`].
const LARGEST_PACKET: usize = 64 << 10;

/// Input in tiny packets takes up to this many times its size.
const TINY_PACKET_FACTOR: usize = 8;

/// Samples are so frequent that input at this rate, in bytes per second, could only just fill the
/// allowance between two of them.
const PEAK_RATE: f64 = 2e9;
const MIN_INTERVAL: f64 = 0.025;
const MAX_INTERVAL: f64 = 1.0;

/// All connections of a front-end.
pub(crate) struct KernelBuffers {
    /// What the buffers may hold beside their share of the message budget, in bytes.
    allowance: usize,
    /// Keyed by the connection's place in memory.
    connections: Mutex<HashMap<usize, Arc<Buffers>>>,
    added: Notify,
    metrics: FrontMetrics,
}

/// One connection's buffers.
pub(crate) struct Buffers {
    tcp: Mutex<TcpStream>,
    address: Mutex<AddressKey>,
    is_waiting_for_host: AtomicBool,
    /// The bytes written since the kernel last had little to send.
    written: AtomicUsize,
}

/// A connection whose buffers are counted until it is dropped.
pub(crate) struct MeteredStream {
    buffers: Arc<Buffers>,
    all: Arc<KernelBuffers>,
}

impl KernelBuffers {
    pub(crate) fn new(allowance: usize, metrics: FrontMetrics) -> Self {
        Self {
            allowance,
            connections: Mutex::default(),
            added: Notify::new(),
            metrics,
        }
    }

    pub(crate) fn meter(self: &Arc<Self>, tcp: TcpStream, address: AddressKey) -> MeteredStream {
        let buffers = Arc::new(Buffers {
            tcp: Mutex::new(tcp),
            address: Mutex::new(address),
            is_waiting_for_host: AtomicBool::new(false),
            written: AtomicUsize::new(0),
        });
        let mut connections = self.connections.lock();
        connections.insert(Arc::as_ptr(&buffers).addr(), Arc::clone(&buffers));
        if self.could_exceed(connections.len()) {
            self.added.notify_one();
        }
        let all = Arc::clone(self);
        MeteredStream { buffers, all }
    }

    fn could_exceed(&self, connections: usize) -> bool {
        connections * LARGEST_BUFFER > self.allowance
    }

    /// Samples for ever. `spare` returns the bytes that they may borrow from the message budget.
    pub(crate) async fn watch(&self, spare: impl Fn() -> usize) {
        let interval = (self.allowance as f64 / PEAK_RATE).clamp(MIN_INTERVAL, MAX_INTERVAL);
        loop {
            while !self.could_exceed(self.connections.lock().len()) {
                self.added.notified().await;
            }
            tokio::time::sleep(Duration::from_secs_f64(interval)).await;
            self.evict_beyond(self.allowance.saturating_add(spare()));
        }
    }

    fn evict_beyond(&self, limit: usize) {
        let connections = self.connections.lock();
        let suspects = connections.values().filter(|buffers| buffers.may_pin());
        let suspects: Vec<Arc<Buffers>> = suspects.cloned().collect();
        drop(connections);

        let sample = |buffers: Arc<Buffers>| {
            let address = *buffers.address.lock();
            (address, buffers.pinned_bytes(), buffers)
        };
        for buffers in choose_victims(suspects.into_iter().map(sample), limit) {
            buffers.reset();
            self.metrics.record_limit("socket_memory");
        }
    }
}

/// Takes the largest connection of the heaviest address until the rest fit into `limit` bytes.
fn choose_victims<T>(
    samples: impl Iterator<Item = (AddressKey, usize, T)>,
    limit: usize,
) -> Vec<T> {
    let mut samples: Vec<_> = samples.collect();
    let total: usize = samples.iter().map(|(_, bytes, _)| bytes).sum();
    let mut excess = total.saturating_sub(limit);
    if excess == 0 {
        return Vec::new();
    }

    // A connection's rank is what its address holds once the larger ones are gone.
    samples.sort_by_key(|(_, bytes, _)| *bytes);
    let mut held: HashMap<AddressKey, usize> = HashMap::new();
    let mut ranked = Vec::new();
    for (address, bytes, connection) in samples {
        let held = held.entry(address).or_default();
        *held += bytes;
        ranked.push((*held, bytes, connection));
    }
    ranked.sort_by_key(|(rank, ..)| *rank);

    let mut victims = Vec::new();
    while excess > 0
        && let Some((_, bytes, connection)) = ranked.pop()
    {
        excess = excess.saturating_sub(bytes);
        victims.push(connection);
    }
    victims
}

impl Buffers {
    /// Names the client behind a proxy.
    pub(crate) fn set_address(&self, address: AddressKey) {
        *self.address.lock() = address;
    }

    /// Input that is unread because of a backlog at the host is not the peer's fault.
    pub(crate) fn set_waiting_for_host(&self, is_waiting: bool) {
        self.is_waiting_for_host.store(is_waiting, Relaxed);
    }

    /// Makes no system call, so that idle connections cost nearly nothing.
    fn may_pin(&self) -> bool {
        self.may_pin_input() || self.may_pin_output()
    }

    fn may_pin_input(&self) -> bool {
        !self.is_waiting_for_host.load(Relaxed)
            && self
                .tcp
                .lock()
                .try_io(Interest::READABLE, || Ok(()))
                .is_ok()
    }

    fn may_pin_output(&self) -> bool {
        self.written.load(Relaxed) >= MAX_UNSENT as usize / 2
    }

    /// An estimate, because the kernel reports only the size of the payload.
    fn pinned_bytes(&self) -> usize {
        let mut bytes = 0;
        if self.may_pin_input()
            && let Ok(unread @ 1..) = self.unread_bytes()
        {
            let unread = unread as usize;
            let charged = (unread * TINY_PACKET_FACTOR).min(unread + LARGEST_PACKET);
            let capacity = SockRef::from(&*self.tcp.lock()).recv_buffer_size();
            bytes += charged.min(capacity.unwrap_or(charged));
        }
        if self.may_pin_output() {
            bytes += self.unsent_bytes();
        }
        bytes
    }

    fn unread_bytes(&self) -> rustix::io::Result<u64> {
        rustix::io::ioctl_fionread(&*self.tcp.lock())
    }

    fn unsent_bytes(&self) -> usize {
        let written = self.written.load(Relaxed);
        let tcp = self.tcp.lock();
        let mut writable = [PollFd::new(&*tcp, PollFlags::OUT)];
        if poll(&mut writable, Some(&Timespec::default())) == Ok(0) {
            return written.min(MAX_UNSENT as usize + LARGEST_PACKET);
        }
        self.written.fetch_sub(written, Relaxed);
        0
    }

    /// Frees the buffers at once. The connection's task fails when it next reads or writes.
    fn reset(&self) {
        #[cfg(target_os = "linux")]
        let result = rustix::net::connect_unspec(&*self.tcp.lock());
        #[cfg(not(target_os = "linux"))]
        let result = SockRef::from(&*self.tcp.lock()).shutdown(std::net::Shutdown::Both);
        if let Err(error) = result {
            tracing::debug!(%error, "cannot reset a connection");
        }
    }
}

impl MeteredStream {
    /// Weak, so that the connection closes when the stream is dropped.
    pub(crate) fn buffers(&self) -> Weak<Buffers> {
        Arc::downgrade(&self.buffers)
    }

    fn tcp(&self) -> MutexGuard<'_, TcpStream> {
        self.buffers.tcp.lock()
    }

    fn count_written(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.buffers.written.fetch_add(bytes, Relaxed);
        }
        written
    }
}

impl Drop for MeteredStream {
    fn drop(&mut self) {
        let key = Arc::as_ptr(&self.buffers).addr();
        self.all.connections.lock().remove(&key);
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.tcp()).poll_read(cx, buffer)
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.count_written(Pin::new(&mut *self.tcp()).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.count_written(Pin::new(&mut *self.tcp()).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.tcp()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.tcp()).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heaviest_addresses_lose_their_largest_connections() {
        let victims = |limit| {
            let samples = [(1, 30), (1, 20), (1, 25), (2, 60), (3, 10)];
            let sample = |(last, bytes)| (AddressKey::of([192, 0, 2, last].into()), bytes, bytes);
            choose_victims(samples.into_iter().map(sample), limit)
        };
        assert!(victims(145).is_empty());
        assert_eq!(victims(144), [30]);
        assert_eq!(victims(40), [30, 60, 25]);
    }
}
