//! The settings as front-end and worker take them.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderName;
use engine::EngineConfig;
use front::{FrontConfig, Limits, Rate, SuspendedAddresses, Timeouts, TrustedProxy};
use worker::WorkerConfig;

use super::limits::LimitsConfig;
use super::settings::{Config, ProxyConfig};

/// Bytes. Well above the amount that a front-end acknowledges at once.
const MIN_SEND_QUEUE: usize = 8 * link::CREDIT_BATCH;

impl Config {
    /// What a front-end is run with, but for routes of one's own and suspended addresses.
    pub fn front(&self) -> FrontConfig {
        FrontConfig {
            extra_routes: None,
            trusted_proxy: trusted_proxy(&self.proxy),
            suspended: SuspendedAddresses::default(),
            hide_read_key: !self.challenge_read_key,
            limits: limits(&self.limits),
            timeouts: timeouts(&self.limits, seconds(self.lease_seconds)),
        }
    }

    /// What a worker is run with.
    pub fn worker(&self) -> WorkerConfig {
        WorkerConfig {
            verify_threads: count(self.verify_threads()),
            idle_timeout: seconds(self.space_idle_seconds),
            space_memory: count(self.space_memory_bytes),
            lease: seconds(self.lease_seconds),
            // The others are for reading, for leases and for the bucket's task.
            max_concurrent_commits: count((self.store.connections / 4).max(1)),
            max_concurrent_bulk_reads: count(self.store.connections / 4),
            parse_memory: count(self.limits.message_memory_bytes),
            flush_after: seconds(self.bucket.flush_after_seconds),
            segment_bytes: count(self.bucket.segment_bytes),
            pull_interval: match self.bucket.pull_seconds() {
                0 => None,
                every => Some(seconds(every)),
            },
            peers_per_space: count(self.sync.peers_per_space),
            replacements_per_minute: count(self.sync.replacements_per_minute),
            cpu_micros_per_address: u64::from(self.sync.work_milliseconds_per_address) * 1_000,
            file_memory: count(self.files.memory_bytes),
            file_cache_bytes: count(self.files.cache_bytes),
            engine: Arc::new(EngineConfig {
                file_bytes: self.files.bytes_per_space,
                parts_per_file: count(self.files.parts_per_file),
                // With a small budget, a few full send queues would get their peers disconnected.
                unsent_bytes: count(self.limits.message_memory_bytes / 32)
                    .clamp(MIN_SEND_QUEUE, link::OUTBOUND_WINDOW),
                ..self.sync.engine()
            }),
            // The rest goes with the front-end's own times.
            ..WorkerConfig::default()
        }
    }
}

fn trusted_proxy(proxy: &ProxyConfig) -> Option<TrustedProxy> {
    if proxy.addresses.is_empty() {
        return None;
    }
    Some(TrustedProxy {
        addresses: proxy.addresses.clone(),
        // Checked when the settings were loaded. One that can't be read is believed nothing.
        header: proxy.header.parse::<HeaderName>().ok()?,
    })
}

fn limits(limits: &LimitsConfig) -> Limits {
    Limits {
        http_connections: count(limits.http_connections),
        http_connections_per_address: Limits::default()
            .http_connections_per_address
            .min(count(limits.http_connections.div_ceil(2))),
        sockets: count(limits.sockets),
        unadmitted: count(limits.unadmitted),
        sockets_per_address: count(limits.sockets_per_address),
        unadmitted_per_address: count(limits.unadmitted_per_address),
        new_per_address: Rate {
            per_second: limits.new_per_address_per_second,
            burst: limits.new_per_address_burst,
        },
        read_bytes: Rate {
            per_second: limits.read_bytes_per_second,
            burst: limits.read_bytes_burst,
        },
        read_messages: Rate {
            per_second: limits.read_messages_per_second,
            burst: limits.read_messages_burst,
        },
        message_memory: count(limits.message_memory_bytes),
        message_memory_per_address: count(limits.message_memory_per_address_bytes),
        signature_threads: count(limits.signature_threads),
        signature_queue: count(limits.signature_queue),
        // The rest is the protocol's, not the operator's.
        ..Limits::default()
    }
}

fn timeouts(limits: &LimitsConfig, lease: Duration) -> Timeouts {
    Timeouts {
        headers: seconds(limits.header_seconds),
        hello: seconds(limits.hello_seconds),
        hold: lease + seconds(limits.hold_seconds),
        ping: seconds(limits.ping_seconds),
        arrival: seconds(limits.arrival_seconds),
        stalled: seconds(limits.stalled_seconds),
        drain: seconds(limits.drain_seconds),
        ..Timeouts::default()
    }
}

fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}

pub(super) fn count(count: impl TryInto<usize>) -> usize {
    count.try_into().unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_defaults_are_the_parts_own() {
        let ours = super::super::load::defaults().front();
        let theirs = FrontConfig::default();
        assert_eq!(format!("{:?}", ours.limits), format!("{:?}", theirs.limits));
        assert_eq!(
            format!("{:?}", ours.timeouts),
            format!("{:?}", theirs.timeouts)
        );
        assert_eq!(ours.trusted_proxy, None);
        let ours = super::super::load::defaults().worker();
        assert_eq!(
            format!("{ours:?}"),
            format!("{:?}", WorkerConfig::default())
        );
    }

    #[test]
    fn every_limit_is_passed_on_by_itself() {
        let mut defaults = super::super::load::defaults();
        // The hold timeout includes the lease.
        defaults.lease_seconds = 0;
        let all = |config: &Config| format!("{:?} {:?}", config.front(), config.worker());
        let before = all(&defaults);
        let table = super::super::load::to_table(&defaults);
        let keys: Vec<_> = super::super::keys::all()
            .into_iter()
            .filter(|key| key.starts_with("limits.") || key.starts_with("sync."))
            .collect();
        assert!(keys.len() > 30);
        for key in keys {
            let mut changed = table.clone();
            super::super::keys::set(&mut changed, &key, toml::Value::Integer(77_777));
            let changed: Config = changed.try_into().unwrap();
            let after = all(&changed);
            assert_ne!(before, after, "{key}");
            // The message budget also sizes the parser's.
            let uses = 1 + usize::from(key == "limits.message-memory-bytes");
            assert_eq!(after.matches("77777").count(), uses, "{key}: {after}");
        }
    }

    #[test]
    fn the_read_key_is_named_unless_turned_off() {
        let mut config = super::super::load::defaults();
        assert!(!config.front().hide_read_key);
        config.challenge_read_key = false;
        assert!(config.front().hide_read_key);
    }

    #[test]
    fn a_proxy_is_believed_where_its_addresses_are_named() {
        let mut config = super::super::load::defaults();
        config.proxy.addresses = vec!["10.0.0.1".parse().unwrap()];
        let proxy = config.front().trusted_proxy.unwrap();
        assert_eq!(proxy.addresses, config.proxy.addresses);
        assert_eq!(proxy.header, "x-forwarded-for");
    }
}
