//! The throughput of one file to and from a host with a folder bucket.

use std::time::{Duration, Instant};

use anyhow::Result;
use clock::UnixTime;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::files_entry;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::{SystemRandomness, Write};
use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::json::Object;
use minca_record::url::NodeUrl;
use minca_record::version::Version;

use crate::client::TIMEOUT;
use crate::host::{Host, Storage};
use crate::report::Report;
use crate::report::Target::AtLeast;
use crate::tenant::{Tenant, enroll};
use crate::usage::cpu_seconds;
use crate::{Run, scaled};

/// Several times the burst that the rate limits allow.
const FILE_BYTES: usize = 256 << 20;

/// The counter of the files that a host has stored.
pub(crate) const STORED_FILES: &str = r#"file_fetches_total{result="stored"}"#;

/// The transfers of one file.
pub(crate) struct Transfers {
    pub(crate) upload: Transfer,
    pub(crate) download: Transfer,
}

/// The throughput of one transfer, and the host's CPU time for it.
pub(crate) struct Transfer {
    pub(crate) megabytes_per_second: f64,
    pub(crate) cpu_seconds_per_gb: f64,
}

pub(crate) async fn file(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let host = storage.serve(&[]);
    let tenant = enroll(&host, 1).await.remove(0);

    let bytes = scaled(FILE_BYTES, run.scale);
    let Transfers { upload, download } = transfer(&host, &host.url, &tenant, bytes).await;
    for (name, transfer) in [("upload", upload), ("download", download)] {
        let speed = transfer.megabytes_per_second;
        report.add(&format!("{name}, MB/s"), speed, AtLeast(50.0));
        let measure = format!("{name}, host's CPU per GB, s");
        report.add(&measure, transfer.cpu_seconds_per_gb, None);
    }
}

/// Uploads the host's first file through `url`, and downloads it to another device.
pub(crate) async fn transfer(
    host: &Host,
    url: &NodeUrl,
    tenant: &Tenant,
    bytes: usize,
) -> Transfers {
    let before = host.metrics().await;

    let (upload, file) = upload(host, url, tenant, bytes).await;
    let downloaded = async { FullDevice::new(tenant).download(url, file).await.unwrap() };
    let download = measure(host, file, Box::pin(downloaded)).await;

    host.metrics().await.limit_hits(&before);
    Transfers { upload, download }
}

/// Uploads the host's first file through `url`.
pub(crate) async fn upload(
    host: &Host,
    url: &NodeUrl,
    tenant: &Tenant,
    bytes: usize,
) -> (Transfer, FileRef) {
    let mut writer = FullDevice::new(tenant);
    let (file, record) = writer.add_file(bytes);
    eprintln!("  measuring: pid {}", host.pid());
    // The device itself checks only every two seconds whether the host has the file.
    let stored = measure(host, file, async {
        while host.metrics().await.sum(STORED_FILES) == 0.0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let served = async { writer.upload(url, file, &record).await.unwrap() };
    let (upload, ()) = tokio::join!(stored, served);
    (upload, file)
}

async fn measure(host: &Host, file: FileRef, transfer: impl Future<Output = ()>) -> Transfer {
    let started = Instant::now();
    let cpu_before = cpu_seconds(host.pid());
    transfer.await;

    let megabytes = file.size as f64 / 1e6;
    Transfer {
        megabytes_per_second: megabytes / started.elapsed().as_secs_f64(),
        cpu_seconds_per_gb: (cpu_seconds(host.pid()) - cpu_before) * 1e3 / megabytes,
    }
}

/// A device that runs the whole client, with its versions and files in memory.
pub(crate) struct FullDevice(Replica);

impl FullDevice {
    pub(crate) fn new(tenant: &Tenant) -> FullDevice {
        let Tenant { space, device, .. } = tenant.other_device();
        let store = LocalStore::in_memory();
        let randomness = Box::new(SystemRandomness);
        FullDevice(Replica::new(space, device, store, randomness))
    }

    /// Creates a file of at least `bytes` random bytes, and a record that refers to it.
    pub(crate) fn add_file(&mut self, bytes: usize) -> (FileRef, Version) {
        let mut chunks = (0..bytes.div_ceil(CHUNK_SIZE as usize)).map(|_| {
            let mut chunk = vec![0; CHUNK_SIZE as usize];
            rand::fill(&mut chunk[..]);
            Ok(chunk)
        });
        let list = self.0.sync_mut().files_mut().adder()(&mut chunks).unwrap();
        let id = list.id();
        let size = list.size();
        let file = FileRef { id, size };
        let body = Object::from([("text", "a file")]).into();
        let write = Write {
            files: vec![files_entry(&file)],
            ..Write::new("app.file", None, Some(body))
        };
        (file, self.0.write(write, UnixTime::now()).unwrap())
    }

    /// Pushes the record, and serves the file until the host has stored it.
    pub(crate) async fn upload(
        &mut self,
        url: &NodeUrl,
        file: FileRef,
        record: &Version,
    ) -> Result<()> {
        let mut connection = self.connect(url).await?;
        connection.push(&mut self.0, record).await?;
        let stored = connection.serve_until_stored(
            &mut self.0,
            std::slice::from_ref(&file),
            TIMEOUT,
            |_| {},
        );
        stored.await?;
        connection.close(&mut self.0).await;
        Ok(())
    }

    pub(crate) async fn download(&mut self, url: &NodeUrl, file: FileRef) -> Result<()> {
        let mut connection = self.connect(url).await?;
        let fetched = connection.fetch_file(&mut self.0, file, None, TIMEOUT, |_| {});
        fetched.await?;
        connection.close(&mut self.0).await;
        Ok(())
    }

    /// Connects and syncs.
    async fn connect(&mut self, url: &NodeUrl) -> Result<Connection> {
        let mut connection = Connection::open(url, &mut self.0, Options::default()).await?;
        connection.sync_until_level(&mut self.0, TIMEOUT).await?;
        Ok(connection)
    }
}
