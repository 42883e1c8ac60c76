//! Compaction: what is dropped leaves the bucket, what is kept stays, wherever it is cut short.

use std::collections::BTreeSet;

use bucket::{Compacted, FlushError};
use store::{Store, StoreError};

use super::faults::When;
use super::host::{Backend, Host, version_id};

fn ids(count: usize) -> BTreeSet<String> {
    (0..count).map(version_id).collect()
}

/// A host whose bucket holds versions of two terms, some of whose bodies were dropped since.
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

async fn a_dropped_body_is_in_the_bucket_until_it_is_compacted_and_not_after(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    assert!(host.waits_for_compaction().await);
    let before = host.bucket_segments().await;
    let (_, compacted) = host.compact().await.unwrap();
    assert!(
        compacted.written > 0 && compacted.deleted > 0,
        "{compacted:?}"
    );
    assert_eq!(
        host.check_bucket().await,
        ids(20),
        "each body is as it is kept"
    );
    assert_eq!(host.bucket_segments().await, host.recorded_segments().await);
    assert!(!host.waits_for_compaction().await);
    let kept = host.bucket_segments().await;
    assert!(before.intersection(&kept).count() > 0, "what is good stays");
    assert_eq!(host.compact().await.unwrap().1, Compacted::default());
}

async fn a_large_space_is_compacted_in_steps_that_have_an_end(backend: Backend) {
    let mut host = Host::new(backend).await;
    host.commit(0..600).await;
    host.flush_all().await.unwrap();
    host.drop_bodies((0..600).step_by(2)).await;
    let segments = host.bucket_segments().await.len() as u64;
    let (_, done) = host.compact().await.unwrap();
    assert!(done.more, "in one step");
    assert!(done.written <= segments, "nothing is written twice");
    assert_eq!(host.check_bucket().await, ids(600));
    assert!(!host.waits_for_compaction().await);
}

async fn many_small_segments_become_few(backend: Backend) {
    let host = Host::new(backend).await;
    for number in 0..64 {
        host.commit(number..number + 1).await;
        host.flush_all().await.unwrap();
    }
    assert!(host.waits_for_compaction().await);
    assert_eq!(host.bucket_segments().await.len(), 64);
    host.compact().await.unwrap();
    assert!(host.bucket_segments().await.len() < 32);
    assert_eq!(host.check_bucket().await, ids(64));
    assert!(!host.waits_for_compaction().await);
}

/// A process that ended between putting a segment and noting it.
async fn host_with_a_segment_not_noted(backend: Backend) -> Host {
    for step in 0.. {
        let host = Host::new(backend).await;
        host.commit(0..6).await;
        host.faults.fail_at(step, When::After);
        let _ = host.flush().await;
        let noted = host.recorded_segments().await;
        if noted.is_empty() && !host.bucket_segments().await.is_empty() {
            return host;
        }
    }
    unreachable!("a flush puts a segment first")
}

async fn what_a_term_wrote_and_could_not_note_is_taken_away_and_what_others_wrote_is_not(
    backend: Backend,
) {
    let mut host = host_with_a_segment_not_noted(backend).await;
    host.take_over().await;
    host.put_as_another_client().await;
    host.flush_all().await.unwrap();
    let others = host.bucket_segments().await.len() - host.recorded_segments().await.len();
    assert_eq!(others, 1, "one is left over");
    assert!(host.waits_for_compaction().await);
    host.compact().await.unwrap();
    let others = host.bucket_segments().await.len() - host.recorded_segments().await.len();
    assert_eq!(others, 0);
    let of_others = |(writer, ..): &([u8; 16], String, u64)| *writer == [0xee; 16];
    assert!(host.bucket_segments().await.iter().any(of_others));
}

async fn what_the_store_lacks_stays_in_the_bucket(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    host.put_what_the_store_lacks().await;
    for _ in 0..2 {
        assert_eq!(host.compact().await.unwrap().0.unknown, 1);
    }
    let ids_and_it: BTreeSet<String> = ids(20).into_iter().chain([version_id(1_000)]).collect();
    assert_eq!(host.ids_in_bucket().await, ids_and_it);
}

async fn a_segment_that_is_gone_is_written_anew(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    host.lose_a_segment().await;
    assert_ne!(host.ids_in_bucket().await, ids(20));
    host.compact().await.unwrap();
    assert_eq!(host.check_bucket().await, ids(20));
}

async fn whoever_was_taken_over_from_deletes_nothing(backend: Backend) {
    let mut host = host_with_a_segment_not_noted(backend).await;
    let old = host.lease;
    host.take_over().await;
    let before = host.bucket_segments().await;
    let error = host.compact_under(&old).await.unwrap_err();
    assert!(
        matches!(error, FlushError::Store(StoreError::Fenced)),
        "{error}"
    );
    assert!(before.is_subset(&host.bucket_segments().await));
}

async fn a_compaction_that_ends_at_any_step_loses_nothing_and_is_finished_by_the_next(
    backend: Backend,
) {
    for when in [When::Before, When::After] {
        for takes_over in [false, true] {
            let steps = fail_at_each_step(backend, when, takes_over).await;
            assert!(steps > 5, "only {steps} steps failed");
        }
    }
}

async fn fail_at_each_step(backend: Backend, when: When, takes_over: bool) -> usize {
    for step in 0.. {
        let mut host = host_with_dropped_bodies(backend).await;
        host.faults.fail_at(step, when);
        if host.compact().await.is_ok() {
            return step;
        }
        let at = format!("step {step}, {when:?}");
        // The last step may have had its effect.
        let waits = host.waits_for_compaction().await;
        assert!(waits || when == When::After, "{at}");
        // Whoever reads the bucket now finds every version.
        assert_eq!(host.ids_in_bucket().await, ids(20), "{at}");
        if takes_over {
            host.take_over().await;
        }
        host.compact().await.unwrap();
        assert_eq!(host.check_bucket().await, ids(20), "{at}");
        assert_eq!(
            host.bucket_segments().await,
            host.recorded_segments().await,
            "{at}"
        );
        let segments = host.store.segments(&host.space).await.unwrap();
        let versions = segments.iter().flat_map(|segment| &segment.versions);
        assert_eq!(versions.count(), 20, "each once, {at}");
        assert!(!host.waits_for_compaction().await, "{at}");
    }
    unreachable!("a compaction has an end")
}

async fn a_segment_that_cannot_be_parsed_is_kept(backend: Backend) {
    let host = host_with_dropped_bodies(backend).await;
    let (writer, ..) = host.bucket_segments().await.pop_first().unwrap();
    let unparsable = [
        r#"{"v":9,"versions":[]}"#,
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
        assert_eq!(host.compact().await.unwrap().0.unknown, 3);
    }
}

on_every_backend!(
    a_segment_that_cannot_be_parsed_is_kept,
    a_dropped_body_is_in_the_bucket_until_it_is_compacted_and_not_after,
    a_large_space_is_compacted_in_steps_that_have_an_end,
    many_small_segments_become_few,
    what_a_term_wrote_and_could_not_note_is_taken_away_and_what_others_wrote_is_not,
    what_the_store_lacks_stays_in_the_bucket,
    a_segment_that_is_gone_is_written_anew,
    whoever_was_taken_over_from_deletes_nothing,
    a_compaction_that_ends_at_any_step_loses_nothing_and_is_finished_by_the_next,
);
