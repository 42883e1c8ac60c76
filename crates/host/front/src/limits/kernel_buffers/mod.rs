//! Bounds the memory in the kernel's socket buffers, which a container's memory limit also counts
//! (04 §7.2).
//!
//! Smaller buffers would slow distant devices. So a task samples the connections that may hold
//! something, and acts only if together they hold too much:
//!
//! | What they hold | Remedy |
//! | --- | --- |
//! | Input or output that a peer pins | Resets the heaviest address's connections |
//! | Input that waits for the host | Shrinks the receive buffers of the waiting connections |
//! | Output in transit | Paces the writes, and resets peers that acknowledge nothing |

mod buffers;
mod send_queues;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use limits::AddressKey;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Notify;

pub(crate) use buffers::Buffers;
use buffers::{LARGEST_BUFFER, Sample, Share, Shares};
use send_queues::SendQueues;
use stream::MeteredStream;

use crate::metrics::FrontMetrics;

/// Samples are so frequent that input at this rate, in bytes per second, could only just fill the
/// allowance between two of them.
const PEAK_RATE: f64 = 2e9;
const MIN_INTERVAL: f64 = 0.025;
const MAX_INTERVAL: f64 = 1.0;

/// The smallest shares of a connection, in bytes.
const MIN_INPUT_SHARE: usize = 4 << 10;
const MIN_OUTPUT_SHARE: usize = 16 << 10;

/// While writes are paced, a peer that exceeds its share must acknowledge something in this time.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// All connections of a front-end.
pub(crate) struct KernelBuffers {
    /// What the buffers may hold beside their share of the message budget, in bytes.
    allowance: usize,
    /// Keyed by the connection's place in memory.
    connections: Mutex<HashMap<usize, Arc<Buffers>>>,
    added: Notify,
    shares: Arc<Shares>,
    send_queues: SendQueues,
    metrics: FrontMetrics,
}

impl KernelBuffers {
    pub(crate) fn new(allowance: usize, metrics: FrontMetrics) -> Self {
        Self {
            allowance,
            connections: Mutex::default(),
            added: Notify::new(),
            shares: Arc::default(),
            send_queues: SendQueues::open(),
            metrics,
        }
    }

    pub(crate) fn meter(self: &Arc<Self>, tcp: TcpStream, address: AddressKey) -> MeteredStream {
        let buffers = Arc::new(Buffers::new(tcp, address, Arc::clone(&self.shares)));
        let mut connections = self.connections.lock();
        connections.insert(Arc::as_ptr(&buffers).addr(), Arc::clone(&buffers));
        if self.could_exceed(connections.len()) {
            self.added.notify_one();
        }
        MeteredStream::new(buffers, Arc::clone(self))
    }

    fn remove(&self, buffers: &Arc<Buffers>) {
        self.connections.lock().remove(&Arc::as_ptr(buffers).addr());
        buffers.discard_large_output(&self.send_queues);
    }

    fn could_exceed(&self, connections: usize) -> bool {
        connections * LARGEST_BUFFER > self.allowance
    }

    /// Samples for ever. `spare` returns the bytes that they may borrow from the message budget.
    pub(crate) async fn watch(&self, spare: impl Fn() -> usize) {
        let interval = (self.allowance as f64 / PEAK_RATE).clamp(MIN_INTERVAL, MAX_INTERVAL);
        loop {
            while !self.shares.apply() && !self.could_exceed(self.connections.lock().len()) {
                self.added.notified().await;
            }
            tokio::time::sleep(Duration::from_secs_f64(interval)).await;
            self.enforce(self.allowance.saturating_add(spare()));
        }
    }

    /// Peers may pin `limit` bytes. Waiting input may take half as much, and output in transit a
    /// quarter.
    fn enforce(&self, limit: usize) {
        let connections = self.connections.lock();
        let count = connections.len();
        let suspects = connections
            .values()
            .filter(|buffers| buffers.needs_sample());
        let suspects: Vec<Arc<Buffers>> = suspects.cloned().collect();
        drop(connections);

        let samples: Vec<(Sample, &Buffers)> = suspects
            .iter()
            .map(|buffers| (buffers.sample(&self.send_queues), &**buffers))
            .collect();
        let waiting = samples.iter().map(|(sample, _)| sample.waiting).sum();
        let in_transit = samples.iter().map(|(sample, _)| sample.in_transit).sum();
        let shares = &self.shares;
        update_share(&shares.input, waiting, limit / 2, count, MIN_INPUT_SHARE);
        update_share(
            &shares.output,
            in_transit,
            limit / 4,
            count,
            MIN_OUTPUT_SHARE,
        );
        suspects.iter().for_each(|buffers| buffers.apply_shares());

        let is_silent = |sample: &Sample| {
            let is_over_share = shares
                .output
                .get()
                .is_some_and(|share| sample.in_transit > share);
            is_over_share && sample.silence >= ACKNOWLEDGEMENT_TIMEOUT
        };
        let (silent, others): (Vec<_>, Vec<_>) = samples
            .into_iter()
            .partition(|(sample, _)| is_silent(sample));
        let pinned = others
            .into_iter()
            .filter(|(sample, _)| sample.pinned > 0)
            .map(|(sample, buffers)| (sample.address, sample.pinned, buffers));
        let silent = silent.into_iter().map(|(_, buffers)| buffers);
        for buffers in silent.chain(choose_victims(pinned, limit)) {
            buffers.reset();
            self.metrics.record_limit("socket_memory");
        }
    }
}

/// Limits each connection once together they hold over `limit` bytes, and until they hold half of
/// that.
fn update_share(share: &Share, held: usize, limit: usize, connections: usize, minimum: usize) {
    let is_tight = held > limit || (share.get().is_some() && held > limit / 2);
    share.set(is_tight.then(|| (limit / connections.max(1)).max(minimum)));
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
