//! Counting the writers and readers of a space for the shared-space limit.

use std::collections::BTreeSet;
use std::sync::Arc;

use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::shared_space_limit::day_of;
use clock::unix_seconds;
use minca_hosting::policy::FreeTier;
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use store::Holder;
use testkit::eventually_eq;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use worker::{Hosting, Stores};

use super::fixture::config;
use crate::restore::fixture::{schedule_restore, simulate_database_loss_with, wait_until_restored};
use crate::support::{TestWorker, objects, open};

/// A window that includes the dates of the test signer's versions.
const LONG_WINDOW: Option<u64> = Some(100_000);

/// Starts on the database `new`, with a free tier if there is a window.
async fn start(folder: tempfile::TempDir, window_days: Option<u64>) -> TestWorker {
    let store = Arc::new(open(&folder, "new").await);
    let free_tier = window_days.map(|window_days| FreeTier {
        account_bytes: 0,
        space_writers: 10,
        space_bytes: 0,
        window_days,
        grace_days: 30,
        keep_days: 30,
        idle_days: None,
    });
    let hosting = Hosting {
        store: store.clone(),
        policy: Policy {
            free_tier,
            ..Policy::paid()
        }
        .into(),
        secret: Arc::new(BucketSecret::from_host_seed(&[0; 32])),
    };
    let stores = Stores {
        spaces: store,
        hosting: Some(hosting),
    };
    let bucket = objects(&folder).await;
    TestWorker::start_with(folder, config(), stores, Holder([7; 16]), bucket).await
}

async fn restart(host: TestWorker, window_days: Option<u64>) -> TestWorker {
    let (_, store, folder) = host.stop().await;
    store.close().await;
    start(folder, window_days).await
}

/// The numbers of writers and readers.
async fn counts(host: &TestWorker, space: &Constitution) -> (u64, u64) {
    let statuses = host
        .store
        .shared_space_statuses(&[space.id()], 0)
        .await
        .unwrap();
    (statuses[0].activity.writers, statuses[0].activity.readers)
}

async fn write(host: &mut TestWorker, connection: u64, version: &Object) {
    host.front.push(connection, version).await;
    let stored = host.front.next_stored(connection).await;
    assert_eq!(stored, [version_id(version)]);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn members_count_once_and_stop_counting_when_removed() {
    let mut host = start(tempfile::tempdir().unwrap(), LONG_WINDOW).await;
    let club = space(&[&key(1)], &[&key(2), &key(3), &key(4)]);
    let mut signers = [1, 2, 3].map(|number| VersionSigner::new(key(number), &club));
    host.host_space(&club).await;
    host.front.join(1, club.id(), key(1).did()).await;
    for signer in &mut signers {
        write(&mut host, 1, &signer.write(&Draft::first("a", ""))).await;
    }
    eventually_eq!(counts(&host, &club).await, (3, 1));

    let removal = signers[0].remove(&key(2).did(), &[]);
    write(&mut host, 1, &removal).await;
    eventually_eq!(counts(&host, &club).await, (2, 1));

    // The removed member's version is stored as withdrawn. Events are written in order, so the new
    // reader comes last.
    for signer in &mut signers {
        write(&mut host, 1, &signer.write(&Draft::first("b", ""))).await;
    }
    host.front.join(2, club.id(), key(9).did()).await;
    eventually_eq!(counts(&host, &club).await, (2, 2));

    // A removal that was committed but not recorded, as after a crash, is repeated on opening.
    let mut host = restart(host, None).await;
    host.front.join(1, club.id(), key(8).did()).await;
    let removal = signers[0].remove(&key(3).did(), &[version_id(&removal)]);
    write(&mut host, 1, &removal).await;
    let mut host = restart(host, LONG_WINDOW).await;
    assert_eq!(counts(&host, &club).await, (2, 2));
    host.front.join(1, club.id(), key(1).did()).await;
    eventually_eq!(counts(&host, &club).await, (1, 2));
}

#[tokio::test]
async fn the_current_and_former_members_of_a_public_space_are_recorded() {
    let mut host = start(tempfile::tempdir().unwrap(), None).await;
    let club = space(&[&key(1)], &[&key(2), &key(3)]);
    host.host_space(&club).await;
    host.front.join(1, club.id(), key(9).did()).await;
    let removal = VersionSigner::new(key(1), &club).remove(&key(2).did(), &[]);
    write(&mut host, 1, &removal).await;
    let expected = [(1, false), (2, true), (3, false)];
    let expected = expected.map(|(number, is_removed)| (key(number).did(), is_removed));
    eventually_eq!(
        host.store.recorded_readers(&[club.id()]).await.unwrap(),
        [BTreeSet::from(expected)]
    );
}

#[tokio::test]
async fn a_writer_is_recorded_once_a_day() {
    let mut host = start(tempfile::tempdir().unwrap(), LONG_WINDOW).await;
    let club = space(&[&key(1)], &[]);
    let mut signer = VersionSigner::new(key(1), &club);
    host.host_space(&club).await;
    host.front.join(1, club.id(), key(1).did()).await;
    let today = day_of(unix_seconds());
    write(&mut host, 1, &signer.write(&Draft::first("a", ""))).await;
    eventually_eq!(counts(&host, &club).await, (1, 1));

    // With the rows gone, a second write to the database would show.
    host.store.expire_users(0..=0, 9).await.unwrap();
    write(&mut host, 1, &signer.write(&Draft::first("b", ""))).await;
    host.front.join(2, club.id(), key(9).did()).await;
    eventually_eq!(counts(&host, &club).await.1, 1);
    assert!(counts(&host, &club).await.0 == 0 || day_of(unix_seconds()) != today);
}

#[tokio::test]
async fn the_history_of_a_new_space_does_not_count() {
    let mut host = start(tempfile::tempdir().unwrap(), Some(1)).await;
    let club = space(&[&key(1)], &[]);
    host.host_space(&club).await;
    host.front.join(1, club.id(), key(1).did()).await;
    let old = VersionSigner::new(key(1), &club).write(&Draft::first("a", ""));
    write(&mut host, 1, &old).await;
    host.front.join(2, club.id(), key(9).did()).await;
    eventually_eq!(counts(&host, &club).await, (0, 2));
}

#[tokio::test]
async fn restored_versions_do_not_count() {
    let (folder, lost) = simulate_database_loss_with(1, 2).await;
    schedule_restore(&folder, &lost).await;
    let mut host = start(folder, LONG_WINDOW).await;
    wait_until_restored(&host).await;
    host.front.join(1, lost.space.id(), key(9).did()).await;
    eventually_eq!(counts(&host, &lost.space).await, (0, 1));
}
