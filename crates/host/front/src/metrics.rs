//! Front-end metrics (08 §21). No label contains an id, a DID or an address.

use crate::mailbox::metrics::MailboxMetrics;
use crate::websocket::close_codes;
use instrumentation::{GaugeGuard, OperationMetrics};
use prometheus::{
    CounterVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
};
use std::time::Duration;

/// The `result` and `fault` labels of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandshakeResult(pub(crate) &'static str, &'static str);

impl HandshakeResult {
    pub(crate) const ADMITTED: Self = Self("admitted", "none");
    pub(crate) const BAD_REQUEST: Self = Self("bad_request", "client");
    pub(crate) const UNAUTHORIZED: Self = Self("unauthorized", "client");
    pub(crate) const TIMEOUT: Self = Self("timeout", "client");
    pub(crate) const DISCONNECTED: Self = Self("disconnected", "client");
    pub(crate) const LIMITED: Self = Self("limited", "client");
    pub(crate) const UNAVAILABLE: Self = Self("unavailable", "host");
    pub(crate) const OVERLOADED: Self = Self("overloaded", "host");
    pub(crate) const SHUTDOWN: Self = Self("shutdown", "host");
    pub(crate) const INTERNAL_ERROR: Self = Self("internal_error", "host");
    const ALL: [Self; 10] = [
        Self::ADMITTED,
        Self::BAD_REQUEST,
        Self::UNAUTHORIZED,
        Self::TIMEOUT,
        Self::DISCONNECTED,
        Self::LIMITED,
        Self::UNAVAILABLE,
        Self::OVERLOADED,
        Self::SHUTDOWN,
        Self::INTERNAL_ERROR,
    ];

    pub(crate) fn is_host_fault(self) -> bool {
        self.1 == "host"
    }
}

/// What became of a socket that lost its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reattachment {
    Attached,
    /// It was in the middle of an exchange, or had no ticket for another reason.
    Busy,
    Refused,
    /// No owner admitted it in time.
    Expired,
    /// The device left, or the process is stopping.
    Abandoned,
}

impl Reattachment {
    const LABELS: [&str; 5] = ["attached", "busy", "refused", "expired", "abandoned"];
}

/// Why the front-end gave up the writes of a closed socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abandonment {
    /// No worker handled them in time.
    Expired,
    /// Two workers failed while they had the writes.
    Failed,
    /// The host refused the device, or needed the memory or the socket's place.
    Refused,
    /// The device has connected again, and syncs the writes itself.
    Superseded,
    /// The process stopped.
    Stopped,
}

impl Abandonment {
    const LABELS: [&str; 5] = ["expired", "failed", "refused", "superseded", "stopped"];

    pub(crate) fn label(self) -> &'static str {
        Self::LABELS[self as usize]
    }
}

/// Why the front-end made a device redial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RedialCause {
    /// A file request or its reply was too slow.
    Delayed,
    /// The host could not serve a file request in time.
    Unserved,
    /// The device lost its previous socket during a download.
    Interrupted,
}

impl RedialCause {
    const LABELS: [&str; 3] = ["delayed", "unserved", "interrupted"];

    pub(crate) fn label(self) -> &'static str {
        Self::LABELS[self as usize]
    }
}

/// The limits of 04 §7.
const LIMITS: &[&str] = &[
    "sockets",
    "http_connections",
    "message_memory",
    "socket_memory",
    "sockets_per_address",
    "message_memory_per_address",
    "handshakes_per_address",
    "connection_rate_per_address",
    "http_connections_per_address",
    "suspended",
    "read_bytes",
    "heartbeat_timeout",
    "receive_timeout",
    "send_timeout",
];

