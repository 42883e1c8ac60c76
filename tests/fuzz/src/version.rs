//! Checks version validation, and that splitting a version into parts and joining them is lossless.
//!
//! Input that starts with a newline is also repaired and signed, to reach the checks after
//! signature verification.

use std::sync::LazyLock;

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::files::file_refs;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::line::Line;
use minca_record::note::sign_note;
use minca_record::placement::{PlacedVersion, place};
use minca_record::signing::SigningKey;
use minca_record::version::{
    MAX_DEPTH, MAX_VERSION_BYTES, Version, VersionError, VersionParts, check, check_id,
    check_space_and_form, join,
};

/// The signing key, which belongs to the founder in the vectors.
static AUTHOR: LazyLock<SigningKey> = LazyLock::new(|| {
    minca_record::derive::identity_key(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16])
});

/// The public space that most versions in the vectors belong to.
static SPACE: LazyLock<ContentId> = LazyLock::new(|| {
    ContentId::parse("blm7z6wkumdjs43sxki3lv27z5x6qtwa345vmlzjco2mxxau3jmhq").expect("an id")
});

/// Checks one input.
pub fn run(data: &[u8]) {
    let Ok(value) = from_slice(data, MAX_MESSAGE_DEPTH) else {
        return;
    };
    let verdict = check(value.clone(), *SPACE);
    if let Ok(verified) = &verdict {
        assert_eq!(
            verified.version.author(),
            &verified.author.to_string().as_str()
        );
    }
    let version = match Version::from_json(value.clone()) {
        Err(error) => {
            assert!(!error.reason().is_empty());
            assert_eq!(verdict, Err(VersionError::Shape(error)));
            return;
        }
        Ok(version) => version,
    };
    assert!(!matches!(verdict, Err(VersionError::Shape(_))));
    check_shape(&version, &value);
    check_parts(&version);
    if data.first() == Some(&b'\n') {
        check_signed(version);
    }
}

fn check_shape(version: &Version, value: &Value) {
    let encoded = version.encode();
    assert_eq!(from_slice(&encoded, MAX_MESSAGE_DEPTH).as_ref(), Ok(value));
    assert_eq!(encoded.len(), value.canonical().len());
    assert!(encoded.len() <= MAX_VERSION_BYTES);
    assert_eq!(
        version.body_canonical().as_deref(),
        version.body().map(Value::canonical).as_deref()
    );
    assert!(version.object().depth() <= MAX_DEPTH);
    assert_eq!(version.seq() == 0, version.chain().is_none());
    assert_eq!(version.log().n == 0, version.log().prev.is_none());
    let _ = (
        version.item(),
        version.tags().count(),
        version.links().count(),
    );
    let _ = file_refs(version);
    let mut line = Line::new();
    line.add_version(version);
    assert_eq!(line.unbroken_end().is_some(), version.log().n == 0);
    let placement = place(None, &PlacedVersion::from(version), None);
    assert!(
        !placement.is_noop(),
        "a record's first version is always stored"
    );
}

fn check_parts(version: &Version) {
    let parts = VersionParts::split(version);
    let joined = from_slice(&parts.join(), MAX_MESSAGE_DEPTH).expect("joined parts must parse");
    assert_eq!(joined.as_object(), Some(version.object()));
    let stub = join(&parts.envelope, parts.proof.as_deref(), None);
    let stub = from_slice(&stub, MAX_MESSAGE_DEPTH).expect("a stub must parse");
    let stub = Version::from_json(stub).expect("a stub is a version");
    assert_eq!(stub.signed_part(), version.signed_part());
    assert_eq!(stub.id(), version.id());
    assert_eq!(stub.is_stub(), !version.deleted());
}

/// Rewrites the version and its note, if any, to belong to [`AUTHOR`], then signs and validates it.
fn check_signed(version: Version) {
    let mut object = version.object().clone();
    let author = AUTHOR.did().to_string();
    object.insert("author", author.as_str());
    object.insert("space", SPACE.to_string());
    if let Some(body) = version.body_canonical().filter(|_| !version.deleted()) {
        object.insert("bodyHash", ContentId::of(&body).to_string());
    }
    let has_note = object.contains("proof");
    if let Some(payload) = note_payload(object.get("proof"), &author) {
        object.insert("proof", sign_note(payload, &AUTHOR));
    }
    sign(&mut object);
    match check(object.into(), *SPACE) {
        Ok(verified) => {
            assert_eq!(verified.author, AUTHOR.did());
            assert_eq!(check_id(&verified.version), Ok(()));
            assert_eq!(check_space_and_form(&verified.version, *SPACE), Ok(()));
        }
        Err(VersionError::Note(_) | VersionError::NoteTime | VersionError::NoteScope) => {
            assert!(has_note)
        }
        // The rewritten fields can make the version too large or inconsistent with its other
        // fields.
        Err(VersionError::Shape(_) | VersionError::RetainedStub | VersionError::KeyOwner) => {}
        Err(other) => panic!("{other}"),
    }
}

/// The note's payload, rewritten so that `author` delegates to itself.
fn note_payload(note: Option<&Value>, author: &str) -> Option<Object> {
    let mut payload = note?.as_object()?.get("payload")?.as_object()?.clone();
    for name in ["iss", "aud", "sub"] {
        payload.insert(name, author);
    }
    Some(payload)
}

fn sign(object: &mut Object) {
    let mut signed = Vec::new();
    object.write_canonical_without(&["id", "signature", "body"], &mut signed);
    object.insert("id", ContentId::of(&signed).to_string());
    object.insert("signature", base64url::encode(&AUTHOR.sign(&signed)));
}
