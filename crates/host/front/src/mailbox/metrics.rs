//! The metrics of the mailbox's sockets.

use instrumentation::Registry;
use minca_sync::relay::Refusal;
use prometheus::{IntCounter, IntCounterVec, IntGauge};

#[derive(Clone, Debug)]
pub(crate) struct MailboxMetrics {
    pub(crate) sockets: IntGauge,
    pub(crate) closes: IntCounterVec,
    pub(crate) control_frames: IntCounterVec,
    pub(crate) limit_hits: IntCounterVec,
    pub(crate) memory: IntGauge,
    pub(crate) sent_bytes: IntCounter,
    requests: IntCounterVec,
}

impl MailboxMetrics {
    pub(crate) fn register(registry: &Registry) -> prometheus::Result<Self> {
        Ok(Self {
            sockets: registry.gauge(
                "minca_host_mailbox_sockets",
                "Current WebSockets of the relay mailbox.",
            )?,
            closes: registry.counters(
                "minca_host_mailbox_socket_closes_total",
                "Closed mailbox sockets, with the codes of minca_host_socket_closes_total.",
                &[("code", &[])],
            )?,
            control_frames: registry.counters(
                "minca_host_mailbox_control_frames_total",
                "WebSocket pings and pongs received on mailbox sockets.",
                &[("kind", &["ping", "pong"])],
            )?,
            limit_hits: registry.counters(
                "minca_host_mailbox_limit_hits_total",
                "Times a limit or timeout was enforced on a mailbox socket.",
                &[("limit", &[])],
            )?,
            memory: registry.gauge(
                "minca_host_mailbox_memory_bytes",
                "Memory used by the buffered messages of mailbox sockets.",
            )?,
            sent_bytes: registry.counter(
                "minca_host_mailbox_sent_bytes_total",
                "Payload bytes sent on mailbox sockets.",
            )?,
            requests: registry.counters(
                "minca_host_mailbox_requests_total",
                "Mailbox requests. The type is drop, publish, fetch, purge or other. The result is \
                 ok, invalid, topic_full, address_quota, mailbox_full or unavailable.",
                &[("type", &[]), ("result", &[])],
            )?,
        })
    }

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
