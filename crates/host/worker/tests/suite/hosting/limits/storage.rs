//! The ceiling never misleads a device, and never stops an account that is within its quota.

use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::limits_report::LimitWarning;
use testkit::eventually;
use testkit::signer::{Draft, key, space};
use testkit::sync_client::CopyKind;

use super::device::Device;
use super::{id, skip, start};
use crate::hosting::fixture::Account;

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn offline_writes_are_not_confirmed_when_a_ceiling_appears_in_an_idle_space() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    fixture.attach(&account).await;
    fixture.pay_for(&account, 10).await;
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::new(&account.key, &space);
    device.connect(&mut fixture, 2).await;
    assert!(device.write(&mut fixture, 100, 6_000_000).await);
    // The operator revokes the plan, so nothing was paid for.
    fixture
        .change(&account, |subscription| subscription.paid_until = 0)
        .await;
    skip(61).await;
    for _ in 0..5 {
        device.write_offline(100, 0);
    }
    device.connect(&mut fixture, 3).await;
    device
        .run_until(&mut fixture, async |_, fixture| {
            fixture.host.limit_hits("ceiling") == 5
        })
        .await;
    device.settle(&mut fixture).await;
    assert_eq!(device.pending().len(), 5);

    skip(6).await;
    eventually!(
        fixture
            .warnings(&account)
            .await
            .contains(&LimitWarning::Full)
    );
}

