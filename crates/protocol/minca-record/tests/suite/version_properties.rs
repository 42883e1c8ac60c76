//! Properties of versions: signing, tampering, storage, chains and times (02 §3, §4.7, §11).

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Text, Value};
use minca_record::record_key::owned_key;
use minca_record::signing::SigningKey;
use minca_record::time::{is_iso_string, item_timestamp, parse_date_time};
use minca_record::version::{
    ChainEntry, ChainError, ChainStatus, MAX_VERSION_BYTES, Version, VersionError, VersionParts,
    check, check_chain_links, join,
};
use proptest::prelude::*;

fn space() -> ContentId {
    ContentId::of(b"a space")
}

fn author() -> SigningKey {
    identity_key(&[7; 16])
}

/// Fills in `author`, `bodyHash`, `id` and `signature`.
fn signed(mut version: Object, key: &SigningKey) -> Object {
    version.insert("author", key.did().to_string());
    if let Some(body) = version.get("body") {
        let hash = ContentId::of(&body.canonical()).to_string();
        version.insert("bodyHash", hash);
    }
    let mut payload = Vec::new();
    version.write_canonical_without(&["id", "signature", "body"], &mut payload);
    version.insert("id", ContentId::of(&payload).to_string());
    version.insert("signature", base64url::encode(&key.sign(&payload)));
    version
}

/// Arbitrary strings, including lone surrogates and control characters.
fn texts() -> impl Strategy<Value = Text> {
    let unit = prop_oneof![0x00u16..0x80, 0xD800u16..0xE000, any::<u16>()];
    proptest::collection::vec(unit, 0..8).prop_map(|units| Text::from_utf16(&units))
}

fn values() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<f64>()
            .prop_filter("finite", |number| number.is_finite())
            .prop_map(Value::Number),
        texts().prop_map(Value::String),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
            proptest::collection::vec((texts(), inner), 0..4)
                .prop_map(|members| Value::from(members.into_iter().collect::<Object>())),
        ]
    })
}

/// Signed versions: first or later, and whole, stub or delete, with unknown members and an optional
/// arbitrary `proof`.
fn versions() -> impl Strategy<Value = Object> {
    let kind = prop_oneof![
        Just("whole"),
        Just("stub"),
        Just("delete"),
        Just("null delete")
    ];
    let extra = proptest::collection::vec((texts(), values()), 0..4);
    let proof = proptest::option::of(proptest::collection::vec((texts(), values()), 0..3));
    (kind, 0u32..3, any::<bool>(), values(), extra, proof).prop_map(
        |(kind, seq, retain, body, extra, proof)| {
            let mut version: Object = extra.into_iter().collect();
            for (name, value) in [
                ("collection", Value::from("app.todo.item")),
                ("space", Value::from(space().to_string())),
                ("createdAt", Value::from("2026-09-26T12:00:00.000Z")),
                (
                    "key",
                    owned_key(&author().did().to_string(), "app.todo.item", "a").into(),
                ),
                ("seq", Value::from(seq)),
                ("log", Value::from(Object::from([("n", 0u32)]))),
            ] {
                version.insert(name, value);
            }
            if seq > 0 {
                version.insert("prev", ContentId::of(b"prev").to_string());
                version.insert("genesis", ContentId::of(b"genesis").to_string());
            }
            if retain {
                version.insert("retain", true);
            }
            if let Some(proof) = proof {
                version.insert("proof", proof.into_iter().collect::<Object>());
            }
            match kind {
                "delete" => {
                    version.insert("deleted", true);
                    signed(version, &author())
                }
                "null delete" => {
                    version.insert("deleted", true);
                    let mut version = signed(version, &author());
                    version.insert("body", Value::Null);
                    version
                }
                kind => {
                    version.insert("body", body);
                    let mut version = signed(version, &author());
                    if kind == "stub" {
                        version.remove("body");
                    }
                    version
                }
            }
        },
    )
}

fn parse_version(text: &[u8]) -> Version {
    Version::from_json(json::from_slice(text, MAX_MESSAGE_DEPTH).unwrap()).unwrap()
}

