//! Checks that the parsers for notes, constitutions, definitions, links, version pairs and loose
//! versions never panic.

use minca_record::constitution::{Constitution, parse_nests};
use minca_record::content_id::ContentId;
use minca_record::definition::{
    DEFINITION_KEY_PREFIX, DefinitionStatus, Rules, is_sealed_body, parse_definition,
};
use minca_record::fork::judge_pair;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::links::{Link, are_links};
use minca_record::loose::LooseVersion;
use minca_record::note::UnverifiedNote;
use minca_record::one_per::{OnePerKey, derived_key};
use minca_record::record_key::is_record_key;
use minca_record::rules::{BodyAccess, FirstVersion, check_final, check_rules};
use minca_record::topics::{MAX_TAGS, TagKey, tags};
use minca_record::version::Version;
use minca_sync::who::verify_who_note;

const SPACE: ContentId = ContentId::from_digest([7; 32]);

/// Checks one input.
pub fn run(data: &[u8]) {
    let Ok(value) = from_slice(data, MAX_MESSAGE_DEPTH) else {
        return;
    };
    check_constitution(&value);
    check_note(&value);
    check_definition(&value);
    if let Ok(loose) = LooseVersion::check(value.clone(), 1 << 31) {
        let _ = (loose.root(), loose.body(), loose.created_at());
    }
    let _ = (
        are_links(&value),
        is_sealed_body(&value),
        parse_nests(&value, "own"),
    );
    let _ = Rules::from_json(&value);
    if let Some([a, b]) = value.as_array() {
        let _ = judge_pair(a, b, SPACE);
        check_against_definition(a, b);
    }
}

fn check_constitution(value: &Value) {
    let Some(mut object) = value.clone().into_object() else {
        return;
    };
    let _ = Constitution::check(value.clone());
    // Insert the correct id, so that validation gets past the id check.
    object.remove("id");
    let id = ContentId::of(&object.canonical());
    object.insert("id", id.to_string());
    if let Ok(constitution) = Constitution::check(object.clone().into()) {
        assert_eq!(constitution.id(), id);
        assert_eq!(constitution.to_object_with_id(), object);
        assert_eq!(constitution.is_private(), constitution.read_key().is_some());
    }
}

fn check_note(value: &Value) {
    let Ok(unverified) = UnverifiedNote::from_json(value) else {
        return;
    };
    let issuer = unverified.issuer();
    if let Ok(note) = unverified.verify(&issuer) {
        assert_eq!((note.root(), note.audience()), (issuer, issuer));
        assert!(!note.is_valid_at(u64::MAX));
    }
    let payload = Object::from([("note", value.clone())]).into();
    let _ = verify_who_note(&payload, &issuer, 1 << 30);
}

fn check_definition(value: &Value) {
    let name = value.as_object().and_then(|body| body.get("name"));
    let name = name.and_then(Value::as_str).unwrap_or_default();
    let _ = parse_definition(&format!("{DEFINITION_KEY_PREFIX}{name}"), value);
}

/// Judges `version` by the collection definition whose body is `definition`.
fn check_against_definition(definition: &Value, version: &Value) {
    let name = definition.as_object().and_then(|body| body.get("name"));
    let name = name.and_then(Value::as_str).unwrap_or_default();
    let Ok(definition) = parse_definition(&format!("{DEFINITION_KEY_PREFIX}{name}"), definition)
    else {
        return;
    };
    let tag_key = TagKey::for_public_space(SPACE);
    if let Ok(version) = Version::from_json(version.clone()) {
        let _ = DefinitionStatus::from_version(&version, version.body()).check(&version);
        let _ = check_final(Some(&definition), &version);
        for access in [BodyAccess::Blind, BodyAccess::Public(tag_key.clone())] {
            let first = FirstVersion::from(&version);
            let _ = check_rules(&access, Some(&definition), &version, "did:key:z", first);
        }
    }
    // Also treat the value as a record body.
    let links: Vec<Link<'_>> = Vec::new();
    let found = tags(
        &tag_key,
        &definition.name,
        &definition.topics,
        version,
        &links,
    );
    assert!(found.len() <= MAX_TAGS);
    if let Some(parts) = &definition.rules.one_per {
        let key = OnePerKey::for_public_space(SPACE);
        let key = derived_key(&key, &definition.name, parts, "did:key:z", version, &links);
        assert!(key.is_none_or(|key| is_record_key(&key)));
    }
}
