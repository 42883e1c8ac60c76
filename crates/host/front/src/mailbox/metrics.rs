//! The metrics of the mailbox's sockets.

use minca_sync::relay::Refusal;
use prometheus::{IntCounter, IntCounterVec, IntGauge};

instrumentation::metrics! {
    #[derive(Clone, Debug)]
    pub(crate) struct MailboxMetrics in registry {
        /// Current WebSockets of the relay mailbox.
        pub(crate) sockets: IntGauge = "minca_host_mailbox_sockets",
        /// Closed mailbox sockets, with the codes of minca_host_socket_closes_total.
        pub(crate) closes: IntCounterVec = "minca_host_mailbox_socket_closes_total" { code },
        /// WebSocket pings and pongs received on mailbox sockets.
        pub(crate) control_frames: IntCounterVec = "minca_host_mailbox_control_frames_total" {
            kind: ["ping", "pong"],
        },
        /// Times a limit or timeout was enforced on a mailbox socket.
        pub(crate) limit_hits: IntCounterVec = "minca_host_mailbox_limit_hits_total" { limit },
        /// Memory used by the buffered messages of mailbox sockets.
        pub(crate) memory: IntGauge = "minca_host_mailbox_memory_bytes",
        /// Payload bytes sent on mailbox sockets.
        pub(crate) sent_bytes: IntCounter = "minca_host_mailbox_sent_bytes_total",
        /// Mailbox requests. The type is drop, publish, fetch, purge or other. The result is ok,
        /// invalid, topic_full, address_quota, mailbox_full or unavailable.
        requests: IntCounterVec = "minca_host_mailbox_requests_total" { type, result },
    }
}

impl MailboxMetrics {
    pub(super) fn record_limit(&self, limit: &str) {
        self.limit_hits.with_label_values(&[limit]).inc();
    }

    pub(super) fn record_request(&self, kind: &str, result: Result<(), Refusal>) {
        let result = match result {
            Ok(()) => "ok",
            Err(Refusal::InvalidBlob | Refusal::NoChallenge | Refusal::NotOwner) => "invalid",
            Err(Refusal::TopicFull) => "topic_full",
            Err(Refusal::AddressQuota) => "address_quota",
            Err(Refusal::MailboxFull) => "mailbox_full",
            Err(Refusal::Unavailable) => "unavailable",
            Err(_) => "refused",
        };
        self.requests.with_label_values(&[kind, result]).inc();
    }
}