#[tokio::test]
async fn small_writes_stop_at_the_ceiling() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::new(&account.key, &space);
    device.connect(&mut fixture, 2).await;
    // A personal space may grow to 3,750,000 bytes, and by 976 bytes between two reservations.
    assert!(device.write(&mut fixture, 100, 3_740_000).await);
    let mut written = 0;
    while device.write(&mut fixture, 1, 0).await {
        written += 1;
        assert!(written < 50, "the space has outgrown the ceiling");
    }
    assert!(written > 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_version_whose_file_does_not_fit_stays_pending_and_holds_back_no_other() {
    for kind in CopyKind::ALL {
        Box::pin(check_file_that_does_not_fit(kind)).await;
    }
}

async fn check_file_that_does_not_fit(kind: CopyKind) {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::with_copy(kind, &account.key, &space);
    // Each of the files fits, but not both. The host gets all three versions in one message.
    device.write_offline(100, 2_000_000);
    let larger = device.write_offline(100, 2_100_000);
    device.write_offline(100, 0);
    device.connect(&mut fixture, 2).await;
    device
        .run_until(&mut fixture, async |device, _| device.pending().len() == 1)
        .await;
    device.run_until(&mut fixture, Device::has_uploaded).await;
    device.settle(&mut fixture).await;
    assert_eq!(*device.pending(), [larger].into());

    fixture.pay_for(&account, 10).await;
    skip(4).await;
    device.connect(&mut fixture, 3).await;
    device
        .run_until(&mut fixture, async |device, _| device.pending().is_empty())
        .await;
    device.run_until(&mut fixture, Device::has_uploaded).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn files_that_are_still_to_be_fetched_hold_their_room_in_every_space() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (first, _) = fixture.personal_space(&mut account, 2).await;
    let (second, _) = fixture.personal_space(&mut account, 3).await;
    let [mut silent, mut device] = [&first, &second].map(|space| Device::new(&account.key, space));
    silent.connect(&mut fixture, 2).await;
    silent.push(&mut fixture, 100, 3_600_000).await;
    fixture.host.front.next_stored(2).await;
    device.connect(&mut fixture, 3).await;
    assert!(!device.write(&mut fixture, 100, 500_000).await);
    // The account stores less than its quota, so it can write records.
    assert!(device.write(&mut fixture, 500_000, 0).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_file_that_lost_its_room_is_reported_and_fetched_once_there_is_room() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    fixture.attach(&account).await;
    fixture.pay_for(&account, 10).await;
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::with_copy(CopyKind::Shallow, &account.key, &space);
    device.connect(&mut fixture, 2).await;
    device.push(&mut fixture, 100, 5_000_000).await;
    fixture.host.front.next_stored(2).await;
    fixture.pay_for(&account, -1).await;
    assert_eq!(
        fixture.warnings(&account).await,
        [LimitWarning::FilesWaiting]
    );

    fixture = super::start_in(fixture.stop().await).await;
    device.connect(&mut fixture, 2).await;
    device.settle(&mut fixture).await;
    assert!(!device.has_uploaded(&fixture).await);
    fixture.pay_for(&account, 10).await;
    device.run_until(&mut fixture, Device::has_uploaded).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn retained_data_slows_uploads_but_does_not_stop_them() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (first, pass) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::new(&account.key, &first);
    device.connect(&mut fixture, 2).await;
    assert!(device.write(&mut fixture, 100, 3_700_000).await);
    let deletion = account.signer.write(&Draft::after(&pass, None));
    fixture.write(3, &account, &deletion).await;

    let (second, _) = fixture.personal_space(&mut account, 4).await;
    let mut device = Device::new(&account.key, &second);
    device.connect(&mut fixture, 4).await;
    assert!(device.write(&mut fixture, 100_000, 800_000).await);
    assert_eq!(fixture.warnings(&account).await, [LimitWarning::Retained]);
    assert!(fixture.store.stored_size(&first.id()).await.unwrap() > 3_700_000);

    // With the burst used up, a small write still passes, and a large one waits for the minimum
    // rate.
    fixture = fixture.use_up(&account, Traffic::Egress, &[], 121).await;
    let backlog = fixture
        .store
        .recent_usage(&id(&account))
        .await
        .unwrap()
        .backlog_ms;
    assert!(
        backlog > 123 * 60_000,
        "the uploads took their time at the minimum rate"
    );
    device.connect(&mut fixture, 4).await;
    assert!(device.write(&mut fixture, 100, 0).await);
    device.push(&mut fixture, 100_000, 0).await;
    device.settle(&mut fixture).await;
    assert_eq!(device.pending().len(), 1);
    fixture.pay_for(&account, 10).await;
    device
        .run_until(&mut fixture, async |device, _| device.pending().is_empty())
        .await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn after_a_paid_plan_the_ceiling_starts_from_what_was_paid_for() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    fixture.attach(&account).await;
    fixture.pay_for(&account, 10).await;
    let (space, _) = fixture.personal_space(&mut account, 2).await;
    let mut device = Device::with_copy(CopyKind::Full, &account.key, &space);
    device.connect(&mut fixture, 2).await;
    assert!(device.write(&mut fixture, 100, 6_000_000).await);
    fixture.pay_for(&account, -1).await;
    skip(61).await;
    assert!(device.write(&mut fixture, 1_000, 0).await);
    assert!(device.write(&mut fixture, 100, 3_000_000).await);
    assert!(!device.write(&mut fixture, 100, 1_000_000).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_member_who_fills_a_shared_space_leaves_room_in_the_personal_ones() {
    let mut fixture = start().await;
    let mut account = Account::new(1);
    let (personal, _) = fixture.personal_space(&mut account, 3).await;
    let shared = space(&[&account.key, &key(7)], &[]);
    fixture.host_space(&mut account, &shared).await;
    let mut member = Device::new(&key(7), &shared);
    member.connect(&mut fixture, 2).await;
    for bytes in [1_000_000, 100_000, 10_000] {
        while member.write(&mut fixture, bytes, 0).await {}
    }
    let mut device = Device::new(&account.key, &personal);
    device.connect(&mut fixture, 3).await;
    assert!(device.write(&mut fixture, 400_000, 0).await);

    let fixture = super::start_in(fixture.stop().await).await;
    let usage = fixture.store.recent_usage(&id(&account)).await.unwrap();
    assert_eq!(
        usage.hits.refused_at, 0,
        "none of the payer's own writes was refused"
    );
    assert!(usage.used(Traffic::BucketWrites, Scope::Shared) > 0);
}
