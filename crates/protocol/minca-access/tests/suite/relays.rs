//! Tests for `checkRelays` (03 §10).

use crate::support::{to_value, vectors};
use minca_access::{MAX_RELAYS, RelayListError, check_relays};
use minca_record::json::{Text, Value};
use minca_record::url::UrlError;

fn list(relays: &[&str]) -> Vec<Text> {
    relays.iter().map(|relay| Text::from(*relay)).collect()
}

#[test]
fn relay_validation_matches_the_vectors() {
    let vectors = vectors();
    let cases = vectors["events"]["relays"].as_array().unwrap();
    let cases = cases.iter().filter(|case| !case["yields"].is_null());
    let mut count = 0;
    for case in cases {
        let relays = to_value(&case["yields"]["relays"]);
        let relays = relays.as_array().unwrap().iter();
        let relays: Vec<Text> = relays.filter_map(Value::as_text).cloned().collect();
        let passes = case["checkRelays"].as_bool().unwrap();
        assert_eq!(check_relays(&relays).is_ok(), passes, "{}", case["name"]);
        count += 1;
    }
    assert_eq!(count, 20);
}

#[test]
fn invalid_relay_list_reports_the_broken_rule() {
    let many: Vec<Text> = (0..=MAX_RELAYS)
        .map(|n| format!("wss://r{n}.example").into())
        .collect();
    assert_eq!(check_relays(&many[1..]), Ok(()));
    assert_eq!(check_relays(&many), Err(RelayListError::TooMany(9)));
    let duplicated = list(&[
        "wss://r.example",
        "nostr+wss://r.example",
        "wss://r.example",
    ]);
    assert_eq!(check_relays(&duplicated), Err(RelayListError::Duplicate));
    assert_eq!(check_relays(&duplicated[..2]), Ok(()));
    let lone = [Text::from_utf16(&[0xD800])];
    let invalid_url = |error| Err(RelayListError::InvalidUrl(error));
    assert_eq!(check_relays(&lone), invalid_url(UrlError::Character));
    let plain = list(&["wss://r.example", "ws://r.example"]);
    assert_eq!(check_relays(&plain), invalid_url(UrlError::Scheme));
}
