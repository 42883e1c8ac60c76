//! `holdfast admin cluster` and `holdfast admin drain`.

use std::io::Write;
use std::time::Duration;

use admin::{ClusterView, WorkerView};
use anyhow::{Context, Result, ensure};
use hyper::Method;
use tabwriter::TabWriter;
use terminal::progress;

use super::render::Render;
use crate::admin_client::AdminClient;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Sets a worker's draining flag at `path`, and waits until the worker holds no lease.
pub(super) async fn drain(client: &AdminClient, path: &str) -> Result<WorkerView> {
    let path = format!("/admin/{path}");
    let initial: WorkerView = client.call(Method::PUT, &path, Vec::new()).await?;
    loop {
        let cluster: ClusterView = client
            .get("/admin/cluster")
            .await
            .context("the drain continues, but its progress is unknown; repeat the command")?;
        let Some(worker) = cluster
            .workers
            .iter()
            .find(|worker| worker.id == initial.id)
        else {
            // The worker exited, or its heartbeat expired along with its leases.
            return Ok(WorkerView {
                shards: Vec::new(),
                ..initial
            });
        };
        ensure!(
            worker.draining,
            "the drain was undone, or is suspended because the other workers have a fault; see \
             `holdfast admin audit` and `holdfast admin cluster`"
        );
        if worker.shards.is_empty() && cluster.leader.as_ref() != Some(&worker.id) {
            return Ok(worker.clone());
        }
        ensure!(
            cluster.workers.iter().any(|other| !other.draining),
            "no worker is left to take over the shards; start one, or repeat with --undo"
        );
        let shards = units::plural(worker.shards.len(), "shard");
        progress::show(format!("Draining: {shards} left"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn state(worker: &WorkerView) -> &'static str {
    match (worker.draining, worker.shards.is_empty()) {
        (false, _) if worker.unhealthy => "unhealthy",
        (false, _) if worker.fault.is_some() => "failing",
        (false, _) => "active",
        (true, false) => "draining",
        (true, true) => "drained",
    }
}

impl Render for WorkerView {
    fn render(&self) -> String {
        format!("Worker {:.8} ({}) is {}.", self.id, self.name, state(self))
    }
}

impl Render for ClusterView {
    fn render(&self) -> String {
        let owned: usize = self.workers.iter().map(|worker| worker.shards.len()).sum();
        let mut text = format!(
            "{}\nLeader: {:.8}\nShards: {owned} of {} owned by workers",
            table(&self.workers),
            self.leader.as_deref().unwrap_or("none"),
            self.shards,
        );
        if self.leases.len() > owned {
            text += &format!(", {} leased by other processes", self.leases.len() - owned);
        }
        if !self.unowned.is_empty() {
            text += &format!("\nUnowned: {:?}", self.unowned);
        }
        text += &format!("\nFront-ends: {}", self.fronts.len());
        for (label, lines) in [("Outage", &self.outages), ("Warning", &self.warnings)] {
            for line in lines {
                text += &format!("\n{label}: {line}");
            }
        }
        text
    }
}

fn table(workers: &[WorkerView]) -> String {
    let mut table = TabWriter::new(Vec::new());
    // Writing to memory cannot fail.
    let header = "ID\tNAME\tADDRESS\tVERSION\tSTATE\tSHARDS\tSPACES\tCONNECTIONS\tCOMMITTED";
    let _ = writeln!(table, "{header}");
    for worker in workers {
        let _ = writeln!(
            table,
            "{:.8}\t{}\t{}\t{}\t{}\t{}\t{}\t{}\t{}",
            worker.id,
            worker.name,
            worker.address.as_deref().unwrap_or("-"),
            worker.version,
            state(worker),
            worker.shards.len(),
            worker.open_spaces,
            worker.connections,
            worker.versions_committed,
        );
    }
    String::from_utf8_lossy(&table.into_inner().unwrap_or_default()).into_owned()
}
