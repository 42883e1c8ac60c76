//! The unit costs on a quiet host, where nothing is grouped: a connection, a write and a flush.

use testkit::postgres_server::Server;

use crate::host::{Backend, Host, Storage};
use crate::report::Target::AtMost;
use crate::report::{Report, Target};
use crate::tenant::populate;
use crate::usage::{Calibration, cpu_seconds};
use crate::{Run, scaled};

pub(crate) async fn quiet(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let mut tenants = populate(&storage, scaled(1_000, run.scale), 5).await;
    let host = storage.serve(&[]);
    let meter = Meter::new(&storage, &host, tenants.len());
    let mut sockets = Vec::new();
    let connect = async {
        for tenant in &tenants {
            sockets.push(tenant.connect(host.address).await.unwrap());
        }
    };
    meter
        .measure(report, "connection", [None; 2], connect)
        .await;
    let targets = match run.backend {
        Backend::Sqlite => [Some(AtMost(22.0)), None],
        Backend::Postgres => [Some(AtMost(20.0)), Some(AtMost(23.0))],
    };
    // The first write follows a clean restart, and meets cold caches.
    for (write, flush) in [("first write", "first flush"), ("write", "flush")] {
        let pushes: Vec<_> = tenants.iter_mut().map(|tenant| tenant.push(1)).collect();
        let push = async {
            for (push, socket) in pushes.iter().zip(&mut sockets) {
                push.call(socket).await.unwrap();
            }
        };
        meter.measure(report, write, targets, push).await;
        meter.measure(report, flush, [None; 2], host.flush()).await;
    }
}

/// Measures work that consists of `count` operations.
pub(crate) struct Meter<'a> {
    storage: &'a Storage,
    host: &'a Host,
    count: f64,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(storage: &'a Storage, host: &'a Host, count: usize) -> Meter<'a> {
        let count = count as f64;
        Meter {
            storage,
            host,
            count,
        }
    }

    /// Reports the CPU time per operation. The `targets` are those of the host and of Postgres.
    pub(crate) async fn measure(
        &self,
        report: &mut Report,
        operation: &str,
        targets: [Option<Target>; 2],
        work: impl Future<Output = ()>,
    ) {
        eprintln!("  measuring {operation}: pid {}", self.host.pid());
        let postgres = self.storage.postgres.as_ref().map(Server::pid);
        let cpu = || [Some(self.host.pid()), postgres].map(|pid| pid.map(cpu_seconds));
        let calibration = Calibration::new();
        let metrics = self.host.metrics().await;
        let before = cpu();
        let ((), verification) = calibration.during(work).await;
        let processes = ["host", "Postgres"].into_iter().zip(targets);
        for (((name, target), before), after) in processes.zip(before).zip(cpu()) {
            if let Some((before, after)) = before.zip(after) {
                let label = format!("{name} CPU per {operation}, verifications");
                report.add(&label, (after - before) / self.count / verification, target);
            }
        }
        let after = self.host.metrics().await;
        after.log_increases(&metrics, "bucket_operations_total");
        after.limit_hits(&metrics);
        if operation.ends_with("flush") {
            let requests = after.since(&metrics, "bucket_operations_total") / self.count;
            report.add(&format!("bucket requests per {operation}"), requests, None);
        }
    }
}
