//! Discards the valid versions for which there is no room: under the payers' ceilings, or in the
//! memory that a space may need whenever it is open.

use std::collections::BTreeSet;

use minca_record::version::VersionError;

use super::Ingest;
use crate::event::{JobId, PeerId, StorageGrant};
use crate::memory;
use crate::validator::ValidatedVersion;

impl Ingest {
    /// The positions of the `outcomes` of a message that are discarded. `history_memory` is what
    /// the committed access changes and collections need, and `is_known` finds those collections.
    pub(crate) fn select_discards(
        &mut self,
        job: JobId,
        outcomes: &[Result<ValidatedVersion, VersionError>],
        room: &StorageGrant,
        history_memory: usize,
        is_known: impl Fn(&str) -> bool,
    ) -> BTreeSet<usize> {
        let mut discarded = BTreeSet::new();
        let is_only_message = self.inbound.len() == 1 && self.pipeline.is_empty();
        if is_only_message || history_memory > self.history_memory {
            self.history_memory = history_memory;
        }

        let limit = self.config.history_bytes;
        // The host accepted these before.
        if matches!(
            self.inbound.peer_of(job),
            Some(PeerId::BUCKET | PeerId::WAITING)
        ) {
            return discarded;
        }

        let deleted_keys: BTreeSet<_> = outcomes
            .iter()
            .flatten()
            .map(|validated| &validated.checked.version)
            .filter(|version| *room != StorageGrant::All && version.deleted())
            .map(|version| version.key())
            .collect();

        let mut new_collections = BTreeSet::new();
        for (index, outcome) in outcomes.iter().enumerate() {
            let Ok(validated) = outcome else { continue };
            let version = &validated.checked.version;
            // A stub on its own would supersede the stored body, whose successor is discarded.
            let is_needed = || {
                !version.is_stub()
                    || deleted_keys.contains(version.key())
                    || self.waiting.needs(&version.id())
            };
            let has_room = match room {
                StorageGrant::All => true,
                StorageGrant::Only { records, changes } => {
                    records.contains(version.key())
                        || (*changes && validated.is_small_change() && is_needed())
                }
            };

            let name = version.collection();
            let (growth, limit) = match validated.event {
                // Members can still be removed from a space whose history is full.
                Some(_) if validated.is_small_change() => {
                    (memory::ACCESS_CHANGE + validated.bytes(), limit + limit / 4)
                }
                Some(_) => (memory::ACCESS_CHANGE + validated.bytes(), limit),
                None if is_known(name) || new_collections.contains(name) => (0, usize::MAX),
                None => (memory::COLLECTION + name.len(), limit),
            };

            if has_room && self.history_memory + growth <= limit {
                self.history_memory += growth;
                new_collections.extend((growth > 0).then_some(name));
            } else {
                discarded.insert(index);
            }
        }

        if !discarded.is_empty() || self.history_memory > limit / 2 {
            self.filter.expect_discards();
        }
        discarded
    }
}
