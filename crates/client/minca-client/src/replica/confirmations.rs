//! Decides when a write has reached enough other nodes (05 §9, 03 §10).

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::Replica;
use crate::replica::protocol::gatekeeper::parse_did;

/// The number of keepers that a write should reach if the space does not set `copies`.
const DEFAULT_COPIES: u8 = 2;

impl Replica {
    /// Returns the versions that this device wrote, with any of its keys, and that have too few
    /// confirmations, sorted.
    ///
    /// If the space names keepers, only they count, and a write needs `copies` of them (2 by
    /// default) or all if there are fewer. Otherwise one confirmation by any peer is enough.
    pub fn unconfirmed_writes(&self) -> Vec<ContentId> {
        let state = self.gatekeeper().state();
        let copies = usize::from(state.copies.unwrap_or(DEFAULT_COPIES));
        let required = copies.min(state.keepers.len()).max(1);
        let keepers = state.keepers.iter();
        let keepers: Vec<Did> = keepers
            .filter_map(|keeper| parse_did(&keeper.did))
            .collect();
        let counts = |peer: &&Did| state.keepers.is_empty() || keepers.contains(peer);
        self.store
            .confirmations()
            .versions_where(|peers| peers.iter().filter(counts).count() < required)
    }
}
