//! Compaction removes dropped data and preserves stored data, even if it is interrupted.

use std::assert_matches;
use std::collections::BTreeSet;

use backup::{BackupError, CompactionStats};
use store::StoreError;

use super::faults::FaultTiming;
use super::fixture::{Backend, Host, version_id};

fn ids(count: usize) -> BTreeSet<String> {
    (0..count).map(version_id).collect()
}

/// A host with segments from two lease terms, some of which contain bodies that were later dropped.
async fn host_with_dropped_bodies(backend: Backend) -> Host {
    let mut host = Host::new(backend).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    host.take_over().await;
    host.commit(10..20).await;
    host.flush_all().await.unwrap();
    host.drop_bodies([1, 7, 8, 13]).await;
    host
}

async fn compaction_removes_dropped_bodies(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    assert!(host.needs_compaction().await);
    let before = host.bucket_segments().await;
    let (_, compacted) = host.compact().await.unwrap();
    assert!(
        compacted.written > 0 && compacted.deleted > 0,
        "{compacted:?}"
    );
    assert_eq!(
        host.check_bucket().await,
        ids(20),
        "bodies must match the store"
    );
    assert_eq!(host.bucket_segments().await, host.recorded_segments().await);
    assert!(!host.needs_compaction().await);
    let kept = host.bucket_segments().await;
    assert!(
        before.intersection(&kept).count() > 0,
        "unaffected segments must be kept"
    );
    assert_eq!(host.compact().await.unwrap().1, CompactionStats::default());
}

async fn large_space_is_compacted_in_finitely_many_steps(backend: Backend) {
    let mut host = Host::new(backend).await;
    host.commit(0..600).await;
    host.flush_all().await.unwrap();
    host.drop_bodies((0..600).step_by(2)).await;
    let segments = host.bucket_segments().await.len() as u64;
    let (_, stats) = host.compact().await.unwrap();
    assert!(stats.has_more, "expected more than one step");
    assert!(stats.written <= segments, "nothing is written twice");
    assert_eq!(host.check_bucket().await, ids(600));
    assert!(!host.needs_compaction().await);
}

async fn small_segments_are_merged(backend: Backend) {
    let host = Host::new(backend).await;
    for number in 0..64 {
        host.commit(number..number + 1).await;
        host.flush_all().await.unwrap();
    }
    assert!(host.needs_compaction().await);
    assert_eq!(host.bucket_segments().await.len(), 64);
    host.compact().await.unwrap();
    assert!(host.bucket_segments().await.len() < 32);
    assert_eq!(host.check_bucket().await, ids(64));
    assert!(!host.needs_compaction().await);
}

/// A host that crashed between uploading a segment and recording it.
async fn host_with_unrecorded_segment(backend: Backend) -> Host {
    for step in 0.. {
        let host = Host::new(backend).await;
        host.commit(0..6).await;
        host.faults.fail_at(step, FaultTiming::After);
        let _ = host.flush().await;
        let recorded = host.recorded_segments().await;
        if recorded.is_empty() && !host.bucket_segments().await.is_empty() {
            return host;
        }
    }
    unreachable!("a flush puts a segment first")
}

async fn own_unrecorded_segment_is_deleted_and_foreign_segment_is_kept(backend: Backend) {
    let mut host = host_with_unrecorded_segment(backend).await;
    host.take_over().await;
    host.put_foreign_segment().await;
    host.flush_all().await.unwrap();
    let others = host.bucket_segments().await.len() - host.recorded_segments().await.len();
    assert_eq!(others, 1, "expected one unrecorded segment");
    assert!(host.needs_compaction().await);
    host.compact().await.unwrap();
    let others = host.bucket_segments().await.len() - host.recorded_segments().await.len();
    assert_eq!(others, 0);
    let is_foreign = |(writer, ..): &([u8; 16], String, u64)| *writer == [0xee; 16];
    assert!(host.bucket_segments().await.iter().any(is_foreign));
}

