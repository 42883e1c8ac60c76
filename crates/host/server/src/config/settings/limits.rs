//! The table `[limits]`: connection limits and timeouts (04 §7.2, §7.3, §7.4).

use std::time::Duration;

use bytesize::{GB, KIB};
use front::{Limits, Timeouts};
use units::{format_duration, format_size};

/// The front-end stores rates and bursts as `u32`.
const MAX_READ_BYTES: u64 = 4 * GB;

table! {
    /// Connection limits and timeouts of one process.
    #[derive(Eq)]
    LimitsConfig in "limits." {
        /// Maximum connections that have not upgraded to WebSocket. Further ones get HTTP 503
        #[arg(
            value_name = "COUNT",
            default_value = Limits::default().http_connections.to_string(),
            value_parser = units::positive()
        )]
        pub http_connections: u32,

        /// Maximum open WebSockets. A further one evicts an unfinished handshake, or the oldest
        /// socket of the heaviest tenant. Otherwise it gets HTTP 503, or close code 1013 from a
        /// worker [default: derived from the memory limit]
        #[arg(
            value_name = "COUNT",
            default_value = Limits::default().sockets.to_string(),
            hide_default_value = true,
            value_parser = units::positive()
        )]
        pub sockets: u32,

        /// Maximum open WebSockets per client address, reduced by the fraction of `limits.sockets`
        /// that other addresses use. Further ones get HTTP 429 [default: two thirds of
        /// `limits.sockets`]
        #[arg(
            value_name = "COUNT",
            default_value = Limits::default().sockets_per_address.to_string(),
            hide_default_value = true,
            value_parser = units::positive()
        )]
        pub sockets_per_address: u32,

        /// Rate limit on new WebSockets per client address. Further ones get HTTP 429
        #[arg(
            value_name = "COUNT",
            default_value = Limits::default().connection_rate_per_address.per_second.to_string(),
            value_parser = units::positive()
        )]
        pub new_sockets_per_second: u32,

        /// New WebSockets that one client address may open in a burst [default: `limits.sockets`]
        #[arg(
            value_name = "COUNT",
            default_value = Limits::default().connection_rate_per_address.burst.to_string(),
            hide_default_value = true,
            value_parser = units::positive()
        )]
        pub new_sockets_burst: u32,

        /// Rate limit on the bytes read from the WebSockets of one client address, enforced by
        /// backpressure. Each message counts 4KiB extra
        #[arg(
            value_name = "SIZE",
            default_value = format_size(Limits::default().read_bytes.per_second.into()),
            value_parser = units::size(KIB..=MAX_READ_BYTES)
        )]
        pub read_bytes_per_second: u64,

        /// Memory budget for buffered inbound and outbound messages. Above it, reading pauses, new
        /// WebSockets get HTTP 503, and peers with incomplete or unread messages are disconnected
        #[arg(
            value_name = "SIZE",
            default_value = format_size(Limits::default().message_memory as u64),
            value_parser = units::budget()
        )]
        pub message_memory: u64,

        /// Timeout for receiving the headers of an HTTP request, which then gets HTTP 408
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(Timeouts::default().headers),
            value_parser = units::timeout()
        )]
        pub header_timeout: Duration,

        /// Timeout for a device to answer the handshake challenge; then the WebSocket is closed
        /// with code 4008
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(Timeouts::default().hello),
            value_parser = units::timeout()
        )]
        pub handshake_timeout: Duration,

        /// Silence on a WebSocket, in either direction, after which the host pings. A peer that is
        /// silent for two intervals is disconnected
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(Timeouts::default().ping),
            value_parser = units::timeout()
        )]
        pub ping_interval: Duration,

        /// Timeout for closing client connections at shutdown. A process with the role `front`
        /// closes its sockets gradually, over up to three quarters of this time
        #[arg(
            value_name = "DURATION",
            default_value = format_duration(Timeouts::default().drain),
            value_parser = units::timeout()
        )]
        pub drain_timeout: Duration,
    }
    derived {
        /// The bytes that peers may pin in the kernel's socket buffers. It follows the memory
        /// limit, and is no setting.
        socket_memory: u64 = Limits::default().socket_memory as u64,
    }
}
