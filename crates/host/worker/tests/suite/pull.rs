//! Other writers' segments are ingested while a space is open, and never modified.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::{TestWorker, files};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_record::segment::{SegmentName, SegmentWriter};
use testkit::eventually;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use worker::WorkerConfig;

/// Another client's store writer.
const OTHER: &str = "eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee";

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(10),
        pull_interval: Some(Duration::from_millis(10)),
        ..WorkerConfig::default()
    }
}

/// A space's folder in a host's bucket.
fn space_folder(host: &TestWorker, space: &Constitution) -> PathBuf {
    host.folder
        .path()
        .join("bucket")
        .join(space.id().to_string())
}

/// Copies new files, like a folder sync service.
fn sync_folder(from: &Path, to: &Path) {
    for file in files(from.to_owned()) {
        let target = to.join(file.strip_prefix(from).unwrap());
        if !target.exists() {
            std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            let part = target.with_extension("tmp");
            std::fs::copy(&file, &part).unwrap();
            std::fs::rename(part, target).unwrap();
        }
    }
}

/// Writes a segment as another client.
fn put(host: &TestWorker, space: &Constitution, counter: u64, versions: &[&Object]) -> PathBuf {
    let mut segment = SegmentWriter::new();
    for version in versions {
        segment.push(&version.canonical());
    }
    let bytes = segment.finish();
    let name = SegmentName::new(counter, &bytes).to_string();
    write(host, space, &name, &bytes)
}

fn write(host: &TestWorker, space: &Constitution, name: &str, bytes: &[u8]) -> PathBuf {
    let folder = space_folder(host, space).join(OTHER);
    std::fs::create_dir_all(&folder).unwrap();
    let part = folder.join("part.tmp");
    std::fs::write(&part, bytes).unwrap();
    std::fs::rename(part, folder.join(name)).unwrap();
    folder.join(name)
}

async fn has_versions(host: &TestWorker, space: &Constitution, versions: &[ContentId]) -> bool {
    let stored = host.store.versions(&space.id(), versions, usize::MAX).await;
    stored.unwrap().len() == versions.len()
}

fn pulled(host: &TestWorker, outcome: &str) -> u64 {
    host.metrics
        .segments_pulled
        .with_label_values(&[outcome])
        .get()
}

#[tokio::test]
async fn hosts_with_synced_folders_see_each_others_versions() {
    let space = space(&[&key(1)], &[]);
    let mut signer = VersionSigner::new(key(1), &space);
    // A timed flush could rewrite pulled versions before their segment is recorded.
    let config = || WorkerConfig {
        flush_after: Duration::from_secs(3_600),
        ..config()
    };
    let mut hosts = [
        TestWorker::start(config()).await,
        TestWorker::start(config()).await,
    ];
    for host in &mut hosts {
        host.host_space(&space).await;
        host.front.join(1, space.id(), key(7).did()).await;
    }

    let mut all = Vec::new();
    for (from, to) in [(0, 1), (1, 0), (0, 1)] {
        let version = signer.write(&Draft::first(&format!("note{}", all.len()), "one"));
        all.push(version_id(&version));
        hosts[from].front.join(2, space.id(), key(1).did()).await;
        hosts[from].front.push(2, &version).await;
        hosts[from].front.next_stored(2).await;
        hosts[from].front.disconnect(2).await;
        hosts[from].control.flush().await.unwrap();

        sync_folder(
            &space_folder(&hosts[from], &space),
            &space_folder(&hosts[to], &space),
        );
        // The other host pushes it to its peers.
        while hosts[to].front.next_pushed(1).await != version_id(&version) {}
        assert!(has_versions(&hosts[to], &space, &all).await);
        let id = space.id();
        let unflushed = || hosts[to].store.unflushed_versions(&id, 1);
        eventually!(unflushed().await.unwrap().is_empty());
    }

    for host in &hosts {
        host.control.flush().await.unwrap();
        assert_eq!(host.segments(), 3, "pulled versions are not flushed again");
    }
}

