//! Detects forked and broken lines among the stored versions and builds proofs for them (03 §6.5).

use std::collections::BTreeMap;

use minca_record::did::Did;
use minca_record::fork::judge_pair;
use minca_record::json::{Text, Value};
use minca_record::version::Version;

use super::{Replica, Write, access};
use crate::replica::protocol::gatekeeper::parse_did;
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

/// The proven forks of the keys that this device has or had. Revoked keys are left out, because a
/// thief may have them.
pub(super) struct OwnForks {
    /// The key, collection and first withdrawn position of each fork.
    lines: Vec<(Text, Text, u64)>,
}

impl OwnForks {
    pub(super) fn new(replica: &Replica) -> OwnForks {
        let stored = replica.store().lines();
        let mut lines = Vec::new();
        for (writer, collection, from, _) in replica.gatekeeper().forks().iter() {
            if (*writer == *replica.device.did().to_string() || stored.has_own_version_by(writer))
                && parse_did(writer).is_some_and(|key| !replica.is_revoked(&key))
            {
                lines.push((writer.clone(), collection.clone(), *from));
            }
        }
        OwnForks { lines }
    }

    pub(super) fn has_key(&self, key: &Did) -> bool {
        self.lines
            .iter()
            .any(|(writer, _, _)| *writer == *key.to_string())
    }

    /// Returns whether a version is in a forked line, at or after the fork.
    pub(super) fn reaches(&self, version: &Version) -> bool {
        self.lines.iter().any(|(writer, collection, from)| {
            writer == version.author()
                && *collection == *version.collection()
                && *from <= version.log().n
        })
    }
}

/// Returns the earliest fork or break of each line, unless an applied proof already covers it.
/// Signatures are verified only for the proofs that are returned.
pub(super) fn find_unproven(replica: &Replica) -> Vec<DetectedFork> {
    // For each line, the lowest position that a proof covers.
    let mut covered: BTreeMap<(Text, Text), u64> = BTreeMap::new();
    for (writer, collection, from, _) in replica.gatekeeper().forks().iter().cloned() {
        let lowest = covered.entry((writer, collection)).or_insert(from);
        *lowest = from.min(*lowest);
    }
    let store = replica.store();
    let mut forks = Vec::new();
    for candidate in store.lines().fork_candidates() {
        let line = (candidate.author.into(), candidate.collection.into());
        if covered
            .get(&line)
            .is_none_or(|from| candidate.position < *from)
            && let Some((other, faulty)) = store
                .get(&candidate.other)
                .zip(store.get(&candidate.faulty))
            && let Some(fork) = check_pair(replica, &other, &faulty)
        {
            covered.insert(line, fork.from);
            forks.push(fork);
        }
    }
    forks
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
