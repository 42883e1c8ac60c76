//! The shared-space limit's state machine, and its members of a status.

use billing::shared_space_limit::{Activity, SharedSpaceLimit, Stage, evaluate};
use minca_hosting::constants::STATUS_LABEL;
use minca_hosting::policy::FreeTier;
use minca_hosting::status::SignedStatus;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use proptest::prelude::*;
use serde_json::{Value, json};
use testkit::signer::key;

const DAY: u64 = 86_400;

const TIER: FreeTier = FreeTier {
    account_bytes: 0,
    space_writers: 10,
    space_bytes: 1_000,
    window_days: 30,
    grace_days: 30,
    keep_days: 20,
    idle_days: None,
};

fn activity(writers: u64, bytes: u64, is_served: bool) -> Activity {
    Activity {
        writers,
        readers: 1_000_000,
        bytes,
        is_served,
        is_exempt: false,
    }
}

/// Evaluates once a day for each `(days, writers, is_funded)`. Returns the day, stage and deadline
/// of each change.
fn timeline(periods: &[(u64, u64, bool)]) -> Vec<(u64, Option<(Stage, u64)>)> {
    let mut limit = None::<SharedSpaceLimit>;
    let mut day = 0;
    let mut changes = Vec::new();
    let summary =
        |limit: Option<SharedSpaceLimit>| limit.map(|limit| (limit.stage, limit.until / DAY));
    for &(days, writers, is_funded) in periods {
        for _ in 0..days {
            let is_served = is_funded || !limit.is_some_and(|limit| limit.is_stopped());
            let activity = activity(writers, 0, is_served);
            let next = evaluate(limit, &activity, &TIER, day * DAY, day * DAY);
            if summary(next) != summary(limit) {
                changes.push((day, summary(next)));
            }
            (limit, day) = (next, day + 1);
        }
    }
    changes
}

#[test]
fn only_a_served_space_with_several_writers_goes_over() {
    let reasons = |activity: Activity| {
        let limit = evaluate(None, &activity, &TIER, 0, 0);
        limit
            .iter()
            .flat_map(|limit| limit.reasons.names())
            .collect::<Vec<_>>()
            .join(",")
    };
    assert_eq!(reasons(activity(10, 1_000, true)), "");
    assert_eq!(reasons(activity(11, 1_000, true)), "writers");
    assert_eq!(reasons(activity(2, 1_001, true)), "bytes");
    assert_eq!(reasons(activity(11, 1_001, true)), "writers,bytes");
    assert_eq!(reasons(activity(1, u64::MAX, true)), "");
    assert_eq!(reasons(activity(11, 1_001, false)), "");
    let exempt = Activity {
        is_exempt: true,
        ..activity(11, 1_001, true)
    };
    assert_eq!(reasons(exempt), "");
}

#[test]
fn a_space_must_be_under_for_the_last_week_of_its_notice() {
    let notice = (0, Some((Stage::Notice, 30)));
    let late = timeline(&[(24, 11, false), (8, 2, false)]);
    assert_eq!(late, [notice, (30, Some((Stage::Stopped, 30)))]);

    let spent = (30, Some((Stage::Spent, 30)));
    let in_time = timeline(&[(23, 11, false), (40, 8, false), (1, 11, false)]);
    let full_notice = (63, Some((Stage::Notice, 93)));
    assert_eq!(in_time, [notice, spent, (53, None), full_notice]);

    // Nine writers are above 80 %, so the grace stays spent.
    let marginal = timeline(&[(23, 11, false), (100, 9, false), (1, 11, false)]);
    assert_eq!(marginal, [notice, spent, (123, Some((Stage::Notice, 130)))]);
}

#[test]
fn a_stopped_space_is_forgotten_and_regains_its_grace_a_window_later() {
    let forgotten = (51, Some((Stage::Forgotten, 30)));
    let returns_early = timeline(&[(31, 11, false), (49, 0, false), (1, 11, false)]);
    let short_notice = (80, Some((Stage::Notice, 87)));
    assert_eq!(returns_early[2..], [forgotten, short_notice]);
    let stays_under = timeline(&[(31, 11, false), (60, 9, false)]);
    assert_eq!(stays_under[2..], [forgotten, (81, None)]);
}

