//! Random runs against a vendor with faults: nothing is lost, and what is deleted is gone.

use std::collections::BTreeSet;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use store::Store;

use super::faults::When;
use super::host::{Backend, Host, version_id};
use testkit::bad_vendor::{BadVendor, Told};

const SEEDS: std::ops::Range<u64> = 0..16;
const STEPS: usize = 60;

async fn whatever_a_vendor_does_nothing_is_lost_and_what_is_deleted_is_gone(backend: Backend) {
    let mut met = BTreeSet::new();
    for seed in SEEDS {
        let _told = Told(seed);
        met.extend(run(backend, seed).await);
    }
    // All but damaged bytes: where the store has everything, nothing is read.
    assert_eq!(met.len(), 5, "{met:?}");
}

/// A host and its vendor, who has the faults he is told to have.
async fn host_and_vendor(backend: Backend) -> (Host, BadVendor<dyn bucket::Objects>) {
    let mut vendor = None;
    let host = Host::reaching_its_bucket_by(backend, |objects| {
        let good = BadVendor::without_faults(objects);
        vendor = Some(good.clone());
        Arc::new(good)
    });
    (host.await, vendor.unwrap())
}

async fn a_dropped_body_is_looked_for_in_segments_that_no_listing_has_yet(backend: Backend) {
    let (mut host, vendor) = host_and_vendor(backend).await;
    vendor.list_as_of_now("", usize::MAX).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    host.take_over().await;
    host.commit(10..20).await;
    host.flush_all().await.unwrap();
    host.drop_bodies([1, 7, 13]).await;
    host.compact().await.unwrap();
    vendor.list_as_of_now("", 0).await;
    assert_eq!(host.check_bucket().await, (0..20).map(version_id).collect());
    assert!(!host.waits_for_compaction().await);
}

async fn a_dropped_body_leaves_a_segment_that_stands_under_the_counter_of_another(
    backend: Backend,
) {
    for step in 0.. {
        let mut host = Host::new(backend).await;
        host.commit(0..2).await;
        host.faults.fail_at(step, When::After);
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

async fn segments_that_were_deleted_and_are_still_listed_hold_nothing_that_the_store_lacks(
    backend: Backend,
) {
    let (mut host, vendor) = host_and_vendor(backend).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    vendor.list_as_of_now("", usize::MAX).await;
    for number in 0..2 {
        host.drop_bodies([number]).await;
        assert_eq!(host.compact().await.unwrap().0.unknown, 0);
    }
}

async fn a_deletion_ends_though_what_it_deleted_is_still_listed(backend: Backend) {
    let (host, vendor) = host_and_vendor(backend).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    host.store
        .stop_carrying(&host.lease, &host.space)
        .await
        .unwrap();
    let begun = host.store.begin_deleting(&host.lease, &host.space).await;
    assert!(begun.unwrap());
    vendor.list_as_of_now("", usize::MAX).await;
    host.delete().await.unwrap();
    assert!(host.all_keys().await.is_empty());
}

async fn a_segment_that_comes_damaged_is_read_again(backend: Backend) {
    let (host, vendor) = host_and_vendor(backend).await;
    host.commit(0..2).await;
    host.flush_all().await.unwrap();
    vendor.damage(2);
    assert_eq!(host.check_bucket().await, (0..2).map(version_id).collect());
}

/// One run; gives the faults that were met.
async fn run(backend: Backend, seed: u64) -> Vec<&'static str> {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut vendor = None;
    let mut host = Host::reaching_its_bucket_by(backend, |objects| {
        let bad = BadVendor::new(objects, seed);
        vendor = Some(bad.clone());
        Arc::new(bad)
    })
    .await;
    let vendor = vendor.unwrap();

    // A space that is deleted while the other goes on.
    let kept = host.space;
    let deleted = ContentId::of(b"another space");
    host.space = deleted;
    host.carry_again().await.unwrap();
    host.commit(0..9).await;
    for _ in 0..4 {
        let _ = host.flush().await;
    }
    host.store
        .stop_carrying(&host.lease, &deleted)
        .await
        .unwrap();
    let begun = host.store.begin_deleting(&host.lease, &deleted).await;
    assert!(begun.unwrap());
    host.space = kept;
    let mut is_deleted = false;

    let (mut count, mut dropped) = (0, BTreeSet::new());
    for _ in 0..STEPS {
        match dice.random_range(0..12) {
            0..4 => {
                let more = dice.random_range(1..6);
                host.commit(count..count + more).await;
                count += more;
            }
            4..8 => drop(host.flush().await),
            8 => {
                let some = dice.random_range(0..4);
                let whole = (0..count).filter(|number| !dropped.contains(number));
                let some = whole.sample(&mut dice, some);
                host.drop_bodies(some.iter().copied()).await;
                dropped.extend(some);
            }
            9 => drop(host.compact().await),
            10 if !is_deleted => {
                host.space = deleted;
                is_deleted = host.delete().await.is_ok();
                host.space = kept;
            }
            _ => host.take_over().await,
        }
    }

    vendor.behave();
    if !is_deleted {
        host.space = deleted;
        host.delete().await.unwrap();
        host.space = kept;
    }
    let left = host.all_keys().await;
    let left = left.iter().find(|key| key.contains(&deleted.to_string()));
    assert_eq!(left, None);

    host.flush_all().await.unwrap();
    host.compact().await.unwrap();
    let all: BTreeSet<String> = (0..count).map(version_id).collect();
    // Which looks at the bodies too.
    assert_eq!(host.check_bucket().await, all);
    assert_eq!(host.bucket_segments().await, host.recorded_segments().await);
    vendor.met().into_keys().collect()
}

on_every_backend!(
    whatever_a_vendor_does_nothing_is_lost_and_what_is_deleted_is_gone,
    a_dropped_body_is_looked_for_in_segments_that_no_listing_has_yet,
    a_dropped_body_leaves_a_segment_that_stands_under_the_counter_of_another,
    segments_that_were_deleted_and_are_still_listed_hold_nothing_that_the_store_lacks,
    a_deletion_ends_though_what_it_deleted_is_still_listed,
    a_segment_that_comes_damaged_is_read_again,
);
