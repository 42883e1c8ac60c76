//! What this device knows about the packs (encrypted bundles of file contents) that the hosts lack
//! or refuse.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::Result;
use minca_client::advanced::folder::entry::is_same_node;
use minca_record::files::FileId;
use serde::{Deserialize, Serialize};

use super::location::Location;
use super::open::Repository;
use crate::fs::{StateError, read_cache, update_cache};

const FILE: &str = "missing-packs";

const FORMAT: &str = "hub/missing-packs/1";

/// The packs (encrypted bundles of file contents) that each host lacked when it was last asked, by
/// node URL. A host that was never asked has no entry.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MissingPacks(BTreeMap<String, BTreeSet<[u8; 32]>>);

impl MissingPacks {
    /// Reads `.hub/missing-packs`, which lists the uploads that each host lacked. If that file is
    /// missing or damaged, returns a list without entries, as if no host had been asked yet.
    pub(super) fn load(location: &Location) -> MissingPacks {
        read_cache(&location.state_path(FILE), FORMAT)
    }

    /// Removes the entries of all hosts whose URLs are not in `nodes`. Then saves the list, unless
    /// the saved list is already equal.
    pub(super) fn save(&mut self, location: &Location, nodes: &[String]) -> Result<(), StateError> {
        self.0
            .retain(|known, _| nodes.iter().any(|node| is_same_node(known, node)));
        update_cache(&location.state_path(FILE), FORMAT, self)
    }

    /// Returns the packs that the host `node` lacked when it was last asked, or `None` if it was
    /// never asked.
    pub(crate) fn at(&self, node: &str) -> Option<HashSet<FileId>> {
        let (_, packs) = self.0.iter().find(|(known, _)| is_same_node(known, node))?;
        Some(packs.iter().copied().map(FileId::from_bytes).collect())
    }

    /// Notes that the host `node` lacks exactly `packs`.
    pub(crate) fn set(&mut self, node: &str, packs: &HashSet<FileId>) {
        self.0.retain(|known, _| !is_same_node(known, node));
        let packs = packs.iter().map(|pack| *pack.as_bytes()).collect();
        self.0.insert(node.to_owned(), packs);
    }
}

impl Repository {
    /// Returns the packs that the host has stopped fetching from this device, usually because they
    /// exceed the quota.
    pub(crate) fn refused_packs(&self) -> &HashSet<FileId> {
        &self.refused
    }

    /// Marks as refused every pack that this device has written and no host has confirmed. Call
    /// this when the host has stopped fetching these packs.
    pub(crate) fn note_refusal(&mut self) {
        self.refused = self.store.unsent_packs(&self.replica);
    }

    pub(crate) fn forget_confirmed_refusals(&mut self) {
        if !self.refused.is_empty() {
            self.refused = &self.refused & &self.store.unsent_packs(&self.replica);
        }
    }
}