#[tokio::test]
async fn invalid_segments_are_skipped_and_incomplete_ones_are_retried() {
    let space = space(&[&key(1)], &[]);
    let mut signer = VersionSigner::new(key(1), &space);
    let first = signer.write(&Draft::first("changes", "one"));
    let second = signer.write(&Draft::after(&first, Some("two")));
    let mut host = TestWorker::start(config()).await;
    host.host_space(&space).await;
    let damaged = write(
        &host,
        &space,
        "000001-0011223344556677.seg",
        b"half of a segm",
    );
    let older = br#"{"v":7,"versions":[]}"#;
    let name = SegmentName::new(2, older).to_string();
    write(&host, &space, &name, older);
    put(&host, &space, 4, &[&second]);
    let huge = vec![b' '; (16 << 20) + 1];
    let name = SegmentName::new(5, &huge).to_string();
    write(&host, &space, &name, &huge);
    host.front.join(1, space.id(), key(7).did()).await;
    eventually!(pulled(&host, "damaged") > 1 && pulled(&host, "deferred") > 1);
    assert_eq!(
        pulled(&host, "ok"),
        1,
        "a segment in another format counts as empty and is read once"
    );
    assert!(!has_versions(&host, &space, &[version_id(&second)]).await);

    put(&host, &space, 3, &[&first]);
    eventually!(pulled(&host, "ok") == 3);
    eventually!(has_versions(&host, &space, &[version_id(&first), version_id(&second)]).await);
    eventually!(damaged.exists() && pulled(&host, "too_large") > 0);
}

#[tokio::test]
async fn foreign_segments_are_never_modified_and_are_replaced_if_removed() {
    let space = space(&[&key(1)], &[]);
    let mut signer = VersionSigner::new(key(1), &space);
    let mut host = TestWorker::start(WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    })
    .await;
    host.host_space(&space).await;
    let mut foreign = Vec::new();
    let mut ids = Vec::new();
    // Enough small segments with superseded bodies to trigger compaction.
    let mut last = signer.write(&Draft::first("changes", "version"));
    for counter in 1..=12 {
        foreign.push(put(&host, &space, counter, &[&last]));
        ids.push(version_id(&last));
        last = signer.write(&Draft::after(&last, Some("version")));
    }
    host.front.join(1, space.id(), key(1).did()).await;
    eventually!(pulled(&host, "ok") == 12);
    host.front.push(1, &last).await;
    host.control.flush().await.unwrap();
    let compacted = host.metrics.compactions.with_label_values(&["ok"]);
    eventually!(compacted.get() > 0);
    assert!(foreign.iter().all(|file| file.exists()));

    // When the other client deletes a segment, the host backs up its versions itself.
    std::fs::remove_file(&foreign[0]).unwrap();
    let keys = async || host.store.segment_keys(&space.id()).await.unwrap();
    let is_forgotten = async || {
        keys()
            .await
            .iter()
            .all(|key| !foreign[0].ends_with(&key.name))
    };
    eventually!(is_forgotten().await);
    let own = || {
        files(space_folder(&host, &space))
            .iter()
            .filter(|file| !file.to_str().unwrap().contains(OTHER))
            .map(|file| std::fs::read_to_string(file).unwrap_or_default())
            .collect::<String>()
    };
    eventually!(host.control.flush().await.is_ok() && own().contains(&ids[0].to_string()));

    host.control.delete(space.id()).await.unwrap();
    eventually!(host.metrics.deletions.count(backup::DeletionKind::Space) == 1);
    assert!(foreign[1..].iter().all(|file| file.exists()));
}

#[tokio::test]
async fn a_refused_copy_does_not_count_as_a_backup() {
    let space = space(&[&key(1)], &[]);
    let genuine =
        VersionSigner::new(key(1), &space).write(&Draft::first("changes", "genuine words"));
    let mut host = TestWorker::start(WorkerConfig {
        flush_after: Duration::from_secs(3_600),
        ..config()
    })
    .await;
    host.host_space(&space).await;
    let mut copy = genuine.clone();
    copy.insert("body", "others");
    put(&host, &space, 1, &[&copy]);
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.push(1, &genuine).await;
    host.front.next_stored(1).await;
    put(&host, &space, 2, &[&copy]);
    eventually!(pulled(&host, "ok") == 2);
    host.control.flush().await.unwrap();
    assert_eq!(
        host.segments(),
        3,
        "the host flushes the genuine version to its own segment"
    );
}
