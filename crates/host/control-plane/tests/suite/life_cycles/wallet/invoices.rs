//! Asking for an invoice and paying it, beside other payers and strangers.

use billing::wallet::{Invoice, Payee};
use minca_hosting::billing::Money;
use store::WalletContent;
use testkit::flaky_bucket::PutFault;

use super::*;
use crate::life_cycles::deletion::lapsed_customer;
use crate::life_cycles::world::{DAY, HOUR, MB};

async fn offered_methods(world: &World) -> Value {
    let (_, body) = world
        .request(("GET", "/.well-known/minca-host"), &[], String::new())
        .await;
    serde_json::from_str::<Value>(&body).unwrap()["fund"]["methods"].take()
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn an_account_subscribes_with_a_wallet_alone() {
    let (mut world, node) = wallet_host().await;
    assert_eq!(offered_methods(&world).await, json!(["request"]));
    let user = User::new(1);
    assert_eq!(user.checkout(&world, 5, false).await, Err(400));
    let monthly = json!({ "amount": "5", "method": "request", "monthly": true });
    for invalid in [monthly, pay_body(4)] {
        assert_eq!(user.call(&world, "POST", "/pay", invalid).await.0, 400);
    }

    let (_, answer) = user.call(&world, "POST", "/pay", pay_body(5)).await;
    let request = &serde_json::from_str::<Value>(&answer).unwrap()["request"];
    let units = node.open_link(request["uri"].as_str().unwrap()).await;
    assert_eq!(
        request["amount"],
        format!("5.00{:04} USDC on Local", units - 5_000_000)
    );
    assert_eq!(request["expires"], now() + DAY);
    assert_eq!(user.attach(&world).await, 402);
    settle_and_scan(&world, &node).await;
    assert_eq!(user.status(&world).await["balance"], units);
    user.start(&mut world, MB).await;
    assert!(world.is_hosted(user.space).await);

    world.run_until(28).await;
    let mail = user.last_mail(&world);
    let (_, page) = world
        .request(("GET", mail.link("/host/pay")), &[], String::new())
        .await;
    assert!(
        page.contains("Pay with USDC on Local") && !page.contains("Pay by card"),
        "{page}"
    );
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn the_payment_page_brings_lapsed_data_back_and_charges_the_time_offline() {
    let (mut world, user) = lapsed_customer().await;
    let node = enable_wallet(&mut world).await;
    assert_eq!(
        offered_methods(&world).await,
        json!(["checkout", "request"])
    );
    world.run_until(75).await;
    let link = format!("/host/pay?space={}", user.space);
    let submit = |form: &str| world.request(("POST", &link), &[FORM], form.to_owned());
    assert_eq!(
        submit("amount=5&method=request").await.0,
        400,
        "the debt is larger"
    );
    let (_, page) = submit("amount=50&method=request").await;
    assert!(page.contains("<svg") && page.contains(OPERATOR), "{page}");
    let uri = attribute(&page, "class=\"button\" href=\"").replace("&#38;", "&");
    node.open_link(&uri).await;
    settle_and_scan(&world, &node).await;
    assert!(world.is_hosted(user.space).await);
    assert_eq!(user.offline_cents(&world).await, 250);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_payment_accepts_an_offer_only_if_its_invoice_came_after_the_offer() {
    let mut world = World::start(priced()).await;
    let ada = User::sign_up(&mut world, 1, 100, 6 * MB).await;
    ada.leave(&world).await;
    let bob = User::sign_up(&mut world, 2, 100, 0).await;
    world.run_until(20).await;
    let node = enable_wallet(&mut world).await;
    let earlier = invoice(&world, &bob, 50).await;
    world.set_pass(bob.carry_space, ada.space, true).await;
    node.send(earlier).await;
    settle_and_scan(&world, &node).await;
    assert!(!world.is_hosted(ada.space).await);
    node.send(invoice(&world, &bob, 50).await).await;
    settle_and_scan(&world, &node).await;
    assert!(world.is_hosted(ada.space).await);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn no_request_or_payment_for_a_space_voids_another() {
    let (world, node) = wallet_host().await;
    let space = User::new(1).space;
    let mut amounts = Vec::new();
    for dollars in [10, 25, 10] {
        amounts.push(space_invoice(&world, space, dollars).await.unwrap());
    }
    for units in &amounts {
        node.send(*units).await;
        settle_and_scan(&world, &node).await;
    }
    amounts.sort_unstable();
    assert_eq!(
        payments(&world, SubscriptionId::Space(space)).await,
        amounts
    );
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn an_invoice_is_returned_only_once_the_bucket_has_it() {
    let (mut world, node) = wallet_host().await;
    scan(&world).await.unwrap();
    let space = User::new(1).space;
    world.objects.break_puts("wallet", PutFault::Error);
    for _ in 0..2 {
        assert_eq!(space_invoice(&world, space, 10).await, Err(503));
    }
    world.objects.release();
    let units = space_invoice(&world, space, 10).await.unwrap();
    world.restore().await;
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(
        payments(&world, SubscriptionId::Space(space)).await,
        [units]
    );
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn one_address_gets_few_invoices_and_does_not_block_its_subscribers() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let _node = enable_wallet(&mut world).await;
    world.client = Some([192, 0, 2, 1].into());
    let newcomer = User::new(2);
    let first = invoice(&world, &newcomer, 5).await;
    for dollars in 6..25 {
        invoice(&world, &newcomer, dollars).await;
    }
    let (status, error) = newcomer.call(&world, "POST", "/pay", pay_body(25)).await;
    assert!(
        status == 429 && error.contains("try again in 72 minutes"),
        "{error}"
    );
    assert_eq!(invoice(&world, &newcomer, 5).await, first);
    invoice(&world, &user, 5).await;
    // An invoice with little time left is not handed out again.
    world.advance(13 * HOUR).await;
    assert_ne!(invoice(&world, &newcomer, 5).await, first);
}

fn strangers_invoice(node: &EvmNode, units: u64) -> WalletContent {
    WalletContent::Invoice(Invoice {
        receiver: receiver(node),
        payee: Payee {
            subscription: User::new(99).id(),
            offer: None,
        },
        requested: Money::from_cents(1_000),
        amount: Money::from_micros(units as i64),
        created_at: now(),
    })
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_flood_of_invoices_does_not_block_an_amount() {
    let (world, node) = wallet_host().await;
    let mut flood = strangers_invoice(&node, 0).as_invoice().unwrap();
    for units in 10_000_000..10_010_000 {
        flood.amount = Money::from_micros(units);
        world
            .store()
            .insert_wallet_record(&[WalletContent::Invoice(flood)])
            .await
            .unwrap();
    }
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    assert!((10_010_000..11_000_000).contains(&units), "{units}");
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, user.id()).await, [units]);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn an_amount_is_reused_only_after_a_month_and_never_for_an_earlier_transfer() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    let is_free = async |world: &World| {
        let candidates = [strangers_invoice(&node, units)];
        world
            .store()
            .insert_wallet_record(&candidates)
            .await
            .unwrap()
            .is_some()
    };
    world.advance(30 * DAY).await;
    settle_and_scan(&world, &node).await;
    assert!(!is_free(&world).await);
    world.advance(2 * DAY).await;
    world.run_jobs().await;
    assert!(!is_free(&world).await, "the host has not read that far");
    node.settle().await;
    world.run_jobs().await;

    // The new database does not know of the deleted invoice, whose tombstone is in the bucket.
    world.restore().await;
    node.send(units).await;
    world.advance(10).await;
    assert!(is_free(&world).await);
    world.run_jobs().await;
    world.restore().await;
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, User::new(99).id()).await, [units]);
    assert_eq!(unmatched(&world).await[0].likely_payers, []);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_closed_host_gives_a_newcomer_no_invoice() {
    let (world, _node) = wallet_host().await;
    crate::life_cycles::sign_ups::set_closed(&world, true).await;
    let user = User::new(1);
    let refusal = user.call(&world, "POST", "/pay", pay_body(5)).await;
    assert_eq!(units_in(refusal), Err(403));
    assert_eq!(space_invoice(&world, user.space, 5).await, Err(403));
}