async fn segment_newer_than_the_store_is_kept(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    host.put_newer_segment().await;
    for _ in 0..2 {
        host.store
            .request_compaction(&host.lease, &host.space)
            .await
            .unwrap();
        assert_eq!(host.compact().await.unwrap().0.skipped_segments, 1);
    }
    let expected: BTreeSet<String> = ids(20).into_iter().chain([version_id(1_000)]).collect();
    assert_eq!(host.ids_in_bucket().await, expected);
}

async fn missing_segment_is_rewritten(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    host.lose_a_segment().await;
    assert_ne!(host.ids_in_bucket().await, ids(20));
    host.compact().await.unwrap();
    assert_eq!(host.check_bucket().await, ids(20));
}

async fn fenced_worker_deletes_nothing(backend: Backend) {
    let mut host = host_with_unrecorded_segment(backend).await;
    let old = host.lease;
    host.take_over().await;
    let before = host.bucket_segments().await;
    let error = host.compact_under(&old).await.unwrap_err();
    assert_matches!(error, BackupError::Store(StoreError::Fenced), "{error}");
    assert!(before.is_subset(&host.bucket_segments().await));
}

async fn interrupted_compaction_loses_nothing_and_resumes(backend: Backend) {
    for timing in [FaultTiming::Before, FaultTiming::After] {
        for takes_over in [false, true] {
            let steps = fail_at_each_step(backend, timing, takes_over).await;
            assert!(steps > 5, "only {steps} steps failed");
        }
    }
}

async fn fail_at_each_step(backend: Backend, timing: FaultTiming, takes_over: bool) -> usize {
    for step in 0.. {
        let mut host = host_with_dropped_bodies(backend).await;
        host.faults.fail_at(step, timing);
        if host.compact().await.is_ok() {
            return step;
        }
        let context = format!("step {step}, {timing:?}");
        // The last step may have taken effect.
        let is_pending = host.needs_compaction().await;
        assert!(is_pending || timing == FaultTiming::After, "{context}");
        // A concurrent reader would still find every version.
        assert_eq!(host.ids_in_bucket().await, ids(20), "{context}");
        if takes_over {
            host.take_over().await;
        }
        host.compact().await.unwrap();
        assert_eq!(host.check_bucket().await, ids(20), "{context}");
        assert_eq!(
            host.bucket_segments().await,
            host.recorded_segments().await,
            "{context}"
        );
        let segments = host.store.segments(&host.space).await.unwrap();
        let versions = segments.iter().flat_map(|segment| &segment.versions);
        assert_eq!(versions.count(), 20, "each once, {context}");
        assert!(!host.needs_compaction().await, "{context}");
    }
    unreachable!("compaction terminates")
}

async fn unparsable_segment_is_kept(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    let (writer, ..) = host.bucket_segments().await.pop_first().unwrap();
    let unparsable = [
        r#"{"v":99,"versions":[]}"#,
        r#"{"v":8,"versions":[7]}"#,
        "zstd",
    ];
    for (bytes, counter) in unparsable.into_iter().zip(900..) {
        host.bucket
            .put_segment(&host.space, &writer, counter, bytes)
            .await
            .unwrap();
    }
    for _ in 0..2 {
        host.store
            .request_compaction(&host.lease, &host.space)
            .await
            .unwrap();
        assert_eq!(host.compact().await.unwrap().0.skipped_segments, 3);
    }
}

on_every_backend!(
    unparsable_segment_is_kept,
    compaction_removes_dropped_bodies,
    small_segments_are_merged,
    own_unrecorded_segment_is_deleted_and_foreign_segment_is_kept,
    segment_newer_than_the_store_is_kept,
    missing_segment_is_rewritten,
    fenced_worker_deletes_nothing,
);

on_every_backend!(slow: interrupted_compaction_loses_nothing_and_resumes, large_space_is_compacted_in_finitely_many_steps);
