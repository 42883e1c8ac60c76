//! Throughput, latency and connection statistics of a run.

use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Duration;

use minca_client::advanced::connection::{ConnectError, ConnectionError, DialError};

use super::report::{ConnectionStats, IntervalReport, RunReport, Summary};
use super::signing::PushKind;

/// Distinct error messages kept. The limit is needed because the host controls part of their text.
const MAX_ERRORS: usize = 32;

#[derive(Debug, Default)]
pub struct Stats {
    pub live: WriteStats,
    pub bulk: WriteStats,
    connections: ConnectionStats,
    disconnected: u64,
}

impl Stats {
    pub fn for_kind(&mut self, kind: PushKind) -> &mut WriteStats {
        match kind {
            PushKind::Live => &mut self.live,
            PushKind::Bulk => &mut self.bulk,
        }
    }

    pub(super) fn record_disconnect(&mut self, error: &ConnectionError) {
        self.disconnected += 1;
        self.record_error(error.to_string());
    }

    pub(super) fn record_redial(&mut self, error: Option<&ConnectError>) {
        self.connections.redials += 1;
        match error {
            None => self.disconnected -= 1,
            Some(ConnectError::Dial(DialError::Io(_) | DialError::WebSocket(_))) => {
                self.connections.failed_connects += 1
            }
            Some(_) => self.connections.refused_handshakes += 1,
        }
        if let Some(error) = error {
            self.record_error(error.to_string());
        }
    }

    fn record_error(&mut self, error: String) {
        let errors = &mut self.connections.errors;
        if errors.len() < MAX_ERRORS || errors.contains_key(&error) {
            *errors.entry(error).or_default() += 1;
        }
    }

    /// Ends the current one-second interval, `at` seconds after the start.
    pub fn second(&mut self, at: u64) -> IntervalReport {
        let [live, bulk] = [&mut self.live, &mut self.bulk].map(|stats| {
            stats
                .is_used()
                .then(|| stats.take_interval(Duration::from_secs(1)))
        });
        let oldest = [&self.live, &self.bulk].map(WriteStats::oldest_unacknowledged);
        IntervalReport {
            at,
            live,
            bulk,
            disconnected: self.disconnected,
            oldest_unacknowledged: oldest.into_iter().flatten().min(),
        }
    }

    pub fn total(&self, elapsed: Duration, sending: Duration, interrupted: bool) -> RunReport {
        let [live, bulk] =
            [&self.live, &self.bulk].map(|stats| stats.is_used().then(|| stats.overall(sending)));
        RunReport {
            seconds: elapsed.as_secs_f64(),
            live,
            bulk,
            unsent: self.live.unsent() + self.bulk.unsent(),
            connections: self.connections.clone(),
            read_back: None,
            interrupted,
        }
    }
}

/// Statistics of one [`PushKind`]. Every latency is kept, so percentiles are exact.
#[derive(Debug, Default)]
pub struct WriteStats {
    planned: u64,
    total: Counts,
    /// Microseconds from the scheduled time to the acknowledgement, in arrival order.
    latencies: Vec<u32>,
    /// The counts at the end of the previous interval.
    reported: Counts,
    /// Time of the last acknowledgement, relative to the start.
    last_stored: Duration,
    /// The number of unacknowledged versions for each scheduled time.
    in_flight: BTreeMap<Duration, u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    sent: u64,
    bytes: u64,
    stored: u64,
    max_send_lag: Duration,
}

impl WriteStats {
    /// Adds scheduled versions.
    pub fn plan(&mut self, versions: u64) {
        self.planned += versions;
    }

    /// Records the first send of a message, `lag` after its scheduled time `due`.
    pub fn sent(&mut self, versions: u64, bytes: u64, due: Duration, lag: Duration) {
        *self.in_flight.entry(due).or_default() += versions;
        self.total.sent += versions;
        self.total.bytes += bytes;
        self.total.max_send_lag = self.total.max_send_lag.max(lag);
        self.reported.max_send_lag = self.reported.max_send_lag.max(lag);
    }

    /// Records an acknowledgement. Both times are relative to the start.
    pub fn stored(&mut self, due: Duration, at: Duration) {
        let latency = at.saturating_sub(due).as_micros();
        self.latencies
            .push(u32::try_from(latency).unwrap_or(u32::MAX));
        self.total.stored += 1;
        self.last_stored = self.last_stored.max(at);
        if let Entry::Occupied(mut versions) = self.in_flight.entry(due) {
            *versions.get_mut() -= 1;
            if *versions.get() == 0 {
                versions.remove();
            }
        }
    }

    pub fn oldest_unacknowledged(&self) -> Option<Duration> {
        self.in_flight.keys().next().copied()
    }

    /// Whether any version is scheduled.
    pub(super) fn is_used(&self) -> bool {
        self.planned > 0
    }

    /// Versions sent but not acknowledged.
    pub fn unacknowledged(&self) -> u64 {
        self.total.sent - self.total.stored.min(self.total.sent)
    }

    /// Versions scheduled but not sent.
    pub fn unsent(&self) -> u64 {
        self.planned.saturating_sub(self.total.sent)
    }

    /// Summarizes the `elapsed` time since the previous call.
    pub fn take_interval(&mut self, elapsed: Duration) -> Summary {
        let before = self.reported;
        self.reported = Counts {
            max_send_lag: Duration::ZERO,
            ..self.total
        };
        let from = usize::try_from(before.stored).unwrap_or(usize::MAX);
        let latencies = self.latencies.get(from..).unwrap_or_default().to_vec();
        let counts = Counts {
            sent: self.total.sent - before.sent,
            bytes: self.total.bytes - before.bytes,
            stored: self.total.stored - before.stored,
            max_send_lag: before.max_send_lag,
        };
        self.summarize(counts, latencies, elapsed, elapsed)
    }

    /// Summarizes the whole run, whose sending took `sending`.
    pub fn overall(&self, sending: Duration) -> Summary {
        let storing = self.last_stored.max(sending);
        self.summarize(self.total, self.latencies.clone(), sending, storing)
    }

    fn summarize(
        &self,
        counts: Counts,
        mut latencies: Vec<u32>,
        sending: Duration,
        storing: Duration,
    ) -> Summary {
        latencies.sort_unstable();
        let latency =
            |percent| percentile(&latencies, percent).map(|latency| f64::from(latency) / 1000.0);
        Summary {
            sent: counts.sent,
            stored: counts.stored,
            unacknowledged: self.unacknowledged(),
            bytes: counts.bytes,
            sent_per_second: rate(counts.sent, sending),
            stored_per_second: rate(counts.stored, storing),
            p50_ms: latency(50),
            p90_ms: latency(90),
            p99_ms: latency(99),
            max_ms: latency(100),
            max_send_lag_ms: counts.max_send_lag.as_secs_f64() * 1000.0,
        }
    }
}

/// The nearest-rank percentile.
pub fn percentile(sorted: &[u32], percent: usize) -> Option<u32> {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.checked_sub(1)?).copied()
}

fn rate(count: u64, time: Duration) -> f64 {
    if time.is_zero() {
        0.0
    } else {
        count as f64 / time.as_secs_f64()
    }
}
