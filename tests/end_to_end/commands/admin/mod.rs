//! Tests of the `holdfast admin` commands and the admin API.

mod fixture;
mod openapi;
mod processes;
mod schema;

use serde_json::{Value, json};
use store::NewSpace;

use crate::support::{Kit, Operator, http_get};
use fixture::{ACCOUNT, SUBSCRIPTION, SubscribedHost, priced_host, subscribed_host};

/// Runs a command that prints suspensions, and returns the kind, the id and the operator of each.
async fn suspensions(operator: &Operator, line: &[&str]) -> Vec<String> {
    let describe = |entry: &Value| {
        let [kind, id, by] = ["kind", "id", "by"].map(|name| entry[name].as_str().unwrap());
        format!("{kind} {id} by {by}")
    };
    operator.run_json(line).await.iter().map(describe).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_closes_and_opens_sign_ups() {
    let SubscribedHost { kit, .. } = priced_host().await;
    let operator = Operator::new(&kit);
    for (argument, expected) in [
        ("closed", "Sign-ups are closed"),
        ("5", "Sign-ups are closed"),
        ("open", "Free sign-ups are limited to 5 a day"),
    ] {
        let output = operator.run(&["sign-ups", argument]).await.unwrap();
        assert!(output.starts_with(expected), "{output}");
    }
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_exports_the_books() {
    let SubscribedHost { kit, .. } = priced_host().await;
    let operator = Operator::new(&kit);
    operator.run(&["credit", SUBSCRIPTION, "5"]).await.unwrap();

    let books = ["books", "--from", "2020-01-01", "--to", "2100-01-01"];
    let output = operator.run(&books).await.unwrap();
    assert!(
        output.contains(&format!("\n{SUBSCRIPTION},0,0,0,0,0,0,5000000,")),
        "{output}"
    );
    let entries = [&books[..], &["--entries"]].concat();
    let output = operator.run(&entries).await.unwrap();
    assert!(
        output.contains(",credits,credit:") && output.contains("\nperiod_unfinished,"),
        "{output}"
    );
    let error = operator.run(&["books", "--from=March", "--to=April"]).await;
    assert!(error.unwrap_err().contains("`from`: expected a date"));
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_previews_and_admits_the_paying_accounts() {
    let SubscribedHost { kit, .. } = priced_host().await;
    let operator = Operator::new(&kit);
    let preview = operator.run(&["allow", "--paying"]).await.unwrap_err();
    assert!(
        preview.contains(ACCOUNT) && preview.contains("nothing was changed"),
        "{preview}"
    );

    let allow = ["allow", "--paying", "--yes"];
    assert_eq!(operator.run_json(&allow).await[0]["account"], ACCOUNT);
    assert!(operator.run_json(&allow).await.is_empty());
    assert_eq!(operator.run_json(&["accounts"]).await.len(), 1);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sets_the_quota_and_paid_until_date_of_a_subscription() {
    let SubscribedHost { kit, waiting, .. } = subscribed_host().await;
    let operator = Operator::new(&kit);
    let output = operator.run(&["subscriptions"]).await.unwrap();
    let paid = "  active, paid until 2096-10-02  quota 0 B  stores 0 B";
    assert_eq!(output, format!("{SUBSCRIPTION}{paid}  account {ACCOUNT}\n"));

    let changed = ["quota", SUBSCRIPTION, "20GB"];
    let changed = operator.run_json(&changed).await.remove(0);
    assert_eq!(changed["quota"], json!(20_000_000_000_u64));
    // The waiting space is hosted immediately.
    let waiting_id = waiting.space.to_string();
    let space_info = operator.run_json(&["space", &waiting_id]).await.remove(0);
    assert_eq!(space_info["is_hosted"], true);
    let changed = ["paid-until", SUBSCRIPTION, "2100-01-31"];
    operator.run(&changed).await.unwrap();
    let shown = operator.run(&["subscription", SUBSCRIPTION]).await;
    let shown = shown.unwrap();
    for expected in [
        "active, paid until 2100-01-31",
        "quota 20 GB (custom)",
        "Created:      2026-01-01",
    ] {
        assert!(shown.contains(expected), "{shown}");
    }
    // Concurrent updates do not overwrite each other.
    for gigabytes in 1..=5 {
        let quota = format!("{gigabytes}GB");
        let day = format!("2100-02-0{gigabytes}");
        let quota = ["quota", SUBSCRIPTION, &quota];
        let day = ["paid-until", SUBSCRIPTION, &day];
        let (one, other) = tokio::join!(operator.run(&quota), operator.run(&day));
        one.unwrap();
        other.unwrap();
        let shown = operator
            .run_json(&["subscription", SUBSCRIPTION])
            .await
            .remove(0);
        let shown = &shown["subscription"];
        assert_eq!(shown["quota"], json!(gigabytes * 1_000_000_000_u64));
        assert_eq!(
            shown["paid_until"],
            json!(4_105_123_199 + gigabytes * 86_400)
        );
    }
    let changed = ["quota", SUBSCRIPTION, "default"];
    let changed = operator.run_json(&changed).await.remove(0);
    assert_eq!(changed["quota"], json!(10_u64 << 30));
    assert_eq!(changed["has_custom_quota"], false);

    let other = kit.host().did().to_string();
    let refused = operator.run(&["quota", &other, "1GB"]).await;
    let refused = refused.unwrap_err();
    assert!(refused.contains("subscription not found"), "{refused}");
    let calls = operator.run_json(&["audit", "--last", "2"]).await;
    assert_eq!(calls.len(), 2);
    for (call, (target, detail, error)) in calls.iter().zip([
        (
            other.as_str(),
            "1000000000",
            json!("subscription not found"),
        ),
        (SUBSCRIPTION, "default", Value::Null),
    ]) {
        assert_eq!(call["operation"], "quota");
        assert_eq!(
            (&call["target"], &call["detail"]),
            (&json!(target), &json!(detail))
        );
        assert!(
            call["ended_at"].is_u64() && call["error"] == error,
            "{call}"
        );
    }
    let refused = operator.run(&["paid-until", &other, "2100-01-31"]).await;
    assert!(refused.unwrap_err().contains("own DID"));

    // The first payment creates the subscription.
    let other = minca_record::derive::identity_key(&[77; 32])
        .did()
        .to_string();
    let paid = ["paid-until", &other, "2100-01-31"];
    let output = operator.run(&paid).await.unwrap();
    assert!(output.contains("created a new subscription"), "{output}");
    let created = operator.run(&["subscription", &other]).await.unwrap();
    assert!(
        created.contains("active, paid until 2100-01-31"),
        "{created}"
    );
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_inspects_a_subscription_and_suspends_its_account() {
    let SubscribedHost {
        kit,
        carry_space,
        hosted,
        waiting,
    } = subscribed_host().await;
    let operator = Operator::new(&kit);
    let shown = operator.run(&["subscription", SUBSCRIPTION]).await;
    let shown = shown.unwrap();
    for expected in [
        format!("Account:      {ACCOUNT}\n"),
        format!("Carry space:  {}\n", carry_space.space),
        format!("{}  0 B  hosted", hosted.space),
        format!(
            "{}  0 B  waiting: the storage quota is used up",
            waiting.space
        ),
    ] {
        assert!(shown.contains(&expected), "{shown}");
    }
    let space = async |space: &NewSpace| {
        let id = space.space.to_string();
        operator.run_json(&["space", &id]).await.remove(0)
    };
    let references = |is_carry_space, is_waiting| {
        let references = json!({
            "subscription": SUBSCRIPTION, "is_carry_space": is_carry_space, "is_waiting_for_quota": is_waiting,
        });
        json!([references])
    };
    for (subject, is_hosted, expected_references) in [
        (&carry_space, true, references(true, false)),
        (&hosted, true, references(false, false)),
        (&waiting, false, references(false, true)),
    ] {
        let mut space_info = space(subject).await;
        let reference = space_info["references"][0].as_object_mut().unwrap();
        assert_eq!(reference.remove("obstacle").unwrap().is_null(), is_hosted);
        assert_eq!(
            (&space_info["is_hosted"], &space_info["references"]),
            (&json!(is_hosted), &expected_references)
        );
    }

    let refusal = operator.run(&["suspend", SUBSCRIPTION]).await.unwrap_err();
    assert!(
        refusal.contains(&format!("subscription:{SUBSCRIPTION}")),
        "{refusal}"
    );
    let account = [format!("account {ACCOUNT} by bootstrap")];
    assert_eq!(suspensions(&operator, &["suspend", ACCOUNT]).await, account);
    assert_eq!(space(&hosted).await["is_hosted"], false);
    let shown = operator.run(&["subscription", SUBSCRIPTION]).await;
    assert!(shown.unwrap().contains("its account is suspended"));
    assert_eq!(suspensions(&operator, &["resume", ACCOUNT]).await, account);
    assert_eq!(space(&hosted).await["is_hosted"], true);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_address_is_rejected_until_it_is_resumed() {
    let SubscribedHost { mut kit, .. } = subscribed_host().await;
    let health = async |kit: &Kit| http_get(kit.host().address(), "/health").await.status;
    let address = ["address 127.0.0.1 by bootstrap"];
    for command in ["suspend", "suspend"] {
        let result = suspensions(&Operator::new(&kit), &[command, "127.0.0.1"]).await;
        assert_eq!(result, address);
        assert_eq!(health(&kit).await, 429);
    }
    kit.restart().await;
    assert_eq!(health(&kit).await, 429);
    let operator = Operator::new(&kit);
    assert_eq!(suspensions(&operator, &["suspended"]).await, address);
    operator.run(&["resume", "127.0.0.1"]).await.unwrap();
    assert_eq!(health(&kit).await, 200);
    assert_eq!(operator.run_json(&["suspended"]).await, [Value::Null; 0]);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_credits_a_subscription_and_exports_its_usage() {
    let SubscribedHost { kit, .. } = priced_host().await;
    let operator = Operator::new(&kit);
    for _ in 0..2 {
        let credit = ["credit", SUBSCRIPTION, "20", "--key", "invoice-1"];
        let output = operator.run(&credit).await.unwrap();
        assert!(output.contains("balance $20, $0 a day"), "{output}");
    }
    let deduct = ["credit", SUBSCRIPTION, "-$7,50", "--note", "a refund"];
    operator.run(&deduct).await.unwrap();
    let ledger = operator.run(&["ledger", SUBSCRIPTION]).await.unwrap();
    let newest = ledger.lines().nth(2).unwrap().split_whitespace();
    let newest: Vec<&str> = newest.skip(3).take(4).collect();
    assert_eq!(newest, ["credit", "$0", "-$7.50", "$12.50"], "{ledger}");
    let csv = operator.run(&["usage"]).await.unwrap();
    let row = csv.lines().nth(1).unwrap();
    assert!(
        row.starts_with(SUBSCRIPTION) && row.contains(",12.50,"),
        "{csv}"
    );

    for (state, is_listed) in [("active", true), ("deletion-date", false)] {
        let list = operator.run(&["subscriptions", "--state", state]).await;
        assert_eq!(list.unwrap().contains(SUBSCRIPTION), is_listed, "{state}");
    }
    let addresses = operator.run(&["reminder-addresses"]).await.unwrap();
    assert_eq!(addresses.trim(), "address,subscription");
    let removal = ["remove-address", SUBSCRIPTION, "Ann <ann@example.org>"];
    assert!(
        operator
            .run(&removal)
            .await
            .unwrap_err()
            .contains("no such address")
    );
    let cancelled = operator
        .run(&["cancel-payment", SUBSCRIPTION, "sub_1"])
        .await;
    assert!(cancelled.unwrap_err().contains("no such monthly payment"));
    kit.finish().await;
}
