//! Files: from a device to the host, into its bucket, and out to other devices (05 §16.6).

use std::io::{Cursor, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use holdfast::restore;
use member::client::Connection;
use member::files::{FolderFiles, SealedFile};
use member::identity::Account;
use member::replica::Replica;
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::files::MAX_FILE_SIZE;
use minca_record::version::Version;
use store::{SqliteReader, Store};
use testkit::{eventually, eventually_eq};

use crate::kit::{Kit, WAIT, body, found, now};
use crate::restoring::lose_the_database;
use crate::verifying::{flip, verify};

/// The metric of what the bucket was given of files.
const KEPT: &str = "minca_host_file_bytes_total{direction=\"in\"}";

/// What a file holds: any bytes, the same each time.
pub fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at / 251 + at) as u8).collect()
}

/// A host, and a device there that adds files.
pub struct Adding {
    pub kit: Kit,
    pub account: Account,
    pub space: Space,
    pub device: Replica,
    pub connection: Connection,
}

impl Adding {
    pub async fn start(flags: &[&str]) -> Adding {
        Adding::start_on(Kit::start_with(flags).await).await
    }

    async fn start_on(mut kit: Kit) -> Adding {
        let (account, space) = found(Visibility::Private);
        kit.carry(&space).await;
        let mut device = kit.device(&account, &space, true);
        let connection = kit.connect(&mut device).await;
        Adding {
            kit,
            account,
            space,
            device,
            connection,
        }
    }

    /// Writes a record with a file, and waits until the host has the file.
    pub async fn add(&mut self, mut bytes: &[u8]) -> SealedFile {
        let written = self
            .device
            .write_file("app.file", "a file", &mut bytes, now());
        let (version, file) = written.unwrap();
        self.push(&version, &file).await;
        file
    }

    /// Pushes a version that names a file, and waits until the host has the file.
    async fn push(&mut self, version: &Version, file: &SealedFile) {
        self.kit.secret(file.named.id.to_string());
        self.connection
            .push(&mut self.device, version)
            .await
            .unwrap();
        self.until_kept(file).await;
    }

    /// The device comes again, and stays until the host has a file.
    async fn bring_again(&mut self, file: &SealedFile) {
        self.connection = self.kit.connect(&mut self.device).await;
        self.until_kept(file).await;
    }

    async fn until_kept(&mut self, file: &SealedFile) {
        self.connection
            .serve_until_kept(&mut self.device, file.named, WAIT, |_| {})
            .await
            .unwrap();
    }

    /// What another device gets of a file.
    pub async fn fetched(&mut self, file: &SealedFile) -> Vec<u8> {
        let mut other = self.kit.device(&self.account, &self.space, false);
        let mut connection = self.kit.connect(&mut other).await;
        connection.sync_until_level(&mut other, WAIT).await.unwrap();
        let fetched = connection.fetch_file(&mut other, file.named, None, WAIT, |_| {});
        fetched.await.unwrap();
        let mut out = Vec::new();
        let length = member::files::content_length(file.named.size);
        other.read_file(file, &(0..length), &mut out).unwrap();
        connection.close(&mut other).await;
        out
    }

