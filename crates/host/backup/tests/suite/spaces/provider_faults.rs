//! Tests against a faulty provider, some randomized: no data is lost and deletions complete.

use std::collections::BTreeSet;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::faults::FaultTiming;
use super::fixture::{Backend, Host, version_id};
use testkit::flaky_bucket::{FlakyBucket, SeedGuard};

const SEEDS: std::ops::Range<u64> = 0..16;
const STEPS: usize = 60;

async fn random_provider_faults_lose_nothing_and_deletions_complete(backend: Backend) {
    let mut faults_seen = BTreeSet::new();
    for seed in SEEDS {
        let _seed_guard = SeedGuard(seed);
        faults_seen.extend(run(backend, seed).await);
    }
    // Expect every fault except corrupt reads, because the bucket is not read while the store has
    // all data.
    assert_eq!(faults_seen.len(), 5, "{faults_seen:?}");
}

/// A host and its provider, which has no faults until a test injects them.
async fn host_and_provider(backend: Backend) -> (Host, FlakyBucket<dyn bucket::ObjectBackend>) {
    let mut provider = None;
    let host = Host::with_wrapped_backend(backend, |objects| {
        let flaky = FlakyBucket::without_faults(objects);
        provider = Some(flaky.clone());
        Arc::new(flaky)
    });
    (host.await, provider.unwrap())
}

async fn compaction_covers_segments_missing_from_a_stale_listing(backend: Backend) {
    let (mut host, provider) = host_and_provider(backend).await;
    provider.freeze_listings("", usize::MAX).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    host.take_over().await;
    host.commit(10..20).await;
    host.flush_all().await.unwrap();
    host.drop_bodies([1, 7, 13]).await;
    host.compact().await.unwrap();
    provider.freeze_listings("", 0).await;
    assert_eq!(host.check_bucket().await, (0..20).map(version_id).collect());
    assert!(!host.needs_compaction().await);
}

async fn compaction_covers_segments_that_share_a_counter(backend: Backend) {
    for step in 0.. {
        let mut host = Host::new(backend).await;
        host.commit(0..2).await;
        host.faults.fail_at(step, FaultTiming::After);
        if host.flush().await.is_ok() {
            assert!(step > 4, "only {step} steps failed");
            return;
        }
        host.commit(2..4).await;
        host.flush_all().await.unwrap();
        host.drop_bodies([1]).await;
        host.compact().await.unwrap();
        assert_eq!(host.check_bucket().await, (0..4).map(version_id).collect());
        assert_eq!(host.bucket_segments().await, host.recorded_segments().await);
    }
}

async fn deleted_segments_in_a_stale_listing_are_not_reported_as_newer(backend: Backend) {
    let (mut host, provider) = host_and_provider(backend).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    provider.freeze_listings("", usize::MAX).await;
    for number in 0..2 {
        host.drop_bodies([number]).await;
        assert_eq!(host.compact().await.unwrap().0.skipped_segments, 0);
    }
}

async fn deletion_terminates_despite_a_stale_listing(backend: Backend) {
    let (host, provider) = host_and_provider(backend).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    host.store
        .unhost_space(&host.lease, &host.space)
        .await
        .unwrap();
    let begun = host.store.begin_deleting(&host.lease, &host.space).await;
    assert!(begun.unwrap());
    provider.freeze_listings("", usize::MAX).await;
    host.delete().await.unwrap();
    assert!(host.all_keys().await.is_empty());
}

async fn corrupt_segment_read_is_retried(backend: Backend) {
    let (host, provider) = host_and_provider(backend).await;
    host.commit(0..2).await;
    host.flush_all().await.unwrap();
    provider.corrupt_reads(2);
    assert_eq!(host.check_bucket().await, (0..2).map(version_id).collect());
}

/// Runs one seed and returns the kinds of fault that occurred.
async fn run(backend: Backend, seed: u64) -> Vec<&'static str> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut provider = None;
    let mut host = Host::with_wrapped_backend(backend, |objects| {
        let flaky = FlakyBucket::new(objects, seed);
        provider = Some(flaky.clone());
        Arc::new(flaky)
    })
    .await;
    let provider = provider.unwrap();

    // A second space is deleted while the first stays active.
    let active = host.space;
    let deleted = ContentId::of(b"another space");
    host.space = deleted;
    host.host_again().await.unwrap();
    host.commit(0..9).await;
    for _ in 0..4 {
        let _ = host.flush().await;
    }
    host.store
        .unhost_space(&host.lease, &deleted)
        .await
        .unwrap();
    let begun = host.store.begin_deleting(&host.lease, &deleted).await;
    assert!(begun.unwrap());
    host.space = active;
    let mut is_deleted = false;

    let mut count = 0;
    let mut dropped = BTreeSet::new();
    for _ in 0..STEPS {
        match rng.random_range(0..12) {
            0..4 => {
                let more = rng.random_range(1..6);
                host.commit(count..count + more).await;
                count += more;
            }
            4..8 => drop(host.flush().await),
            8 => {
                let sample_size = rng.random_range(0..4);
                let whole = (0..count).filter(|number| !dropped.contains(number));
                let sampled = whole.sample(&mut rng, sample_size);
                host.drop_bodies(sampled.iter().copied()).await;
                dropped.extend(sampled);
            }
            9 => drop(host.compact().await),
            10 if !is_deleted => {
                host.space = deleted;
                is_deleted = host.delete().await.is_ok();
                host.space = active;
            }
            _ => host.take_over().await,
        }
    }

    provider.disable_faults();
    if !is_deleted {
        host.space = deleted;
        host.delete().await.unwrap();
        host.space = active;
    }
    let remaining = host.all_keys().await;
    let remaining = remaining
        .iter()
        .find(|key| key.contains(&deleted.to_string()));
    assert_eq!(remaining, None);

    host.flush_all().await.unwrap();
    host.compact().await.unwrap();
    let all: BTreeSet<String> = (0..count).map(version_id).collect();
    // This also checks the bodies.
    assert_eq!(host.check_bucket().await, all);
    assert_eq!(host.bucket_segments().await, host.recorded_segments().await);
    provider.fault_counts().into_keys().collect()
}

on_every_backend!(
    compaction_covers_segments_missing_from_a_stale_listing,
    compaction_covers_segments_that_share_a_counter,
    deleted_segments_in_a_stale_listing_are_not_reported_as_newer,
    deletion_terminates_despite_a_stale_listing,
    corrupt_segment_read_is_retried,
);

on_every_backend!(slow: random_provider_faults_lose_nothing_and_deletions_complete);
