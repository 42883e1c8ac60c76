//! Tests for key boxes and member keys (03 §9).

use crate::support::{space, test_space, text, to_value, vectors};
use minca_access::{
    BOXES, KeyBox, KeyBoxError, MEMBER_KEYS, current_member_key, member_key_body,
    readers_without_box, record_keys, seal_box,
};
use minca_record::agreement::{AgreementKey, AgreementPublicKey};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, member_key};
use minca_record::did::Did;
use minca_record::hash::hex40;
use minca_record::hex;
use minca_record::json::{Object, Value};
use minca_record::requirement::is_access_collection;
use minca_record::signing::SigningKey;
use minca_record::version::{VerifiedVersion, Version};
use proptest::prelude::*;

fn scalar(value: &serde_json::Value) -> AgreementKey {
    let scalar: [u8; 32] = hex::decode(text(value)).unwrap().try_into().unwrap();
    AgreementKey::from_scalar(&scalar).unwrap()
}

fn space_key(vectors: &serde_json::Value, name: &str) -> SpaceKey {
    let key = text(&vectors["spaceKeys"][name]["key"]);
    SpaceKey::new(base64url::decode_exact(key).unwrap())
}

fn account(number: u8) -> Did {
    SigningKey::from_scalar(&[number; 32]).unwrap().did()
}

fn member(number: u8) -> AgreementKey {
    member_key(&[number; 32], "a space")
}

