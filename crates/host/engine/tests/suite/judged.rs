//! Runs every `judged` case in `records.json` (02 §9) against a host preloaded with the case's
//! versions, and checks the verdict and its reason.

use crate::support::host::Host;
use engine::{EngineConfig, Metric, PeerMessage, Verdict};
use minca_record::constitution::Constitution;
use minca_record::did::DidCache;
use minca_record::json::{self, Value};
use minca_record::version::{VerifiedVersion, Version, VersionParts};
use rows::VersionRow;
use testkit::signer::key;

fn vectors() -> Value {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/records.json"
    );
    json::from_slice(&std::fs::read(path).unwrap(), json::MAX_MESSAGE_DEPTH).unwrap()
}

fn member<'a>(value: &'a Value, name: &str) -> &'a Value {
    value.as_object().unwrap().get(name).unwrap()
}

fn list<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    member(value, name).as_array().unwrap()
}

fn string<'a>(value: &'a Value, name: &str) -> &'a str {
    member(value, name).as_str().unwrap()
}

/// Returns a string member, or `""` if there is none: test versions may be malformed.
fn string_or_empty<'a>(value: &'a Value, name: &str) -> &'a str {
    let member = value.as_object().and_then(|value| value.get(name));
    member.and_then(Value::as_str).unwrap_or_default()
}

fn space(case: &Value) -> Constitution {
    let mut space = member(case, "constitution").as_object().unwrap().clone();
    space.insert("id", string(case, "id"));
    Constitution::check(space.into()).unwrap()
}

/// The stored row of a version, in the form given (whole or stub).
fn row(version: &Value) -> VersionRow {
    let version = Version::from_json(version.clone()).unwrap();
    let parts = VersionParts::split(&version);
    let checked = VerifiedVersion::from_stored(version, &mut DidCache::default()).unwrap();
    let version = &checked.version;
    VersionRow {
        id: version.id(),
        collection: version.collection().to_owned(),
        timestamp: version.item().0,
        key: version.key().to_owned(),
        seq: version.seq(),
        genesis: version.genesis(),
        root: checked.root,
        retain: version.retain(),
        deleted: version.deleted(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body,
    }
}

#[test]
fn every_case_gets_its_expected_verdict() {
    let vectors = vectors();
    let spaces = list(&vectors, "spaces");
    let public = space(&spaces[0]);
    let private = space(&spaces[1]);
    let named = [
        list(&vectors, "versions"),
        list(&vectors, "definitionVersions"),
    ]
    .concat();
    let cases = list(member(&vectors, "judged"), "cases");
    assert_eq!(cases.len(), 239);

    let mut failures = Vec::new();
    for case in cases {
        let space = match string(case, "space") {
            "public" => &public,
            _ => &private,
        };
        let mut host = Host::new(key(900).did(), space);
        for held in list(case, "held") {
            let version = match held.as_str() {
                None => held,
                Some(name) => {
                    let case = named.iter().find(|case| string(case, "name") == name);
                    member(case.unwrap(), "version")
                }
            };
            let row = row(version);
            // A version that is already stored whole would only be acknowledged as a duplicate.
            let is_under_test =
                string(version, "id") == string_or_empty(member(case, "version"), "id");
            if is_under_test && row.is_whole() {
                continue;
            }
            host.rows.versions.insert(row.id, row);
        }

        host.engine = host
            .rows
            .engine(key(900).did(), space, EngineConfig::default());
        host.join(1, key(1).did());
        host.take_sent(1);
        let version = member(case, "version").clone();
        host.receive_sync(
            1,
            minca_sync::message::Message::Versions(minca_sync::message::Versions {
                id: None,
                versions: vec![version],
            }),
        );
        while host.step() {}

        let stored = host.take_sent(1).iter().any(|message| {
            matches!(
                message,
                PeerMessage::Sync(minca_sync::message::Message::Stored(_))
            )
        });
        let reason = host.metrics.iter().find_map(|metric| match metric {
            Metric::Refused(reason) | Metric::Later(reason) | Metric::Withdrawn(reason) => {
                Some(*reason)
            }
            _ => None,
        });
        let verdict = host.metrics.iter().find_map(|metric| match metric {
            Metric::Judged(verdict) => Some(*verdict),
            _ => None,
        });

        let expected = string(case, "answer");
        let is_right = match (expected, verdict) {
            ("stands", Some(Verdict::Stands)) | ("withdrawn", Some(Verdict::Withdrawn)) => stored,
            ("later", Some(Verdict::Later)) | ("refused", Some(Verdict::Refused)) => !stored,
            _ => false,
        };
        let expected_reason = case.as_object().unwrap().get("reason");
        if !is_right || reason != expected_reason.and_then(Value::as_str) {
            let name = string(case, "name");
            failures.push(format!(
                "{name}: {verdict:?} {reason:?} stored {stored}, not {expected}"
            ));
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
