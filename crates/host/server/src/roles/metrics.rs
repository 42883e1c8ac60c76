//! Registers all metrics of a role. The test generates `docs/reference/metrics.md` from them.

use bucket::BucketMetrics;
use control_plane::metrics::BillingMetrics;
use front::FrontMetrics;
use instrumentation::{Metric, Registry};
use jobs::JobMetrics;
use prometheus::{IntCounter, IntGauge, IntGaugeVec};
use store::{PoolMetrics, StoreMetrics};
use worker::WorkerMetrics;

use super::address_check::AddressGauges;
use super::health::StorageGauges;
use super::process::ProcessState;
use super::symptoms::SymptomGauges;
use super::totals::TotalsMetrics;
use crate::config::Role;

pub(super) struct Metrics {
    pub(super) store: StoreMetrics,
    /// `None` on SQLite.
    pub(super) pool: Option<PoolMetrics>,
    pub(super) bucket: BucketMetrics,
    pub(super) storage: StorageGauges,
    pub(super) billing: BillingMetrics,
    pub(super) jobs: JobMetrics,
    pub(super) host: HostMetrics,
    pub(super) symptoms: SymptomGauges,
    pub(super) front: Option<FrontRoleMetrics>,
    pub(super) worker: Option<(WorkerMetrics, TotalsMetrics)>,
}

instrumentation::metrics! {
    /// The metrics that this crate updates in every role.
    pub(super) struct HostMetrics in registry {
        /// Times the bucket was found to lack the host's latest writes.
        pub(super) outdated_bucket: IntCounter = "minca_host_bucket_outdated_total",
        /// Hosting and billing settings in which another process differs from this one.
        pub(super) differing_settings: IntGauge = "minca_host_settings_differing",
        /// 1 while this process cannot start, because it or another process is merging the bucket
        /// into a database that has lost commits.
        pub(super) recovering: IntGauge = "minca_host_recovering",
        /// When a certificate expires, or 0 until one is obtained. The source is acme or files for
        /// the public port, and link for the operator's own link certificate. Absent without such a
        /// certificate.
        pub(super) certificate_expiry: IntGaugeVec =
            "minca_host_tls_certificate_expiry_timestamp_seconds" { source },
    }
}

instrumentation::metrics! {
    /// The metrics of a process with a front-end.
    pub(super) struct FrontRoleMetrics in registry {
        pub(super) connections: FrontMetrics => FrontMetrics::register(registry)?,
        pub(super) public_address: AddressGauges => AddressGauges::register(registry)?,
        /// Shards whose owner this front-end is not connected to. Aggregate with min or max.
        pub(super) unreachable_shards: IntGauge = "minca_host_shards_unreachable",
        /// Size of the mail in the database, which `mailbox.storage` limits. Updated once a minute.
        /// Aggregate with max.
        pub(super) mailbox_bytes: IntGauge = "minca_host_mailbox_stored_bytes",
    }
}

