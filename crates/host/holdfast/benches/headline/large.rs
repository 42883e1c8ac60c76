//! The cost of a write with 5,000 active spaces and 5,000,000 stored versions.
//!
//! Signing and verifying that many versions would take too long, so unsigned rows of the same shape
//! are committed directly to the store. They are recorded as flushed, although the bucket lacks
//! them. Only a compaction or a scrub would notice, and neither is due for hours.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use minca_client::advanced::space::draft::Position;
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::record_key::owner_part;
use minca_record::version::{Chain, VersionParts};
use rows::{Batch, RecordRow, VersionRow};
use store::postgres::PostgresOptions;
use store::{Holder, Lease, SegmentRow, Shard, SpaceBatch, Store};

use crate::host::Storage;
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::{COLLECTION, Tenant, enroll};
use crate::writes::{measure_host, tenants_cost};
use crate::{Run, scaled};

const SPACES: usize = 5_000;
const VERSIONS_PER_SPACE: u64 = 1_000;
/// Writes per tenant before and during the measurement.
const WARM_UP: usize = 4;
const WRITES: usize = 16;
/// What the sizing guide recommends for a server with 16 GB of memory.
const POSTGRES_SETTINGS: [&str; 3] = [
    "shared_buffers = '4GB'",
    "max_wal_size = '16GB'",
    "checkpoint_timeout = '30min'",
];
const LEASE_TTL: Duration = Duration::from_secs(3_600);

pub(crate) async fn large(run: Run, report: &mut Report) {
    let mut storage = Storage::new(run.backend);
    storage.configure(&POSTGRES_SETTINGS);
    let host = storage.serve(&[]);
    let mut tenants = enroll(&host, scaled(SPACES, run.scale)).await;
    host.stop();
    preload(&storage, &mut tenants).await;
    let host = storage.serve(&[]);
    let script = |tenant: &mut Tenant| (0..WARM_UP + WRITES).map(|_| tenant.push(1)).collect();
    let large = measure_host(&storage, &host, &mut tenants, WARM_UP, script).await;
    large.report_cpu(report, None);
    large.report_details(report);
    report.add("database size, GB", storage.database_bytes() / 1e9, None);
    drop((host, storage));

    let small = tenants_cost(run).await;
    let ratio = large.host / small.host;
    report.add("host CPU, relative to `tenants`", ratio, AtMost(1.5));
    if let Some((large, small)) = large.postgres.zip(small.postgres) {
        report.add(
            "Postgres CPU, relative to `tenants`",
            large / small,
            AtMost(1.5),
        );
    }
}

/// Gives each tenant a history. The host must be stopped.
async fn preload(storage: &Storage, tenants: &mut [Tenant]) {
    eprintln!("  preloading {} spaces", tenants.len());
    let sql_store = match &storage.postgres {
        None => Store::open_sqlite(storage.folder()).await.unwrap(),
        Some(server) => {
            let options = PostgresOptions::new(&server.url(), 8, LEASE_TTL).unwrap();
            Store::open_postgres(&options).await.unwrap()
        }
    };
    let store: &Store = &sql_store;
    let shards: Vec<_> = (0..store.shards()).map(Shard).collect();
    let leases = store.acquire_leases(Holder([1; 16]), &shards, LEASE_TTL);
    let leases = leases.await.unwrap();
    let commits = stream::iter(tenants).for_each_concurrent(4, async |tenant| {
        let space = tenant.space.id();
        let batch = history(tenant);
        let shard = store.shard_of(&space);
        let lease = leases.iter().find(|lease| lease.shard == shard).unwrap();
        commit_flushed(store, lease, space, batch).await;
    });
    commits.await;
    store.release_leases(&leases).await.unwrap();
    sql_store.close().await;
    if let Some(server) = &storage.postgres {
        // Otherwise the preload's maintenance would count as the cost of the measured writes.
        server.run_sql("VACUUM ANALYZE");
        server.run_sql("CHECKPOINT");
    }
}

async fn commit_flushed(store: &Store, lease: &Lease, space: ContentId, batch: Batch) {
    let writer = store.store_writer(lease, &space, rand::random()).await;
    let segment = SegmentRow {
        writer: writer.unwrap().id,
        counter: 1,
        name: "preloaded.seg".to_owned(),
        bytes: batch.inserts.iter().map(VersionRow::stored_bytes).sum(),
        versions: batch.inserts.iter().map(|row| row.id).collect(),
    };
    let batch = Arc::new(batch);
    let results = store
        .commit(&[*lease], &[SpaceBatch::new(space, batch)])
        .await;
    results.unwrap().remove(0).unwrap();
    store.record_segment(lease, &space, &segment).await.unwrap();
}

/// One version an hour by another device, of which one in four is an edit.
fn history(tenant: &mut Tenant) -> Batch {
    let model = tenant.other_device().write();
    let parts = VersionParts::split(&model);
    let owner = owner_part(model.key()).unwrap();
    let root = tenant.device.account().did();
    let mut batch = Batch::default();
    for number in 0..VERSIONS_PER_SPACE {
        let mut row = VersionRow {
            id: ContentId::from_digest(rand::random()),
            collection: COLLECTION.to_owned(),
            timestamp: model.item().0 - (VERSIONS_PER_SPACE - number) * 3_600,
            key: format!("{owner}.{}", hex::encode(&rand::random::<[u8; 13]>())),
            seq: 0,
            genesis: None,
            root,
            retain: false,
            deleted: false,
            envelope: parts.envelope.clone(),
            proof: parts.proof.clone(),
            body: parts.body.clone(),
        };

        if number % 4 == 3 {
            let first = batch.inserts.last_mut().unwrap();
            first.body = None;
            (row.key, row.seq, row.genesis) = (first.key.clone(), 1, Some(first.id));
            batch.records.pop();
        }
        batch.records.push(RecordRow {
            key: row.key.clone(),
            current: row.id,
            first: row.genesis,
        });

        tenant.sum.add(row.id.digest());
        // The measured edits reach a sample of the old records.
        if number % 20 == 0 {
            let prev = row.id;
            let genesis = row.id;
            let chain = Some(Chain { prev, genesis });
            tenant
                .records
                .push((row.key.clone(), Position { seq: 1, chain }));
        }
        batch.inserts.push(row);
    }
    batch
}
