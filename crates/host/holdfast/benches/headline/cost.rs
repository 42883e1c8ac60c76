//! What a host's bill depends on: the bytes in Postgres, and the bucket requests and statements of
//! backups. The workload is that of the sizing guide, with the spaces' writes interleaved.

use std::time::Duration;

use futures::future::join_all;
use hyper::Method;
use tokio::time::sleep;

use crate::host::{Host, Storage};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::enroll;
use crate::usage::written_bytes;
use crate::{Run, scaled};

const SPACES: usize = 100;
const BURSTS: usize = 72;
/// Each burst has a new note, because a note lasts only an hour.
const WRITES_PER_BURST: usize = 3;
/// Stands in for autovacuum, which would not run often enough in so short a time.
const BURSTS_PER_VACUUM: usize = 8;

const PAUSE: &str = "/admin/bucket/pause";
const IDLE_TIME: Duration = Duration::from_secs(30);

pub(crate) async fn cost(run: Run, report: &mut Report) {
    let mut storage = Storage::new(run.backend);
    storage.count_statements();
    let empty = storage.database_bytes();
    let host = storage.serve(&["--bucket-compaction-delay=4s"]);
    host.send(Method::POST, PAUSE).await;
    let mut tenants = enroll(&host, SPACES).await;
    let sockets = join_all(tenants.iter().map(|tenant| tenant.connect(host.address))).await;
    let mut sockets: Vec<_> = sockets.into_iter().map(Result::unwrap).collect();
    let mut wire_bytes = 0;
    let mut flush = [0.0; 2];
    let bursts = scaled(BURSTS, run.scale);
    for burst in 1..=bursts {
        let pushes = tenants
            .iter_mut()
            .zip(&mut sockets)
            .map(async |(tenant, socket)| {
                let (push, bytes) = tenant.push_with_new_note(WRITES_PER_BURST);
                push.call(socket).await.unwrap();
                bytes
            });
        wire_bytes += join_all(pushes).await.into_iter().sum::<usize>();
        flush = per_space(&storage, &host, host.flush()).await;
        if burst % BURSTS_PER_VACUUM == 0 {
            storage.vacuum();
        }
    }
    // A request to flush also scans every shard, which a flush that comes due does not.
    flush[1] -= per_space(&storage, &host, host.flush()).await[1];
    report.add("PUTs and LISTs per flush", flush[0], AtMost(1.1));
    report.add("statements per flush", flush[1], None);

    let compact = async {
        host.send(Method::DELETE, PAUSE).await;
        while host.metrics().await.sum("compactions_total") < SPACES as f64 {
            sleep(Duration::from_millis(100)).await;
        }
    };
    let [requests, _] = per_space(&storage, &host, compact).await;
    report.add("PUTs and LISTs per compaction", requests, AtMost(1.2));

    storage.vacuum();
    let stored = storage.database_bytes() - empty;
    let versions = (SPACES * bursts * WRITES_PER_BURST) as f64;
    report.add("database bytes per version", stored / versions, None);
    report.add(
        "the same, relative to the wire",
        stored / wire_bytes as f64,
        None,
    );
    storage.log_table_sizes(versions);

    drop(sockets);
    host.stop();
    let host = storage.serve(&[]);
    for tenant in &mut tenants {
        let mut socket = tenant.connect(host.address).await.unwrap();
        tenant.push(1).call(&mut socket).await.unwrap();
    }
    let [requests, _] = per_space(&storage, &host, host.flush()).await;
    report.add(
        "PUTs and LISTs per flush after a restart",
        requests,
        AtMost(1.1),
    );
    // Lets the jobs that run at start-up finish.
    sleep(IDLE_TIME / 3).await;
    let [_, statements] = per_space(&storage, &host, sleep(IDLE_TIME)).await;
    let per_minute = statements * SPACES as f64 * 60.0 / IDLE_TIME.as_secs_f64();
    report.add("statements a minute on an idle host", per_minute, None);

    host.stop();
    storage.query("WITH due AS (UPDATE spaces SET scrubbed_at = 1) SELECT 0");
    let host = storage.serve(&[]);
    while host.metrics().await.sum("scrubs_total") < SPACES as f64 {
        sleep(Duration::from_millis(100)).await;
    }
    let listings = host
        .metrics()
        .await
        .sum(r#"bucket_operations_total{operation="list""#);
    // A space's first scrub is a full one, which lists its segments and its files. The count also
    // includes the listings of the start.
    report.add(
        "LISTs per full scrub",
        listings / SPACES as f64,
        AtMost(2.1),
    );
}

/// Long enough for two rounds of the least frequent timer that sends requests.
const UNUSED_SECONDS: f64 = 90.0 * 60.0;

pub(crate) async fn unused(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[
        "--hosting-enabled=true",
        "--hosting-free=false",
        "--billing-price-per-gb=1.50",
    ]);
    let written = || written_bytes(host.pid());
    sleep(IDLE_TIME).await;
    let metrics = host.metrics().await;
    let bytes = written();
    let seconds = UNUSED_SECONDS * run.scale;
    sleep(Duration::from_secs_f64(seconds)).await;
    let per_day = |count: f64| count * 86_400.0 / seconds;
    let requests = host
        .metrics()
        .await
        .since(&metrics, "bucket_operations_total");
    report.add("bucket requests a day", per_day(requests), AtMost(500.0));
    report.add(
        "MB written a day",
        per_day(written() - bytes) / 1e6,
        AtMost(50.0),
    );
}

/// The PUTs and LISTs, and the statements, per space during `work`.
async fn per_space(storage: &Storage, host: &Host, work: impl Future<Output = ()>) -> [f64; 2] {
    let metrics = host.metrics().await;
    let statements = storage.statements();
    work.await;
    let after = host.metrics().await;
    let statements = storage.statements() - statements;
    let requests = ["put", "list"].map(|name| {
        after.since(
            &metrics,
            &format!("bucket_operations_total{{operation=\"{name}\""),
        )
    });
    [requests.iter().sum(), statements].map(|count: f64| count / SPACES as f64)
}
