//! Detects forked and broken lines among the stored versions and builds proofs for them (03 §6.5).

use std::collections::{BTreeMap, HashMap};

use minca_record::did::{Did, DidCache};
use minca_record::fork::judge_pair;
use minca_record::json::{Text, Value};
use minca_record::version::Version;

use super::{Replica, Write, access};
use crate::storage::local_store::without_body;

/// A fork or break in a writer's line.
pub(super) struct DetectedFork {
    /// The signing key.
    pub(super) writer: Did,
    /// The line's collection.
    pub(super) collection: Box<str>,
    /// The first line position that the proof withdraws.
    pub(super) from: u64,
    /// The access change that proves the fork.
    pub(super) proof: Write,
}

/// Returns the earliest fork or break of each line, unless an applied proof already covers it.
/// Signatures are verified only for the proofs that are returned.
pub(super) fn find_unproven(replica: &Replica) -> Vec<DetectedFork> {
    // For each line, the lowest position that a proof covers.
    let mut covered: BTreeMap<(Text, Text), u64> = BTreeMap::new();
    for (writer, collection, from, _) in replica.gatekeeper().history().forks() {
        let lowest = covered.entry((writer, collection)).or_insert(from);
        *lowest = from.min(*lowest);
    }
    let mut pairs = candidate_pairs(replica);
    pairs.sort_by_key(|(_, faulty)| (faulty.log().n, faulty.id()));
    let mut dids = DidCache::default();
    let mut forks = Vec::new();
    for (other, faulty) in pairs {
        let Some(writer) = faulty
            .author()
            .as_str()
            .and_then(|did| dids.parse(did).ok())
        else {
            continue;
        };
        let line = (writer.to_string().into(), faulty.collection().into());
        if covered.get(&line).is_none_or(|from| faulty.log().n < *from)
            && let Some(fork) = check_pair(replica, other, faulty)
        {
            covered.insert(line, fork.from);
            forks.push(fork);
        }
    }
    forks
}

/// Returns candidate pairs: two versions at the same line position, or a version whose `log.prev`
/// is not its predecessor in the line. The second of each pair is in the faulty line.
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
    let (a, b) = if one.id() < other.id() {
        (one, other)
    } else {
        (other, one)
    };
    let a = without_body(a);
    let b = without_body(b);
    let a_value = Value::from(a.clone());
    let b_value = Value::from(b.clone());
    let proof = judge_pair(&a_value, &b_value, replica.space().id()).ok()?;
    Some(DetectedFork {
        writer: proof.writer,
        collection: proof.collection,
        from: proof.from,
        proof: access::fork(&proof.writer, a, b),
    })
}
