//! The workloads that `./bench --against` compares. Each runs with both kinds of device, on a new
//! host. The host uses SQLite, so its CPU time includes the database's.

mod device;
mod site;

use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use minca_record::version::Version;
use tokio::time::sleep;

use crate::Run;
use crate::file::{FullDevice, STORED_FILES};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::COLLECTION;
use crate::usage::memory_kib;
use device::{Device, Initiator, Kind};
pub(crate) use site::Cost;
use site::Site;

/// A name, and the code that measures a host binary.
pub(crate) type Part = (&'static str, fn(&str) -> LocalBoxFuture<'_, Vec<Cost>>);

pub(crate) const PARTS: &[Part] = &[
    ("writes", |binary| Box::pin(run(binary, writes))),
    ("rates", |binary| Box::pin(crate::rates::costs(binary))),
    ("live", |binary| Box::pin(run(binary, live))),
    ("download", |binary| Box::pin(run(binary, download))),
    ("collections", |binary| Box::pin(run(binary, transfers))),
    ("files", |binary| Box::pin(run(binary, files))),
    ("idle", |binary| Box::pin(run(binary, idle))),
];

const WRITERS: usize = 40;
const CONCURRENT_ROUNDS: usize = 15;
const READERS: usize = 20;
const LIVE_WRITES: usize = 30;
const DOWNLOADED_RECORDS: usize = 2_000;
const SPREAD_RECORDS: usize = 500;
const FILE_BYTES: usize = 16 << 20;
const IDLE_SPACES: usize = 75;
const SOCKETS_PER_IDLE_SPACE: usize = 4;

async fn run(binary: &str, workload: impl AsyncFn(&mut Site)) -> Vec<Cost> {
    let mut costs = Vec::new();
    for kind in [Kind::Client, Kind::App] {
        let mut site = Site::start(binary, kind);
        workload(&mut site).await;
        costs.extend(site.into_costs());
    }
    costs
}

/// The cost of records in as many collections, relative to the same records in one.
pub(crate) async fn collections(_: Run, report: &mut Report) {
    let costs = Box::pin(run(&crate::host::binary(), transfers)).await;
    let kinds = [("client", Some(AtMost(2.0))), ("app", None)];
    for ((kind, target), costs) in kinds.into_iter().zip(costs.chunks(4)) {
        for (index, direction) in ["upload", "download"].into_iter().enumerate() {
            let ratio = costs[index + 2].value / costs[index].value;
            let measure = format!("{kind}: {direction}, 500 collections / one");
            report.add(&measure, ratio, target);
        }
    }
}

/// Devices with a space each write all at once, and then one at a time.
async fn writes(site: &mut Site) {
    let mut writers = Vec::new();
    for initiator in Initiator::alternating(WRITERS) {
        let tenant = site.add_space().await;
        writers.push(site.device(&tenant, initiator));
    }
    join_all(writers.iter_mut().map(|writer| writer.sync(0))).await;

    let concurrent = writers.iter_mut().map(async |writer| {
        for _ in 0..CONCURRENT_ROUNDS {
            writer.write().await;
        }
    });
    site.measure("concurrent writes", join_all(concurrent))
        .await;

    let isolated = async {
        for writer in &mut writers {
            writer.write().await;
        }
    };
    site.measure("isolated writes", isolated).await;
}

/// One device writes, and each write reaches all readers before the next.
async fn live(site: &mut Site) {
    let tenant = site.add_space().await;
    let mut writer = site.connect(&tenant, Initiator::Device).await;
    let readers = Initiator::alternating(READERS).map(|role| site.connect(&tenant, role));
    let mut readers = join_all(readers).await;

    let deliver = async {
        for count in 1..=LIVE_WRITES {
            writer.write().await;
            join_all(readers.iter_mut().map(|reader| reader.sync(count))).await;
        }
    };
    site.measure("live delivery", deliver).await;
}

