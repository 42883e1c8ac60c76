//! The state of the cluster, and draining a worker.

use std::sync::Arc;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use store::{BucketHealth, ClusterSnapshot, Rank, WorkerStatus};
use utoipa::ToSchema;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;

/// The minimum length of an id prefix that selects a worker. If shorter prefixes were allowed, a
/// mistyped worker name could match another worker's id by accident.
const MIN_ID_PREFIX: usize = 4;
const UNKNOWN_WORKER: &str = "no live worker has this name, address or id prefix (at least 4 \
    characters); `holdfast admin cluster` lists the workers";
const AMBIGUOUS_WORKER: &str = "several workers match; use an id from `holdfast admin cluster`";
const LAST_WORKER: &str = "no other worker could take over its shards; start one, or return a \
    drained one to service with `holdfast admin drain --undo`";
const DRAIN_SUSPENDED: &str = "the worker has suspended its drain, because no other worker can \
    serve; repair or start another worker, wait until the drain has resumed, and then undo it";

/// The workers and the ownership of the shards.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ClusterView {
    /// The number of shards.
    pub shards: usize,
    /// The shards whose lease is free or expired.
    pub unowned: Vec<u32>,
    /// The id of the worker that runs the singleton jobs.
    pub leader: Option<String>,
    /// The live workers, sorted by id.
    pub workers: Vec<WorkerView>,
    /// The unexpired leases, sorted by shard.
    pub leases: Vec<LeaseView>,
    /// The live front-ends.
    pub fronts: Vec<FrontView>,
    /// The hosting and billing settings on which the processes disagree.
    pub differing_settings: Vec<String>,
    /// One sentence for each reason why some devices cannot sync records or files. Empty in a
    /// healthy cluster.
    pub outages: Vec<String>,
    /// One sentence for each other fault that needs attention.
    pub warnings: Vec<String>,
}

/// A live front-end, as of its last report.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FrontView {
    /// Its host name.
    pub name: String,
    /// The ids of the live workers that it is not connected to.
    pub unreachable_workers: Vec<String>,
}

/// A live worker, as of its last heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WorkerView {
    /// 32 hex digits, new at each start.
    pub id: String,
    /// Its host name.
    pub name: String,
    /// Its advertised link address.
    pub address: Option<String>,
    /// Its Holdfast version.
    pub version: String,
    /// Whether it hands over its shards and acquires none.
    pub draining: bool,
    /// Whether it takes no shards, because another worker serves better.
    pub unhealthy: bool,
    /// Why it cannot serve shards.
    pub fault: Option<String>,
    /// The shards it owns.
    pub shards: Vec<u32>,
    /// Spaces in memory.
    pub open_spaces: u64,
    /// Client connections.
    pub connections: u64,
    /// Versions committed since it started.
    pub versions_committed: u64,
}

/// The lease of a shard.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LeaseView {
    /// The shard.
    pub shard: u32,
    /// The id of a worker, or of a command such as `restore`.
    pub holder: String,
    /// Incremented by every takeover.
    pub term: u64,
    /// Milliseconds until it expires, unless it is renewed.
    pub expires_in_ms: u64,
}

impl From<&ClusterSnapshot> for ClusterView {
    fn from(snapshot: &ClusterSnapshot) -> ClusterView {
        let unowned = (0..)
            .zip(&snapshot.shards)
            .filter(|(_, status)| status.is_none());
        let workers = snapshot.workers.iter();
        let leases = snapshot.shards.iter().flatten().map(|status| LeaseView {
            shard: status.lease.shard.0,
            holder: status.lease.holder.to_string(),
            term: status.lease.term,
            expires_in_ms: status.expires_in.as_millis().try_into().unwrap_or(u64::MAX),
        });
        let fronts = snapshot.fronts().map(|front| {
            let ids = snapshot.workers.iter().map(|worker| worker.info.id);
            let unreachable = ids.filter(|id| !front.reaches(*id));
            FrontView {
                name: front.name.clone(),
                unreachable_workers: unreachable.map(|id| id.to_string()).collect(),
            }
        });

        let (outages, warnings) = problems(snapshot);
        ClusterView {
            fronts: fronts.collect(),
            differing_settings: snapshot.differing_settings().into_iter().collect(),
            outages,
            warnings,
            shards: snapshot.shards.len(),
            unowned: unowned.map(|(shard, _)| shard).collect(),
            leader: snapshot
                .leader
                .map(|leader| leader.lease.holder.to_string()),
            workers: workers
                .map(|worker| WorkerView::new(snapshot, worker))
                .collect(),
            leases: leases.collect(),
        }
    }
}

