//! The memory, CPUs and file descriptors that the process may use, and the defaults derived from
//! them.

use bytesize::MIB;
use rustix::process::{Resource, getrlimit, setrlimit};
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System};

use super::load::LoadedConfig;
use super::settings::cluster::Role;
use super::settings::{Config, cores};
use super::source::Source;

/// Memory outside all budgets: code, stacks, database caches and background jobs.
const BASE_MEMORY: u64 = 50 * MIB;

/// A smaller message budget would never admit a message of the maximum size.
pub(super) const MIN_MESSAGE_MEMORY: u64 = link::MAX_MESSAGE_BYTES as u64 + MIB;

/// The smallest memory limit into which a single server's default budgets fit.
const MIN_MEMORY_LIMIT: u64 = 192 * MIB;

/// Four unbuffered reads, and a cache.
const MIN_DOWNLOAD_MEMORY: u64 = 2 * MIB + 3 * MIB / 4;

/// Spare memory up to this size is divided by [`Budget::weight`], and the rest by
/// [`Budget::per_device_group`].
const SMALL_HOST_MEMORY: u64 = 1_024 * MIB;

/// The number of connected devices, each with its own open space, in [`Budget::per_device_group`].
const DEVICE_GROUP: u64 = 10_000;

/// Descriptors for the runtime, SQLite, listeners, probes and connections being rejected.
const BASE_DESCRIPTORS: u64 = 96;

/// A host that could not hold this many client connections does not start.
const MIN_CONNECTIONS: u64 = 8;

/// The resource limits of this process.
#[derive(Clone, Copy, Debug)]
pub struct Resources {
    memory: Option<u64>,
    descriptors: u64,
    cpus: u32,
}

/// How the settings compare with one system limit.
#[derive(Debug)]
pub enum LimitReport {
    /// A summary of the limit and the settings in force.
    Sufficient(String),
    /// The host can run, but the operator should act. Includes the remedy.
    Insufficient(String),
}

/// The descriptors that macOS grants to any process (`OPEN_MAX`). It accepts a higher limit, but
/// may not honour it.
const MACOS_DESCRIPTORS: u64 = 10_240;

/// What an operator raises to give the host more descriptors.
const DESCRIPTOR_SETTING: &str = if cfg!(target_os = "macos") {
    "`ulimit -n` and `sysctl kern.maxfilesperproc`"
} else {
    "the hard limit (`ulimit -Hn`, `LimitNOFILE`)"
};

/// The descriptor limit leaves nothing for clients.
#[derive(Debug, thiserror::Error)]
#[error("the limit of {0} open file descriptors is too low to serve: raise {DESCRIPTOR_SETTING}")]
pub struct DescriptorLimitError(u64);

/// Raises the soft descriptor limit to the hard one. If that is refused, [`Resources::detect`]
/// reports the unchanged limit.
pub fn raise_descriptor_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    // macOS has no hard limit, but refuses an unlimited soft one.
    limit.current = limit
        .maximum
        .or(limit.current.map(|soft| soft.max(MACOS_DESCRIPTORS)));
    let _ = setrlimit(Resource::Nofile, limit);
}

fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The part of a limit of `limit` descriptors that is reserved for the bucket.
fn bucket_share(limit: u64) -> u64 {
    (limit / 8).min(1_024)
}

/// The number of descriptors that this process reserves for the bucket.
pub(crate) fn bucket_descriptors() -> u64 {
    bucket_share(descriptor_limit())
}

impl Resources {
    /// Reads the limits of this process, including those of its cgroup (v1 or v2).
    pub fn detect() -> Self {
        Self {
            memory: memory_limit(),
            descriptors: descriptor_limit(),
            cpus: cores(),
        }
    }

    /// The memory limit in bytes, if it is known.
    pub fn memory(&self) -> Option<u64> {
        self.memory
    }
}

/// Bytes that the cgroup allows, or else those of the machine.
fn memory_limit() -> Option<u64> {
    let mut system = System::new().ok()?;
    let pid = sysinfo::get_current_pid().ok()?;
    system.refresh_memory();
    system.refresh_processes_specifics(
        ProcessesToUpdate::Some(&[pid]),
        false,
        ProcessRefreshKind::nothing(),
    );
    let cgroup = system.process(pid).and_then(|own| own.cgroup_limits());
    let cgroup = cgroup.or_else(|| system.cgroup_limits());
    Some(cgroup.map_or(system.total_memory(), |limits| limits.total_memory))
        .filter(|bytes| *bytes > 0)
}

