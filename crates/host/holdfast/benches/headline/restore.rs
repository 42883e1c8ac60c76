//! A restore from a folder bucket after the database is lost.

use std::time::{Duration, Instant};

use crate::host::Storage;
use crate::report::Report;
use crate::report::Target::{AtLeast, AtMost};
use crate::tenant::populate;
use crate::{Run, scaled};

/// The target is 10,000 spaces in five minutes.
const SPACES_PER_SECOND: f64 = 34.0;

/// Restores 1,000 spaces of 20 versions.
pub(crate) async fn restore(run: Run, report: &mut Report) {
    let mut storage = Storage::new(run.backend);
    let tenants = populate(&storage, scaled(1_000, run.scale), 20).await;
    storage.replace_database();

    let started = Instant::now();
    storage.run("restore");
    let host = storage.serve(&[]);
    // The background restore reaches the oldest space last.
    tenants[0].connect(host.address).await.unwrap();
    let seconds = started.elapsed().as_secs_f64();
    report.add("time until a space is served, s", seconds, AtMost(5.0));
    let count = tenants.len() as f64;
    while host.metrics().await.sum("spaces_restored_total") < count {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let rate = count / started.elapsed().as_secs_f64();
    report.add(
        "spaces restored per second",
        rate,
        AtLeast(SPACES_PER_SECOND),
    );
}