#[test]
fn opening_boxes_matches_the_vectors() {
    let vectors = vectors();
    let space = space(&vectors, "private");
    let boxes = &vectors["boxes"];
    let member_key = scalar(&boxes["memberKey"]["private"]);
    assert_eq!(
        member_key.public().to_string(),
        text(&boxes["memberKey"]["public"])
    );
    let account = Did::parse(text(&boxes["memberKey"]["account"])).unwrap();

    // The history lists only the first two keys.
    let known_keys = ["K0", "K1"].map(|name| &vectors["spaceKeys"][name]);
    let is_known_key = |id: &str, read_key: &Did| {
        let read_key = read_key.to_string();
        known_keys
            .iter()
            .any(|key| key["keyId"] == id && key["readKey"] == *read_key)
    };

    let cases = boxes["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 14);
    for case in cases {
        let body = to_value(&case["body"]);
        let opened =
            KeyBox::from_json(space, &body)
                .unwrap()
                .open(&account, &member_key, is_known_key);

        let name = text(&case["name"]);
        if case["opens"] == true {
            let key = opened.unwrap();
            assert_eq!(base64url::encode(key.bytes()), text(&case["gives"]));
            continue;
        }

        let reason = match opened.unwrap_err() {
            KeyBoxError::WrongRecipient => "not bob's",
            KeyBoxError::DecryptionFailed => "does not open",
            KeyBoxError::MalformedPayload => "no key",
            KeyBoxError::KeyIdMismatch => "its id isn't keyId",
            KeyBoxError::UnknownKey => "not taken",
            other => panic!("{name}: {other}"),
        };
        assert_eq!(reason, text(&case["why"]), "{name}");
    }
}

#[test]
fn sealing_a_box_matches_the_vectors() {
    let vectors = vectors();
    let boxes = &vectors["boxes"];
    let account = Did::parse(text(&boxes["memberKey"]["account"])).unwrap();
    let member_key = AgreementPublicKey::parse(text(&boxes["memberKey"]["public"])).unwrap();
    let sealed = seal_box(
        space(&vectors, "private"),
        &space_key(&vectors, "K1"),
        &account,
        &member_key,
        &scalar(&boxes["ephemeral"]),
    );
    assert_eq!(
        Value::from(sealed.unwrap()),
        to_value(&boxes["cases"][0]["body"])
    );
}

#[test]
fn key_with_a_different_read_key_is_rejected() {
    let space = test_space();
    let to = account(1);
    let key = SpaceKey::new([7; 32]);
    let body = seal_box(space, &key, &to, &member(1).public(), &member(9)).unwrap();
    let body = Value::from(body);
    let sealed = KeyBox::from_json(space, &body).unwrap();
    let open = |read_key: Did| {
        sealed.open(&to, &member(1), |id, found| {
            id == key.key_id() && *found == read_key
        })
    };
    assert_eq!(open(account(2)), Err(KeyBoxError::UnknownKey));
    assert_eq!(open(key.read_key().did()), Ok(key.clone()));
}

#[test]
fn box_body_requires_three_string_members() {
    let space = test_space();
    let valid = Object::from([("keyId", "k"), ("to", "t"), ("sealed", "s")]);
    assert!(KeyBox::from_json(space, &valid.clone().into()).is_some());
    for name in ["keyId", "to", "sealed"] {
        let mut body = valid.clone();
        body.insert(name, 7u32);
        assert!(
            KeyBox::from_json(space, &body.clone().into()).is_none(),
            "{name}"
        );
        body.remove(name);
        assert!(KeyBox::from_json(space, &body.into()).is_none(), "{name}");
    }
    assert!(KeyBox::from_json(space, &Value::Null).is_none());
}

#[test]
fn only_boxes_from_the_reader_or_a_key_changer_count() {
    let [changer, helper, a, b, c, d] = [1, 2, 3, 4, 5, 6].map(account);
    let readers = || [a, b, c, d].map(|did| (did, member(did.point()[1]).public()));
    let make_box = |by: Did, to: Did, key: u8| {
        let key = SpaceKey::new([key; 32]);
        let body = seal_box(test_space(), &key, &to, &member(1).public(), &member(9));
        (by, Value::from(body.unwrap()))
    };
    // In order: a box from a key changer, a box from an unauthorized account, a box for another
    // key, and a box that the reader sealed itself.
    let boxes = [
        make_box(changer, a, 7),
        make_box(helper, b, 7),
        make_box(changer, c, 8),
        make_box(d, d, 7),
    ];
    let boxes = boxes
        .iter()
        .map(|(by, body)| (*by, KeyBox::from_json(test_space(), body).unwrap()));
    let key_id = SpaceKey::new([7; 32]).key_id();
    let missing = readers_without_box(readers(), &key_id, boxes, |did| *did == changer);
    let missing: Vec<Did> = missing.iter().map(|(did, _)| *did).collect();
    assert_eq!(missing, [b, c]);
}

#[test]
fn box_and_member_key_record_keys_match_the_spec() {
    for case in vectors()["boxes"]["recordKeys"].as_array().unwrap() {
        let [to, by] = ["to", "by"].map(|name| Did::parse(text(&case[name])).unwrap());
        assert_eq!(
            record_keys::key_box(&to, text(&case["keyId"]), &by),
            case["key"]
        );
    }
    let to = account(1);
    let record = record_keys::member_key(&to);
    assert_eq!(record, format!("memberkey:{}", hex40(&to.to_string())));
    for collection in [BOXES, MEMBER_KEYS] {
        assert!(!is_access_collection(&collection.into()));
    }
}

/// An unsigned version of `owner`'s member key record, written by `root`.
fn version(root: Did, owner: Did, seq: u32, body: Option<Value>) -> VerifiedVersion {
    let mut version = Object::from([
        ("author", Value::from(root.to_string())),
        ("collection", MEMBER_KEYS.into()),
        ("space", test_space().to_string().into()),
        ("createdAt", "2026-01-02T03:04:05.000Z".into()),
        ("key", record_keys::member_key(&owner).into()),
        ("seq", seq.into()),
        ("log", Object::from([("n", Value::from(0u32))]).into()),
        ("signature", "A".repeat(86).into()),
    ]);
    if seq > 0 {
        let first = ContentId::of(b"first").to_string();
        version.insert("prev", first.clone());
        version.insert("genesis", first);
    }
    match body {
        Some(body) => {
            let hash = ContentId::of(&body.canonical()).to_string();
            version.insert("bodyHash", hash);
            version.insert("body", body);
        }
        None => {
            version.insert("deleted", true);
        }
    }
    let id = ContentId::of(&version.canonical()).to_string();
    version.insert("id", id);
    VerifiedVersion {
        version: Version::from_json(version.into()).expect("a well-formed version"),
        author: root,
        root,
    }
}

#[test]
fn newest_valid_version_is_the_member_key() {
    let owner = account(1);
    let other = account(2);
    let key = |number: u8| Some(Value::from(member_key_body(&member(number).public())));
    let owner_key = |versions: &[VerifiedVersion]| current_member_key(&owner, versions);
    assert_eq!(owner_key(&[]), None);

    let first = version(owner, owner, 0, key(1));
    let versions = [
        first.clone(),
        version(owner, owner, 1, key(2)),
        // All of these must be ignored.
        version(owner, owner, 2, None),
        version(
            owner,
            owner,
            3,
            Some(Object::from([("key", "no point")]).into()),
        ),
        version(owner, owner, 4, Some(Value::from("no object"))),
        version(other, owner, 5, key(5)),
        version(other, other, 6, key(6)),
        version(owner, other, 7, key(7)),
    ];
    assert_eq!(owner_key(&versions), Some(member(2).public()));
    assert_eq!(owner_key(&versions[2..]), None);
    assert_eq!(
        current_member_key(&other, &versions),
        Some(member(6).public())
    );

    // With equal `seq`, the lower id wins.
    let [a, b] = [3, 4].map(|number| version(owner, owner, 1, key(number)));
    let lower = if a.version.id() < b.version.id() {
        3
    } else {
        4
    };
    for both in [[a.clone(), b.clone(), first.clone()], [first, b, a]] {
        assert_eq!(owner_key(&both), Some(member(lower).public()));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn box_opens_only_with_the_right_key_and_associated_data(
        key in any::<[u8; 32]>(),
        ephemeral in 1u8..,
        change in 0usize..4,
        byte in any::<prop::sample::Index>(),
    ) {
        let space = test_space();
        let to = account(1);
        let key = SpaceKey::new(key);
        let body = seal_box(space, &key, &to, &member(1).public(), &member(ephemeral)).unwrap();
        let body = Value::from(body);
        let sealed = KeyBox::from_json(space, &body).unwrap();
        prop_assert_eq!(sealed.open(&to, &member(1), |_, _| true), Ok(key));
        let mut bytes = base64url::decode(sealed.sealed).unwrap();
        let position = byte.index(bytes.len());
        bytes[position] ^= 1;
        let flipped = base64url::encode(&bytes);
        let other = account(2);
        let other_id = "k".repeat(22);
        let to_other = other.to_string();
        let opened = match change {
            0 => sealed.open(&to, &member(2), |_, _| true),
            1 => KeyBox { sealed: &flipped, ..sealed }.open(&to, &member(1), |_, _| true),
            2 => KeyBox { key_id: &other_id, ..sealed }.open(&to, &member(1), |_, _| true),
            _ => KeyBox { to: &to_other, ..sealed }.open(&other, &member(1), |_, _| true),
        };
        prop_assert_eq!(opened, Err(KeyBoxError::DecryptionFailed));
    }
}
