//! The table `[limits]`: connection limits and timeouts (04 §7.2, §7.3, §7.4).

use std::time::Duration;

use bytesize::{GB, KIB};
use serde::Serialize;

/// The front-end stores rates and bursts as `u32`.
const MAX_READ_BYTES: u64 = 4 * GB;

/// Connection limits and timeouts of one process.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct LimitsConfig {
    /// Maximum connections that have not upgraded to WebSocket. Further ones get HTTP 503
    #[arg(
        id = "limits.http-connections",
        long = "limits-http-connections",
        value_name = "COUNT",
        default_value = "4096",
        value_parser = units::positive()
    )]
    pub http_connections: u32,

    /// Maximum open WebSockets. A further one evicts an unfinished handshake, or else
    /// gets HTTP 503, or close code 1013 from a worker
    #[arg(
        id = "limits.sockets",
        long = "limits-sockets",
        value_name = "COUNT",
        default_value = "20000",
        value_parser = units::positive()
    )]
    pub sockets: u32,

    /// Maximum open WebSockets per client address, reduced by the fraction of `limits.sockets` that
    /// other addresses use. Further ones get HTTP 429 [default: two thirds of `limits.sockets`]
    #[arg(
        id = "limits.sockets-per-address",
        long = "limits-sockets-per-address",
        value_name = "COUNT",
        default_value = "13333",
        hide_default_value = true,
        value_parser = units::positive()
    )]
    pub sockets_per_address: u32,

    /// Maximum concurrent handshakes per client address. Further ones are queued
    #[arg(
        id = "limits.handshakes-per-address",
        long = "limits-handshakes-per-address",
        value_name = "COUNT",
        default_value = "256",
        value_parser = units::positive()
    )]
    pub handshakes_per_address: u32,

    /// Rate limit on new WebSockets per client address. Further ones get HTTP 429
    #[arg(
        id = "limits.new-sockets-per-second",
        long = "limits-new-sockets-per-second",
        value_name = "COUNT",
        default_value = "100",
        value_parser = units::positive()
    )]
    pub new_sockets_per_second: u32,

    /// New WebSockets that one client address may open in a burst [default: `limits.sockets`]
    #[arg(
        id = "limits.new-sockets-burst",
        long = "limits-new-sockets-burst",
        value_name = "COUNT",
        default_value = "20000",
        hide_default_value = true,
        value_parser = units::positive()
    )]
    pub new_sockets_burst: u32,

    /// Rate limit on the bytes read from the WebSockets of one client address, enforced by
    /// backpressure. Each message counts 4KiB extra
    #[arg(
        id = "limits.read-bytes-per-second",
        long = "limits-read-bytes-per-second",
        value_name = "SIZE",
        default_value = "128MiB",
        value_parser = units::size(KIB..=MAX_READ_BYTES)
    )]
    pub read_bytes_per_second: u64,

    /// Bytes that one client address may send in a burst
    #[arg(
        id = "limits.read-bytes-burst",
        long = "limits-read-bytes-burst",
        value_name = "SIZE",
        default_value = "32MiB",
        value_parser = units::size(KIB..=MAX_READ_BYTES)
    )]
    pub read_bytes_burst: u64,

    /// Memory budget for buffered inbound and outbound messages. Above it, reading pauses, new
    /// WebSockets get HTTP 503, and peers with incomplete or unread messages are disconnected
    #[arg(
        id = "limits.message-memory",
        long = "limits-message-memory",
        value_name = "SIZE",
        default_value = "1GiB",
        value_parser = units::budget()
    )]
    pub message_memory: u64,

    /// Memory budget for the buffered messages of one client address
    #[arg(
        id = "limits.message-memory-per-address",
        long = "limits-message-memory-per-address",
        value_name = "SIZE",
        default_value = "512MiB",
        value_parser = units::budget()
    )]
    pub message_memory_per_address: u64,

    /// Threads that verify handshake signatures
    #[arg(
        id = "limits.signature-threads",
        long = "limits-signature-threads",
        value_name = "COUNT",
        default_value = "2",
        value_parser = units::positive()
    )]
    pub signature_threads: u32,

    /// Timeout for receiving the headers of an HTTP request, which then gets HTTP 408
    #[arg(
        id = "limits.header-timeout",
        long = "limits-header-timeout",
        value_name = "DURATION",
        default_value = "10s",
        value_parser = units::timeout()
    )]
    pub header_timeout: Duration,

    /// Timeout for a device to answer the handshake challenge; then the WebSocket is closed with
    /// code 4008
    #[arg(
        id = "limits.handshake-timeout",
        long = "limits-handshake-timeout",
        value_name = "DURATION",
        default_value = "10s",
        value_parser = units::timeout()
    )]
    pub handshake_timeout: Duration,

    /// How long beyond `lease-ttl` a handshake waits for its space's worker; then the WebSocket is
    /// closed with code 1013
    #[arg(
        id = "limits.failover-grace",
        long = "limits-failover-grace",
        value_name = "DURATION",
        default_value = "45s",
        value_parser = units::timeout()
    )]
    pub failover_grace: Duration,

    /// Interval between WebSocket pings. A peer that is silent for two intervals is disconnected
    #[arg(
        id = "limits.ping-interval",
        long = "limits-ping-interval",
        value_name = "DURATION",
        default_value = "20s",
        value_parser = units::timeout()
    )]
    pub ping_interval: Duration,

    /// Timeout for receiving one message, extended by 1s for every 64KiB received; then the peer is
    /// disconnected
    #[arg(
        id = "limits.receive-timeout",
        long = "limits-receive-timeout",
        value_name = "DURATION",
        default_value = "2m",
        value_parser = units::timeout()
    )]
    pub receive_timeout: Duration,

    /// Timeout for a peer to read its pending messages; then it is disconnected. Every 4KiB that it
    /// reads restores 1s
    #[arg(
        id = "limits.send-timeout",
        long = "limits-send-timeout",
        value_name = "DURATION",
        default_value = "1m",
        value_parser = units::timeout()
    )]
    pub send_timeout: Duration,

    /// Timeout for closing client connections at shutdown
    #[arg(
        id = "limits.drain-timeout",
        long = "limits-drain-timeout",
        value_name = "DURATION",
        default_value = "10s",
        value_parser = units::timeout()
    )]
    pub drain_timeout: Duration,
}