    /// The files in the bucket's folder, without their chunk lists.
    fn in_bucket(&self) -> Vec<PathBuf> {
        let mut folders = vec![self.kit.bucket().join("files")];
        let mut files = Vec::new();
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).into_iter().flatten() {
                let path = entry.unwrap().path();
                match path.is_dir() {
                    true => folders.push(path),
                    false if path.extension().is_none() => files.push(path),
                    false => {}
                }
            }
        }
        files
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_every_size_travel_through_a_host() {
    let mut adding = Adding::start(&[]).await;
    for length in [0, 1, 262_126, 262_127, 262_128, 5 << 20, 12 << 20] {
        let bytes = content(length);
        let file = adding.add(&bytes).await;
        assert!(adding.fetched(&file).await == bytes, "{length}");
    }
    assert_eq!(adding.in_bucket().len(), 7);
    adding.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_outlives_its_device_and_a_restart() {
    let mut adding = Adding::start(&[]).await;
    let bytes = content(6 << 20);
    let file = adding.add(&bytes).await;
    adding.kit.restart().await;
    assert!(adding.fetched(&file).await == bytes);
    adding.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_cut_off_goes_on_where_it_was() {
    goes_on(Adding::start(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_cut_off_goes_on_where_it_was_at_garage() {
    let (kit, _secret) = Kit::start_at_garage().await;
    goes_on(Adding::start_on(kit).await).await;
}

/// How many whole chunks the bucket was given.
fn chunks_kept(metrics: &str) -> usize {
    let bytes = metrics.lines().find_map(|line| line.strip_prefix(KEPT));
    let bytes: usize = bytes.map_or(0, |bytes| bytes.trim().parse().unwrap());
    bytes / 262_144
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_outlives_the_database_and_damage_is_found_and_mended() {
    let mut adding = Adding::start(&[]).await;
    let bytes = content(6 << 20);
    let file = adding.add(&bytes).await;
    adding.kit.stop().await;
    lose_the_database(&adding.kit);
    restore::run(&adding.kit.config(), false).await.unwrap();
    adding.kit.restart().await;
    adding.kit.until_restored(1).await;
    assert!(adding.fetched(&file).await == bytes);
    adding.kit.stop().await;

    let config = adding.kit.config();
    let whole = verify(&config, &[]).await;
    assert!(whole.is_good() && whole.files == 1);
    flip(&adding.in_bucket()[0]);
    let found = verify(&config, &["--repair"]).await;
    assert_eq!(found.inconsistent_spaces.len(), 1);
    // Once what is damaged is gone it is fetched anew.
    adding.kit.restart().await;
    let is_wanted = async || {
        let reader = SqliteReader::open(&config.data).await;
        let reader = reader.unwrap().into_store();
        let space = adding.space.id();
        let files = reader.files_to_fetch(&space, None, 1);
        let files = files.await.unwrap();
        reader.close().await;
        !files.files.is_empty()
    };
    eventually!(is_wanted().await);
    adding.bring_again(&file).await;
    assert!(adding.fetched(&file).await == bytes);
    adding.kit.stop().await;
    assert!(verify(&config, &[]).await.inconsistent_spaces.is_empty());
}

async fn goes_on(mut adding: Adding) {
    let bytes = content(16 << 20);
    let written = adding
        .device
        .write_file("app.file", "a film", &mut Cursor::new(&bytes), now());
    let (version, file) = written.unwrap();
    adding
        .connection
        .push(&mut adding.device, &version)
        .await
        .unwrap();
    // Some of it is in the bucket when the host goes down.
    let node = adding.kit.host().did();
    while chunks_kept(&adding.kit.metrics().await) == 0 {
        let moment = Duration::from_millis(20);
        let driven = adding
            .connection
            .drive(&mut adding.device, moment, |_| false);
        driven
            .await
            .expect_err("it goes on for as long as it is let");
    }
    let served = adding.device.sync().chunks_served(&node, &file.named.id);
    adding.kit.restart().await;
    adding.bring_again(&file).await;
    let later = adding.device.sync().chunks_served(&node, &file.named.id);
    let again = served + later - 65;
    assert!(again <= 20, "{again} of 65 chunks were fetched again");
    assert!(adding.fetched(&file).await == bytes);
    adding.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_space_gives_no_file_away() {
    let mut adding = Adding::start(&[]).await;
    let file = adding.add(&content(300_000)).await;
    let (account, space) = found(Visibility::Public);
    adding.kit.carry(&space).await;
    let mut stranger = adding.kit.device(&account, &space, true);
    let mut connection = adding.kit.connect(&mut stranger).await;
    // It names the file as well, which it can't bring, and asks for it.
    let write = member::replica::Write {
        collection: "app.file".to_owned(),
        body: Some(body("mine")),
        files: vec![file.entry()],
        ..Default::default()
    };
    let version = stranger.write(write, now()).unwrap();
    connection.push(&mut stranger, &version).await.unwrap();
    let fetched = connection.fetch_file(&mut stranger, file.named, None, WAIT, |_| {});
    assert!(fetched.await.is_err());
    adding.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sync_round_goes_on_while_a_file_moves() {
    let mut adding = Adding::start(&[]).await;
    let file = adding.add(&content(40 << 20)).await;
    let mut other = adding.kit.device(&adding.account, &adding.space, false);
    let mut connection = adding.kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    let node = adding.kit.host().did();
    let moment = Duration::from_millis(1);
    let begun = connection.fetch_file(&mut other, file.named, None, moment, |_| {});
    begun.await.expect_err("it takes longer");
    let note = other.create("app.note", body("meanwhile"), now()).unwrap();
    connection.push(&mut other, &note).await.unwrap();
    let is_stored = |other: &Replica| other.holdings().is_stored_by(&note.id(), &node);
    connection.drive(&mut other, WAIT, is_stored).await.unwrap();
    assert!(
        other.sync().is_fetching(&node, &file.named.id),
        "the file was first"
    );
    adding.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_no_version_names_any_more_leaves_the_bucket() {
    let mut adding = Adding::start(&[]).await;
    let file = adding.add(&content(300_000)).await;
    adding.add(&content(6 << 20)).await;
    assert_eq!(adding.in_bucket().len(), 2);
    let named = adding.device.records(None);
    let record = named
        .iter()
        .find(|record| adding.device.files_of(&record.id).contains(&file));
    let key = record.unwrap().key.clone();
    let edit = adding
        .device
        .edit(&key, body("without a file"), now())
        .unwrap();
    adding
        .connection
        .push(&mut adding.device, &edit)
        .await
        .unwrap();
    let host = adding.kit.host().did();
    let is_stored = |device: &Replica| device.holdings().is_stored_by(&edit.id(), &host);
    let stored = adding.connection.drive(&mut adding.device, WAIT, is_stored);
    stored.await.unwrap();
    let twelve_hours_later = "UPDATE files SET since = since - 43200;
        UPDATE spaces SET files_to_delete_since = files_to_delete_since - 43200";
    crate::lapsing::change(&mut adding.kit, twelve_hours_later).await;
    eventually_eq!(adding.in_bucket().len(), 1);
    adding.kit.finish().await;
}

/// The largest file there may be: 2 GiB as it is stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_file_travels_through_a_host() {
    if std::env::var_os("HOLDFAST_SLOW_TESTS").is_none() {
        return;
    }
    // Read as fast as it comes.
    let flags = [
        "--limits-read-bytes-per-second=4GB",
        "--limits-read-messages-per-second=1000000",
    ];
    let mut adding = Adding::start(&flags).await;
    let folder = tempfile::tempdir().unwrap();
    let keeps_in = |device: &mut Replica, name: &str| {
        let files = FolderFiles::open(folder.path().join(name)).unwrap();
        device.sync_mut().keep_files_in(Box::new(files));
    };
    keeps_in(&mut adding.device, "one");
    let length = member::files::content_length(MAX_FILE_SIZE);
    let mut zeros = std::io::repeat(0).take(length);
    let written = adding
        .device
        .write_file("app.file", "a film", &mut zeros, now());
    let (version, file) = written.unwrap();
    assert_eq!(file.named.size, MAX_FILE_SIZE);
    // That took longer than a host waits for a device that says nothing.
    adding.connection = adding.kit.connect(&mut adding.device).await;
    adding.push(&version, &file).await;

    let mut other = adding.kit.device(&adding.account, &adding.space, false);
    keeps_in(&mut other, "other");
    let mut connection = adding.kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    let long = Duration::from_secs(1_200);
    let fetched = connection.fetch_file(&mut other, file.named, None, long, |_| {});
    fetched.await.unwrap();
    let mut zeros = Zeros(0);
    other.read_file(&file, &(0..length), &mut zeros).unwrap();
    assert_eq!(zeros.0, length);
    adding.kit.finish().await;
}

/// Counts the zeros written to it, and takes nothing else.
struct Zeros(u64);

impl Write for Zeros {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        assert!(bytes.iter().all(|byte| *byte == 0));
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
