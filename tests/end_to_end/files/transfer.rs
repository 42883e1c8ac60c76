//! File upload to the host, storage in its bucket, and download by other devices (05 §16.6).

use std::io::{Cursor, Read, Write};
use std::time::Duration;

use minca_client::Edit;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::DiskFileStore;
use minca_client::advanced::storage::files::files_entry;
use minca_record::constitution::Visibility;
use minca_record::files::MAX_FILE_SIZE;
use server::storage::recovery;
use store::Store;
use testkit::{eventually, eventually_eq};

use crate::support::{
    FileFixture, Initiator, Kit, WAIT, body, content, delete_database, flip_bit,
    new_account_with_space, now, restart_after_sql, verify, write_file_record,
};

/// Counts the file bytes written to the bucket.
const STORED_FILE_BYTES: &str = "minca_host_file_bytes_total{direction=\"in\"}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_every_size_round_trip() {
    let mut fixture = FileFixture::start(&[]).await;
    for length in [0, 1, 262_126, 262_127, 262_128, 5 << 20, 12 << 20] {
        let bytes = content(length);
        let file = fixture.upload(&bytes).await;
        assert!(fixture.download(&file).await == bytes, "{length}");
    }
    assert_eq!(fixture.bucket_files().len(), 7);
    fixture.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_served_after_a_restart_without_its_uploader() {
    let mut fixture = FileFixture::start(&[]).await;
    let bytes = content(6 << 20);
    let file = fixture.upload(&bytes).await;
    fixture.kit.restart().await;
    assert!(fixture.download(&file).await == bytes);
    fixture.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_upload_is_resumed() {
    assert_upload_resumes(FileFixture::start(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_upload_is_resumed_on_garage() {
    let (kit, _secret) = Kit::start_on_garage().await;
    assert_upload_resumes(FileFixture::start_on(kit).await).await;
}

/// The number of complete chunks written to the bucket.
fn stored_chunks(metrics: &str) -> usize {
    let bytes = metrics
        .lines()
        .find_map(|line| line.strip_prefix(STORED_FILE_BYTES));
    let bytes: usize = bytes.map_or(0, |bytes| bytes.trim().parse().unwrap());
    bytes / 262_144
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_survives_database_loss_and_corruption_is_repaired() {
    let mut fixture = FileFixture::start(&[]).await;
    let bytes = content(6 << 20);
    let file = fixture.upload(&bytes).await;
    fixture.kit.stop().await;
    delete_database(&fixture.kit);
    recovery::restore(&fixture.kit.config(), false)
        .await
        .unwrap();
    fixture.kit.restart().await;
    fixture.kit.until_restored(1).await;
    assert!(fixture.download(&file).await == bytes);
    fixture.kit.stop().await;

    let config = fixture.kit.config();
    let intact = verify(&config, &[]).await;
    assert!(intact.is_consistent() && intact.files == 1);
    flip_bit(&fixture.bucket_files()[0]);
    let report = verify(&config, &["--repair"]).await;
    assert_eq!(report.inconsistent_spaces.len(), 1);
    assert!(!report.is_consistent());
    // The host keeps the corrupt object, and fetches the file again.
    fixture.kit.restart().await;
    let is_wanted = async || {
        let reader = Store::observe_sqlite(&config.data).await.unwrap();
        let space = fixture.space.id();
        let files = reader.files_to_fetch(&space, None, 1);
        let files = files.await.unwrap();
        reader.close().await;
        !files.files.is_empty()
    };
    eventually!(is_wanted().await);
    fixture.resume_upload(&file).await;
    assert!(fixture.download(&file).await == bytes);
    fixture.kit.stop().await;
    assert!(verify(&config, &[]).await.inconsistent_spaces.is_empty());
}

async fn assert_upload_resumes(mut fixture: FileFixture) {
    let bytes = content(16 << 20);
    let (version, file) = write_file_record(
        &mut fixture.device,
        "app.file",
        "a film",
        &mut Cursor::new(&bytes),
        now(),
    );
    fixture
        .connection
        .push(&mut fixture.device, &version)
        .await
        .unwrap();
    // Part of the file is in the bucket when the host restarts.
    let node = fixture.kit.host().did();
    while stored_chunks(&fixture.kit.metrics().await) == 0 {
        let timeout = Duration::from_millis(20);
        let driven = fixture
            .connection
            .drive(&mut fixture.device, timeout, |_| false);
        driven.await.expect_err("the call only ends by timing out");
    }
    let stored = stored_chunks(&fixture.kit.metrics().await);
    fixture.kit.restart().await;
    fixture.resume_upload(&file).await;
    let later = fixture
        .device
        .sync()
        .chunks_served(&node, &file.reference.id);
    assert!(
        later <= 65 - stored,
        "{later} of 65 chunks were fetched after {stored} were stored"
    );
    assert!(fixture.download(&file).await == bytes);
    fixture.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_not_served_through_another_space() {
    let mut fixture = FileFixture::start(&[]).await;
    let file = fixture.upload(&content(300_000)).await;
    let (account, space) = new_account_with_space(Visibility::Public);
    fixture.kit.host_space(&space).await;
    let mut stranger = fixture.kit.device(&account, &space, Initiator::Device);
    let mut connection = fixture.kit.connect(&mut stranger).await;
    // The stranger references the same file, which it cannot upload, and then requests it.
    let write = minca_client::Write {
        collection: "app.file".to_owned(),
        body: Some(body("mine")),
        files: vec![files_entry(&file.reference)],
        ..Default::default()
    };
    let version = stranger.write(write, now()).unwrap();
    connection.push(&mut stranger, &version).await.unwrap();
    let fetched = connection.fetch_file(&mut stranger, file.reference, None, WAIT, |_| {});
    assert!(fetched.await.is_err());
    fixture.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_download_does_not_block_record_sync() {
    let mut fixture = FileFixture::start(&[]).await;
    let file = fixture.upload(&content(40 << 20)).await;
    let mut other = fixture
        .kit
        .device(&fixture.account, &fixture.space, Initiator::Host);
    let mut connection = fixture.kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    let node = fixture.kit.host().did();
    let timeout = Duration::from_millis(1);
    let download = connection.fetch_file(&mut other, file.reference, None, timeout, |_| {});
    download
        .await
        .expect_err("the download outlasts the timeout");
    let note = other
        .create("app.note", body("during the download"), now())
        .unwrap();
    connection.push(&mut other, &note).await.unwrap();
    let is_stored = |other: &Replica| {
        other
            .store()
            .confirmations()
            .is_stored_by(&note.id(), &node)
    };
    connection.drive(&mut other, WAIT, is_stored).await.unwrap();
    assert!(
        other.sync().is_fetching(&node, &file.reference.id),
        "the download finished before the acknowledgement"
    );
    fixture.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreferenced_file_is_deleted_from_the_bucket() {
    let mut fixture = FileFixture::start(&[]).await;
    let file = fixture.upload(&content(300_000)).await;
    fixture.upload(&content(6 << 20)).await;
    assert_eq!(fixture.bucket_files().len(), 2);

    let records = fixture.device.records(None);
    let record = records.iter().find(|record| {
        fixture
            .device
            .files()
            .attached_files(&record.id)
            .contains(&file)
    });
    let key = record.unwrap().key.clone();
    let edit = fixture
        .device
        .edit(
            &key,
            Edit::from(body("without a file")).detach(file.reference),
            now(),
        )
        .unwrap();
    fixture
        .connection
        .push(&mut fixture.device, &edit)
        .await
        .unwrap();

    let host = fixture.kit.host().did();
    let is_stored = |device: &Replica| {
        device
            .store()
            .confirmations()
            .is_stored_by(&edit.id(), &host)
    };
    let stored = fixture
        .connection
        .drive(&mut fixture.device, WAIT, is_stored);
    stored.await.unwrap();

    let twelve_hours_later = "UPDATE files SET since = since - 43200;
        UPDATE spaces SET files_to_delete_since = files_to_delete_since - 43200";
    restart_after_sql(&mut fixture.kit, twelve_hours_later).await;
    eventually_eq!(fixture.bucket_files().len(), 1);
    fixture.kit.finish().await;
}

/// The maximum file size is 2 GiB, as stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_file_round_trips() {
    let mut fixture = FileFixture::start(&[]).await;
    let folder = tempfile::tempdir().unwrap();
    let store_files_in = |device: &mut Replica, name: &str| {
        let files = DiskFileStore::open(folder.path().join(name)).unwrap();
        device.sync_mut().set_file_store(Box::new(files));
    };
    store_files_in(&mut fixture.device, "one");
    let length = minca_client::files::content_length(MAX_FILE_SIZE);
    let mut zeros = std::io::repeat(0).take(length);
    let (version, file) =
        write_file_record(&mut fixture.device, "app.file", "a film", &mut zeros, now());
    assert_eq!(file.reference.size, MAX_FILE_SIZE);
    // Encrypting the file took longer than the host's idle timeout.
    fixture.connection = fixture.kit.connect(&mut fixture.device).await;
    fixture.push(&version, &file).await;

    let mut other = fixture
        .kit
        .device(&fixture.account, &fixture.space, Initiator::Host);
    store_files_in(&mut other, "other");
    let mut connection = fixture.kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    let long_timeout = Duration::from_secs(1_200);
    let fetched = connection.fetch_file(&mut other, file.reference, None, long_timeout, |_| {});
    fetched.await.unwrap();
    let mut zeros = ZeroCounter(0);
    other
        .files_mut()
        .read_file(&file, &(0..length), &mut zeros)
        .unwrap();
    assert_eq!(zeros.0, length);
    fixture.kit.finish().await;
}

/// Counts the bytes written to it and asserts that they are all zero.
struct ZeroCounter(u64);

impl Write for ZeroCounter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        // A slice comparison is fast without optimisation, unlike a loop over 2 GiB.
        assert!(bytes == vec![0; bytes.len()]);
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
