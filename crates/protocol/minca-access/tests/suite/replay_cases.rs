//! Checks the replay against the cases in `tests/data/vectors/access`.

use crate::support::cases::{cases, differences};

#[test]
fn replay_matches_every_case() {
    let mut count = 0;
    for (name, case) in cases() {
        count += 1;
        let expected = case.expect.clone().unwrap();
        let differences = differences(&expected, &case.outcome());
        assert!(differences.is_empty(), "{name}: {differences:#?}");
    }
    assert_eq!(count, 60);
}