#[test]
fn a_fund_postpones_forgetting_and_lets_a_space_return_under_the_limit() {
    let lapses = timeline(&[(100, 11, true), (21, 11, false)]);
    let stopped = (30, Some((Stage::Stopped, 30)));
    assert_eq!(lapses[1..], [stopped, (120, Some((Stage::Forgotten, 30)))]);
    let shrinks = timeline(&[(40, 11, true), (31, 3, true)]);
    assert_eq!(shrinks[2..], [(47, Some((Stage::Spent, 30))), (70, None)]);
}

proptest! {
    /// Each step is the hours elapsed, the retention clock's lag, the usage, and whether the space
    /// has a fund.
    #[test]
    fn hosting_stops_only_as_announced(
        steps in prop::collection::vec(
            (1..300_u64, 0..100_u64, 0..13_u64, 0..1_100_u64, prop::bool::weighted(0.2)),
            1..150,
        ),
    ) {
        let mut limit = None::<SharedSpaceLimit>;
        let mut now = 1_000 * DAY;
        // When the space was first seen under the limit, and unserved, in the current streaks.
        let mut under_since = None;
        let mut unserved_since = None;
        for (hours, lag, writers, bytes, is_funded) in steps {
            now += hours * 3_600;
            let trusted = now - lag * 3_600;
            let was_stopped = limit.is_some_and(|limit| limit.is_stopped());
            let is_served = is_funded || !was_stopped;
            let is_over = writers > 10 || (writers > 1 && bytes > 1_000);
            let activity = activity(writers, bytes, is_served);
            let next = evaluate(limit, &activity, &TIER, now, trusted);
            let is_stopped = next.is_some_and(|limit| limit.is_stopped());
            unserved_since = (!is_served).then(|| unserved_since.unwrap_or(now));

            if is_over && is_served {
                prop_assert!(next.unwrap().report(ContentId::of(b"")).is_some());
            }
            if is_stopped && !was_stopped {
                let until = limit.unwrap().until;
                prop_assert!(until <= trusted);
                prop_assert!(under_since.is_none_or(|since| since + 7 * DAY > until));
            }
            if let Some(since) = unserved_since {
                prop_assert_eq!(is_stopped, trusted < since + 20 * DAY);
            }
            if let Some(next) = next && limit.map(|limit| limit.until) != Some(next.until) {
                let days = if limit.is_none() { 30 } else { 7 };
                prop_assert!(is_over && limit.is_none_or(|limit| limit.until <= now));
                prop_assert_eq!((next.since, next.until), (now, now + days * DAY));
            }
            under_since = (!is_over).then(|| under_since.unwrap_or(now));
            limit = next;
        }
    }
}

/// Signs and parses a status with these extra members, and returns it serialized again.
fn reparse(over: &Value, usage: &Value) -> Value {
    let host = key(1);
    let id = SubscriptionId::Space(ContentId::of(b"space"));
    let payload = json!({
        "subscription": id.to_string(), "host": host.did().to_string(), "state": "none",
        "paidUntil": 0, "renews": false, "carrying": false, "spaces": 0, "at": 1,
        "over": over, "usage": usage,
    });
    let payload = payload.to_string();
    let signature = host.sign(format!("{STATUS_LABEL}\n{payload}").as_bytes());
    let status = SignedStatus { payload, signature }.verify(&host.did(), &id);
    serde_json::from_str(&status.unwrap().payload()).unwrap()
}

#[test]
fn malformed_entries_of_a_status_are_ignored() {
    let space = ContentId::of(b"space").to_string();
    let valid = json!({"space": space, "since": 1, "until": 2, "reasons": ["writers", "bytes"]});
    let mut entries = vec![json!(7), valid.clone()];
    for (name, value) in [
        ("space", json!(1)),
        ("since", json!(-1)),
        ("until", json!("2")),
        ("reasons", json!([])),
        ("reasons", json!(["writers", "readers"])),
    ] {
        let mut entry = valid.clone();
        entry[name] = value;
        entries.push(entry);
    }
    let usage = json!({"writers": 1, "readers": 2, "bytes": 3, "windowDays": 4});
    let status = reparse(&entries.into(), &usage);
    assert_eq!(
        (&status["over"], &status["usage"]),
        (&json!([valid]), &usage)
    );

    let status = reparse(&valid, &json!({"writers": 1}));
    assert_eq!((status.get("over"), status.get("usage")), (None, None));
}
