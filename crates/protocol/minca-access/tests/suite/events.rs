//! Checks event parsing against the test vectors (03 §3.3).

use crate::support::{event_to_json, space, to_value, vectors};
use minca_access::parse_event;
use minca_record::version::check;

/// The number of vectors for each event kind.
const KINDS: [(&str, usize); 12] = [
    ("assign", 73),
    ("definition", 31),
    ("fork", 43),
    ("invite", 33),
    ("keepers", 45),
    ("key", 39),
    ("relays", 45),
    ("remove", 48),
    ("revoke", 40),
    ("role", 85),
    ("stepdown", 32),
    ("succeed", 34),
];

#[test]
fn parsed_events_match_the_vectors() {
    let vectors = vectors();
    let events = vectors["events"].as_object().unwrap();
    let counts: Vec<(&str, usize)> = events
        .iter()
        .map(|(kind, cases)| (&**kind, cases.as_array().unwrap().len()))
        .collect();
    assert_eq!(counts, KINDS);

    let mut valid = 0;
    let mut invalid = 0;
    for (kind, cases) in events {
        for case in cases.as_array().unwrap() {
            let space = space(&vectors, case["space"].as_str().unwrap());
            let verified = check(to_value(&case["version"]), space);
            let result = match &verified {
                Ok(verified) => parse_event(verified, space).map_err(|error| error.reason()),
                Err(refusal) => Err(refusal.reason()),
            };

            let context = format!("{kind}: {}", case["name"]);
            match result {
                Ok(event) => {
                    let version = verified.unwrap().version;
                    let mut expected = case["yields"].clone();
                    // A `seen` entry that is not a content id becomes an id that matches nothing.
                    if expected["seen"][0] == "x" {
                        expected["seen"][0] = version.seen()[0].to_string().into();
                    }
                    assert_eq!(event_to_json(&event), to_value(&expected), "{context}");
                    assert_eq!(event.log_position, version.log().n, "{context}");
                    valid += 1;
                }
                Err(reason) => {
                    assert!(case["yields"].is_null(), "{context} failed with {reason}");
                    invalid += 1;
                }
            }
        }
    }

    assert!(
        valid > 100 && invalid > 200,
        "{valid} valid, {invalid} invalid"
    );
}

#[test]
fn parse_errors_match_the_vectors() {
    let vectors = vectors();
    let mut compared = 0;
    for (kind, cases) in vectors["events"].as_object().unwrap() {
        for case in cases.as_array().unwrap() {
            let Some(expected_reason) = case["why"].as_str() else {
                continue;
            };
            let space = space(&vectors, case["space"].as_str().unwrap());
            // Refusals under part 02 are tested in `minca-record`.
            let Ok(verified) = check(to_value(&case["version"]), space) else {
                continue;
            };
            // The vectors also use this reason for a missing version.
            if expected_reason == "proof:has-body" {
                continue;
            }
            let error = parse_event(&verified, space).unwrap_err();
            let reason = error.reason();
            let expected_reason = expected_reason
                .strip_prefix("proof:")
                .unwrap_or(expected_reason);
            assert_eq!(reason, expected_reason, "{kind}: {}", case["name"]);
            compared += 1;
        }
    }
    assert!(compared > 100, "{compared} compared");
}