/// Counts the shards whose owner reports that it cannot use the bucket.
pub(super) fn shards_without_bucket(snapshot: &ClusterSnapshot) -> usize {
    snapshot
        .processes
        .iter()
        .filter(|(_, report)| matches!(report.bucket, BucketHealth::Failing(_)))
        .map(|(id, _)| snapshot.shards_of(*id).count())
        .sum()
}

/// Describes the cluster's faults. Returns the `outages` and the `warnings` of a [`ClusterView`].
fn problems(snapshot: &ClusterSnapshot) -> (Vec<String>, Vec<String>) {
    let mut outages = Vec::new();
    let mut warnings = Vec::new();

    let shards = snapshot.shards.len();
    let fronts = snapshot.fronts().count();
    let owned = |worker: &WorkerStatus| snapshot.shards_of(worker.info.id).count();
    let unserved = shards - snapshot.workers.iter().map(owned).sum::<usize>();
    if unserved > 0 {
        outages.push(format!("No worker owns {unserved} of {shards} shards."));
    }
    if fronts == 0 && !snapshot.processes.is_empty() {
        outages.push("No front-end is running.".to_owned());
    }
    let without_bucket = shards_without_bucket(snapshot);
    if without_bucket > 0 {
        outages.push(format!(
            "The bucket is unavailable for {without_bucket} of {shards} shards, so their file \
             transfers and backups fail."
        ));
    }

    for worker in &snapshot.workers {
        let id = worker.info.id;
        let name = &worker.info.name;
        if let Some((rank, fault)) = snapshot.worker_fault(id) {
            let is_outage = rank == Rank::NoSync && owned(worker) > 0;
            let list = if is_outage {
                &mut outages
            } else {
                &mut warnings
            };
            list.push(format!(
                "Worker {:.8} ({name}) has a fault: {fault}.",
                id.to_string()
            ));
        }

        if !worker.is_draining && snapshot.is_drain_suspended(id) {
            warnings.push(format!(
                "Worker {:.8} ({name}) has suspended its drain, and takes shards until another \
                 worker can serve them.",
                id.to_string()
            ));
        }
    }

    let reachable = snapshot.reachable_workers();
    for (id, report) in snapshot
        .processes
        .iter()
        .filter(|(_, report)| report.links.is_some())
    {
        let subject = format!(
            "Front-end {:.8} ({}) has a fault",
            id.to_string(),
            report.name
        );
        let missed: Vec<_> = reachable
            .iter()
            .filter(|id| !report.reaches(**id))
            .collect();
        if !missed.is_empty() {
            let is_outage = missed
                .iter()
                .any(|id| snapshot.shards_of(**id).next().is_some());
            let list = if is_outage {
                &mut outages
            } else {
                &mut warnings
            };
            let missed = missed.len();
            let all = reachable.len();
            list.push(format!(
                "{subject}: it cannot reach {missed} of {all} workers."
            ));
        }

        if let Some((_, fault)) = report
            .worst_fault()
            .filter(|_| snapshot.worker(*id).is_none())
        {
            warnings.push(format!("{subject}: {fault}."));
        }
    }

    let differing = snapshot
        .differing_settings()
        .into_iter()
        .collect::<Vec<_>>()
        .join(", ");
    if !differing.is_empty() {
        warnings.push(format!(
            "The processes' settings differ in {differing}. The most generous values apply, and \
             nothing is swept, until they agree."
        ));
    }

    (outages, warnings)
}