impl Metrics {
    pub(super) fn register(
        registry: &Registry,
        process: &ProcessState,
        role: Role,
        uses_postgres: bool,
    ) -> prometheus::Result<Metrics> {
        registry.add_process_metrics()?;

        let role_name = match role {
            Role::All => "all",
            Role::Front => "front",
            Role::Worker => "worker",
        };
        let build_info = IntGaugeVec::register(
            registry,
            "minca_host_build_info",
            "Always 1. The labels give the release and the role: front, worker or all.",
            &[("version", &[]), ("role", &[])],
        )?;
        let labels = [env!("CARGO_PKG_VERSION"), role_name];
        build_info.with_label_values(&labels).set(1);
        process.register(registry)?;

        let pool = uses_postgres.then(|| PoolMetrics::register(registry));
        let front = role
            .has_front()
            .then(|| FrontRoleMetrics::register(registry));
        let worker = if role.has_worker() {
            Some((
                WorkerMetrics::register(registry)?,
                TotalsMetrics::register(registry)?,
            ))
        } else {
            None
        };

        Ok(Metrics {
            store: StoreMetrics::register(registry)?,
            pool: pool.transpose()?,
            bucket: BucketMetrics::register(registry)?,
            storage: process.storage_gauges().clone(),
            billing: BillingMetrics::register(registry)?,
            jobs: match &worker {
                Some((worker, _)) => worker.jobs.clone(),
                None => JobMetrics::register(registry)?,
            },
            host: HostMetrics::register(registry)?,
            symptoms: SymptomGauges::register(registry)?,
            front: front.transpose()?,
            worker,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Write;

    use super::*;
    use crate::roles::LinkKind;

    const INTRODUCTION: &str = "\
# Metrics

<!-- Generated. To update: UPDATE_REFERENCE=1 cargo test -p server --lib metrics_reference -->

Every process serves Prometheus metrics at `/metrics` on `metrics-listen`. No label identifies a
tenant. See [Monitoring](../operations/monitoring.md) for dashboards and alerts.

- A process with the role `all` exports the metrics of both roles.
- Listed label values are exported from the start. Other series appear on first use.
- Sum across processes, unless a description says otherwise. Compare usage and limits per process.
- The leader refreshes its gauges about once a minute, and removes them when its term ends. A large
  host refreshes the totals of spaces, bytes and subscriptions less often. No alert uses those.
  Aggregate them with `max`, because two scrapes may straddle a change of leader.
- Latency histograms have buckets from 1 ms to 30 s; those of jobs from 10 ms to 10 minutes.
- `minca_host_ready` is 1 while `/ready` answers 200, and 0 otherwise.
- On Linux, the standard `process_*` metrics report CPU time, memory, threads and file descriptors.
";

    /// The reference's table row of each metric that `role` exports.
    fn rows(role: Role) -> BTreeMap<String, String> {
        let registry = Registry::new();
        let process = ProcessState::new(LinkKind::Channel);
        Metrics::register(&registry, &process.unwrap(), role, true).unwrap();
        let families = registry.gather();
        let mut rows = BTreeMap::new();
        for metric in registry.descriptions() {
            let name = &metric.name;
            // The samples of these metrics do not cover every possible label value.
            let is_open_ended = name.ends_with("_info") || name.ends_with("http_requests_total");
            let label = |label: &String| {
                let values: BTreeSet<_> = families
                    .iter()
                    .filter(|family| family.name() == name.as_str() && !is_open_ended)
                    .flat_map(|family| family.get_metric())
                    .flat_map(|series| series.get_label())
                    .filter(|pair| pair.name() == label.as_str())
                    .map(|pair| pair.value())
                    .collect();
                match values.into_iter().collect::<Vec<_>>().join(", ") {
                    values if values.is_empty() => format!("`{label}`"),
                    values => format!("`{label}`: {values}"),
                }
            };
            let labels = metric
                .labels
                .iter()
                .map(label)
                .collect::<Vec<_>>()
                .join("; ");
            let kind = format!("{:?}", metric.kind).to_lowercase();
            let row = format!("| `{name}` | {kind} | {labels} | {} |", metric.help);
            rows.insert(name.clone(), row);
        }
        rows
    }

    #[test]
    fn metrics_reference_is_current() {
        let front = rows(Role::Front);
        let worker = rows(Role::Worker);
        let all = rows(Role::All);
        let mut text = INTRODUCTION.to_owned();
        for (title, roles) in [
            ("Every process", (true, true)),
            ("Front-end", (true, false)),
            ("Worker", (false, true)),
        ] {
            let header = "| Metric | Type | Labels | Description |\n| --- | --- | --- | --- |";
            writeln!(text, "\n## {title}\n\n{header}").unwrap();
            for (name, row) in &all {
                if (front.contains_key(name), worker.contains_key(name)) == roles {
                    writeln!(text, "{row}").unwrap();
                }
            }
        }
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../docs/reference/metrics.md"
        );
        if std::env::var_os("UPDATE_REFERENCE").is_some() {
            std::fs::write(path, &text).unwrap();
        }
        assert!(
            std::fs::read_to_string(path).unwrap() == text,
            "docs/reference/metrics.md is stale; rerun this test with UPDATE_REFERENCE=1"
        );
    }
}
