//! Compares the cost of parsing and hashing a version with the cost of verifying its signature.
//!
//! `cargo bench -p minca-record --bench version` prints both, and whether their ratio meets the
//! target.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a bench")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object};
use minca_record::note::Note;
use minca_record::signature::{PublicKey, parse_signature};
use minca_record::signing::SigningKey;
use minca_record::{base64url, hex};

/// Target cost of parsing, serializing and hashing, as a fraction of one signature verification.
const TARGET_RATIO: f64 = 0.15;
/// A typical version is about 1 KB, including its note.
const MIN_BYTES: usize = 1000;

fn main() {
    let version = sample_version();
    let text = version.canonical();
    assert!(
        (MIN_BYTES..2 * MIN_BYTES).contains(&text.len()),
        "{} bytes",
        text.len()
    );
    let object = version.as_object().unwrap();
    let author = object.get("author").unwrap().as_str().unwrap();
    let did = Did::parse(author).unwrap();
    let key = did.public_key();
    let signature = parse_signature(object.get("signature").unwrap().as_str().unwrap()).unwrap();
    let mut signed = Vec::new();
    object.write_canonical_without(&["id", "signature", "body"], &mut signed);
    assert!(key.verify(&signed, &signature));

    let verify = time("verify a signature", || {
        key.verify(black_box(&signed), &signature)
    });
    let ingest = time("parse, serialize and hash a version", || {
        let version = json::from_slice(black_box(&text), MAX_MESSAGE_DEPTH).unwrap();
        let object = version.as_object().unwrap();
        let mut out = Vec::with_capacity(text.len());
        object.write_canonical_without(&["id", "signature", "body"], &mut out);
        let id = ContentId::of(&out);
        out.clear();
        object.get("body").unwrap().write_canonical(&mut out);
        (id, ContentId::of(&out))
    });
    time("  of which parse", || {
        json::from_slice(black_box(&text), MAX_MESSAGE_DEPTH).unwrap()
    });
    time("  of which serialize", || {
        let mut out = Vec::with_capacity(text.len());
        object.write_canonical(&mut out);
        out
    });
    time("  of which hash", || ContentId::of(black_box(&text)));
    time("parse a DID's public key", || {
        PublicKey::parse(black_box(author)).unwrap()
    });
    let note = object.get("proof").unwrap();
    time("check a note", || {
        Note::check(black_box(note), &did).unwrap()
    });

    let ratio = ingest.as_secs_f64() / verify.as_secs_f64();
    let verdict = if ratio <= TARGET_RATIO {
        "met"
    } else {
        "MISSED"
    };
    println!(
        "{} bytes parsed, serialized and hashed in {:.1} % of a verification; target {:.0} %: {verdict}",
        text.len(),
        ratio * 100.0,
        TARGET_RATIO * 100.0
    );
}

/// A complete version from the test vectors, re-signed by a device under a note from the vectors.
fn sample_version() -> json::Value {
    let note = first_case("identity.json", "notes", Some("valid"), "note");
    let mut version = first_case("records.json", "versions", None, "version")
        .into_object()
        .unwrap();
    let file = vectors("identity.json");
    let mut people = file
        .get("keys")
        .unwrap()
        .as_array()
        .unwrap()
        .iter()
        .map(|person| person.as_object().unwrap());
    let device = people
        .find(|person| person.get("name").unwrap().as_str() == Some("aliceLaptop"))
        .unwrap();
    let scalar = hex::decode_exact(device.get("d").unwrap().as_str().unwrap()).unwrap();
    let device = SigningKey::from_scalar(&scalar).unwrap();

    version.insert("author", device.did().to_string());
    version.insert("proof", note);
    let mut signed = Vec::new();
    version.write_canonical_without(&["id", "signature", "body"], &mut signed);
    version.insert("id", ContentId::of(&signed).to_string());
    version.insert("signature", base64url::encode(&device.sign(&signed)));
    version.into()
}

fn vectors(name: &str) -> Object {
    let path = format!(
        "{}/../../../tests/data/vectors/{name}",
        env!("CARGO_MANIFEST_DIR")
    );
    json::from_slice(&std::fs::read(path).unwrap(), MAX_MESSAGE_DEPTH)
        .unwrap()
        .into_object()
        .unwrap()
}

/// The member `name` of the first case in `section`, or in its sublist `list`.
fn first_case(file: &str, section: &str, list: Option<&str>, name: &str) -> json::Value {
    let file = vectors(file);
    let mut cases = file.get(section).unwrap();
    if let Some(list) = list {
        cases = cases.as_object().unwrap().get(list).unwrap();
    }
    cases.as_array().unwrap()[0]
        .as_object()
        .unwrap()
        .get(name)
        .unwrap()
        .clone()
}

/// Prints and returns the median duration of `work`.
fn time<T>(label: &str, mut work: impl FnMut() -> T) -> Duration {
    const ROUNDS: usize = 201;
    const RUNS: u32 = 200;
    let mut rounds: Vec<Duration> = (0..ROUNDS)
        .map(|_| {
            let start = Instant::now();
            for _ in 0..RUNS {
                black_box(work());
            }
            start.elapsed() / RUNS
        })
        .collect();
    rounds.sort();
    let median = rounds[ROUNDS / 2];
    println!("{label}: {:.2} µs", median.as_secs_f64() * 1e6);
    median
}