/// A setting that consumes memory.
struct Budget {
    key: &'static str,
    /// Bytes of memory per unit of the setting in a front-end.
    front_bytes: u64,
    /// Bytes of memory per unit of the setting in a worker.
    worker_bytes: u64,
    /// Additional bytes for each end of the link between processes.
    link_bytes: u64,
    /// Lowest derived value.
    floor: u64,
    /// Its relative share of the memory that remains after the floors and the explicit settings.
    weight: u64,
    /// What [`DEVICE_GROUP`] further devices need, in units of the setting.
    per_device_group: u64,
    /// Whether the derived value may exceed the documented default.
    is_unbounded: bool,
    get: fn(&Config) -> u64,
    set: fn(&mut Config, u64),
}

const BUDGETS: [Budget; 6] = [
    Budget {
        key: "limits.message-memory",
        // Parsing grows a message up to five times; denser JSON has a budget of the same size.
        worker_bytes: 6,
        front_bytes: 0,
        // A front-end holds a message and its encoding; a worker has its outbound queues.
        link_bytes: 2,
        floor: MIN_MESSAGE_MEMORY,
        weight: 40,
        per_device_group: 800 * DEVICE_GROUP,
        is_unbounded: false,
        get: |config| config.limits.message_memory,
        set: |config, value| config.limits.message_memory = value,
    },
    Budget {
        key: "space-memory",
        worker_bytes: 1,
        front_bytes: 0,
        link_bytes: 0,
        floor: 8 * MIB,
        weight: 30,
        per_device_group: 36_000 * DEVICE_GROUP,
        is_unbounded: true,
        get: |config| config.space_memory,
        set: |config, value| config.space_memory = value,
    },
    Budget {
        key: "files.upload-memory",
        worker_bytes: 1,
        front_bytes: 0,
        link_bytes: 0,
        // Two whole parts, and one file of one chunk.
        floor: 10 * MIB + MIB / 4,
        weight: 20,
        per_device_group: 52_000_000,
        is_unbounded: true,
        get: |config| config.files.upload_memory,
        set: |config, value| config.files.upload_memory = value,
    },
    Budget {
        key: "limits.sockets",
        // `space-memory` counts the rest of a connection.
        worker_bytes: 6_000,
        front_bytes: 25_000,
        link_bytes: 0,
        floor: 256,
        weight: 20,
        per_device_group: DEVICE_GROUP,
        is_unbounded: true,
        get: |config| config.limits.sockets.into(),
        set: |config, value| config.limits.sockets = saturate(value),
    },
    Budget {
        key: "limits.http-connections",
        worker_bytes: 0,
        front_bytes: 40_000,
        link_bytes: 0,
        floor: 128,
        weight: 4,
        per_device_group: DEVICE_GROUP / 16,
        is_unbounded: false,
        get: |config| config.limits.http_connections.into(),
        set: |config, value| config.limits.http_connections = saturate(value),
    },
    Budget {
        key: "verify-threads",
        // Each thread caches verified notes.
        worker_bytes: 8 * MIB,
        front_bytes: 0,
        link_bytes: 0,
        floor: 1,
        weight: 6,
        per_device_group: 1,
        is_unbounded: false,
        get: |config| config.verify_threads().into(),
        set: |config, value| config.verify_threads = Some(saturate(value)),
    },
];

/// The budgets that apply to this process, each with its bytes per unit.
fn budgets(config: &Config) -> impl Iterator<Item = (&'static Budget, u64)> + use<> {
    let role = config.role;
    let link_ends = if config.has_link_port() { 2 } else { 0 };
    let unit_bytes = move |budget: &Budget| match role {
        Role::All => budget.front_bytes.max(budget.worker_bytes) + link_ends * budget.link_bytes,
        Role::Front => budget.front_bytes + budget.link_bytes,
        Role::Worker => budget.worker_bytes + budget.link_bytes,
    };
    let has_tls = role.has_front() && config.tls.is_enabled();
    let tls_bytes = move |budget: &Budget| match budget.key {
        "limits.sockets" | "limits.http-connections" if has_tls => front::Tls::CONNECTION_BYTES,
        _ => 0,
    };
    let all = BUDGETS
        .iter()
        .map(move |budget| (budget, unit_bytes(budget) + tls_bytes(budget)));
    all.filter(|(_, bytes)| *bytes > 0)
}

