//! Spaces that come to be held otherwise, or no more, and whoever is in them.

use std::sync::Arc;
use std::time::Duration;

use hosting::names::CARRY_CLOSED;
use minca_record::json::{Object, Value};
use minca_sync::close::Close;
use store::Reasons;
use tokio::time::timeout;
use worker::WorkerConfig;

use super::carrier::{Account, Carrier, HANGS, config, words};
use crate::support::objects;
use testkit::bad_vendor::BadVendor;
use testkit::pen::{Draft, Pen, id_of, key, space};

#[tokio::test]
async fn what_was_given_up_is_deleted_once_it_is_due_and_not_before() {
    for (delete_at, is_deleted) in [(1, true), (u64::from(u32::MAX), false)] {
        let mut carrier = Carrier::start().await;
        let mut account = Account::new(1);
        let club = space(&[&key(1)], &[]);
        carrier.have_carried(&mut account, &club).await;
        carrier.subscribe(&account, None, delete_at).await;
        assert!(!carrier.is_held(&club).await && !carrier.is_held(&account.carry).await);
        let deleted = &carrier.host.metrics.deletions;
        if is_deleted {
            let wait = async {
                while deleted.count(bucket::DeletionKind::Space) < 2 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(HANGS, wait).await.expect("both are deleted");
            let known = carrier.store.why_held(&club.id()).await.unwrap();
            assert_eq!(known, None);
        } else {
            tokio::time::sleep(Duration::from_millis(500)).await;
            assert_eq!(deleted.count(bucket::DeletionKind::Space), 0);
            carrier.attach(&account).await;
            carrier.until_held(&club, true).await;
        }
    }
}

#[tokio::test]
async fn whoever_is_in_a_space_that_is_frozen_or_thawed_dials_again() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    let mut pen = Pen::new(key(1), &club);
    carrier.have_carried(&mut account, &club).await;
    for (connection, frozen) in [(2, vec![club.id()]), (3, Vec::new())] {
        let is_frozen = !frozen.is_empty();
        let front = &mut carrier.host.front;
        front.join(connection, club.id(), key(1).did()).await;
        carrier.freeze(&account, &frozen).await;
        carrier.host.control.notify().await;
        let front = &mut carrier.host.front;
        assert_eq!(
            front.next_code(connection).await,
            Close::TryAgainLater.code()
        );
        let again = connection + 10;
        front.join(again, club.id(), key(1).did()).await;
        let note = words(&mut pen, &format!("r{connection}"));
        let name = format!("p{connection}");
        let profile = Draft {
            collection: "sys.profile",
            ..Draft::first(&name, "me")
        };
        let profile = pen.write(&profile);
        front
            .send_versions(again, &[note.clone(), profile.clone()])
            .await;
        let stored = front.next_stored(again).await;
        assert_eq!(stored.contains(&id_of(&note)), !is_frozen);
        assert!(stored.contains(&id_of(&profile)));
        front.gone(again).await;
    }
}

#[tokio::test]
async fn polling_finds_a_change_that_was_not_notified() {
    // Whether the bucket is written to all the time, or not at all.
    for flush_after in [Duration::from_millis(10), Duration::from_secs(3_600)] {
        let config = WorkerConfig {
            flush_after,
            ..config()
        };
        let folder = tempfile::tempdir().unwrap();
        let mut carrier = Carrier::start_with(folder, config, true).await;
        let mut account = Account::new(1);
        let club = space(&[&key(1)], &[]);
        carrier.have_carried(&mut account, &club).await;
        carrier.host.front.join(2, club.id(), key(1).did()).await;
        // Nobody tells the worker.
        carrier.freeze(&account, &[club.id()]).await;
        assert_eq!(
            carrier.host.front.next_code(2).await,
            Close::TryAgainLater.code()
        );
    }
}

#[tokio::test]
async fn what_the_database_fails_at_is_done_once_it_can() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    carrier.attach(&account).await;

    let pass = account.pass(&club, None);
    let write = async |carrier: &mut Carrier| carrier.push(1, &account, &pass).await;
    carrier.failing_at("INSERT ON passes", write).await;
    assert!(!carrier.is_held(&club).await);
    carrier.mend().await;
    // The acknowledgement waits for the retry.
    assert_eq!(carrier.host.front.next_stored(1).await, [id_of(&pass)]);
    assert!(carrier.is_held(&club).await);

    let body = Object::from([("v", Value::from(1u32)), ("closed", true.into())]);
    let closed = account.record(CARRY_CLOSED, body);
    let write = async |carrier: &mut Carrier| carrier.push(2, &account, &closed).await;
    carrier.failing_at("UPDATE ON subscriptions", write).await;
    assert!(carrier.is_held(&club).await);
    carrier.mend().await;
    assert_eq!(carrier.host.front.next_stored(2).await, [id_of(&closed)]);
    assert!(!carrier.is_held(&club).await);

    let other = Account::new(2);
    carrier.attach(&other).await;
    let give_up = async |carrier: &mut Carrier| carrier.subscribe(&other, None, 1).await;
    let step = "UPDATE OF deleting_since ON spaces";
    carrier.failing_at(step, give_up).await;
    assert_eq!(
        carrier
            .host
            .metrics
            .deletions
            .count(bucket::DeletionKind::Space),
        0
    );
    carrier.mend().await;
    let wait = async {
        while carrier
            .host
            .metrics
            .deletions
            .count(bucket::DeletionKind::Space)
            == 0
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANGS, wait).await.expect("it is deleted");
}

#[tokio::test]
async fn what_the_operator_and_a_subscription_hold_stays_for_whoever_is_left() {
    let mut carrier = Carrier::start().await;
    let mut account = Account::new(1);
    let club = space(&[&key(1)], &[]);
    carrier.host.carry(&club).await;
    carrier.attach(&account).await;
    let pass = account.pass(&club, None);
    carrier.write(1, &account, &pass).await;
    carrier.host.front.join(2, club.id(), key(1).did()).await;
    assert!(carrier.host.control.stop_carrying(club.id()).await.unwrap());
    let version = words(&mut Pen::new(key(1), &club), "a");
    carrier.host.front.push(2, &version).await;
    assert_eq!(carrier.host.front.next_stored(2).await, [id_of(&version)]);
}

#[tokio::test]
async fn a_bucket_that_says_nothing_keeps_nobody_in() {
    let folder = tempfile::tempdir().unwrap();
    let vendor = BadVendor::without_faults(objects(&folder).await);
    let objects = Arc::new(vendor.clone());
    let mut carrier = Carrier::start_through(folder, config(), true, objects).await;
    let mut account = Account::new(1);
    let (club, choir) = (space(&[&key(1)], &[]), space(&[&key(1), &key(2)], &[]));
    let pass = carrier.have_carried(&mut account, &club).await;
    carrier.host.front.join(2, club.id(), key(1).did()).await;
    vendor.fall_silent_after(0, false);
    carrier.host.carry(&choir).await;
    vendor.is_silent().await;

    let gone = account.pen.write(&Draft::after(&pass, None));
    carrier.write(3, &account, &gone).await;
    let code = carrier.host.front.next_code(2).await;
    assert_eq!(code, Close::NotAReader.code());
    let detached = carrier.subscribe(&account, None, 0);
    timeout(HANGS, detached).await.expect("it returns");
    assert!(!carrier.is_held(&account.carry).await);
}
