//! Front-end metrics (08 §21). No label contains an id, a DID or an address.

use prometheus::{
    HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};
use std::time::Duration;

/// A front-end's metrics. Clones share their values.
#[derive(Clone, Debug)]
pub struct FrontMetrics {
    /// `minca_host_sockets{state}`: `handshake`, `open` or `closing`.
    pub sockets: IntGaugeVec,
    /// `minca_host_handshakes_total{result}`: `admitted`, `no_space`, `no_hello`, `malformed`,
    /// `refused` (any invalid proof), `by_worker`, `too_big`, `framing`, `shutdown`, `unavailable`,
    /// `left` or `failed`.
    pub handshakes: IntCounterVec,
    /// `minca_host_limited_total{limit}`: times a limit of 04 §7 was enforced.
    pub limited: IntCounterVec,
    /// `minca_host_http_requests_total{route,code}`: `health`, `peer`, `other`, or the response's
    /// [`RouteLabel`](crate::RouteLabel).
    pub http_requests: IntCounterVec,
    /// `minca_host_http_seconds{route}`: latency from request headers to response headers.
    pub http_seconds: HistogramVec,
    /// `minca_host_sync_bytes_total{way}`: bytes of binary messages, `in` and `out`.
    pub sync_bytes: IntCounterVec,
    /// `minca_host_socket_messages_total{kind}`: received `binary`, `text` (ignored), `ping` and
    /// `pong` messages.
    pub messages: IntCounterVec,
    /// `minca_host_closes_total{code}`: the close code sent (`other` if not in 04 §4), `ended` for
    /// a dropped socket, or `peer` if the peer closed first.
    pub closes: IntCounterVec,
    /// `minca_host_message_memory_bytes`: buffered inbound and outbound messages.
    pub message_memory: IntGauge,
    /// `minca_host_held_handshakes`: handshakes that have waited over a second for a worker.
    pub held_handshakes: IntGauge,
    /// `minca_host_worker_sessions`: open link sessions to workers.
    pub link_sessions: IntGauge,
    /// `minca_host_worker_session_failures_total{reason}`: `connect` or `lost`.
    pub link_failures: IntCounterVec,
    pub(crate) bytes_in: IntCounter,
    pub(crate) bytes_out: IntCounter,
}

impl FrontMetrics {
    /// Creates and registers the metrics. Fails if a name is already registered.
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let counter = |name: &str, help: &str, labels: &[&str]| {
            let counter = IntCounterVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(counter.clone()))?;
            Ok::<_, prometheus::Error>(counter)
        };
        let sockets = IntGaugeVec::new(
            Opts::new("minca_host_sockets", "Open sockets by state."),
            &["state"],
        )?;
        registry.register(Box::new(sockets.clone()))?;
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone()))?;
            Ok::<_, prometheus::Error>(gauge)
        };
        let http_seconds = HistogramVec::new(
            HistogramOpts::new(
                "minca_host_http_seconds",
                "Latency from request headers to response headers.",
            ),
            &["route"],
        )?;
        registry.register(Box::new(http_seconds.clone()))?;
        let sync_bytes = counter(
            "minca_host_sync_bytes_total",
            "Bytes of binary messages.",
            &["way"],
        )?;
        Ok(Self {
            sockets,
            handshakes: counter(
                "minca_host_handshakes_total",
                "Handshakes by result.",
                &["result"],
            )?,
            limited: counter(
                "minca_host_limited_total",
                "Times a limit took effect.",
                &["limit"],
            )?,
            http_requests: counter(
                "minca_host_http_requests_total",
                "HTTP requests, including upgrades.",
                &["route", "code"],
            )?,
            http_seconds,
            bytes_in: sync_bytes.with_label_values(&["in"]),
            bytes_out: sync_bytes.with_label_values(&["out"]),
            sync_bytes,
            messages: counter(
                "minca_host_socket_messages_total",
                "WebSocket messages received, by kind.",
                &["kind"],
            )?,
            closes: counter(
                "minca_host_closes_total",
                "Sockets by how they were closed.",
                &["code"],
            )?,
            message_memory: gauge(
                "minca_host_message_memory_bytes",
                "Bytes of buffered inbound and outbound messages.",
            )?,
            held_handshakes: gauge(
                "minca_host_held_handshakes",
                "Handshakes that have waited over a second for a worker.",
            )?,
            link_sessions: gauge(
                "minca_host_worker_sessions",
                "Open link sessions from this front-end to workers.",
            )?,
            link_failures: counter(
                "minca_host_worker_session_failures_total",
                "Failed connection attempts and lost sessions to workers that own shards.",
                &["reason"],
            )?,
        })
    }

    pub(crate) fn record_limit(&self, limit: &str) {
        self.limited.with_label_values(&[limit]).inc();
    }

    pub(crate) fn record_response(&self, route: &str, status: http::StatusCode, latency: Duration) {
        self.http_requests
            .with_label_values(&[route, status.as_str()])
            .inc();
        self.http_seconds
            .with_label_values(&[route])
            .observe(latency.as_secs_f64());
    }

    /// Counts a socket in `state` until the guard is dropped.
    pub(crate) fn socket_in(&self, state: &str) -> GaugeGuard {
        GaugeGuard::new(self.sockets.with_label_values(&[state]))
    }
}

/// Adds one to a gauge until dropped.
pub(crate) struct GaugeGuard(IntGauge);

impl GaugeGuard {
    pub(crate) fn new(gauge: IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_registers_once() {
        let registry = Registry::new();
        let metrics = FrontMetrics::register(&registry).unwrap();
        metrics.record_limit("sockets");
        let open = metrics.socket_in("open");
        assert_eq!(metrics.sockets.with_label_values(&["open"]).get(), 1);
        drop(open);
        assert_eq!(metrics.sockets.with_label_values(&["open"]).get(), 0);
        assert!(FrontMetrics::register(&registry).is_err());
        let names: Vec<_> = registry
            .gather()
            .iter()
            .map(|family| family.name().to_owned())
            .collect();
        assert!(names.contains(&"minca_host_limited_total".to_owned()));
    }
}
