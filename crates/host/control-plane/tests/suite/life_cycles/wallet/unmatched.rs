//! Transfers that pay no invoice, and what an operator does with them.

use control_plane::billing::wallet::ALERT_AMOUNT;

use super::*;
use crate::life_cycles::books::books_split_at;
use crate::life_cycles::world::{DAY, HOUR};

#[tokio::test]
#[ignore = "needs Anvil"]
async fn wrong_and_late_transfers_wait_for_an_operator() {
    let (mut world, node) = wallet_host().await;
    let ada = User::new(1);
    let bob = User::new(2);
    let units = invoice(&world, &ada, 10).await;
    invoice(&world, &bob, 20).await;
    node.send(999_999).await;
    let hash = node.send(units - 1_000_000).await;
    world.advance(DAY + 1).await;
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    let alerts = async || {
        world
            .store()
            .count_unmatched_transfers(ALERT_AMOUNT)
            .await
            .unwrap()
    };
    assert_eq!(alerts().await, 2);
    let [late, short, dust] = unmatched(&world).await.try_into().unwrap();
    for transfer in [&late, &short] {
        assert_eq!(transfer.likely_payers[0].subscription, ada.id().to_string());
    }
    assert_eq!(dust.likely_payers, []);
    assert_eq!(dust.amount, 999_999);
    assert!(payments(&world, ada.id()).await.is_empty());

    assert_eq!(assign(&world, &late.id, &User::new(3)).await, 404);
    for _ in 0..2 {
        assert_eq!(assign(&world, &late.id, &ada).await, 200);
    }
    let dismiss = async |id: &str| {
        world
            .try_admin("PUT", &format!("transfers/{id}/dismissal"), Value::Null)
            .await
            .0
    };
    assert_eq!(dismiss(&late.id).await, 409);
    assert_eq!(dismiss(&short.id).await, 200);
    assert_eq!(alerts().await, 0);
    assert_eq!(payments(&world, ada.id()).await, [units]);

    let books = books_split_at(&world, now()).await;
    let wallet_column = ["total", "uncredited_transfers", "dismissed_transfers"]
        .map(|name| books[name][2].unsigned_abs());
    assert_eq!(wallet_column, [units, 999_999, units - 1_000_000]);

    let statuses = tokio::join!(
        assign(&world, &short.id, &ada),
        assign(&world, &short.id, &bob)
    );
    let winner = match statuses {
        (200, 409) => ada.id(),
        (409, 200) => bob.id(),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        world.service.find_subscriptions(&hash).await.unwrap(),
        [winner]
    );
    assert_eq!(
        payments(&world, ada.id()).await.len() + payments(&world, bob.id()).await.len(),
        2
    );
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn an_unpaid_invoice_is_likelier_than_a_nearer_one_that_is_paid() {
    let (world, node) = wallet_host().await;
    let [ada, bob] = [1, 2].map(User::new);
    invoice(&world, &ada, 11).await;
    node.send(invoice(&world, &bob, 10).await).await;
    node.send(10_000_000).await;
    settle_and_scan(&world, &node).await;
    let payers = unmatched(&world).await.remove(0).likely_payers;
    let payers: Vec<_> = payers
        .into_iter()
        .map(|payer| (payer.subscription, payer.is_paid))
        .collect();
    assert_eq!(
        payers,
        [(ada.id().to_string(), false), (bob.id().to_string(), true)]
    );
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn an_invoice_that_the_bucket_fails_to_read_delays_no_other_payment() {
    let (mut world, node) = wallet_host().await;
    let [ada, bob] = [User::new(1), User::new(2)];
    let keys = async || {
        let listed = object_store::ObjectStore::list(&world.objects, None);
        let listed: Vec<_> = futures::TryStreamExt::try_collect(listed).await.unwrap();
        let keys = listed.into_iter().map(|object| object.location.to_string());
        keys.filter(|key| key.contains("wallet/records"))
    };
    // The first scan writes the checkpoint, which is a wallet record too.
    scan(&world).await.unwrap();
    let before: Vec<_> = keys().await.collect();
    let failing = invoice(&world, &ada, 10).await;
    let key = keys().await.find(|key| !before.contains(key)).unwrap();
    let other = invoice(&world, &bob, 20).await;

    world.objects.deny_reads(&key);
    node.send(failing).await;
    node.send(other).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, bob.id()).await, [other]);

    assert!(unmatched(&world).await.is_empty());

    world.objects.allow_reads();
    world.advance(4 * HOUR).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, ada.id()).await, [failing]);
    assert_eq!(payments(&world, bob.id()).await, [other]);
}
