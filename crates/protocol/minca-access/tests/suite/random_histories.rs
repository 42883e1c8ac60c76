//! Checks that the random history generator produces every event status and record verdict often
//! enough.

use std::collections::BTreeMap;

use crate::support::histories::histories_with_sizes;
use crate::support::model::{Model, Status};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

const HISTORIES: usize = 100;
const EVENTS: usize = 30;
const RECORDS: usize = 4;
/// The number of event kinds (03 §3.1).
const KINDS: usize = 12;

#[test]
#[ignore = "slow: ./test core"]
fn random_histories_cover_every_outcome() {
    let mut runner = TestRunner::deterministic();
    let strategy = histories_with_sizes(EVENTS, RECORDS);
    let mut statuses: BTreeMap<&str, usize> = BTreeMap::new();
    let mut verdicts: BTreeMap<String, usize> = BTreeMap::new();
    let mut applied: BTreeMap<&str, usize> = BTreeMap::new();
    let mut features: BTreeMap<&str, usize> = BTreeMap::new();
    for _ in 0..HISTORIES {
        let history = strategy.new_tree(&mut runner).unwrap().current();
        let model = Model::replay(&history.constitution, &history.events);
        for event in model.events() {
            let status = match model.status(event.id).unwrap() {
                Status::Applied => "applied",
                Status::Refused => "refused",
                Status::Struck => "struck",
                Status::Waiting => "waiting",
            };
            *statuses.entry(status).or_default() += 1;
            if status == "applied" {
                *applied.entry(event.kind.name()).or_default() += 1;
            }
        }
        for probe in &history.probes {
            let judged = model.judge(probe);
            let verdict = format!("{} at {}", judged.verdict, judged.step);
            *verdicts.entry(verdict).or_default() += 1;
            if model.standing(probe).1 == "5.2.8" {
                *verdicts.entry("without its body".into()).or_default() += 1;
            }
        }
        let current = model.current();
        let mut add = |feature: &'static str, is_present: bool| {
            *features.entry(feature).or_default() += usize::from(is_present);
        };
        add(
            "reductions that strike each other",
            !model.strike_cycles().is_empty(),
        );
        add("a contested definition", !current.contested.is_empty());
        add(
            "rival definitions of a role",
            current
                .roles
                .values()
                .any(|definitions| definitions.len() > 1),
        );
        add("a key change that is due", model.key_due());
        add("a public space", !history.constitution.is_private());
        add("no founder", current.founders.is_empty());
    }
    println!("{statuses:?}\n{verdicts:?}\n{applied:?}\n{features:?}");

    let has_share = |count: usize, total: usize, percent: usize| count * 100 >= total * percent;
    for status in ["applied", "refused", "struck"] {
        let count = statuses[status];
        assert!(has_share(count, HISTORIES * EVENTS, 5), "{status}: {count}");
    }
    assert!(statuses["waiting"] > 0);
    for verdict in [
        "stands at 6",
        "refused at 3",
        "withdrawn at 4",
        "not-yet at 1",
    ] {
        let count = verdicts[verdict];
        assert!(
            has_share(count, HISTORIES * RECORDS, 5),
            "{verdict}: {count}"
        );
    }
    for verdict in ["withdrawn at 2", "withdrawn at 5"] {
        let count = verdicts[verdict];
        assert!(
            has_share(count, HISTORIES * RECORDS, 1),
            "{verdict}: {count}"
        );
    }
    assert_eq!(applied.len(), KINDS, "a kind is never applied: {applied:?}");
    for (feature, count) in features {
        assert!(has_share(count, HISTORIES, 5), "{feature}: {count}");
    }
}
