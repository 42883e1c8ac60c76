//! Each transfer counts once, across crashes, two leaders, rollbacks and restores.

use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use billing::migration::spent_payment;
use control_plane::billing::wallet::Transfers;
use futures::TryStreamExt;
use minca_hosting::billing::Money;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use store::{BackupState, Middleware, Next, Operation, StoreError, StoreResult, WalletCategory};

use super::*;
use crate::life_cycles::world::{DAY, HOUR};

/// Fails every database operation after a number of them, as if the process had died.
struct CrashAfter(AtomicUsize);

#[async_trait]
impl Middleware for CrashAfter {
    async fn call(&self, _: Operation, next: Next<'_>) -> StoreResult<()> {
        let count_down = |remaining: usize| remaining.checked_sub(1);
        match self
            .0
            .try_update(Ordering::SeqCst, Ordering::SeqCst, count_down)
        {
            Ok(_) => next.await,
            Err(_) => Err(StoreError::Unavailable("crashed".to_owned())),
        }
    }
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn one_transaction_pays_two_invoices_once_with_two_leaders() {
    let (world, node) = wallet_host().await;
    let ada = User::new(1);
    let bob = User::new(2);
    let units = [
        invoice(&world, &ada, 10).await,
        invoice(&world, &bob, 10).await,
    ];
    node.send_twice(units).await;
    node.send_twice([units[0]; 2]).await;
    node.settle().await;
    let (first, second) = tokio::join!(scan(&world), scan(&world));
    first.and(second).unwrap();
    assert_eq!(payments(&world, ada.id()).await, [units[0]; 3]);
    assert_eq!(payments(&world, bob.id()).await, [units[1]]);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_crash_at_any_step_of_a_scan_credits_once() {
    Box::pin(crash_at_each_step_of_a_scan(false)).await;
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_crash_at_any_step_of_a_scan_credits_once_even_if_the_database_is_lost() {
    Box::pin(crash_at_each_step_of_a_scan(true)).await;
}

async fn crash_at_each_step_of_a_scan(loses_database: bool) {
    let (_, node) = wallet_host().await;
    let user = User::new(1);
    for steps in 0.. {
        let mut world = World::start(priced()).await;
        use_receiver(&mut world, &node, receiver(&node)).await;
        let mark = node.mark().await;
        let units = invoice(&world, &user, 10).await;
        node.send(units).await;
        node.settle().await;
        let process = world.process_with(CrashAfter(steps.into()));
        let is_complete = ChainScan::new(&process)
            .unwrap()
            .run(ChainRead::First)
            .await
            .is_ok();
        if loses_database {
            world.restore().await;
        }
        scan(&world).await.unwrap();
        assert_eq!(
            payments(&world, user.id()).await,
            [units],
            "after {steps} steps"
        );
        let credited = world
            .store()
            .wallet_records(WalletCategory::Credited, None, 9)
            .await;
        assert_eq!(credited.unwrap().len(), 1, "after {steps} steps");
        node.fork_at(mark).await;
        if is_complete {
            assert!(steps > 20);
            break;
        }
    }
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_crash_at_any_step_of_an_assignment_never_credits_two_subscriptions() {
    let (_, node) = wallet_host().await;
    let ada = User::new(1);
    let bob = User::new(2);
    node.send(9_000_000).await;
    node.settle().await;
    for steps in 0.. {
        let mut world = World::start(priced()).await;
        use_receiver(&mut world, &node, receiver(&node)).await;
        invoice(&world, &bob, 10).await;
        scan(&world).await.unwrap();
        let id = unmatched(&world).await.remove(0).id;
        let process = world.process_with(CrashAfter(steps.into()));
        let assigned = Transfers::new(&process)
            .assign(id.parse().unwrap(), ada.id())
            .await;
        let was_credited = !payments(&world, ada.id()).await.is_empty();
        world.restore().await;
        let status = assign(&world, &id, &bob).await;
        let counts = [
            payments(&world, ada.id()).await.len(),
            payments(&world, bob.id()).await.len(),
        ];
        let expected = if was_credited || status == 409 {
            [1, 0]
        } else {
            [0, 1]
        };
        assert_eq!(counts, expected, "after {steps} steps");
        if assigned.is_ok() {
            assert!(was_credited);
            break;
        }
    }
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_restore_finds_the_transfers_that_arrived_while_the_host_was_down() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    node.send(units).await;
    world.stop_for(3 * DAY).await;
    node.send(3_000_000).await;
    world.stop_for(50 * DAY).await;
    node.settle().await;
    for _ in 0..2 {
        world.restore().await;
        assert_eq!(payments(&world, user.id()).await, [units, units]);
        assert_eq!(unmatched(&world).await.len(), 1);
    }
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_database_that_lacks_an_assignment_or_an_invoice_follows_the_bucket() {
    let (mut world, node) = wallet_host().await;
    let ada = User::new(1);
    let bob = User::new(2);
    invoice(&world, &ada, 10).await;
    node.send(9_000_000).await;
    settle_and_scan(&world, &node).await;
    world
        .execute("CREATE TABLE earlier AS SELECT * FROM wallet_records")
        .await;
    let id = unmatched(&world).await.remove(0).id;
    assert_eq!(assign(&world, &id, &ada).await, 200);
    let units = invoice(&world, &bob, 10).await;
    // The old row may have had further changes that never reached the bucket.
    for revision in [0, 7] {
        world
            .execute(&format!(
                "DELETE FROM wallet_records; INSERT INTO wallet_records SELECT * FROM earlier;
                 UPDATE wallet_records SET revision = {revision} WHERE category = 'unmatched'"
            ))
            .await;
        assert_eq!(assign(&world, &id, &bob).await, 409);
    }
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, ada.id()).await, [9_000_000]);
    assert_eq!(payments(&world, bob.id()).await, [units]);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_transfer_that_the_reference_host_credited_is_not_offered_again() {
    let (world, node) = wallet_host().await;
    let id = User::new(1).id();
    let imported = [spent_payment(&node.send(10_004_217).await, now())];
    world
        .store()
        .merge_into_ledger(&id, &imported, BackupState::NeedsBackup)
        .await
        .unwrap();
    settle_and_scan(&world, &node).await;
    assert!(unmatched(&world).await.is_empty());
    assert_eq!(
        world
            .store()
            .ledger_state(&id)
            .await
            .unwrap()
            .balance()
            .amount(now()),
        Money::ZERO
    );
}

async fn objects_in(world: &World, folder: &str) -> Vec<Path> {
    let listing = world.objects.list(Some(&folder.into()));
    let paths: Vec<_> = listing
        .map_ok(|object| object.location)
        .try_collect()
        .await
        .unwrap();
    assert!(!paths.is_empty());
    paths
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_lost_transfer_whose_backup_fails_delays_no_other_payment() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    settle_and_scan(&world, &node).await;
    let invoices = objects_in(&world, "host/wallet/records").await;
    let dump = world.dump().await;

    node.send(9_000_000).await;
    settle_and_scan(&world, &node).await;
    let mut records = objects_in(&world, "host/wallet/records").await;
    records.retain(|path| !invoices.contains(path));
    let [transfer] = records.try_into().unwrap();

    let rollback = world.prepare_rollback(dump).await;
    world.roll_back(&rollback).await;
    world.objects.deny_reads(transfer.as_ref());
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, user.id()).await, [units]);
    assert!(status(&world, &node).await.skipped.is_some());

    world.objects.allow_reads();
    world.advance(4 * HOUR).await;
    settle_and_scan(&world, &node).await;
    let [waiting] = unmatched(&world).await.try_into().unwrap();
    assert_eq!(waiting.amount, 9_000_000);
    assert_eq!(status(&world, &node).await.skipped, None);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn damaged_backups_of_wallet_records_neither_stop_nor_repeat_payments() {
    let (mut world, node) = wallet_host().await;
    scan(&world).await.unwrap();
    world.advance(3 * DAY).await;
    let user = User::new(1);
    let first = invoice(&world, &user, 10).await;
    node.send(first).await;
    settle_and_scan(&world, &node).await;
    for path in objects_in(&world, "host/wallet").await {
        world.objects.put(&path, "damaged".into()).await.unwrap();
    }
    world.execute("DELETE FROM wallet_records").await;
    let second = invoice(&world, &user, 20).await;
    node.send(second).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, user.id()).await, [first, second]);
    assert!(unmatched(&world).await.is_empty());
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_restore_credits_a_transfer_again_if_the_bucket_has_lost_its_ledger() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    for path in objects_in(&world, "host/ledger").await {
        world.objects.delete(&path).await.unwrap();
    }
    world.restore().await;
    assert_eq!(payments(&world, user.id()).await, [units]);
}
