//! The stored form of waiting versions.

use std::collections::BTreeSet;

use minca_record::content_id::ContentId;
use minca_record::did::Did;

/// Metadata of a validly signed version that cannot be judged yet (02 §9.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingRow {
    /// The version's id.
    pub id: ContentId,
    /// The account it was written for.
    pub root: Did,
    /// For the join of a new account, the key of the invite it uses.
    pub invite: Option<Did>,
    /// Its `seq`; `None` for an access change.
    pub record_seq: Option<u64>,
    /// Approximate size of its canonical JSON, in bytes.
    pub bytes: usize,
    /// Ids in its `prev`, `genesis` and `seen` that were not stored when it was last judged.
    /// Empty if it only waits for the access history to name `root` or `invite`.
    pub missing: Vec<ContentId>,
    /// One of `missing` of which a copy was refused, and the reason.
    pub refused: Option<(ContentId, Box<str>)>,
}

impl WaitingRow {
    /// The ids that `rows` wait for and that are not among `rows`, sorted. Some may have been
    /// stored since.
    pub fn outside_dependencies(rows: &[WaitingRow]) -> Vec<ContentId> {
        let mut ids: BTreeSet<_> = rows.iter().flat_map(|row| &row.missing).collect();
        for row in rows {
            ids.remove(&row.id);
        }
        ids.into_iter().copied().collect()
    }
}

/// One commit's changes to the waiting versions. Each id occurs at most once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitingWrites {
    /// Rows to insert or replace, with the version's canonical JSON. `None` keeps the stored JSON.
    pub put: Vec<(WaitingRow, Option<Vec<u8>>)>,
    /// Rows to delete if they exist.
    pub delete: Vec<ContentId>,
}

impl WaitingWrites {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.put.is_empty() && self.delete.is_empty()
    }
}
