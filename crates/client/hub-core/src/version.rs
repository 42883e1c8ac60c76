//! Frontiers, version ids and the resolution of short ids (hub §3.1, §3.4).

use std::collections::BTreeMap;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{History, OpId, VersionId};

/// The name of a version: its maximal ops, sorted and without duplicates. The default is the empty
/// version.
///
/// A frontier collected from arbitrary ids may list ancestors too. [`History::canonical`] removes
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Vec<OpId>")]
pub struct Frontier(Vec<OpId>);

impl Frontier {
    /// The version id. It identifies the version only if the frontier is canonical.
    pub fn id(&self) -> VersionId {
        let mut hash = Sha256::new();
        hash.update(b"barocss-hub/version/v0\n");
        hash.update((self.len() as u64).to_be_bytes());
        for op in self.iter() {
            hash.update(op.counter.to_be_bytes());
            hash.update(op.replica.as_bytes());
        }
        VersionId::from_bytes(hash.finalize().into())
    }

    /// The greatest counter in the version, or 0 if it is empty.
    pub fn max_counter(&self) -> u64 {
        self.last().map_or(0, |op| op.counter)
    }
}

impl Deref for Frontier {
    type Target = [OpId];

    fn deref(&self) -> &[OpId] {
        &self.0
    }
}

impl From<Vec<OpId>> for Frontier {
    fn from(mut ops: Vec<OpId>) -> Self {
        ops.sort_unstable();
        ops.dedup();
        Self(ops)
    }
}

impl From<OpId> for Frontier {
    fn from(op: OpId) -> Self {
        Self(vec![op])
    }
}

impl FromIterator<OpId> for Frontier {
    fn from_iter<I: IntoIterator<Item = OpId>>(ops: I) -> Self {
        ops.into_iter().collect::<Vec<_>>().into()
    }
}

/// The reason why a prefix names no single version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error("a version id has 4 to 64 hexadecimal digits")]
    Invalid,
    #[error("no version has this id")]
    NotFound,
    /// Lists the matching ids in ascending order.
    #[error("{} versions match this id; give more digits", .0.len())]
    Ambiguous(Vec<VersionId>),
}

/// Returns the version whose id starts with `prefix`, in either case. The candidates are the empty
/// version, the version that ends at each op, and `extra`, such as heads, merges and checkpoints.
/// This computes one hash per op.
pub fn resolve_id(
    history: &History,
    extra: impl IntoIterator<Item = Frontier>,
    prefix: &str,
) -> Result<Frontier, ResolveError> {
    let padded = |text: String| text.parse::<VersionId>().or(Err(ResolveError::Invalid));
    if prefix.len() < 4 {
        return Err(ResolveError::Invalid);
    }
    let range = padded(format!("{prefix:0<64}"))?..=padded(format!("{prefix:f<64}"))?;
    let principal = history.ops().iter().map(|op| Frontier::from(op.id));
    let all = principal.chain(extra).chain([Frontier::default()]);
    let all = all.map(|version| (version.id(), version));
    let matches: BTreeMap<_, _> = all.filter(|(id, _)| range.contains(id)).collect();
    if matches.len() > 1 {
        return Err(ResolveError::Ambiguous(matches.into_keys().collect()));
    }
    matches.into_values().next().ok_or(ResolveError::NotFound)
}