impl WorkerView {
    fn new(snapshot: &ClusterSnapshot, worker: &WorkerStatus) -> WorkerView {
        let WorkerStatus { info, load, .. } = worker.clone();
        WorkerView {
            id: info.id.to_string(),
            name: info.name,
            address: info.address,
            version: info.version,
            draining: worker.is_draining,
            unhealthy: worker.is_unhealthy,
            fault: snapshot.worker_fault(info.id).map(|(_, cause)| cause),
            shards: snapshot.shards_of(info.id).map(|shard| shard.0).collect(),
            open_spaces: load.open_spaces,
            connections: load.connections,
            versions_committed: load.versions_committed,
        }
    }
}

/// Lists the workers with their shards and load.
#[utoipa::path(get, path = "/admin/cluster", responses((status = OK, body = ClusterView), AdminError))]
pub(super) async fn get_cluster(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<Json<ClusterView>, AdminError> {
    let snapshot = admin.store.cluster_snapshot().await?;
    Ok(Json(ClusterView::from(&snapshot)))
}

/// Starts draining a worker, given by name, address or id prefix. Does not wait for the handover.
#[utoipa::path(
    put,
    path = "/admin/cluster/draining/{worker}",
    responses((status = OK, body = WorkerView), AdminError)
)]
pub(super) async fn drain_worker(
    Extension(admin): Extension<Arc<Admin>>,
    Path(worker): Path<String>,
) -> Result<Json<WorkerView>, AdminError> {
    set_draining(&admin, &worker, DrainChange::Start)
        .await
        .map(Json)
}

/// Returns a drained worker to service.
#[utoipa::path(
    delete,
    path = "/admin/cluster/draining/{worker}",
    responses((status = OK, body = WorkerView), AdminError)
)]
pub(super) async fn undrain_worker(
    Extension(admin): Extension<Arc<Admin>>,
    Path(worker): Path<String>,
) -> Result<Json<WorkerView>, AdminError> {
    set_draining(&admin, &worker, DrainChange::Undo)
        .await
        .map(Json)
}

/// Whether a request drains a worker or returns it to service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DrainChange {
    Start,
    Undo,
}

async fn set_draining(
    admin: &Admin,
    selector: &str,
    change: DrainChange,
) -> Result<WorkerView, AdminError> {
    let draining = change == DrainChange::Start;
    let store = Arc::clone(&admin.store);
    let snapshot = store.cluster_snapshot().await?;
    let worker = find_worker(&snapshot.workers, selector)?;
    let id = worker.info.id;
    let view = WorkerView::new(&snapshot, worker);

    let mut others = snapshot.workers.iter().filter(|other| other.info.id != id);
    let is_last = others.all(|other| !other.is_active());
    // A worker that has suspended its drain has already cleared its flag, so it would not notice an
    // undo.
    let is_suspended = !worker.is_draining && snapshot.is_drain_suspended(id);

    let event = AuditEvent::new(if draining { "drain" } else { "drain undo" });
    let update = admin.audited(event.target(id).detail(&view.name), async move {
        if draining && is_last {
            return Err(AdminError::new(StatusCode::CONFLICT, LAST_WORKER));
        }
        if !draining && is_suspended {
            return Err(AdminError::new(StatusCode::CONFLICT, DRAIN_SUSPENDED));
        }
        if store.set_draining(id, draining).await? {
            Ok(())
        } else {
            Err(AdminError::not_found(UNKNOWN_WORKER))
        }
    });
    update.await?;
    Ok(WorkerView { draining, ..view })
}

fn find_worker<'a>(
    workers: &'a [WorkerStatus],
    selector: &str,
) -> Result<&'a WorkerStatus, AdminError> {
    let mut matches = workers.iter().filter(|WorkerStatus { info, .. }| {
        info.name == selector
            || info.address.as_deref() == Some(selector)
            || (selector.len() >= MIN_ID_PREFIX && info.id.to_string().starts_with(selector))
    });
    match (matches.next(), matches.next()) {
        (Some(worker), None) => Ok(worker),
        (Some(_), Some(_)) => Err(AdminError::invalid(AMBIGUOUS_WORKER)),
        (None, _) => Err(AdminError::not_found(UNKNOWN_WORKER)),
    }
}
