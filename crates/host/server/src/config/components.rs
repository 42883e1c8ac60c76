//! Converts the settings into the configurations of the front-end and the worker.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderName;
use engine::EngineConfig;
use front::{FrontConfig, Limits, Rate, SuspendedAddresses, Timeouts, TrustedProxy};
use worker::WorkerConfig;

use super::settings::limits::LimitsConfig;
use super::settings::{Config, ProxyConfig};

/// Minimum send queue size in bytes, well above the credit that a front-end may withhold.
const MIN_SEND_QUEUE: usize = 8 * link::CREDIT_BATCH;

impl Config {
    /// The front-end's configuration, without extra routes, suspended addresses or mailbox.
    pub fn front(&self) -> FrontConfig {
        FrontConfig {
            extra_routes: None,
            tls: None,
            trusted_proxy: trusted_proxy(&self.proxy),
            suspended: SuspendedAddresses::default(),
            hide_read_key: !self.challenge_read_key,
            mailbox: None,
            limits: limits(&self.limits),
            timeouts: timeouts(&self.limits, self.lease_ttl),
        }
    }

    /// The worker's configuration.
    pub fn worker(&self) -> WorkerConfig {
        WorkerConfig {
            verify_threads: count(self.verify_threads()),
            idle_timeout: self.space_idle_timeout,
            space_memory: count(self.space_memory),
            lease: self.lease_ttl,
            // The other connections serve reads, leases and bucket jobs.
            max_concurrent_commits: count(self.store.connections / 4),
            max_concurrent_bulk_reads: count(self.store.connections / 4),
            parse_memory: count(self.limits.message_memory),
            flush_after: self.bucket.flush_interval,
            compact_after: self.bucket.compaction_delay,
            segment_bytes: count(self.bucket.segment_size),
            pull_interval: self.bucket.pull_interval(),
            peers_per_space: count(self.sync.peers_per_space),
            replacements_per_minute: count(self.sync.reconnects_per_minute),
            cpu_micros_per_address: micros(self.sync.cpu_per_address),
            file_memory: count(self.files.upload_memory),
            file_cache_bytes: count(self.files.cache_size),
            engine: Arc::new(self.engine()),
            ..WorkerConfig::default()
        }
    }

    /// The configuration of each space's engine.
    fn engine(&self) -> EngineConfig {
        let sync = &self.sync;
        EngineConfig {
            cpu_micros_per_minute: micros(sync.cpu_per_account),
            hellos_per_minute: sync.hellos_per_minute.into(),
            sessions_per_minute: sync.sessions_per_minute.into(),
            wants_per_minute: sync.wants_per_minute.into(),
            file_wants_per_minute: sync.file_wants_per_minute.into(),
            whos_per_minute: sync.whos_per_minute.into(),
            max_malformed_messages: sync.malformed_messages,
            waiting_bytes: count(sync.waiting_quota_per_space),
            refusal_cache_size: count(sync.refusal_cache_size),
            file_quota: self.files.quota_per_space,
            parts_per_file: count(self.files.parts_per_file),
            // With a small budget, a few full send queues would get their peers disconnected.
            max_backlog_bytes: count(self.limits.message_memory / 32)
                .clamp(MIN_SEND_QUEUE, link::OUTBOUND_WINDOW),
            ..EngineConfig::default()
        }
    }
}

fn trusted_proxy(proxy: &ProxyConfig) -> Option<TrustedProxy> {
    if proxy.addresses.is_empty() {
        return None;
    }
    Some(TrustedProxy {
        addresses: proxy.addresses.clone(),
        // Validated when the settings were loaded.
        header: proxy.header.parse::<HeaderName>().ok()?,
    })
}

fn limits(limits: &LimitsConfig) -> Limits {
    Limits {
        http_connections: count(limits.http_connections),
        http_connections_per_address: count(limits.http_connections.div_ceil(2)),
        sockets: count(limits.sockets),
        sockets_per_address: count(limits.sockets_per_address),
        handshakes_per_address: count(limits.handshakes_per_address),
        connection_rate_per_address: Rate {
            per_second: limits.new_sockets_per_second,
            burst: limits.new_sockets_burst,
        },
        read_bytes: Rate {
            per_second: saturate(limits.read_bytes_per_second),
            burst: saturate(limits.read_bytes_burst),
        },
        message_memory: count(limits.message_memory),
        message_memory_per_address: count(limits.message_memory_per_address),
        signature_threads: count(limits.signature_threads),
        // The protocol fixes the remaining limits.
        ..Limits::default()
    }
}

fn timeouts(limits: &LimitsConfig, lease: Duration) -> Timeouts {
    Timeouts {
        headers: limits.header_timeout,
        hello: limits.handshake_timeout,
        handshake_wait: lease + limits.failover_grace,
        ping: limits.ping_interval,
        receive: limits.receive_timeout,
        send: limits.send_timeout,
        drain: limits.drain_timeout,
        ..Timeouts::default()
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

pub(super) fn saturate(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

fn count(count: impl TryInto<usize>) -> usize {
    count.try_into().unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;
    use crate::config::keys;

    #[test]
    fn the_defaults_match_those_of_the_components() {
        let actual = Config::default().front();
        let expected = FrontConfig::default();
        assert_eq!(
            format!("{:?}", actual.limits),
            format!("{:?}", expected.limits)
        );
        assert_eq!(
            format!("{:?}", actual.timeouts),
            format!("{:?}", expected.timeouts)
        );
        assert_eq!(actual.trusted_proxy, None);
        let actual = Config::default().worker();
        assert_eq!(
            format!("{actual:?}"),
            format!("{:?}", WorkerConfig::default())
        );
    }

    #[test]
    fn every_limit_reaches_exactly_one_component_setting() {
        let command = keys::command();
        let limits = command.get_arguments().filter(|setting| {
            let table = setting.get_id().as_str().split('.').next();
            matches!(table, Some("limits" | "sync" | "files"))
        });
        let limits: Vec<_> = limits.collect();
        assert!(limits.len() > 30);
        for setting in limits {
            let key = setting.get_id().as_str();
            let (value, expected) = match setting.get_value_names().unwrap()[0].as_str() {
                "DURATION" => ("77777s", "77777"),
                _ if key == "files.parts-per-file" => ("7", "parts_per_file: 7"),
                _ => ("7777777", "7777777"),
            };
            let matches = command.clone().get_matches_from([&keys::flag(key), value]);
            let mut config = Config::from_arg_matches(&matches).unwrap();
            // The front-end's hold timeout includes the lease.
            config.lease_ttl = Duration::ZERO;
            let both = format!("{:?} {:?}", config.front(), config.worker());
            // The message budget also sizes the parser's.
            let uses = 1 + usize::from(key == "limits.message-memory");
            assert_eq!(both.matches(expected).count(), uses, "{key}: {both}");
        }
    }

    #[test]
    fn the_read_key_is_named_unless_turned_off() {
        let mut config = Config::default();
        assert!(!config.front().hide_read_key);
        config.challenge_read_key = false;
        assert!(config.front().hide_read_key);
    }

    #[test]
    fn listed_proxies_are_trusted() {
        let mut config = Config::default();
        config.proxy.addresses = vec!["10.0.0.1".parse().unwrap()];
        let proxy = config.front().trusted_proxy.unwrap();
        assert_eq!(proxy.addresses, config.proxy.addresses);
        assert_eq!(proxy.header, "x-forwarded-for");
    }
}
