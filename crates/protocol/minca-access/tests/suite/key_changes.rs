//! Tests for building key changes and opening their earlier keys (03 §9.3).

use crate::support::{space, test_space, to_value, vectors};
use minca_access::{ChangeKeyError, EarlierKeysError, KeyChange, MAX_EARLIER_KEYS, change_key};
use minca_record::base64url;
use minca_record::derive::SpaceKey;
use minca_record::envelope::{EARLIER_KEYS, seal};
use minca_record::json::{Object, Value};

#[test]
fn opening_earlier_keys_matches_the_vectors() {
    let vectors = vectors();
    let space = space(&vectors, "private");
    let space_keys = vectors["spaceKeys"].as_object().unwrap();
    let first_key_id = space_keys["K0"]["keyId"].as_str().unwrap();
    let cases = vectors["earlier"].as_array().unwrap();
    assert_eq!(cases.len(), 16);

    for case in cases {
        let key_id = case["keyId"].as_str().unwrap();
        let key = space_keys
            .values()
            .find(|key| key["keyId"] == key_id)
            .unwrap();
        let bytes = base64url::decode_exact(key["key"].as_str().unwrap()).unwrap();

        let change = KeyChange {
            space,
            key_id,
            earlier: case["earlier"].as_str().unwrap(),
        };
        let opened = change.open(&SpaceKey::new(bytes), first_key_id, |key| {
            let id = key.key_id();
            let read_key = key.read_key().did().to_string();
            space_keys
                .values()
                .any(|key| key["keyId"] == *id && key["readKey"] == *read_key)
        });

        assert_eq!(
            opened.is_err(),
            case["malformed"] == true,
            "{}",
            case["name"]
        );
        let key_ids: Vec<String> = opened.iter().flatten().map(SpaceKey::key_id).collect();
        assert_eq!(
            serde_json::json!(key_ids),
            case["takes"],
            "{}",
            case["name"]
        );
    }
}

/// Opens an `earlier` list that has the first key at `index`, after filler entries.
fn open_with_first_key_at(index: usize) -> Result<Vec<SpaceKey>, EarlierKeysError> {
    let new = SpaceKey::new([1; 32]);
    let first = SpaceKey::new([2; 32]);
    let space = test_space();
    let mut list = vec![Value::Null; index];
    list.push(base64url::encode(first.bytes()).into());
    let bound = Object::from([("space", space.to_string()), ("keyId", new.key_id())]);
    let list = Value::from(list).canonical();
    let sealed = seal(&new.seal_key(), EARLIER_KEYS, &bound, &list, [0; 12]).unwrap();
    let change = KeyChange {
        space,
        key_id: &new.key_id(),
        earlier: &base64url::encode(&sealed),
    };
    change.open(&new, &first.key_id(), |_| true)
}

#[test]
fn only_the_first_thousand_entries_are_read() {
    assert_eq!(
        open_with_first_key_at(MAX_EARLIER_KEYS - 1).unwrap().len(),
        1
    );
    assert_eq!(
        open_with_first_key_at(MAX_EARLIER_KEYS),
        Err(EarlierKeysError::FirstKeyMissing)
    );
}

#[test]
fn key_change_body_matches_the_vectors() {
    let vectors = vectors();
    let key = |name: &str| {
        let key = vectors["spaceKeys"][name]["key"].as_str().unwrap();
        SpaceKey::new(base64url::decode_exact(key).unwrap())
    };
    let cases = vectors["events"]["key"].as_array().unwrap();
    let case = cases.iter().find(|case| !case["yields"].is_null()).unwrap();
    let known_keys = [key("K0")];
    let nonce = std::array::from_fn(|index| 0xa0 + index as u8);
    let space = space(&vectors, "private");
    let body = change_key(
        space,
        &key("K1"),
        &known_keys,
        &known_keys[0].key_id(),
        nonce,
    )
    .unwrap();
    assert_eq!(Value::from(body), to_value(&case["version"]["body"]));
}

#[test]
fn changing_the_key_requires_the_first_key() {
    let [first, second, new] = [1, 2, 3].map(|byte| SpaceKey::new([byte; 32]));
    let change = |known_keys: &[SpaceKey]| {
        let first = first.key_id();
        change_key(test_space(), &new, known_keys, &first, [0; 12])
    };
    for known_keys in [vec![], vec![second.clone()], vec![new.clone()]] {
        assert_eq!(change(&known_keys), Err(ChangeKeyError::FirstKeyMissing));
    }
    assert!(change(&[second.clone(), first.clone()]).is_ok());
}

#[test]
fn earlier_keys_open_only_with_the_new_key() {
    let first = SpaceKey::new([1; 32]);
    let new = SpaceKey::new([2; 32]);
    // More keys than a reader accepts, with the first key last.
    let mut known_keys: Vec<SpaceKey> = (0..MAX_EARLIER_KEYS)
        .map(|n| {
            let mut bytes = [3; 32];
            bytes[..8].copy_from_slice(&n.to_be_bytes());
            SpaceKey::new(bytes)
        })
        .collect();
    known_keys.push(first.clone());
    let space = test_space();
    let body = change_key(space, &new, &known_keys, &first.key_id(), [0; 12]).unwrap();
    let change = KeyChange {
        space,
        key_id: &new.key_id(),
        earlier: body.get("earlier").and_then(Value::as_str).unwrap(),
    };
    let opened = change.open(&new, &first.key_id(), |_| true).unwrap();
    assert_eq!(opened.len(), MAX_EARLIER_KEYS);
    assert_eq!(opened[0], first);
    assert_eq!(opened[1..], known_keys[..MAX_EARLIER_KEYS - 1]);
    let with_wrong_key = change.open(&first, &first.key_id(), |_| true);
    assert_eq!(with_wrong_key, Err(EarlierKeysError::DecryptionFailed));
}
