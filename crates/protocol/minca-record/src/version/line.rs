//! Tracks a line, the sequence of one key's versions in one collection, to find its unbroken
//! prefix, forks and missing versions (02 §4.10).

use std::collections::{BTreeMap, BTreeSet};

use super::{LogPosition, Version};
use crate::crypto::content_id::ContentId;

/// The stored versions, whole or stubs, of one key's line in one collection of one space. Versions
/// may be added in any order.
#[derive(Clone, Debug, Default)]
pub struct Line {
    /// For each position, the ids stored there and their `log.prev`.
    positions: BTreeMap<u64, BTreeMap<ContentId, Option<ContentId>>>,
}

impl Line {
    /// Creates an empty line.
    pub fn new() -> Line {
        Line::default()
    }

    /// Adds a stored version. Idempotent.
    pub fn add(&mut self, id: ContentId, log: LogPosition) {
        self.positions
            .entry(log.n)
            .or_default()
            .insert(id, log.prev);
    }

    /// Like [`Line::add`], taking the id and position from `version`.
    pub fn add_version(&mut self, version: &Version) {
        self.add(version.id(), version.log());
    }

    /// The last position of the unbroken prefix: the largest `m` such that there are versions at
    /// positions 0 to `m`, each naming the previous one. Returns `None` if position 0 is missing.
    ///
    /// If the line is forked, any branch counts (03 §6.3).
    pub fn unbroken_end(&self) -> Option<u64> {
        let mut tips: BTreeSet<ContentId> = self.positions.get(&0)?.keys().copied().collect();
        let mut end = 0;
        for (&position, versions) in self.positions.range(1..) {
            if position != end + 1 {
                break;
            }
            let extends_tip =
                |prev: &Option<ContentId>| prev.is_some_and(|prev| tips.contains(&prev));
            let next: BTreeSet<ContentId> = versions
                .iter()
                .filter(|(_, prev)| extends_tip(prev))
                .map(|(id, _)| *id)
                .collect();
            if next.is_empty() {
                break;
            }
            tips = next;
            end = position;
        }
        Some(end)
    }

    /// The positions that have more than one version, in ascending order.
    pub fn forked_positions(&self) -> impl Iterator<Item = u64> {
        self.positions
            .iter()
            .filter(|(_, versions)| versions.len() > 1)
            .map(|(&position, _)| position)
    }

    /// The ids that are named by some `log.prev` but are not stored.
    pub fn missing_ids(&self) -> BTreeSet<ContentId> {
        let stored: BTreeSet<&ContentId> =
            self.positions.values().flat_map(BTreeMap::keys).collect();
        let referenced = self.positions.values().flat_map(BTreeMap::values).flatten();
        referenced
            .filter(|id| !stored.contains(id))
            .copied()
            .collect()
    }
}
