//! Generates random records to judge.

use minca_access::case::{Probe, ProbeBody};
use minca_record::content_id::ContentId;

use super::generator::Generator;
use super::identities::{accounts, signing_keys};
use super::rng::TestRng;
use super::samples::{COLLECTIONS, SYSTEM, body};

/// A random record written at some point of the history.
pub fn probe(generator: &Generator, seed: u64) -> Probe {
    let mut rng = TestRng::new(seed);
    let candidates: &[&str] = if rng.chance(15) {
        &SYSTEM
    } else {
        &COLLECTIONS
    };
    let collection = *rng.pick(candidates).unwrap();
    let mut root = *rng.pick(accounts()).unwrap();
    let mut author = *rng.pick(&signing_keys(&root)).unwrap();
    let mut seen = generator.random_seen(&author, &mut rng);

    // Usually pick an account that may write, often citing the assignment that allows it.
    match rng.below(100) {
        0..40 => {
            if let Some((did, by)) = generator.random_assignment(&mut rng) {
                root = did;
                seen.push(by);
            }
        }
        40..92 => {
            root = generator
                .random_writer(&seen, collection, &mut rng)
                .unwrap_or(root)
        }
        _ => {}
    }
    if !signing_keys(&root).contains(&author) {
        author = *rng.pick(&signing_keys(&root)).unwrap();
    }

    let deletes = rng.chance(20);
    let body = match rng.below(10) {
        _ if deletes => ProbeBody::Readable(None),
        0 => ProbeBody::Sealed,
        1 | 2 => ProbeBody::Stub,
        _ => ProbeBody::Readable(body(&mut rng)),
    };

    Probe {
        id: ContentId::of(&seed.to_be_bytes()),
        root,
        seen,
        author,
        collection: collection.into(),
        log_position: rng.below(5) as u64,
        deletes,
        by_creator: rng.chance(60),
        body,
        within: rng
            .chance(20)
            .then(|| generator.random_seen(&author, &mut rng)),
    }
}
