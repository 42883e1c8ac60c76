//! Measures how much of a space the current files take, and how much the history takes.

use std::collections::HashSet;

use hub_core::{BlobId, Tree};
use minca_client::advanced::replica::Replica;
use serde::{Deserialize, Serialize};

use super::Store;

/// The sizes of a folder, in bytes. They follow from the records, so they include contents that
/// this device has not downloaded or that a host has not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sizes {
    /// The current files, as they are on disk.
    pub files: u64,
    /// The current files, after compression and deduplication.
    pub stored_files: u64,
    /// All other stored contents, and the bodies of the records. A prune frees about this much.
    pub history: u64,
}

impl Store {
    /// Measures the space. `tree` is the folder's latest version.
    pub fn sizes(&self, replica: &Replica, tree: &Tree) -> Sizes {
        let index = &self.state.index;
        let shown = tree.nodes().filter(|node| {
            node.live && node.blob != BlobId::EMPTY && tree.merged_nodes(node.id)[0] == node.id
        });
        let mut files = 0;
        let mut stored_files = 0;
        let mut counted = HashSet::new();
        for node in shown {
            for block in index.locations(&node.blob).next().unwrap_or_default() {
                files += u64::from(block.length);
                if counted.insert((index.pack(block), block.offset)) {
                    stored_files += u64::from(block.stored_length);
                }
            }
        }
        let packs = self.state.batches.values().flat_map(|batch| &batch.packs);
        let packs: HashSet<_> = packs.collect();
        let pack_sizes = packs.iter().map(|pack| pack.capacity());
        // Other members state the sizes of their packs, so the sum could overflow.
        let total = pack_sizes.fold(replica.store().body_bytes(), u64::saturating_add);
        Sizes {
            files,
            stored_files,
            history: total.saturating_sub(stored_files),
        }
    }
}
