//! Checks the reference model against the independently produced test cases.

use crate::support::cases::{cases, differences, queried_keys};
use crate::support::model::Model;
use crate::support::model::dump::Queries;

#[test]
fn case_count_matches_the_readme() {
    assert_eq!(cases().len(), 60);
}

#[test]
#[ignore = "slow"]
fn model_matches_every_case() {
    let mut failures = Vec::new();
    for (name, case) in cases() {
        let expect = case.expect.expect("every case has `expect`");
        let queries = Queries {
            named: queried_keys(&expect, "named"),
            invites: queried_keys(&expect, "knownInvites"),
        };
        let dump = Model::replay(&case.constitution, &case.events).dump(&case.probes, &queries);
        for difference in differences(&expect, &dump) {
            failures.push(format!("{name}{difference}"));
        }
    }
    assert!(
        failures.is_empty(),
        "{} differ:\n{}",
        failures.len(),
        failures.join("\n")
    );
}