proptest! {
    #[test]
    fn split_and_join_round_trip(object in versions()) {
        let version = Version::from_json(object.clone().into()).unwrap();
        let parts = VersionParts::split(&version);
        let joined = parse_version(&parts.join());
        prop_assert_eq!(&joined, &version);
        prop_assert_eq!(joined.canonical(), object.canonical());
        prop_assert_eq!(VersionParts::split(&joined), parts.clone());
        prop_assert_eq!(parts.proof.is_some(), version.proof().is_some());
        prop_assert_eq!(parts.body.is_some(), version.body().is_some());

        // Joining without the body gives the stub, with the same id and signature.
        let mut stub = object;
        stub.remove("body");
        let joined_stub = parse_version(&join(&parts.envelope, parts.proof.as_deref(), None));
        prop_assert_eq!(joined_stub.object(), &stub);
        prop_assert_eq!(joined_stub.is_stub(), !version.deleted());
        prop_assert_eq!((joined_stub.id(), joined_stub.signature()), (version.id(), version.signature()));
        prop_assert_eq!(joined_stub.signed_part(), version.signed_part());
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn tampering_with_a_signed_version_is_detected(
        object in versions().prop_filter("no note", |version| !version.contains("proof")),
        change in (texts(), values()),
        other_body in values(),
    ) {
        let is_retained_stub = {
            let version = Version::from_json(object.clone().into()).unwrap();
            version.retain() && version.is_stub()
        };
        match check(object.clone().into(), space()) {
            Ok(checked) => {
                prop_assert!(!is_retained_stub);
                prop_assert_eq!(checked.root, author().did());
                prop_assert_eq!(checked.author, author().did());
                prop_assert_eq!(checked.version.object(), &object);
            }
            Err(error) => {
                prop_assert!(is_retained_stub);
                prop_assert_eq!(error, VersionError::RetainedStub);
                return Ok(());
            }
        }
        prop_assert_eq!(check(object.clone().into(), ContentId::of(b"another")), Err(VersionError::WrongSpace));

        // Changing or adding a signed member invalidates the id.
        let (name, value) = change;
        let mut changed = object.clone();
        let before = changed.insert(name.clone(), value.clone());
        let is_signed = !["id", "signature", "body"].iter().any(|unsigned| name == *unsigned);
        if is_signed && before != Some(value) {
            prop_assert!(check(changed.clone().into(), space()).is_err());
            // Recomputing the id leaves the signature invalid.
            let mut payload = Vec::new();
            changed.write_canonical_without(&["id", "signature", "body"], &mut payload);
            changed.insert("id", ContentId::of(&payload).to_string());
            prop_assert!(check(changed.into(), space()).is_err());
        }
        // A different body under the same signature.
        if object.get("body").is_some_and(|body| *body != other_body) && !object.contains("deleted") {
            let mut swapped = object.clone();
            swapped.insert("body", other_body);
            prop_assert_eq!(check(swapped.into(), space()), Err(VersionError::BodyMismatch));
        }
        // A signature by a different key.
        let mut forged = object;
        forged.insert("signature", base64url::encode(&identity_key(&[8; 16]).sign(b"x")));
        prop_assert_eq!(check(forged.into(), space()), Err(VersionError::SignatureInvalid));
    }

    #[test]
    fn arbitrary_values_never_panic(value in values(), object in versions(), name in texts()) {
        let _ = check(value.clone(), space());
        let _ = minca_record::loose::LooseVersion::check(value.clone(), 0);
        let _ = minca_record::constitution::Constitution::check(value.clone());
        let _ = minca_record::definition::parse_definition("collection:a.b", &value);
        let mut object = object;
        object.insert(name, value.clone());
        let _ = check(object.clone().into(), space());
        for known in ["links", "tags", "seen", "log", "files", "proof", "prev", "body"] {
            let mut modified = object.clone();
            modified.insert(known, value.clone());
            if let Ok(version) = Version::from_json(modified.into()) {
                let _ = minca_record::files::file_refs(&version);
                let _ = (version.links().count(), version.tags().count());
            }
        }
    }
}

/// A signed version with the given `seq` and `(prev, genesis)` links.
fn chained_version(
    key: &str,
    collection: &str,
    seq: u32,
    chain: Option<(ContentId, ContentId)>,
) -> Version {
    let mut version = Object::from([
        ("collection", Value::from(collection)),
        ("space", Value::from(space().to_string())),
        ("createdAt", Value::from("2026-09-26T12:00:00.000Z")),
        ("key", Value::from(key)),
        ("seq", Value::from(seq)),
        ("log", Value::from(Object::from([("n", 0u32)]))),
        ("body", Value::from("x")),
    ]);
    if let Some((prev, genesis)) = chain {
        version.insert("prev", prev.to_string());
        version.insert("genesis", genesis.to_string());
    }
    Version::from_json(signed(version, &author()).into()).unwrap()
}

#[test]
fn chain_is_complete_incomplete_or_invalid() {
    let first = chained_version("k", "app.a", 0, None);
    let second = chained_version("k", "app.a", 1, Some((first.id(), first.id())));
    let third = chained_version("k", "app.a", 2, Some((second.id(), first.id())));
    let first_entry = ChainEntry::from(&first);
    let second_entry = ChainEntry::from(&second);
    let judge = |version: &Version, prev: Option<&ChainEntry>, genesis: Option<&ChainEntry>| {
        check_chain_links(version, prev, genesis)
    };
    assert_eq!(judge(&first, None, None), Ok(ChainStatus::Complete));
    assert_eq!(
        judge(&third, Some(&second_entry), Some(&first_entry)),
        Ok(ChainStatus::Complete)
    );
    assert_eq!(
        judge(&third, None, Some(&first_entry)),
        Ok(ChainStatus::MissingPrev(second.id()))
    );
    assert_eq!(
        judge(&third, Some(&second_entry), None),
        Ok(ChainStatus::MissingGenesis(first.id()))
    );
    // An entry with a different id counts as missing.
    assert_eq!(
        judge(&third, Some(&first_entry), Some(&first_entry)),
        Ok(ChainStatus::MissingPrev(second.id()))
    );
    assert_eq!(
        judge(&third, Some(&second_entry), Some(&second_entry)),
        Ok(ChainStatus::MissingGenesis(first.id()))
    );

    // The checks run in the order key, collection, `seq`, `genesis`.
    let wrong = ChainEntry {
        id: second.id(),
        key: "l".into(),
        collection: "app.b".into(),
        seq: 7,
        genesis: Some(ContentId::of(b"other")),
    };
    assert_eq!(
        judge(&third, Some(&wrong), Some(&first_entry)),
        Err(ChainError::Key)
    );
    let wrong = ChainEntry {
        key: "k".into(),
        ..wrong
    };
    assert_eq!(
        judge(&third, Some(&wrong), Some(&first_entry)),
        Err(ChainError::Collection)
    );
    let wrong = ChainEntry {
        collection: "app.a".into(),
        ..wrong
    };
    assert_eq!(
        judge(&third, Some(&wrong), Some(&first_entry)),
        Err(ChainError::Seq)
    );
    let wrong = ChainEntry { seq: 1, ..wrong };
    assert_eq!(
        judge(&third, Some(&wrong), Some(&first_entry)),
        Err(ChainError::Genesis)
    );
    // An invalid chain is refused even if its first version is missing.
    assert_eq!(judge(&third, Some(&wrong), None), Err(ChainError::Genesis));

    for not_first in [
        ChainEntry {
            seq: 1,
            ..first_entry.clone()
        },
        ChainEntry {
            key: "l".into(),
            ..first_entry.clone()
        },
        ChainEntry {
            collection: "app.b".into(),
            ..first_entry.clone()
        },
    ] {
        let judged = judge(&third, Some(&second_entry), Some(&not_first));
        assert_eq!(judged, Err(ChainError::GenesisNotFirst));
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn consecutive_dates_differ_by_one_day_over_4000_years() {
    let is_leap = |year: i64| year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let format_year = |year: i64| match year {
        0..=9999 => format!("{year:04}"),
        _ => format!("{}{:06}", if year < 0 { '-' } else { '+' }, year.abs()),
    };
    let mut expected = parse_date_time("-001000-01-01").unwrap();
    for year in -1000..3_000 {
        for month in 1..=12 {
            let days = match month {
                4 | 6 | 9 | 11 => 30,
                2 if is_leap(year) => 29,
                2 => 28,
                _ => 31,
            };
            for day in 1..=days {
                let text = format!("{}-{month:02}-{day:02}", format_year(year));
                assert_eq!(parse_date_time(&text), Some(expected), "{text}");
                expected += 86_400_000;
            }
            let text = format!("{}-{month:02}-{:02}", format_year(year), days + 1);
            assert_eq!(parse_date_time(&text), None, "{text}");
        }
    }
    assert_eq!(parse_date_time("1970-01-01"), Some(0));
}

#[test]
fn iso_string_must_be_a_complete_valid_time() {
    assert!(is_iso_string("2026-02-28T23:59:59.999Z"));
    for text in [
        "2026-02-29T00:00:00.000Z",
        "2026-02-28T24:00:00.000Z",
        "2026-02-28T23:59:60.000Z",
        "2026-02-28T23:59:59Z",
        "2026-02-28T23:59:59.999+00:00",
        "+02026-02-28T23:59:59.999Z",
        "2026-02-28t23:59:59.999z",
        "2026-02-28T23:59:59.999Z ",
        "２026-02-28T23:59:59.9Z",
    ] {
        assert!(!is_iso_string(text), "{text}");
    }
}

proptest! {
    #[test]
    fn utc_offset_shifts_the_time(
        hour in 0i64..24, minute in 0i64..60, east in any::<bool>(), utc_hour in 0i64..24
    ) {
        let sign = if east { '+' } else { '-' };
        let at = |zone: String| parse_date_time(&format!("2026-09-26T{utc_hour:02}:00{zone}")).unwrap();
        let shift = (hour * 60 + minute) * 60_000 * if east { -1 } else { 1 };
        prop_assert_eq!(at(format!("{sign}{hour:02}:{minute:02}")), at("Z".to_owned()) + shift);
        prop_assert_eq!(at(String::new()), at("Z".to_owned()));
    }

    #[test]
    fn item_timestamp_never_panics(text in "[-+0-9TZ:. é]{0,30}") {
        let _ = item_timestamp(&text);
    }
}

proptest! {
    // Each case serializes 15 MiB.
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    #[ignore = "slow: ./test core"]
    fn size_limit_applies_to_the_canonical_form(object in versions(), letters in 0usize..40) {
        // Pad the version to just under or just over the limit.
        let mut object = object;
        object.insert("padding", "");
        let padding = MAX_VERSION_BYTES.saturating_sub(object.canonical().len()) + letters;
        object.insert("padding", "a".repeat(padding.saturating_sub(20)));
        let size = object.canonical().len();
        let is_too_large = Version::from_json(object.into()).is_err_and(|error| error.reason() == "too-large");
        prop_assert_eq!(is_too_large, size > MAX_VERSION_BYTES);
    }
}
