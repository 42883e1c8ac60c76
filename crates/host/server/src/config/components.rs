//! Converts the settings into the configurations of the front-end and the worker.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderName;
use engine::EngineConfig;
use front::{FrontConfig, Limits, Rate, SuspendedAddresses, Timeouts, TrustedProxy};
use worker::WorkerConfig;

use super::resources::{MIN_MESSAGE_MEMORY, saturate};
use super::settings::limits::LimitsConfig;
use super::settings::{Config, ProxyConfig, cores};

/// Minimum send queue size in bytes, well above the credit that a front-end may defer.
const MIN_SEND_QUEUE: usize = 8 * link::CREDIT_BATCH;

/// How long beyond the lease a handshake waits for its space's worker.
const FAILOVER_GRACE: Duration = Duration::from_secs(45);

/// How long a socket stays open while its shard has no reachable owner, in lease TTLs.
const REATTACH_LEASES: u32 = 5;

impl Config {
    /// The limits per space by which `explain` and the admin API judge a space.
    pub fn space_limits(&self) -> admin::explanation::SpaceLimits {
        admin::explanation::SpaceLimits {
            memory: self.worker().max_space_bytes(),
            history: self.engine().history_bytes,
            files: self.files.quota_per_space,
        }
    }

    /// The front-end's configuration, without extra routes, suspended addresses or mailbox.
    pub fn front(&self) -> FrontConfig {
        FrontConfig {
            symptoms: instrumentation::Symptoms::default(),
            extra_routes: None,
            tls: None,
            trusted_proxy: trusted_proxy(&self.proxy),
            suspended: SuspendedAddresses::default(),
            hide_read_key: !self.challenge_read_key,
            is_unverified: false,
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
            scrub_interval: match self.bucket.scrub_interval {
                std::time::Duration::ZERO => std::time::Duration::MAX,
                interval => interval,
            },
            scrub_rate: self.bucket.scrub_rate,
            pull_interval: self.bucket.pull_interval(),
            peers_per_space: count(self.sync.peers_per_space),
            file_memory: count(self.files.upload_memory),
            spool_folder: self.spool_folder(),
            spool_bytes: count(self.files.spool_size),
            download_memory: count(self.files.download_memory - self.files.cache_bytes()),
            file_cache_bytes: count(self.files.cache_bytes()),
            engine: Arc::new(self.engine()),
            ..WorkerConfig::default()
        }
    }

    /// The configuration of each space's engine.
    fn engine(&self) -> EngineConfig {
        let sync = &self.sync;
        EngineConfig {
            cpu_micros_per_minute: micros(sync.cpu_per_account),
            waiting_bytes: count(sync.waiting_quota_per_space),
            history_bytes: count(self.space_memory / 3).max(16 << 20),
            file_quota: self.files.quota_per_space,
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
    let defaults = Limits::default();
    Limits {
        http_connections: count(limits.http_connections),
        http_connections_per_address: count(limits.http_connections.div_ceil(2)),
        sockets: count(limits.sockets),
        sockets_per_address: count(limits.sockets_per_address),
        connection_rate_per_address: Rate {
            per_second: limits.new_sockets_per_second,
            burst: limits.new_sockets_burst,
        },
        read_bytes: Rate {
            per_second: saturate(limits.read_bytes_per_second),
            ..defaults.read_bytes
        },
        message_memory: count(limits.message_memory),
        message_memory_per_address: count(MIN_MESSAGE_MEMORY.max(limits.message_memory / 2)),
        socket_memory: count(limits.socket_memory),
        signature_threads: defaults.signature_threads.min(count(cores())),
        ..defaults
    }
}

fn timeouts(limits: &LimitsConfig, lease: Duration) -> Timeouts {
    Timeouts {
        headers: limits.header_timeout,
        hello: limits.handshake_timeout,
        handshake_wait: lease + FAILOVER_GRACE,
        reattach: lease * REATTACH_LEASES,
        ping: limits.ping_interval,
        drain: limits.drain_timeout,
        ..Timeouts::default()
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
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
    fn every_limit_reaches_exactly_one_component_setting() {
        let command = keys::command();
        let limits = command.get_arguments().filter(|setting| {
            let table = setting.get_id().as_str().split('.').next();
            matches!(table, Some("limits" | "sync" | "files"))
        });
        let limits: Vec<_> = limits.collect();
        assert!(limits.len() > 15);
        for setting in limits {
            let key = setting.get_id().as_str();
            let (value, expected) = match setting.get_value_names().unwrap()[0].as_str() {
                "DURATION" => ("77777s", "77777"),
                _ => ("7777777", "7777777"),
            };
            let matches = command.clone().get_matches_from([&keys::flag(key), value]);
            let config = Config::from_arg_matches(&matches).unwrap();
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
