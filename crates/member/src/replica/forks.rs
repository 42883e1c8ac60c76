//! Detects forked and broken lines among the stored versions and writes proofs for them (03 §6.5).

use std::collections::{BTreeMap, HashMap};

use clock::UnixTime;
use minca_record::did::Did;
use minca_record::fork::judge_pair;
use minca_record::json::{Text, Value};
use minca_record::version::Version;

use super::{Replica, Write, WriteError, access};
use crate::storage::local_store::without_body;

/// A fork or break in a writer's line.
#[derive(Clone, Debug)]
pub struct DetectedFork {
    /// The signing key.
    pub writer: Did,
    /// The line's collection.
    pub collection: Box<str>,
    /// The first line position that the proof withdraws.
    pub from: u64,
    /// The access change that proves the fork.
    pub proof: Write,
}

/// Returns the earliest fork or break of each line, unless an applied proof already covers it.
pub fn find_unproven(replica: &Replica) -> Vec<DetectedFork> {
    let mut earliest: BTreeMap<(Did, Box<str>), DetectedFork> = BTreeMap::new();
    for (one, other) in candidate_pairs(replica) {
        let Some(fork) = check_pair(replica, one, other) else {
            continue;
        };
        let line = (fork.writer, fork.collection.clone());
        let known = earliest.get(&line).map(|known| known.from);
        if known.is_none_or(|known| fork.from < known) {
            earliest.insert(line, fork);
        }
    }
    let proven = replica.gatekeeper().history().forks();
    let is_proven = |fork: &DetectedFork| {
        let writer = Text::from(fork.writer.to_string());
        proven.iter().any(|(key, collection, from, _)| {
            *key == writer && *collection == *fork.collection && *from <= fork.from
        })
    };
    let forks = earliest.into_values();
    forks.filter(|fork| !is_proven(fork)).collect()
}

/// Writes a proof for each fork and returns the new versions.
///
/// # Errors
/// [`WriteError`]. Proofs before the failing one remain written.
pub fn prove(
    replica: &mut Replica,
    forks: &[DetectedFork],
    now: UnixTime,
) -> Result<Vec<Version>, WriteError> {
    let proofs = forks.iter();
    proofs
        .map(|fork| replica.write(fork.proof.clone(), now))
        .collect()
}

/// Returns candidate pairs: two versions at the same line position, or a version whose `log.prev`
/// is not its predecessor in the line.
fn candidate_pairs(replica: &Replica) -> Vec<(&Version, &Version)> {
    let store = replica.store();
    let mut by_position: HashMap<(&Text, &str, u64), &Version> = HashMap::new();
    let mut pairs = Vec::new();
    for version in store.versions() {
        let position = (version.author(), version.collection(), version.log().n);
        if let Some(other) = by_position.insert(position, version) {
            pairs.push((other, &**version));
        }
        let previous = version.log().prev.and_then(|prev| store.get(&prev));
        if let Some(previous) = previous {
            let is_predecessor = previous.author() == version.author()
                && previous.collection() == version.collection()
                && previous.log().n + 1 == version.log().n;
            if !is_predecessor {
                pairs.push((previous, version));
            }
        }
    }
    pairs
}

fn check_pair(replica: &Replica, one: &Version, other: &Version) -> Option<DetectedFork> {
    let (a, b) = match one.id() < other.id() {
        true => (one, other),
        false => (other, one),
    };
    let (a, b) = (without_body(a), without_body(b));
    let (a_value, b_value) = (Value::from(a.clone()), Value::from(b.clone()));
    let proof = judge_pair(&a_value, &b_value, replica.space().id()).ok()?;
    Some(DetectedFork {
        writer: proof.writer,
        collection: proof.collection,
        from: proof.from,
        proof: access::fork(&proof.writer, a, b),
    })
}