/// Bytes needed when every budget has the given value and is fully used.
fn memory_needed(config: &Config, value: impl Fn(&Budget) -> u64) -> u64 {
    let bytes = budgets(config).map(|(budget, unit)| value(budget).saturating_mul(unit));
    let downloads = if config.role.has_worker() {
        config.files.download_memory
    } else {
        0
    };
    bytes.fold(BASE_MEMORY + downloads, u64::saturating_add)
}

/// The budget for downloads under a memory limit of `limit` bytes. The operator cannot set it, so
/// it does not depend on what the settings leave over.
fn download_memory(limit: u64) -> u64 {
    let spare = limit.saturating_sub(MIN_MEMORY_LIMIT);
    let small = spare.min(SMALL_HOST_MEMORY);
    MIN_DOWNLOAD_MEMORY + small / 10 + (spare - small) / 128
}

impl LoadedConfig {
    /// Derives the defaults from `resources`, and reports on each limit by name. Explicit
    /// settings are kept, except that connections never exceed the descriptor limit.
    pub fn fit(
        &mut self,
        resources: Resources,
    ) -> [(&'static str, Result<LimitReport, DescriptorLimitError>); 3] {
        self.config.verify_threads.get_or_insert(resources.cpus);
        if let Some(limit) = resources.memory {
            self.fit_memory(limit);
        }
        let descriptors = self.fit_descriptors(resources.descriptors);
        self.fit_tenant_shares();
        [
            ("descriptors", descriptors),
            ("memory", Ok(self.memory_report(resources.memory))),
            ("cpu", Ok(self.cpu_report(resources.cpus))),
        ]
    }

    fn is_default(&self, key: &str) -> bool {
        self.source(key) == Source::Default
    }

    fn fit_memory(&mut self, limit: u64) {
        self.config.files.download_memory = download_memory(limit);
        // The other budgets leave this much free, because they are counted at their worst.
        self.config.limits.socket_memory = limit / 8;

        let spare = limit.saturating_sub(memory_needed(&self.config, |budget| {
            if self.is_default(budget.key) {
                budget.floor
            } else {
                (budget.get)(&self.config)
            }
        }));
        let shares: u64 = budgets(&self.config).map(|(budget, _)| budget.weight).sum();
        let small = spare.min(SMALL_HOST_MEMORY);
        let group_bytes: u64 = budgets(&self.config)
            .map(|(budget, unit_bytes)| budget.per_device_group * unit_bytes)
            .sum();
        let devices = (spare - small) / (group_bytes / DEVICE_GROUP + 1);
        for (budget, unit_bytes) in budgets(&self.config) {
            let growth = devices.saturating_mul(budget.per_device_group) / DEVICE_GROUP;
            let derived = budget.floor + small / shares * budget.weight / unit_bytes + growth;
            let is_allowed = budget.is_unbounded || derived < (budget.get)(&self.config);
            if self.is_default(budget.key) && is_allowed {
                (budget.set)(&mut self.config, derived);
            }
        }
    }

    fn fit_descriptors(&mut self, limit: u64) -> Result<LimitReport, DescriptorLimitError> {
        let for_bucket = bucket_share(limit);
        let for_postgres = if self.config.uses_postgres() {
            // A TLS connection is relayed through a socket pair.
            3 * u64::from(self.config.store.connections)
        } else {
            0
        };
        let reserve = BASE_DESCRIPTORS + for_bucket + for_postgres;
        if limit < reserve + MIN_CONNECTIONS {
            return Err(DescriptorLimitError(limit));
        }
        if !self.config.role.has_front() {
            return Ok(LimitReport::Sufficient(format!(
                "the limit is {limit} open file descriptors; a worker needs none for devices"
            )));
        }
        let available = saturate(limit - reserve);
        let default_sockets = self.is_default("limits.sockets");
        let default_http = self.is_default("limits.http-connections");
        let limits = &mut self.config.limits;
        let wanted_sockets = limits.sockets;
        let wanted_http = limits.http_connections;
        let http = wanted_http.min(available.saturating_sub(wanted_sockets).max(available / 5));
        let sockets = wanted_sockets.min(available - http);
        (limits.sockets, limits.http_connections) = (sockets, http);

        let mut text = format!(
            "the limit is {limit} open file descriptors; `limits.sockets` is {sockets} and `limits.http-connections` is {http}"
        );
        if (sockets, http) != (wanted_sockets, wanted_http) {
            let needed =
                u64::from(wanted_sockets) + u64::from(wanted_http) + reserve - for_bucket + 1_024;
            text += &format!(
                ", lowered from {wanted_sockets} and {wanted_http}: for those, raise {DESCRIPTOR_SETTING} to {needed}"
            );
        }
        let overrides_operator =
            (!default_sockets && sockets < wanted_sockets) || (!default_http && http < wanted_http);
        // A large machine is not expected to use all of its memory for sockets.
        let expected = wanted_sockets.min(Config::default().limits.sockets);
        let is_usual_on_macos = cfg!(target_os = "macos") && limit >= MACOS_DESCRIPTORS;
        let is_low = sockets < expected / 2 && !is_usual_on_macos;
        Ok(if overrides_operator || is_low {
            LimitReport::Insufficient(text)
        } else {
            LimitReport::Sufficient(text)
        })
    }

    /// Keeps one address or space from taking all of a derived budget.
    fn fit_tenant_shares(&mut self) {
        let sockets = self.config.limits.sockets;
        if self.is_default("limits.sockets-per-address") {
            self.config.limits.sockets_per_address = saturate(u64::from(sockets) * 2 / 3).max(1);
        }
        if self.is_default("limits.new-sockets-burst") {
            self.config.limits.new_sockets_burst = sockets;
        }
        // Waiting versions are in the database, but their index is in memory.
        if self.is_default("sync.waiting-quota-per-space") {
            let share = MIN_MESSAGE_MEMORY.max(self.config.space_memory);
            let sync = &mut self.config.sync;
            sync.waiting_quota_per_space = sync.waiting_quota_per_space.min(share);
        }
    }

    fn memory_report(&self, limit: Option<u64>) -> LimitReport {
        let needed = memory_needed(&self.config, |budget| (budget.get)(&self.config));
        let need = format!("the budgets need up to {} MiB", needed.div_ceil(MIB));
        let Some(limit) = limit else {
            return LimitReport::Insufficient(format!(
                "the memory limit is unknown and {need}: mount /proc, or set the budgets to fit"
            ));
        };
        let mut text = format!("the memory limit is {} MiB and {need}", limit / MIB);
        if needed <= limit {
            return LimitReport::Sufficient(text);
        }
        text += ", so the host may be killed under load: raise the limit";
        for (budget, _) in budgets(&self.config).filter(|(budget, _)| !self.is_default(budget.key))
        {
            text += &format!(", or lower `{}`", budget.key);
        }
        LimitReport::Insufficient(text)
    }

    fn cpu_report(&self, cpus: u32) -> LimitReport {
        let threads = self.config.verify_threads();
        let text = format!("the CPU limit is {cpus} and `verify-threads` is {threads}");
        if threads <= cpus {
            LimitReport::Sufficient(text)
        } else {
            LimitReport::Insufficient(format!(
                "{text}: set `verify-threads` to at most {cpus}, or raise the limit"
            ))
        }
    }
}

/// Converts to `u32`, clamping to its maximum.
pub(super) fn saturate(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fitted settings, and all warnings and errors.
    fn fit(flags: &[&str], mib: u64, descriptors: u64, cpus: u32) -> (Config, String) {
        let mut loaded = LoadedConfig::from_flags(flags).unwrap();
        let reports = loaded.fit(Resources {
            memory: Some(mib * MIB),
            descriptors,
            cpus,
        });
        let problems = reports.map(|(_, report)| match report {
            Ok(LimitReport::Sufficient(_)) => String::new(),
            Ok(LimitReport::Insufficient(text)) => text,
            Err(error) => error.to_string(),
        });
        (loaded.config, problems.concat())
    }

    #[test]
    fn defaults_fit_every_limit_and_admit_the_largest_message() {
        for (mib, cpus) in [(192, 1), (256, 128), (512, 2), (2_048, 64), (8_192, 4)] {
            let (config, problems) = fit(&[], mib, 1 << 20, cpus);
            assert_eq!(problems, "");
            assert!(config.front().limits.message_memory_per_address > 16 << 20);
            assert!(config.limits.sockets_per_address < config.limits.sockets);
        }
        // The link's queues need more.
        assert!(fit(&["--role=worker"], 192, 1 << 20, 1).1.contains("raise"));
        assert!(fit(&[], 128, 1 << 20, 1).1.contains("raise the limit"));
    }

    #[test]
    fn each_role_spends_its_resources_on_its_own_budgets() {
        let [all, front, worker] = ["all", "front", "worker"].map(|role| {
            let (config, problems) = fit(
                &["--role", role, "--store-url=postgres://db"],
                320,
                1 << 20,
                2,
            );
            assert_eq!(problems, "");
            config
        });
        assert!(front.limits.sockets > 2 * all.limits.sockets);
        assert!(front.store.connections < all.store.connections);
        assert!(worker.space_memory > all.space_memory);
        assert_eq!(fit(&["--role=worker"], 4_096, 256, 2).1, "");
    }

    #[test]
    fn sockets_spaces_and_files_grow_with_the_machine_and_the_other_budgets_do_not() {
        let (config, problems) = fit(&[], 131_072, u64::MAX, 16);
        let defaults = Config::default();
        assert_eq!((config.verify_threads(), &problems[..]), (16, ""));
        assert!(config.limits.sockets > 1_000_000 && config.space_memory > 50 << 30);
        assert_eq!(config.limits.message_memory, defaults.limits.message_memory);
        assert!(config.files.upload_memory > 4 << 30 && config.files.download_memory > 512 << 20);
        assert_eq!(config.sync, defaults.sync);
        // The usual limit on descriptors is no fault of a large machine.
        assert_eq!(fit(&[], 131_072, 20_000, 16).1, "");
    }

    #[test]
    fn a_worker_with_6_gib_admits_100_000_devices_with_their_own_spaces() {
        let (config, problems) = fit(&["--role=worker"], 6 << 10, 1_024, 2);
        assert_eq!(problems, "");
        assert!(config.limits.sockets > 100_000, "{}", config.limits.sockets);
        assert!(
            config.space_memory > 100_000 * (35 << 10),
            "{}",
            config.space_memory
        );
    }

    #[test]
    fn a_worker_receives_20_large_uploads_with_1_gib_and_60_with_4_gib() {
        for role in ["worker", "all"] {
            for (mib, uploads) in [(1_024, 20), (4_096, 60)] {
                let flags = ["--role", role, "--store-url=postgres://db"];
                let (config, problems) = fit(&flags, mib, 1 << 20, 16);
                let parts = config.files.upload_memory / 8 * 7 / (5 * MIB);
                assert_eq!(problems, "");
                assert!(parts >= uploads, "{role} with {mib} MiB: {parts}");
            }
        }
    }

    #[test]
    fn explicit_settings_shrink_the_defaults_and_are_reported_if_too_large() {
        let flags = ["--space-memory=700000000", "--verify-threads=4"];
        assert_eq!(fit(&flags, 1_024, 1 << 20, 4).1, "");
        let (config, problems) = fit(&flags, 512, 1 << 20, 2);
        assert_eq!(config.space_memory, 700_000_000);
        assert!(problems.contains("lower `space-memory`") && problems.contains("at most 2"));
    }

    #[test]
    fn the_usual_limit_of_macos_causes_no_warning_there() {
        let problems = |flags: &[&str]| fit(flags, 65_536, MACOS_DESCRIPTORS, 2).1;
        assert_eq!(problems(&[]).is_empty(), cfg!(target_os = "macos"));
        assert!(problems(&["--limits-sockets=20000"]).contains(DESCRIPTOR_SETTING));
    }

    #[test]
    fn connections_leave_descriptors_for_the_database() {
        let flags = [
            "--limits-sockets=700",
            "--store-url=postgres://db",
            "--store-connections=60",
        ];
        let (config, problems) = fit(&flags, 65_536, 1_024, 2);
        assert_eq!(config.limits.sockets + config.limits.http_connections, 620);
        assert!(problems.contains("lowered from 700"));
        assert!(fit(&flags, 65_536, 256, 2).1.contains("too low to serve"));
    }
}
