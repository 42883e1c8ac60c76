//! The output of a run, as text or as one JSON object per line.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::read_back::ReadBack;
use units::plural;

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Line<'a> {
    Second(&'a IntervalReport),
    Total(&'a RunReport),
}

/// The statistics of one second.
#[derive(Debug, Serialize)]
pub struct IntervalReport {
    /// Seconds since the start.
    pub at: u64,
    /// Single pushes, if the run has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Summary>,
    /// Batches, if the run has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bulk: Option<Summary>,
    /// Devices that lost their connection and have not reconnected.
    pub disconnected: u64,
    /// The scheduled time of the oldest version in flight, relative to the start. It is not
    /// printed.
    #[serde(skip)]
    pub oldest_unacknowledged: Option<Duration>,
}

/// The statistics of the whole run.
#[derive(Debug, Serialize)]
pub struct RunReport {
    /// Duration of the write phase, including the wait for the last acknowledgement.
    pub seconds: f64,
    /// Single pushes, if the run has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Summary>,
    /// Batches, if the run has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bulk: Option<Summary>,
    /// Scheduled versions that were never sent.
    pub unsent: u64,
    /// Disconnects and redials during the write phase.
    #[serde(flatten)]
    pub connections: ConnectionStats,
    /// The result of the read phase, once it has run.
    pub read_back: Option<ReadBack>,
    /// Whether the run was stopped early.
    pub interrupted: bool,
}

/// Statistics of an interval. Latencies are `None` if nothing was acknowledged in it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Summary {
    /// Versions sent, excluding resends.
    pub sent: u64,
    /// Versions acknowledged.
    pub stored: u64,
    /// Versions in flight at the end of the interval.
    pub unacknowledged: u64,
    /// Bytes sent, excluding resends.
    pub bytes: u64,
    /// Versions sent per second.
    pub sent_per_second: f64,
    /// Versions acknowledged per second.
    pub stored_per_second: f64,
    /// Median latency from the scheduled time to the acknowledgement, in milliseconds.
    pub p50_ms: Option<f64>,
    /// 90th percentile latency in milliseconds.
    pub p90_ms: Option<f64>,
    /// 99th percentile latency in milliseconds.
    pub p99_ms: Option<f64>,
    /// Maximum latency in milliseconds.
    pub max_ms: Option<f64>,
    /// Longest delay of a send behind its schedule, in milliseconds.
    pub max_send_lag_ms: f64,
}

/// Disconnects and redials.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ConnectionStats {
    /// Attempts to reconnect, successful or not.
    pub redials: u64,
    /// Redials that got an HTTP error, a close or a timeout instead of a welcome.
    pub refused_handshakes: u64,
    /// Redials that failed at the TCP or TLS level.
    pub failed_connects: u64,
    /// Number of disconnects and failed redials by cause.
    pub errors: BTreeMap<String, u64>,
}

impl RunReport {
    /// Whether every scheduled version was acknowledged; after an interrupt, every version sent.
    pub fn is_acknowledged(&self) -> bool {
        kinds(&self.live, &self.bulk).all(|(_, summary)| summary.unacknowledged == 0)
            && (self.unsent == 0 || self.interrupted)
    }

    /// Whether every version was acknowledged and read back.
    pub fn is_success(&self) -> bool {
        self.is_acknowledged() && self.read_back.as_ref().is_some_and(ReadBack::is_complete)
    }
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Second(second) => second.fmt(f),
            Line::Total(total) => total.fmt(f),
        }
    }
}

impl fmt::Display for IntervalReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, summary) in kinds(&self.live, &self.bulk) {
            writeln!(f, "{:>4} s  {kind}  {summary}", self.at)?;
        }
        if self.disconnected > 0 {
            writeln!(
                f,
                "        {} disconnected",
                plural(self.disconnected, "device")
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for RunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.interrupted {
            " (interrupted)"
        } else {
            ""
        };
        writeln!(f, "\nTotal after {:.1} s{suffix}:", self.seconds)?;

        for (kind, summary) in kinds(&self.live, &self.bulk) {
            writeln!(f, "  {kind}  {summary}")?;
            writeln!(
                f,
                "        {} bytes; {:.1} sent/s, {:.1} stored/s; max send lag {:.1} ms",
                summary.bytes,
                summary.sent_per_second,
                summary.stored_per_second,
                summary.max_send_lag_ms,
            )?;
        }
        if self.unsent > 0 {
            writeln!(f, "  {} not sent", plural(self.unsent, "version"))?;
        }

        let connections = &self.connections;
        writeln!(
            f,
            "  {}, {}, {}",
            plural(connections.redials, "redial"),
            plural(connections.refused_handshakes, "refused handshake"),
            plural(connections.failed_connects, "failed connect")
        )?;
        for (error, count) in &connections.errors {
            writeln!(f, "    {count} × {error}")?;
        }

        if let Some(read_back) = &self.read_back {
            writeln!(
                f,
                "  read back {}, missing {}",
                read_back.found, read_back.missing
            )?;
            if let Some(error) = &read_back.error {
                writeln!(
                    f,
                    "  {} could not be checked: {error}",
                    plural(read_back.unreadable as u64, "version")
                )?;
            }
        }

        f.write_str(match (self.is_acknowledged(), self.is_success()) {
            (_, true) => "Every version sent was acknowledged and read back.\n",
            (true, _) => "FAILED: some acknowledged versions were not read back.\n",
            _ => "FAILED: some versions were not acknowledged. Lower the rate, raise --grace, or check the host's health and the account's quota.\n",
        })
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p90, p99, max] = [self.p50_ms, self.p90_ms, self.p99_ms, self.max_ms]
            .map(|latency| latency.map_or("-".to_owned(), |ms| format!("{ms:.1}")));
        write!(
            f,
            "sent {:>6}  stored {:>6}  unacknowledged {:>6}  p50 {p50} p90 {p90} p99 {p99} max {max} ms",
            self.sent, self.stored, self.unacknowledged,
        )
    }
}

fn kinds<'a>(
    live: &'a Option<Summary>,
    bulk: &'a Option<Summary>,
) -> impl Iterator<Item = (&'static str, &'a Summary)> {
    let live = live.iter().map(|summary| ("live", summary));
    live.chain(bulk.iter().map(|summary| ("bulk", summary)))
}