instrumentation::metrics! {
    /// A front-end's metrics. Clones share their values.
    #[derive(Clone, Debug)]
    pub struct FrontMetrics in registry {
        /// Connection attempts, including refused upgrades. The host is at fault for the results
        /// unavailable, overloaded, shutdown and internal_error.
        pub handshakes: IntCounterVec = "minca_host_handshakes_total" { result, fault },
        /// Duration of admitted handshakes, excluding the wait for the client's hello.
        pub handshake_duration: Histogram = "minca_host_handshake_duration_seconds",
        /// Handshakes that have waited over a second for a worker.
        pub waiting_handshakes: IntGauge = "minca_host_handshakes_waiting",
        /// Current WebSockets, except the mailbox's.
        pub sockets: IntGaugeVec = "minca_host_sockets" { state: ["handshake", "open", "closing"] },
        /// Maximum number of WebSockets, in all states.
        pub sockets_limit: IntGauge = "minca_host_sockets_limit",
        /// Open WebSockets that have been without a worker for over a second.
        pub detached_sockets: IntGauge = "minca_host_sockets_detached",
        /// WebSockets that lost their worker, by outcome. Only the result attached keeps the socket
        /// open. A busy socket was in the middle of an exchange, and an expired one found no owner
        /// in time.
        pub reattachments: IntCounterVec = "minca_host_reattachments_total" {
            result: Reattachment::LABELS,
        },
        /// Messages from closed WebSockets that may contain writes, and that no worker is known to
        /// have stored. Their devices send the writes again at their next sync, which has already
        /// begun if the cause is superseded.
        pub abandoned_writes: IntCounterVec = "minca_host_abandoned_writes_total" {
            cause: Abandonment::LABELS,
        },
        /// Open WebSockets of quiet spaces, whose hellos the front-end answers itself.
        pub parked_sockets: IntGauge = "minca_host_sockets_parked",
        /// Parked WebSockets that needed their worker again, because the device sent a message or
        /// because the space changed or was opened.
        pub wakeups: IntCounterVec = "minca_host_socket_wakeups_total" {
            cause: ["device", "space"],
        },
        /// Requests of handshakes and re-attachments. A queued request waits for its turn, a sent
        /// one for the worker's answer, and a deferred one for an owner that can serve it.
        pub admission_requests: IntGaugeVec = "minca_host_admission_requests" {
            state: ["queued", "sent", "deferred"],
        },
        /// Closed WebSockets, by the close code that the host sent. The code is client if the
        /// client closed first, and dropped if there was no close frame.
        pub closes: IntCounterVec = "minca_host_socket_closes_total" {
            code: ["other", "client", "dropped"],
        },
        /// WebSockets closed with code 4100, so that their apps ask for files again. A request was
        /// delayed on its way, unserved by the host, or interrupted by a lost connection.
        pub forced_redials: IntCounterVec = "minca_host_forced_redials_total" {
            cause: RedialCause::LABELS,
        },
        /// WebSocket messages received.
        pub messages: IntCounterVec = "minca_host_socket_messages_total" {
            kind: ["binary", "text", "ping", "pong"],
        },
        /// Payload bytes of binary WebSocket messages.
        pub socket_bytes: IntCounterVec = "minca_host_socket_bytes_total" {
            direction: ["in", "out"],
        },
        /// Memory used by buffered inbound and outbound messages.
        pub message_memory: IntGauge = "minca_host_message_memory_bytes",
        /// Memory budget for buffered messages.
        pub message_memory_limit: IntGauge = "minca_host_message_memory_limit_bytes",
        /// Times a connection limit or timeout was enforced.
        pub limit_hits: IntCounterVec = "minca_host_connection_limit_hits_total" { limit: LIMITS },
        /// Time for which connections were slowed because the kernel's socket buffers were full.
        /// The direction in waits for a worker, and out for the network.
        pub paced: CounterVec = "minca_host_socket_paced_seconds_total" {
            direction: ["in", "out"],
        },
        /// HTTP requests on the public port, including upgrades. The routes are peer, mailbox,
        /// host, description, page, health, address_check, preflight and other.
        pub http_requests: IntCounterVec = "minca_host_http_requests_total" {
            route: ["host"], code: ["200", "500", "503"],
        },
        /// Time from request headers to response headers.
        pub http_duration: HistogramVec = "minca_host_http_request_duration_seconds" { route },
        /// TLS handshakes on the public port that timed out or failed, for example because the
        /// client rejected the certificate.
        pub tls_handshake_failures: IntCounter = "minca_host_tls_handshake_failures_total",
        /// Open link sessions from this front-end to workers.
        pub link_sessions: IntGauge = "minca_host_link_sessions",
        /// Failed connection attempts and lost sessions to workers that own shards.
        pub link_failures: IntCounterVec = "minca_host_link_failures_total" {
            reason: ["connect", "lost"],
        },
        pub link_requests: OperationMetrics => OperationMetrics::register(
            registry,
            (
                "minca_host_link_requests_total",
                "Admission requests sent to workers. Errors are retried; some are normal while \
                 shards move.",
            ),
            (
                "minca_host_link_request_duration_seconds",
                "Round-trip time of requests to workers. An admission may include opening the \
                 space.",
            ),
            &["lookup", "admit", "watch"],
        )?,
        pub(crate) mailbox: MailboxMetrics => MailboxMetrics::register(registry)?,
        pub(crate) bytes_in: IntCounter => socket_bytes.with_label_values(&["in"]),
        pub(crate) bytes_out: IntCounter => socket_bytes.with_label_values(&["out"]),
    }
    then Self::initialize;
}

impl FrontMetrics {
    /// Exports the known series that a list of values per label cannot express.
    fn initialize(&self) {
        for HandshakeResult(result, fault) in HandshakeResult::ALL {
            self.handshakes.with_label_values(&[result, fault]);
        }
        for (code, _) in close_codes::all() {
            self.closes.with_label_values(&[code.to_string()]);
        }
        self.http_requests.with_label_values(&["peer", "101"]);
    }

    /// A copy for the mailbox's sockets, which are reported separately.
    pub(crate) fn for_mailbox(&self) -> Self {
        Self {
            closes: self.mailbox.closes.clone(),
            messages: self.mailbox.control_frames.clone(),
            limit_hits: self.mailbox.limit_hits.clone(),
            message_memory: self.mailbox.memory.clone(),
            bytes_out: self.mailbox.sent_bytes.clone(),
            ..self.clone()
        }
    }

    pub(crate) fn record_handshake(&self, HandshakeResult(result, fault): HandshakeResult) {
        self.handshakes.with_label_values(&[result, fault]).inc();
    }

    pub(crate) fn record_reattachment(&self, result: Reattachment) {
        let label = Reattachment::LABELS[result as usize];
        self.reattachments.with_label_values(&[label]).inc();
    }

    pub(crate) fn record_limit(&self, limit: &str) {
        debug_assert!(LIMITS.contains(&limit), "unlisted limit {limit}");
        self.limit_hits.with_label_values(&[limit]).inc();
    }

    pub(crate) fn record_pacing(&self, direction: &str, time: Duration) {
        self.paced
            .with_label_values(&[direction])
            .inc_by(time.as_secs_f64());
    }

    pub(crate) fn record_response(&self, route: &str, status: http::StatusCode, latency: Duration) {
        self.http_requests
            .with_label_values(&[route, status.as_str()])
            .inc();
        self.http_duration
            .with_label_values(&[route])
            .observe(latency.as_secs_f64());
    }

    /// Counts a socket in `state` until the guard is dropped.
    pub(crate) fn socket_in(&self, state: &str) -> GaugeGuard {
        GaugeGuard::new(self.sockets.with_label_values(&[state]))
    }
}
