//! Changes of hosting state, and their effect on connected peers.

use std::sync::Arc;
use std::time::Duration;

use minca_hosting::constants::CARRY_CLOSED;
use minca_record::json::{Object, Value};
use minca_sync::close::Close;
use tokio::time::timeout;
use worker::WorkerConfig;

use super::fixture::{Account, Fixture, TIMEOUT, config, new_record};
use crate::support::objects;
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

#[tokio::test]
async fn an_orphaned_space_is_deleted_only_after_its_retention_period() {
    for (delete_at, is_deleted) in [(1, true), (u64::from(u32::MAX), false)] {
        let mut fixture = Fixture::start().await;
        let mut account = Account::new(1);
        let club = space(&[&key(1)], &[]);
        fixture.host_space(&mut account, &club).await;
        fixture.subscribe(&account, None, delete_at).await;
        assert!(!fixture.is_hosted(&club).await && !fixture.is_hosted(&account.carry).await);
        let deleted = &fixture.host.metrics.deletions;
        if is_deleted {
            let wait = async {
                while deleted.count(backup::DeletionKind::Space) < 2 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(TIMEOUT, wait).await.expect("both are deleted");
            let references = fixture.store.references(&club.id()).await.unwrap();
            assert_eq!(references, None);
        } else {
            tokio::time::sleep(Duration::from_millis(500)).await;
            assert_eq!(deleted.count(backup::DeletionKind::Space), 0);
            fixture.attach(&account).await;
            fixture.wait_until_hosted(&club, true).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn polling_finds_a_change_that_was_not_notified() {
    // With continuous flushing, and with none.
    for flush_after in [Duration::from_millis(10), Duration::from_secs(3_600)] {
        let config = WorkerConfig {
            flush_after,
            ..config()
        };
        let folder = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::start_with(folder, config, true).await;
        let mut account = Account::new(1);
        let club = space(&[&key(1)], &[]);
        fixture.host_space(&mut account, &club).await;
        fixture.host.front.join(2, club.id(), key(1).did()).await;
        // The worker is not notified.
        let target = store::SuspensionTarget::Space(club.id());
        fixture.store.set_suspended(&target, true).await.unwrap();
        assert_eq!(
            fixture.host.front.next_code(2).await,
            Close::NotAReader.code()
        );
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn hosting_changes_are_retried_after_database_failures() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    fixture.attach(&account).await;

    let pass = account.pass(&club, None);
    let write = async |fixture: &mut Fixture| fixture.push(1, &account, &pass).await;
    fixture.failing_at("INSERT ON passes", write).await;
    assert!(!fixture.is_hosted(&club).await);
    fixture.clear_fault().await;
    // The acknowledgement waits for the retry.
    assert_eq!(fixture.host.front.next_stored(1).await, [version_id(&pass)]);
    assert!(fixture.is_hosted(&club).await);

    let body = Object::from([("v", Value::from(1u32)), ("closed", true.into())]);
    let closed = account.record(CARRY_CLOSED, body);
    let write = async |fixture: &mut Fixture| fixture.push(2, &account, &closed).await;
    fixture.failing_at("UPDATE ON subscriptions", write).await;
    assert!(fixture.is_hosted(&club).await);
    fixture.clear_fault().await;
    assert_eq!(
        fixture.host.front.next_stored(2).await,
        [version_id(&closed)]
    );
    assert!(!fixture.is_hosted(&club).await);

    let other = Account::new(2);
    fixture.attach(&other).await;
    let detach = async |fixture: &mut Fixture| fixture.subscribe(&other, None, 1).await;
    let step = "UPDATE OF deleting_since ON spaces";
    fixture.failing_at(step, detach).await;
    assert_eq!(
        fixture
            .host
            .metrics
            .deletions
            .count(backup::DeletionKind::Space),
        0
    );
    fixture.clear_fault().await;
    let wait = async {
        while fixture
            .host
            .metrics
            .deletions
            .count(backup::DeletionKind::Space)
            == 0
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("the space is deleted");
}

#[tokio::test]
async fn a_subscription_keeps_a_space_that_the_operator_stops_carrying() {
    let mut fixture = Fixture::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    fixture.host.host_space(&club).await;
    fixture.attach(&account).await;
    let pass = account.pass(&club, None);
    fixture.write(1, &account, &pass).await;
    fixture.host.front.join(2, club.id(), key(1).did()).await;
    assert!(fixture.host.control.unhost_space(club.id()).await.unwrap());
    let version = new_record(&mut VersionSigner::new(key(1), &club), "a");
    fixture.host.front.push(2, &version).await;
    assert_eq!(
        fixture.host.front.next_stored(2).await,
        [version_id(&version)]
    );
}

#[tokio::test]
async fn a_hung_bucket_does_not_delay_disconnects() {
    let folder = tempfile::tempdir().unwrap();
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    let objects = Arc::new(provider.clone());
    let mut fixture = Fixture::start_with_bucket(folder, config(), true, objects).await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    let choir = space(&[&key(1), &key(2)], &[]);
    let pass = fixture.host_space(&mut account, &club).await;
    fixture.host.front.join(2, club.id(), key(1).did()).await;
    provider.hang_after(0, false);
    fixture.host.host_space(&choir).await;
    provider.until_hung().await;

    let deletion = account.signer.write(&Draft::after(&pass, None));
    fixture.write(3, &account, &deletion).await;
    let code = fixture.host.front.next_code(2).await;
    assert_eq!(code, Close::NotAReader.code());
    let detached = fixture.subscribe(&account, None, 0);
    timeout(TIMEOUT, detached)
        .await
        .expect("the detach completes");
    assert!(!fixture.is_hosted(&account.carry).await);
}
