//! An account that pays, stops paying, comes back in time, and comes back too late.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast::admin_client::AdminClient;
use hyper::Method;
use serde_json::{Value, json};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions, Connection};

use crate::carried::{keep_secret, member, sweep, try_member};
use crate::kit::{Kit, WAIT};

const DAY: i64 = 86_400;

/// Has a subscription be paid until so many days from now.
async fn pay(kit: &Kit, subscription: &str, days: i64) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let at = now.as_secs().saturating_add_signed(days * DAY);
    let client = AdminClient::new(&kit.config().data);
    let path = format!("/admin/subscriptions/{subscription}/paid-until");
    let body = json!({ "paid_until": at }).to_string().into_bytes();
    let paid = client.call::<Value>(Method::PUT, &path, body);
    paid.await.unwrap();
}

async fn state(device: &Path) -> Value {
    let said = member(device, &["host", "status", "--json"]).await;
    let said: Value = serde_json::from_str(&said).unwrap();
    said["state"].clone()
}

fn url(kit: &Kit) -> String {
    format!("http://{}", kit.host().listening())
}

/// Names the host to the account's spaces, as a person would: not twice within a second. The
/// second time would be the same request to the byte, and so a copy of the first.
async fn use_host(kit: &Kit, device: &Path) {
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    member(device, &["host", "use", &url(kit)]).await;
}

/// The subscription that a device says is to be paid for before the host keeps anything.
async fn told_to_pay(kit: &mut Kit, device: &Path) -> String {
    let refused = try_member(device, &["host", "use", &url(kit)]).await;
    let refused = refused.unwrap_err().to_string();
    let (_, named) = refused.split_once("Pay for the subscription ").unwrap();
    let (subscription, _) = named.split_once(' ').unwrap();
    kit.secret(subscription);
    subscription.to_owned()
}

/// Changes the host's database, and starts it again.
pub async fn change(kit: &mut Kit, statement: &'static str) {
    kit.stop().await;
    let file = kit.config().data.join("holdfast.sqlite");
    let options = SqliteConnectOptions::new().filename(file);
    let mut database = options.connect().await.unwrap();
    let changed = sqlx::query(statement).execute(&mut database).await;
    assert!(changed.unwrap().rows_affected() > 0);
    database.close().await.unwrap();
    kit.restart().await;
}

/// Syncs with the host, wherever it listens by now, and says what there is.
async fn synced(kit: &Kit, device: &Path) -> anyhow::Result<String> {
    let node = format!("ws://{}/peer#{}", kit.host().listening(), kit.host().did());
    try_member(device, &["sync", "--node", &node, "--timeout", "5"]).await?;
    try_member(device, &["list"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_stops_paying_is_served_for_a_while_and_can_come_back() {
    let mut kit = Kit::start_with(&["--hosting-enabled", "true"]).await;
    let temporary = tempfile::tempdir().unwrap();
    let [first, second, third, card] =
        ["first", "second", "third", "card"].map(|name| temporary.path().join(name));
    let card = card.to_str().unwrap();
    member(&first, &["init"]).await;
    member(&first, &["found", "Notes"]).await;
    member(&first, &["write", "app.note", "\"paid for\""]).await;
    member(&first, &["card", card, "--with-account"]).await;
    let subscription = &told_to_pay(&mut kit, &first).await;
    keep_secret(&mut kit, &first);

    pay(&kit, subscription, 30).await;
    use_host(&kit, &first).await;
    assert_eq!(state(&first).await, "active");
    pay(&kit, subscription, -5).await;
    assert_eq!(state(&first).await, "grace");
    member(&first, &["write", "app.note", "\"in grace\""]).await;
    member(&first, &["sync"]).await;
    member(&second, &["join", card]).await;
    assert!(synced(&kit, &second).await.unwrap().contains("in grace"));

    pay(&kit, subscription, -31).await;
    let swept = sweep(&kit).await;
    assert_eq!(
        (swept.ran, swept.deleted_subscriptions),
        (true, 1),
        "{swept:?}"
    );
    assert!(synced(&kit, &second).await.is_err(), "it isn't served");
    // Who pays again has all that was there.
    pay(&kit, subscription, 30).await;
    use_host(&kit, &first).await;
    member(&third, &["join", card]).await;
    assert!(synced(&kit, &third).await.unwrap().contains("in grace"));

    pay(&kit, subscription, -31).await;
    let swept = sweep(&kit).await;
    assert_eq!(
        (swept.ran, swept.deleted_subscriptions),
        (true, 1),
        "{swept:?}"
    );
    // Months later nothing is left of it.
    change(
        &mut kit,
        "UPDATE spaces SET delete_at = 1 WHERE delete_at IS NOT NULL",
    )
    .await;
    let began = std::time::Instant::now();
    let deleted = "\nminca_host_deletions_total{kind=\"space\"} 3\n";
    while !kit.metrics().await.contains(deleted) {
        assert!(began.elapsed() < WAIT, "the spaces were not deleted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // Its devices bring all of it again.
    // The host has another address now, for which a device has another subscription.
    let subscription = &told_to_pay(&mut kit, &first).await;
    pay(&kit, subscription, 30).await;
    use_host(&kit, &first).await;
    let last = temporary.path().join("last");
    member(&last, &["join", card]).await;
    assert!(synced(&kit, &last).await.unwrap().contains("in grace"));
    for device in [&second, &third, &last] {
        keep_secret(&mut kit, device);
    }
    kit.finish().await;
}
