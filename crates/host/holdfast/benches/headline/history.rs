//! The weekly scrubs of a space with a long history, with and without a write in each week.

use std::time::Duration;

use backup::SCRUBS_PER_FULL_SCRUB;
use tokio::time::sleep;

use crate::host::Storage;
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::{Tenant, enroll};
use crate::{Run, scaled};

const MESSAGES: usize = 15;
const VERSIONS_PER_MESSAGE: usize = 200;

/// The seconds of the scrubs in one cycle of weeks.
struct Cycle {
    /// The median, which is a scrub that reads only what has changed.
    usual: f64,
    /// The longest, which is the scrub that reads everything.
    full: f64,
}

pub(crate) async fn history(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[]);
    let mut tenant = enroll(&host, 1).await.remove(0);
    host.stop();
    let messages = scaled(MESSAGES, run.scale);
    write(&storage, &mut tenant, messages, VERSIONS_PER_MESSAGE).await;
    // The first scrub has no earlier listing to compare with.
    scrub(&storage).await;

    let unchanged = run_cycle(async || scrub(&storage).await).await;
    let changed = run_cycle(async || {
        write(&storage, &mut tenant, 1, 1).await;
        scrub(&storage).await
    });
    let changed = changed.await;

    let versions = messages * VERSIONS_PER_MESSAGE;
    let measure = format!("scrub of {versions} unchanged versions, ms");
    report.add(&measure, unchanged.usual * 1e3, None);
    report.add("the same after one write, ms", changed.usual * 1e3, None);
    report.add("ratio", changed.usual / unchanged.usual, AtMost(2.0));
    let rate = versions as f64 / unchanged.full;
    report.add("versions a second in a full scrub", rate, None);
}

async fn run_cycle(mut week: impl AsyncFnMut() -> f64) -> Cycle {
    let mut seconds = Vec::new();
    for _ in 0..SCRUBS_PER_FULL_SCRUB {
        seconds.push(week().await);
    }

    seconds.sort_by(f64::total_cmp);
    Cycle {
        usual: seconds[seconds.len() / 2],
        full: seconds[seconds.len() - 1],
    }
}

/// Runs the host until it has stored and backed up `messages` messages of `versions` each.
async fn write(storage: &Storage, tenant: &mut Tenant, messages: usize, versions: usize) {
    let host = storage.serve(&[]);
    let mut socket = tenant.dial(host.address).await.unwrap();
    for _ in 0..messages {
        tenant.push(versions).call(&mut socket).await.unwrap();
    }

    drop(socket);
    host.stop();
}

/// Makes the space due, and returns the seconds of its scrub at the default scrub rate.
async fn scrub(storage: &Storage) -> f64 {
    let made_due = storage.query("WITH due AS (UPDATE spaces SET scrubbed_at = 1) SELECT 0");
    made_due.expect("this scenario needs Postgres");
    let host = storage.serve(&[]);
    while host.metrics().await.sum("scrubs_total") == 0.0 {
        sleep(Duration::from_millis(100)).await;
    }

    // The job records its duration shortly after its outcome.
    sleep(Duration::from_millis(100)).await;
    let metrics = host.metrics().await;
    host.stop();
    metrics.sum(r#"job_duration_seconds_sum{name="scrub"}"#)
}