/// New devices download one collection.
async fn download(site: &mut Site) {
    let mut tenant = site.add_space().await;
    let mut socket = tenant.connect(site.host.address).await.unwrap();
    for _ in 0..DOWNLOADED_RECORDS / 200 {
        let versions: Vec<Version> = (0..200).map(|_| tenant.write_new_record()).collect();
        tenant.request(&versions).call(&mut socket).await.unwrap();
    }
    drop(socket);

    for initiator in Initiator::alternating(2) {
        let mut device = site.device(&tenant, initiator);
        let name = "first download of 2,000 records";
        site.measure(name, device.sync(DOWNLOADED_RECORDS)).await;
    }
}

/// Records that were written offline go up and down, in one collection and then in one each.
async fn transfers(site: &mut Site) {
    for (collections, label) in [(1, "one collection"), (SPREAD_RECORDS, "500 collections")] {
        for initiator in Initiator::alternating(2) {
            let tenant = site.add_space().await;
            let mut writer = site.device(&tenant, initiator);
            for number in 0..SPREAD_RECORDS {
                writer.write_offline(&format!("{COLLECTION}{}", number % collections));
            }
            let reader = site.device(&tenant, initiator);
            for (direction, mut device) in [("upload", writer), ("download", reader)] {
                let name = format!("{direction} of 500 records in {label}");
                site.measure(&name, device.sync(SPREAD_RECORDS)).await;
            }
        }
    }
}

/// One file goes up, and down to another device.
async fn files(site: &mut Site) {
    const UPLOAD: &str = "upload of a file";
    const DOWNLOAD: &str = "download of a file";
    let mut tenant = site.add_space().await;
    let host = &site.host;

    if site.kind == Kind::Client {
        let [mut writer, mut reader] = [(); 2].map(|()| FullDevice::new(&tenant));
        let (file, record) = writer.add_file(FILE_BYTES);
        let upload = writer.upload(&host.url, file, &record);
        site.measure(UPLOAD, upload).await.unwrap();
        let download = reader.download(&host.url, file);
        return site.measure(DOWNLOAD, download).await.unwrap();
    }

    let writer = site.connect(&tenant, Initiator::Device).await;
    let mut contents = vec![0; FILE_BYTES];
    rand::fill(&mut contents[..]);
    let file = writer.app().add_file(contents);
    let record = tenant.write_file(&file);
    let upload = async {
        writer.app().records.write(record.object());
        // Seldom, because a scrape costs the host CPU time too.
        while host.metrics().await.sum(STORED_FILES) == 0.0 {
            sleep(Duration::from_secs(1)).await;
        }
    };
    site.measure(UPLOAD, upload).await;
    drop(writer);

    let mut reader = site.device(&tenant, Initiator::Device);
    let download = async {
        reader.sync(1).await;
        reader.app().open(file);
        reader.until_app(|app| app.files.has(&file)).await;
    };
    site.measure(DOWNLOAD, download).await;
}

/// Devices connect, and then only send the hellos of their heartbeats, without the pauses.
async fn idle(site: &mut Site) {
    let mut devices = Vec::new();
    for _ in 0..IDLE_SPACES {
        let mut tenant = site.add_space().await;
        let mut socket = tenant.dial(site.host.address).await.unwrap();
        tenant.push(1).call(&mut socket).await.unwrap();
        let initiators = Initiator::alternating(SOCKETS_PER_IDLE_SPACE);
        devices.extend(initiators.map(|initiator| site.device(&tenant, initiator)));
    }

    let connect = async {
        for space in devices.chunks_mut(5 * SOCKETS_PER_IDLE_SPACE) {
            join_all(space.iter_mut().map(|device| device.sync(1))).await;
        }
    };
    site.measure("connections", connect).await;

    let hellos = async {
        for _ in 0..4 {
            join_all(devices.iter_mut().map(Device::heartbeat)).await;
        }
    };
    site.measure("hellos of idle sockets", hellos).await;
    // The whole heap, because the sockets reuse what the set-up has freed.
    let mib = memory_kib(site.host.pid(), "RssAnon") / 1024.0;
    site.add("memory with 300 idle sockets, MiB", mib);
}
