//! The cost of sending versions: to readers that are connected, and to a new device.

use std::time::Duration;

use futures::future::{join, join_all};
use minca_client::SystemRandomness;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use minca_sync::envelope::write_sync;
use minca_sync::message::{RequestId, write_stored, write_want};
use testkit::raw_client::{BINARY, RawFrame, RawSocket, SocketEvent, UpgradeRequest};
use tokio::time::interval;

use crate::client::{Request, TIMEOUT};
use crate::host::Storage;
use crate::quiet::Meter;
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::enroll;
use crate::{Run, scaled};

const READERS: usize = 50;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const RECORDS: usize = 10_000;
const DEVICES: usize = 4;

/// One device writes 100 times a second. Fifty others receive each version and acknowledge it.
pub(crate) async fn live(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[]);
    let mut writer = enroll(&host, 1).await.remove(0);
    let mut socket = writer.connect(host.address).await.unwrap();
    let mut readers = Vec::new();
    for _ in 0..READERS {
        let reader = writer.other_device();
        let socket = reader.connect(host.address).await.unwrap();
        readers.push((reader.device.did(), socket));
    }

    let writes = scaled(1_000, run.scale);
    let pushes: Vec<_> = (0..writes).map(|_| writer.push(1)).collect();
    let ids = || pushes.iter().map(|push| &push.response.1);

    // Each reader acknowledges the previous version, and then waits for the next.
    let scripts = readers.iter().map(|(did, _)| {
        let mut frame = Vec::new();
        let requests = ids().map(|id| {
            let stored = ContentId::parse(id).unwrap();
            let stored = write_sync(did, |out| write_stored(out, [&stored]));
            Request {
                frame: std::mem::replace(&mut frame, RawFrame::new(BINARY, stored).encode()),
                response: (r#""type":"push-update""#, id.clone()),
                writes: 0,
            }
        });
        requests.collect::<Vec<_>>()
    });
    let scripts: Vec<_> = scripts.collect();

    let reading = readers.iter_mut().zip(scripts);
    let reading = join_all(reading.map(async |((_, socket), script)| {
        for request in script {
            request.call(socket).await.unwrap();
        }
    }));
    let writing = async {
        let mut ticks = interval(WRITE_INTERVAL);
        for push in &pushes {
            ticks.tick().await;
            push.call(&mut socket).await.unwrap();
        }
    };

    let meter = Meter::new(&storage, &host, writes * READERS);
    let work = async { drop(join(writing, reading).await) };
    meter.measure(report, "delivery", [None; 2], work).await;
}

/// New devices reconcile and fetch 10,000 records, one device at a time.
pub(crate) async fn download(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[]);
    let mut writer = enroll(&host, 1).await.remove(0);
    let mut socket = writer.connect(host.address).await.unwrap();
    let batches = scaled(RECORDS / 200, run.scale);
    let mut wants = Vec::new();
    for batch in 0..batches {
        // Without earlier records, no write is an edit.
        let versions = (0..200).map(|_| {
            writer.records.clear();
            writer.write()
        });
        let versions: Vec<_> = versions.collect();
        writer.request(&versions).call(&mut socket).await.unwrap();
        let ids: Vec<_> = versions.iter().map(Version::id).collect();
        let id = RequestId::from(batch as u32);
        wants.push(write_sync(&writer.device.did(), |out| {
            write_want(out, id, &ids)
        }));
    }
    host.flush().await;
    let work = async {
        for _ in 0..DEVICES {
            let space = writer.space.clone();
            let device = writer.other_device().device;
            let random = Box::new(SystemRandomness);
            let mut replica = Replica::new(space, device, LocalStore::in_memory(), random);
            let connection = Connection::open(&host.url, &mut replica, Options::default());
            let mut connection = connection.await.unwrap();
            connection
                .sync_until_level(&mut replica, TIMEOUT)
                .await
                .unwrap();
            assert_eq!(replica.store().len(), batches * 200);
        }
    };
    let meter = Meter::new(&storage, &host, DEVICES * batches * 200);
    meter
        .measure(report, "record", [Some(AtMost(0.3)), None], Box::pin(work))
        .await;

    let offer =
        |upgrade: UpgradeRequest| upgrade.header("Sec-WebSocket-Extensions", "permessage-deflate");
    let compressed = writer.other_device().dial_with(host.address, offer).await;
    for (name, mut socket) in [("plain", socket), ("compressed", compressed.unwrap())] {
        let records = DEVICES * batches * 200;
        let mut bytes = 0;
        let fetch = async {
            for want in wants.iter().cycle().take(DEVICES * batches) {
                socket.send_binary(want).await.unwrap();
                bytes += versions_bytes(&mut socket).await;
            }
        };
        let meter = Meter::new(&storage, &host, records);
        let operation = format!("{name} fetch");
        meter.measure(report, &operation, [None; 2], fetch).await;
        let target = (name == "compressed").then_some(AtMost(850.0));
        let per_record = bytes as f64 / records as f64;
        report.add(
            &format!("wire bytes per record, {name}"),
            per_record,
            target,
        );
    }
}

/// The size on the wire of the next `versions` message, which is much larger than any other.
async fn versions_bytes(socket: &mut RawSocket) -> usize {
    loop {
        match socket.recv(TIMEOUT).await.unwrap().event {
            // The raw client does not inflate.
            SocketEvent::InvalidFrame(frame) => return frame.payload.len(),
            SocketEvent::Binary(message) if message.len() > 16 << 10 => return message.len(),
            SocketEvent::Binary(_) | SocketEvent::Ping(_) => {}
            end => panic!("{end:?}"),
        }
    }
}
