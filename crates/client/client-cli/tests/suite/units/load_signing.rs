//! Tests of `src/load/signing.rs`.

use std::time::Duration;

use client_cli::load::schedule::Schedule;
use client_cli::load::signing::{PushKind, ScriptPlan};
use clock::UnixTime;
use minca_client::Account;
use minca_client::Space;
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_record::constitution::Visibility;
use minca_record::version::Version;
use minca_sync::envelope::MAX_MESSAGE_BYTES;

fn plan(visibility: Visibility, randomness: &mut SeededRandomness) -> ScriptPlan {
    let account = Account::new(randomness).unwrap();
    let founder = account.did().to_string();
    let now = UnixTime::from_milliseconds(1_790_424_000_000);
    ScriptPlan {
        space: Space::found("Load", visibility, &founder, now, randomness).unwrap(),
        kind: PushKind::Bulk,
        device: account.new_device(randomness).unwrap(),
        schedule: Schedule {
            rate: 25,
            batch_size: 10,
            seconds: 2,
        },
        socket: (1, 2),
        text_bytes: 801,
        max_bytes: 1 << 20,
    }
}

#[test]
fn a_script_has_its_share_of_messages_with_the_requested_body_size() {
    for visibility in [Visibility::Public, Visibility::Private] {
        let mut randomness = SeededRandomness::new(4);
        let plan = plan(visibility, &mut randomness);
        let space = plan.space.clone();
        let now = UnixTime::from_milliseconds(1_790_424_000_000);
        let script = plan.sign(now, &mut randomness).unwrap();
        let counts: Vec<usize> = script.messages.iter().map(|m| m.ids.len()).collect();
        assert_eq!(counts, [10, 10], "the second and the fourth of five");
        assert_eq!(script.messages[1].due, Duration::from_millis(1200));

        let message = String::from_utf8(script.messages[0].message.clone()).unwrap();
        let envelope: serde_json::Value = serde_json::from_str(&message).unwrap();
        let first = &envelope["payload"]["versions"][0];
        assert_eq!(first["id"], script.messages[0].ids[0].to_string());
        let second = &envelope["payload"]["versions"][1];
        assert_eq!(second["log"]["prev"], first["id"], "a line has no gaps");
        let read = minca_record::json::from_slice(first.to_string().as_bytes(), 64).unwrap();
        let minca_client::OpenedBody::Body(body) = space.open(&Version::from_json(read).unwrap())
        else {
            panic!("expected a body");
        };
        let text = body.as_object().unwrap().get("text").unwrap();
        assert_eq!(text.as_str().unwrap().len(), 801);
    }
}

#[test]
fn a_script_over_the_memory_budget_is_refused() {
    let mut randomness = SeededRandomness::new(4);
    let mut plan = plan(Visibility::Public, &mut randomness);
    plan.max_bytes = 10_000;
    let now = UnixTime::from_milliseconds(1_790_424_000_000);
    assert!(plan.sign(now, &mut randomness).is_err());
}

#[test]
#[ignore = "slow: ./test core"]
fn an_oversized_batch_is_refused() {
    let mut randomness = SeededRandomness::new(4);
    let mut plan = plan(Visibility::Public, &mut randomness);
    plan.schedule.batch_size = 20;
    plan.text_bytes = MAX_MESSAGE_BYTES / 20;
    plan.max_bytes = u64::MAX;
    let now = UnixTime::from_milliseconds(1_790_424_000_000);
    let error = plan.sign(now, &mut randomness).unwrap_err();
    assert!(error.to_string().contains("--batch"), "{error}");
}
