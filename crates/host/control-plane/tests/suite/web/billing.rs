//! Credits, ledgers and the usage export in the admin API.

use std::sync::atomic::{AtomicU64, Ordering};

use billing::policy::Policy;
use billing::subscription::{JsonText, Subscription};
use futures::future::join_all;
use minca_hosting::billing::MONTH_SECONDS;
use minca_hosting::subscription::SubscriptionId;
use serde_json::json;
use store::{RecordKind, SubscriptionChange};

use super::{AdminPort, Reply, TOKEN, did, new_space, priced, with_free_tier};
use crate::NOW;

/// Only audit entries may wait for the leader to back them up.
async fn assert_billing_is_backed_up(port: &AdminPort) {
    let store = &port.host.store;
    for pending in store
        .pending_backups(None, 100, store::BackupFilter::WithoutDeletions)
        .await
        .unwrap()
    {
        assert_eq!(pending.key.kind, RecordKind::AuditEntry);
    }
}

#[tokio::test]
async fn a_credit_is_applied_once_backed_up_and_audited() {
    let port = AdminPort::start(with_free_tier(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    let before = port.api(&format!("subscriptions/{id}")).await.json();
    assert_eq!(before["subscription"]["plan"], "free");
    for reply in join_all([(); 4].map(|()| port.credit(id, "12.50", "one"))).await {
        let view = reply.json();
        assert_eq!(
            (&view["balance"], &view["plan"]),
            (&json!(12_500_000), &json!("paid"))
        );
    }
    assert_billing_is_backed_up(&port).await;
    assert_eq!(port.credit(id, "13", "one").await.status, 409);
    assert_eq!(
        port.credit(id, " -$2,5 ", "two").await.json()["balance"],
        10_000_000
    );
    let audit = port.api("audit").await.json();
    assert_eq!(audit.as_array().unwrap().len(), 6);
    assert_eq!(audit[0]["operation"], "credit");
    assert_eq!(audit[0]["target"], id.to_string());
    assert_eq!(audit[0]["detail"], "-2.50 (key two)");
    assert!(audit[0]["error"].is_null() && audit[1]["error"].is_string());
}

#[tokio::test]
async fn a_retry_after_a_failed_backup_credits_once() {
    let port = AdminPort::start(priced(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    // A file in place of a folder fails every write below it.
    let obstacle = port.host.folder.path().join("bucket/host");
    std::fs::write(&obstacle, "").unwrap();
    let failed = port.credit(id, "5", "one").await;
    assert_eq!(failed.status, 503);
    assert!(failed.text.contains("with the same key"), "{}", failed.text);
    std::fs::remove_file(&obstacle).unwrap();
    assert_eq!(
        port.credit(id, "5", "one").await.json()["balance"],
        5_000_000
    );
    assert_billing_is_backed_up(&port).await;
}

#[tokio::test]
async fn invalid_credits_move_no_money() {
    let port = AdminPort::start(priced(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    let path = format!("/admin/subscriptions/{id}/credits");
    let amounts = ["", "0", "-0", "--5", "1.234", "100000", "1e3", "1,000"];
    let amounts = amounts.map(|amount| json!({ "amount": amount, "key": "one" }));
    let keys = ["", "a b", &"k".repeat(65)].map(|key| json!({ "amount": "5", "key": key }));
    let notes =
        ["\0", &"n".repeat(201)].map(|note| json!({ "amount": "5", "key": "one", "note": note }));
    for body in amounts.iter().chain(&keys).chain(&notes) {
        let reply = Reply::to(port.post(&path).bearer_auth(TOKEN).json(body)).await;
        assert_eq!(reply.status, 422, "{body}");
    }
    assert_eq!(port.host.store.ledger_entries(&id).await.unwrap(), []);
    let by_account = port.credit(did(254), "5", "one").await;
    assert_eq!(by_account.status, 422);
    assert!(by_account.text.contains(&id.to_string()));

    let unpriced = AdminPort::start(Policy::paid(), || NOW).await;
    let refused = unpriced.credit(id, "5", "one").await;
    assert_eq!(refused.status, 409);
    assert!(refused.text.contains("billing.price-per-gb"));
}

#[tokio::test]
async fn the_statement_adds_up_to_the_current_balance() {
    static CLOCK: AtomicU64 = AtomicU64::new(NOW);
    let port = AdminPort::start(priced(), || CLOCK.load(Ordering::Relaxed)).await;
    // A space pays for at least 1 GB: ten cents a month.
    let space = new_space("club").space;
    let ledger = format!("subscriptions/{space}/ledger");
    assert_eq!(port.api(&ledger).await.status, 404);

    let subscription = Subscription {
        pass: JsonText::parse("{}"),
        ..Subscription::new(SubscriptionId::Space(space), NOW)
    };
    let passed = new_space("club");
    let change = SubscriptionChange {
        space: Some(&passed),
        ..SubscriptionChange::new(&subscription, None)
    };
    port.host.store.write_subscription(&change).await.unwrap();

    for (amount, key) in [("5", "one"), ("-1", "two")] {
        port.credit(space, amount, key).await.json();
        CLOCK.fetch_add(MONTH_SECONDS, Ordering::Relaxed);
    }

    let statement = port.api(&ledger).await.json();
    assert_eq!(
        (&statement["balance"], &statement["accrued"]),
        (&json!(3_800_000), &json!(100_000))
    );

    let entries = statement["entries"].as_array().unwrap();
    let lines = entries.iter().map(|line| {
        json!([
            line["kind"],
            line["charge"],
            line["amount"],
            line["balance"]
        ])
    });
    let expected = [
        json!(["credit", 100_000, -1_000_000, 3_900_000]),
        json!(["credit", 0, 5_000_000, 5_000_000]),
        json!(["usage", 0, 0, 0]),
    ];
    assert_eq!(lines.collect::<Vec<_>>(), expected);

    let older = port.api(&format!("{ledger}?before=3")).await.json();
    assert_eq!(older["entries"], json!(entries[1..]));
    let view = &port.api("subscriptions").await.json()[0];
    assert_eq!(
        (&view["balance"], &view["daily_rate"]),
        (&json!(3_800_000), &json!(3_333))
    );
    assert_eq!(view["paid_until"], NOW + 40 * MONTH_SECONDS);
}

#[tokio::test]
async fn the_export_has_one_row_per_subscription_across_pages() {
    let port = AdminPort::start(with_free_tier(), || NOW).await;
    let id = port.subscribe(1, NOW).await;
    port.credit(id, "7.25", "one").await.json();
    port.host
        .store
        .record_usage(&id, 1_234, None, None, NOW)
        .await
        .unwrap();
    let ids = (0..520).map(|number| SubscriptionId::Space(new_space(&number.to_string()).space));
    let unpaid: Vec<_> = ids.map(|id| (Subscription::new(id, NOW), None)).collect();
    port.host
        .store
        .restore_subscriptions(&unpaid)
        .await
        .unwrap();
    let export = port.api("usage.csv").await;
    assert_eq!(
        export.header("content-disposition"),
        "attachment; filename=\"usage-2026-09-26.csv\""
    );
    // The reader fails if a row is not as long as the header.
    let rows = csv::Reader::from_reader(export.text.as_bytes()).into_records();
    let rows: Vec<_> = rows.map(Result::unwrap).collect();
    assert_eq!(rows.len(), 521);
    assert!(rows.windows(2).all(|pair| pair[0][0] < pair[1][0]));
    let first = format!(
        "{id},{},active,paid,1234,,7.25,0,2036-09-23,2026-09-26,active,,,,",
        did(254)
    );
    assert_eq!(export.text.lines().nth(1), Some(first.as_str()));
}
