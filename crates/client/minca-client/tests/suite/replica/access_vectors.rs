//! The builders of access changes reproduce the protocol vectors.

use minca_client::access::{
    assign, change_key, define_collection, define_role, invite, keepers, relays, remove, revoke,
    step_down, succeed,
};
use minca_client::error::RandomnessError;
use minca_client::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_client::{ContentId, Did, Grant, Randomness, Role, Space, Write};
use minca_record::base64url;
use minca_record::derive::SpaceKey;

/// Produces consecutive bytes, like the nonces in the test vectors.
struct CountingBytes(u8);

impl Randomness for CountingBytes {
    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), RandomnessError> {
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte = self.0 + index as u8;
        }
        Ok(())
    }
}

fn vectors() -> Object {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/access.json"
    );
    from_slice(&std::fs::read(path).unwrap(), MAX_MESSAGE_DEPTH)
        .unwrap()
        .into_object()
        .unwrap()
}

fn value_at<'a>(value: &'a Object, path: &[&str]) -> &'a Value {
    let (name, rest) = path.split_first().unwrap();
    let value = value.get(name).unwrap();
    if rest.is_empty() {
        value
    } else {
        value_at(value.as_object().unwrap(), rest)
    }
}

fn str_at<'a>(value: &'a Object, path: &[&str]) -> &'a str {
    value_at(value, path).as_str().unwrap()
}

/// Returns the first version of `kind` that yields an event.
fn valid_version<'a>(vectors: &'a Object, kind: &str) -> &'a Object {
    let cases = value_at(vectors, &["events", kind]).as_array().unwrap();
    let cases = cases.iter().map(|case| case.as_object().unwrap());
    let valid = cases
        .into_iter()
        .find(|case| !case.get("yields").unwrap().is_null());
    value_at(valid.unwrap(), &["version"]).as_object().unwrap()
}

fn assert_matches_vector(vectors: &Object, kind: &str, write: &Write) {
    let version = valid_version(vectors, kind);
    assert_eq!(write.collection, str_at(version, &["collection"]), "{kind}");
    assert_eq!(
        write.key.as_deref(),
        Some(str_at(version, &["key"])),
        "{kind}"
    );
    assert_eq!(write.body.as_ref(), version.get("body"), "{kind}");
}

#[test]
fn access_changes_match_the_vectors() {
    let vectors = vectors();
    let body =
        |kind: &str, name: &str| str_at(valid_version(&vectors, kind), &["body", name]).to_owned();
    let did = |text: &str| Did::parse(text).unwrap();
    let cutoff = |kind: &str| {
        let body = value_at(valid_version(&vectors, kind), &["body"])
            .as_object()
            .unwrap();
        let cutoff = body.get("cutoff").and_then(Value::as_object);
        cutoff.cloned().unwrap_or_default()
    };

    assert_matches_vector(
        &vectors,
        "assign",
        &assign(&body("assign", "did"), "editor"),
    );
    assert_matches_vector(
        &vectors,
        "remove",
        &remove(&body("remove", "did"), cutoff("remove")),
    );
    assert_matches_vector(
        &vectors,
        "stepdown",
        &step_down(&body("stepdown", "did"), cutoff("stepdown")),
    );
    assert_matches_vector(
        &vectors,
        "invite",
        &invite(&body("invite", "key"), "editor", true),
    );

    let account = str_at(
        valid_version(&vectors, "revoke"),
        &["proof", "payload", "iss"],
    );
    assert_matches_vector(
        &vectors,
        "revoke",
        &revoke(
            &did(&body("revoke", "key")),
            &did(account),
            cutoff("revoke"),
        ),
    );

    let successor = ContentId::parse(&body("succeed", "space")).unwrap();
    assert_matches_vector(&vectors, "succeed", &succeed(successor));

    let nodes = [
        ("did:key:zKeeper0", "Keeper 0"),
        ("did:key:zKeeper1", "Keeper 1"),
    ];
    assert_matches_vector(&vectors, "keepers", &keepers(&nodes, Some(2)));

    let urls = value_at(valid_version(&vectors, "relays"), &["body", "relays"])
        .as_array()
        .unwrap();
    let urls: Vec<&str> = urls.iter().filter_map(Value::as_str).collect();
    assert_matches_vector(&vectors, "relays", &relays(&urls));

    let definition = value_at(valid_version(&vectors, "definition"), &["body"])
        .as_object()
        .unwrap();
    assert_matches_vector(
        &vectors,
        "definition",
        &define_collection(definition.clone()),
    );
}

#[test]
fn role_definition_matches_the_vectors() {
    let vectors = vectors();
    let version = valid_version(&vectors, "role");
    let space = ContentId::parse(str_at(version, &["space"])).unwrap();
    let issuer = Did::parse(str_at(version, &["proof", "payload", "iss"])).unwrap();
    let delegations = value_at(version, &["body", "grants"]).as_array().unwrap();
    let delegations = delegations.iter().map(|grant| grant.as_object().unwrap());
    let grants = delegations.map(|grant| Grant {
        command: str_at(grant, &["cmd"]).to_owned(),
        policy: value_at(grant, &["pol"]).as_array().unwrap().to_vec(),
    });
    let mut randomness = CountingBytes(0);
    let role = Role {
        title: Some("Editor".to_owned()),
        ..Role::new("editor", grants)
    };
    let write = define_role(space, &issuer, &role, &mut randomness).unwrap();
    let mut actual = write.body.unwrap();
    let mut expected = value_at(version, &["body"]).clone();
    for body in [&mut actual, &mut expected] {
        remove_nonces(body);
    }
    assert_eq!(actual, expected);
}

/// The vectors use a different nonce length, so nonces are not compared.
fn remove_nonces(body: &mut Value) {
    let body = body.as_object_mut().unwrap();
    let Some(Value::Array(mut grants)) = body.remove("grants") else {
        panic!("no grants");
    };
    for grant in &mut grants {
        grant.as_object_mut().unwrap().remove("nonce").unwrap();
    }
    body.insert("grants", grants);
}

#[test]
fn key_change_matches_the_vectors() {
    let vectors = vectors();
    let key = |name: &str| {
        let bytes = base64url::decode_exact(str_at(&vectors, &["spaceKeys", name, "key"]));
        SpaceKey::new(bytes.unwrap())
    };
    let space = Space::import(private_space(&vectors), Some(key("K0"))).unwrap();
    let new = key("K1");
    let write = change_key(&space, &new, &mut CountingBytes(0xa0)).unwrap();
    assert_matches_vector(&vectors, "key", &write);
}

fn private_space(vectors: &Object) -> Value {
    let path = ["spaces", "private", "constitution"];
    let mut space = value_at(vectors, &path).as_object().unwrap().clone();
    space.insert("id", str_at(vectors, &["spaces", "private", "id"]));
    space.into()
}
