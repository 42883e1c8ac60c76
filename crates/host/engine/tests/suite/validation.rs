//! Validation with cached keys and notes gives the same results as validation without caches.

use engine::Validator;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::note::{NoteError, sign_note};
use minca_record::version::{VersionError, check};
use minca_record::{constitution::Constitution, content_id::ContentId};
use testkit::signer::{Draft, VersionSigner, key, space};

fn vectors() -> Object {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/records.json"
    );
    let read = json::from_slice(&std::fs::read(path).unwrap(), MAX_MESSAGE_DEPTH).unwrap();
    read.into_object().unwrap()
}

fn member<'a>(value: &'a Value, name: &str) -> &'a Value {
    value.as_object().unwrap().get(name).unwrap()
}

#[test]
fn cached_and_uncached_validation_agree() {
    let vectors = vectors();
    let spaces: Vec<ContentId> = vectors.get("spaces").unwrap().as_array().unwrap()[..2]
        .iter()
        .map(|case| {
            let mut space = member(case, "constitution").as_object().unwrap().clone();
            space.insert("id", member(case, "id").as_str().unwrap());
            let space = Constitution::check(space.into()).unwrap();
            space.id()
        })
        .collect();

    let cases = member(vectors.get("judged").unwrap(), "cases");
    let cases = cases.as_array().unwrap();
    let mut validator = Validator::default();
    let mut passed = 0;
    let mut refused = 0;

    // Run every case in both spaces, twice, so that the second pass has warm caches.
    for case in cases.iter().chain(cases) {
        for id in &spaces {
            let version = member(case, "version").clone();
            let uncached = check(version.clone(), *id);
            let validated = validator.validate(version, *id);
            match (uncached, validated) {
                (Ok(checked), Ok(validated)) => {
                    assert_eq!(checked, validated.checked);
                    passed += 1;
                }
                (Err(one), Err(other)) => {
                    assert_eq!(one, other);
                    refused += 1;
                }
                (one, other) => panic!(
                    "{one:?} and {other:?}: {}",
                    member(case, "name").as_str().unwrap()
                ),
            }
        }
    }

    assert!(passed > 100 && refused > 100, "{passed} {refused}");
}

#[test]
fn a_note_cached_for_one_key_is_rejected_for_another() {
    let account = key(1);
    let device = key(2);
    let thief = key(3);
    let constitution = space(&[&account], &[]);
    let space = constitution.id();

    let payload = Object::from([
        ("iss", Value::from(account.did().to_string())),
        ("aud", device.did().to_string().into()),
        ("sub", account.did().to_string().into()),
        ("cmd", "/".into()),
        ("pol", Vec::<Value>::new().into()),
        ("nonce", "AAECAwQFBgcICQoL".into()),
        ("nbf", Value::from(0u32)),
        ("exp", u32::MAX.into()),
    ]);
    let note = sign_note(payload, &account);

    let write_with_note = |signer: &mut VersionSigner, note: &Value| -> Value {
        let draft = Draft::first("a", "words");
        let root = account.did().to_string();
        let key = minca_record::record_key::owned_key(&root, draft.collection, "a");
        let version = signer.write_with(&draft, |version| {
            version.insert("key", key);
            version.insert("proof", note.clone());
        });
        version.into()
    };

    let mut device = VersionSigner::new(device, &constitution);
    let mut thief = VersionSigner::new(thief, &constitution);
    let mut validator = Validator::default();

    for _ in 0..2 {
        let validated = validator
            .validate(write_with_note(&mut device, &note), space)
            .unwrap();
        assert_eq!(validated.checked.root, account.did());
        let stolen = validator.validate(write_with_note(&mut thief, &note), space);
        let refusal = VersionError::Note(NoteError::Audience);
        assert_eq!(stolen.map(|_| ()), Err(refusal));
    }

    // A modified payload must not hit the cache entry of the original note.
    let mut changed = note.clone().into_object().unwrap();
    let mut payload = changed.remove("payload").unwrap().into_object().unwrap();
    payload.insert("nonce", "BBECAwQFBgcICQoL");
    changed.insert("payload", payload);
    let changed = validator.validate(write_with_note(&mut device, &changed.into()), space);
    let refusal = VersionError::Note(NoteError::Signature);
    assert_eq!(changed.map(|_| ()), Err(refusal));
}
