//! Signatures, loose versions and fork proofs (02 §3.3, §3.5, §4.10).

use crate::support::{id, section, string, to_value};
use minca_record::fork::{LineFault, judge_pair};
use minca_record::loose::LooseVersion;
use minca_record::version::{Version, check};

fn space() -> minca_record::content_id::ContentId {
    id(&section("records.json", "spaces")[0], "id")
}

#[test]
fn signatures_verify_with_low_or_high_s() {
    let cases = section("records.json", "signatures");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 9);
    assert_eq!(string(&cases[0], "of"), "versions: first");
    let first = &section("records.json", "versions")[0]["version"];
    for case in &cases[1..] {
        let mut version = first.clone();
        version["signature"] = string(case, "signature").into();
        let checked = check(to_value(&version), space());
        assert_eq!(checked.is_ok(), case["verifies"] == true, "{case}");
        let reason = checked.err().map(|error| error.reason());
        assert_eq!(reason, case["reason"].as_str(), "{case}");
    }
}

#[test]
fn loose_version_validity_matches_the_vectors() {
    let cases = section("records.json", "loose");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 22);
    for case in cases {
        let version = to_value(&case["version"]);
        // One case is validated as if it had been received in a space's sync.
        let in_a_space = string(case, "name").contains("sent into a space");
        let (is_valid, reason) = if in_a_space {
            let checked = check(version, space());
            (checked.is_ok(), checked.err().map(|error| error.reason()))
        } else {
            let checked = LooseVersion::check(version, case["nowSeconds"].as_u64().unwrap());
            (checked.is_ok(), checked.err().map(|error| error.reason()))
        };
        assert_eq!(is_valid, case["valid"] == true, "{}", case["name"]);
        assert_eq!(reason, case["reason"].as_str(), "{}", case["name"]);
    }
}

#[test]
fn loose_version_resolves_its_root_account() {
    let cases = section("records.json", "loose");
    let case = |name: &str| {
        let case = cases
            .as_array()
            .unwrap()
            .iter()
            .find(|case| case["name"] == name);
        case.unwrap()["version"].clone()
    };
    let without_note = LooseVersion::check(to_value(&case("an invitation")), u64::MAX).unwrap();
    assert_eq!(without_note.root(), without_note.author());
    assert!(without_note.note().is_none());
    assert_eq!(without_note.collection(), minca_record::loose::INVITATIONS);
    assert!(without_note.body().as_object().is_some());

    let version = case("author an uncompressed point");
    let root = LooseVersion::check(to_value(&version), u64::MAX)
        .unwrap()
        .root();
    assert_eq!(root.to_string(), string(&version, "author"));
    assert_eq!(root.point(), without_note.root().point());
    assert_ne!(root, without_note.root());

    let version = case("under a note in time");
    let with_note = LooseVersion::check(to_value(&version), u64::MAX).unwrap();
    let issuer = string(&version["proof"]["payload"], "iss");
    assert_eq!(with_note.root().to_string(), issuer);
    assert_eq!(with_note.author().to_string(), string(&version, "author"));
}

#[test]
fn fork_proofs_match_the_vectors() {
    let cases = section("records.json", "forks");
    let cases = cases.as_array().unwrap();
    assert_eq!(cases.len(), 16);
    for case in cases {
        let a = to_value(&case["a"]);
        let b = to_value(&case["b"]);
        match judge_pair(&a, &b, id(case, "space")) {
            Ok(proof) => {
                let kind = match proof.kind {
                    LineFault::Fork => "fork",
                    LineFault::Break => "break",
                };
                assert_eq!(kind, string(case, "proof"), "{}", case["name"]);
                assert_eq!(proof.writer.to_string(), string(case, "writer"));
                assert_eq!(&*proof.collection, string(case, "collection"));
                assert_eq!(Some(proof.from), case["from"].as_u64());
            }
            Err(error) => {
                assert_eq!(string(case, "proof"), "none", "{}", case["name"]);
                assert_eq!(
                    Some(error.reason()),
                    case["reason"].as_str(),
                    "{}",
                    case["name"]
                );
            }
        }
    }
}

#[test]
fn malformed_pairs_are_rejected_without_panicking() {
    let first = to_value(&section("records.json", "versions")[0]["stub"]);
    assert!(Version::from_json(first.clone()).is_ok());
    for other in [
        minca_record::json::Value::Null,
        to_value(&serde_json::json!({})),
        first.clone(),
    ] {
        assert!(judge_pair(&first, &other, space()).is_err());
        assert!(judge_pair(&other, &first, space()).is_err());
    }
}
