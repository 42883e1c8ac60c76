//! Uploads while other tenants hold the upload budget, and while the spool or the bucket fails.

use std::process::Command;

use minca_record::files::ChunkList;
use minca_sync::message::{write_file_bytes, write_file_done};
use testkit::eventually_eq;
use testkit::flaky_bucket::PutFault;
use testkit::small_disk::SmallDisk;

use super::*;

/// Each of `count` tenants sends the chunk list of a film, and then nothing.
async fn stall_uploads(host: &mut TestWorker, count: u64) {
    let list = ChunkList::from_digests(PART as u64, vec![0; 20 * 32]).unwrap();
    for tenant in 10..10 + count {
        let space = space(&[&key(tenant)], &[]);
        host.host_space(&space).await;
        host.front.join(tenant, space.id(), key(tenant).did()).await;
        let mut signer = VersionSigner::new(key(tenant), &space);
        let version = crate::support::version_with_file(&mut signer, &list);
        host.front.push(tenant, &version).await;
        let want = loop {
            if let Message::WantFile(want) = host.front.next_sync(tenant).await {
                break want;
            }
        };
        let bytes = |out: &mut Vec<u8>| {
            write_file_bytes(out, want.id, &want.file, Part::List, 0, list.as_bytes());
        };
        host.front.send_sync(tenant, bytes).await;
        let done = |out: &mut Vec<u8>| write_file_done(out, want.id, &want.file, &[]);
        host.front.send_sync(tenant, done).await;
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_small_file_is_stored_beside_50_stalled_uploads() {
    let document = file_contents(20_000, 1);
    let config = WorkerConfig {
        file_memory: 64 << 20,
        ..config()
    };
    let mut fixture = Fixture::start(config, std::slice::from_ref(&document)).await;

    let host = &mut fixture.host;
    stall_uploads(host, 50).await;
    // Seven eighths of the budget hold 11 parts.
    eventually_eq!(host.limit_hits("upload_memory"), 50 - 11);

    let names = [named_file(&document)];
    fixture.reference("a", &names).await;
    fixture.wait_until_stored(&names).await;

    assert_eq!(fixture.host.limit_hits("upload_memory"), 50 - 11);
    let timeouts = fixture
        .host
        .metrics
        .file_fetches
        .with_label_values(&["timeout"]);
    assert_eq!(timeouts.get(), 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn with_a_spool_stalled_uploads_leave_the_memory_to_a_video() {
    let video = file_contents(2 * PART + 1_000, 1);
    let config = WorkerConfig {
        file_memory: 10 << 20,
        ..config_with_spool()
    };
    let mut fixture = Fixture::start(config, std::slice::from_ref(&video)).await;
    stall_uploads(&mut fixture.host, 20).await;
    // Each has got a buffer, because it is asked for a chunk.
    for tenant in 10..30 {
        while !matches!(
            fixture.host.front.next_sync(tenant).await,
            Message::WantFile(_)
        ) {}
    }

    let names = [named_file(&video)];
    fixture.reference("a", &names).await;
    fixture.wait_until_stored(&names).await;

    assert!(fixture.serves(2, &video).await);
    assert_eq!(fixture.host.limit_hits("spool_size"), 0);
}

#[tokio::test]
async fn uploads_wait_for_a_spool_that_has_reached_its_size() {
    let config = WorkerConfig {
        spool_bytes: 3 * PART,
        file_memory: 2 * PART,
        ..config_with_spool()
    };
    let mut fixture = Fixture::start(config, &[]).await;
    stall_uploads(&mut fixture.host, 5).await;
    eventually_eq!(fixture.host.limit_hits("spool_size"), 2);
    assert_eq!(fixture.host.limit_hits("upload_memory"), 0);
}

#[tokio::test]
async fn a_spool_that_is_smaller_than_the_memory_delays_no_photo() {
    let photo = file_contents(600_000, 1);
    let config = WorkerConfig {
        spool_bytes: 2 * PART,
        ..config_with_spool()
    };
    let mut fixture = Fixture::start(config, std::slice::from_ref(&photo)).await;
    stall_uploads(&mut fixture.host, 2).await;

    let names = [named_file(&photo)];
    fixture.reference("a", &names).await;
    fixture.wait_until_stored(&names).await;

    assert_eq!(fixture.host.limit_hits("spool_size"), 0);
}

#[tokio::test]
async fn uploads_use_memory_if_the_spool_cannot_be_written() {
    let photo = file_contents(600_000, 1);
    let config = WorkerConfig {
        spool_folder: Some("/dev/null".into()),
        ..config()
    };
    let mut fixture = Fixture::start(config, std::slice::from_ref(&photo)).await;

    let names = [named_file(&photo)];
    fixture.reference("a", &names).await;
    fixture.wait_until_stored(&names).await;

    assert!(fixture.serves(2, &photo).await);
    assert_eq!(fixture.host.limit_hits("spool_disk"), 1);
}

/// A disk of 32 MiB, and a worker that spools to it.
async fn start_on_small_disk(files: &[Vec<u8>]) -> (Fixture, SmallDisk) {
    let folder = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(folder.path().join("spool"), 32);
    let config = WorkerConfig {
        spool_folder: Some(disk.outside_path()),
        // Too little for a cache, so that each chunk reaches the disk.
        file_memory: 32 << 20,
        ..config()
    };
    (Fixture::restart(folder, config, files).await, disk)
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_spool_leaves_15_percent_of_a_disk_and_one_part_as_root() {
    let (mut fixture, _disk) = start_on_small_disk(&[]).await;
    stall_uploads(&mut fixture.host, 6).await;
    eventually_eq!(fixture.host.limit_hits("spool_disk"), 2);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_video_is_stored_whenever_the_spools_disk_fills_as_root() {
    let video = file_contents(2 * PART + 1_000, 1);
    let names = [named_file(&video)];
    for chunks in [0, 7, 25] {
        let (mut fixture, disk) = start_on_small_disk(std::slice::from_ref(&video)).await;
        fixture.reference("a", &names).await;
        let is_due = async |source: &FileSource| source.chunks >= chunks;
        let front = &mut fixture.host.front;
        fixture.source.serve_until(front, 1, is_due).await;

        disk.fill();
        fixture.wait_until_stored(&names).await;

        assert!(fixture.serves(2, &video).await, "after {chunks} chunks");
        let hits = fixture.host.limit_hits("spool_disk");
        assert!(hits > 0, "after {chunks} chunks");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_video_is_stored_if_the_spools_disk_is_read_only_as_root() {
    let video = file_contents(PART + 1_000, 1);
    let (mut fixture, disk) = start_on_small_disk(std::slice::from_ref(&video)).await;
    let mut remount = Command::new("mount");
    remount.args(["-o", "remount,ro"]).arg(disk.folder());
    assert!(disk.in_namespace(&remount).status().unwrap().success());

    let names = [named_file(&video)];
    fixture.reference("a", &names).await;
    fixture.wait_until_stored(&names).await;

    assert!(fixture.serves(2, &video).await);
    assert_eq!(fixture.source.bytes, video.len(), "nothing is sent twice");
    assert_eq!(fixture.host.limit_hits("spool_disk"), 2);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn complete_parts_wait_in_the_spool_while_the_bucket_takes_none() {
    let photos: Vec<_> = (0..12).map(|seed| file_contents(1 << 20, seed)).collect();
    let names: Vec<_> = photos.iter().map(|photo| named_file(photo)).collect();
    let config = WorkerConfig {
        // Enough for two of this payer's photos.
        file_memory: 4 << 20,
        ..config_with_spool()
    };
    let mut fixture = Fixture::start(config, &photos).await;
    fixture.provider.break_puts("files/", PutFault::Hang);
    fixture.reference("a", &names).await;

    // A space buffers eight parts.
    let is_full = async |source: &FileSource| source.bytes == 8 << 20;
    let front = &mut fixture.host.front;
    fixture.source.serve_until(front, 1, is_full).await;
    eventually_eq!(fixture.host.limit_hits("upload_memory"), 6);
    fixture.write(&Draft::first("b", "one")).await;
    assert_eq!(fixture.source.bytes, 8 << 20);

    fixture.provider.release();
    fixture.wait_until_stored(&names).await;
    assert_eq!(fixture.source.bytes, 12 << 20, "nothing is sent twice");
    for (connection, photo) in (2..).zip(&photos) {
        assert!(fixture.serves(connection, photo).await);
    }
}
