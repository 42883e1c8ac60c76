//! What an operator does about subscriptions.

mod document;
mod known;
mod processes;
mod schema;

use std::path::PathBuf;
use std::slice;

use member::raw::http;
use serde_json::{Value, json};
use store::NewSpace;

use crate::kit::{Kit, WAIT};
use known::{ACCOUNT, Known, SUBSCRIPTION, known};

/// The commands of one operator.
pub struct Operator {
    folder: PathBuf,
}

impl Operator {
    pub fn of(kit: &Kit) -> Operator {
        Operator {
            folder: kit.config().data,
        }
    }

    /// What a command says: on standard output, or why it failed.
    pub async fn asks(&self, command: &[&str]) -> Result<String, String> {
        let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
        program.arg("admin").args(command);
        program.arg("--data").arg(&self.folder);
        let output = program.output().await.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        match output.status.success() {
            true => Ok(text(output.stdout)),
            false => Err(text(output.stderr)),
        }
    }

    /// The same as JSON: what stands on each line.
    async fn reads(&self, command: &[&str]) -> Vec<Value> {
        let command = [command, &["--json"]].concat();
        let said = self.asks(&command).await.unwrap();
        let lines = said.lines().map(serde_json::from_str);
        lines.collect::<Result<_, _>>().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sets_what_a_subscription_may_take_and_until_when_it_is_paid() {
    let Known { kit, waiting, .. } = known().await;
    let operator = Operator::of(&kit);
    let said = operator.asks(&["subscriptions"]).await.unwrap();
    let paid = "  active, paid until 2096-10-02  quota 0 B\n";
    assert_eq!(said, format!("{SUBSCRIPTION}{paid}"));

    let changed = ["quota", SUBSCRIPTION, "20GB"];
    let changed = operator.reads(&changed).await.remove(0);
    assert_eq!(changed["quota"], json!(20_000_000_000_u64));
    // There is room for it at once.
    let waited = waiting.space.to_string();
    let why = operator.reads(&["space", &waited]).await.remove(0);
    assert_eq!(why["is_hosted"], true);
    let changed = ["paid-until", SUBSCRIPTION, "2100-01-31"];
    operator.asks(&changed).await.unwrap();
    let shown = operator.asks(&["subscription", SUBSCRIPTION]).await;
    let shown = shown.unwrap();
    for expected in [
        "active, paid until 2100-01-31",
        "quota 18.63 GiB (custom)",
        "Created:      2026-01-01",
    ] {
        assert!(shown.contains(expected), "{shown}");
    }
    // Two at once don't undo each other.
    for gigabytes in 1..=5 {
        let (quota, day) = (format!("{gigabytes}GB"), format!("2100-02-0{gigabytes}"));
        let (quota, day) = (
            ["quota", SUBSCRIPTION, &quota],
            ["paid-until", SUBSCRIPTION, &day],
        );
        let (one, other) = tokio::join!(operator.asks(&quota), operator.asks(&day));
        one.unwrap();
        other.unwrap();
        let shown = operator
            .reads(&["subscription", SUBSCRIPTION])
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
    let changed = operator.reads(&changed).await.remove(0);
    assert_eq!(changed["quota"], json!(10_u64 << 30));
    assert_eq!(changed["has_custom_quota"], false);

    let other = kit.host().did().to_string();
    let refused = operator.asks(&["quota", &other, "1GB"]).await;
    let refused = refused.unwrap_err();
    assert!(refused.contains("subscription not found"), "{refused}");
    let calls = operator.reads(&["audit", "--last", "2"]).await;
    assert_eq!(calls.len(), 2);
    for (call, (about, detail, error)) in calls.iter().zip([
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
            (&json!(about), &json!(detail))
        );
        assert!(
            call["ended_at"].is_u64() && call["error"] == error,
            "{call}"
        );
    }
    // Whoever pays for the first time becomes known by it.
    let paid = ["paid-until", &other, "2100-01-31"];
    operator.asks(&paid).await.unwrap();
    let made = operator.asks(&["subscription", &other]).await.unwrap();
    assert!(made.contains("active, paid until 2100-01-31"), "{made}");
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sees_what_a_subscription_has_carried_and_shuts_its_account_out() {
    let Known {
        kit,
        carry_space,
        carried,
        waiting,
    } = known().await;
    let operator = Operator::of(&kit);
    let shown = operator.asks(&["subscription", SUBSCRIPTION]).await;
    let shown = shown.unwrap();
    for expected in [
        format!("Account:      {ACCOUNT}\n"),
        format!("Carry space:  {}\n", carry_space.space),
        format!("{}  0 B  frozen", carried.space),
        format!(
            "{}  0 B  waiting: the storage quota is used up",
            waiting.space
        ),
    ] {
        assert!(shown.contains(&expected), "{shown}");
    }
    let space = async |space: &NewSpace| {
        let id = space.space.to_string();
        operator.reads(&["space", &id]).await.remove(0)
    };
    let asking = |is_carry_space, waits| {
        let asking = json!({
            "subscription": SUBSCRIPTION, "is_carry_space": is_carry_space, "is_waiting_for_quota": waits,
        });
        json!([asking])
    };
    for (of, is_held, asked) in [
        (&carry_space, true, asking(true, false)),
        (&carried, true, asking(false, false)),
        (&waiting, false, asking(false, true)),
    ] {
        let why = space(of).await;
        assert_eq!(
            (&why["is_hosted"], &why["references"]),
            (&json!(is_held), &asked)
        );
    }

    // By its subscription, whose DID isn't the account's.
    let account = json!({ "kind": "account", "id": ACCOUNT });
    let suspended = operator.reads(&["suspend", SUBSCRIPTION]).await;
    assert_eq!(suspended, slice::from_ref(&account));
    assert_eq!(space(&carried).await["is_hosted"], false);
    let shown = operator.asks(&["subscription", SUBSCRIPTION]).await;
    assert!(shown.unwrap().contains("The account is suspended"));
    assert_eq!(operator.reads(&["resume", ACCOUNT]).await, [account]);
    assert_eq!(space(&carried).await["is_hosted"], true);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_address_is_served_nothing_until_it_is_resumed() {
    let Known { mut kit, .. } = known().await;
    let health = async |kit: &Kit| {
        let request = b"GET /health HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
        let answer = http(kit.host().listening(), request, WAIT).await;
        answer.unwrap().status
    };
    let here = json!({ "kind": "address", "id": "127.0.0.1" });
    for command in ["suspend", "suspend"] {
        let done = Operator::of(&kit).reads(&[command, "127.0.0.1"]).await;
        assert_eq!(done, slice::from_ref(&here));
        assert_eq!(health(&kit).await, 429);
    }
    kit.restart().await;
    assert_eq!(health(&kit).await, 429);
    let operator = Operator::of(&kit);
    assert_eq!(operator.reads(&["suspended"]).await, [here]);
    operator.asks(&["resume", "127.0.0.1"]).await.unwrap();
    assert_eq!(health(&kit).await, 200);
    assert_eq!(operator.reads(&["suspended"]).await, [Value::Null; 0]);
    kit.finish().await;
}
