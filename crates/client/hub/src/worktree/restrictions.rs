//! The file `.hub/restrictions`: the paths that a checkout has made private, and may therefore open
//! again.
//!
//! A restriction counts only while the index has its mode. So a checkout can save one before it
//! changes the disk, and can leave a lifted one until it has saved the index.

use std::collections::BTreeMap;

use hub_core::NodeId;
use serde::{Deserialize, Serialize};

use super::index::Entry;
use super::{Error, Index, Worktree};
use crate::fs::{read_cache, read_state, write_state};

const FILE: &str = "restrictions";
const FORMAT: &str = "hub/restrictions/2";
const FIRST_FORMAT: &str = "hub/restrictions/1";

pub(super) type Restrictions = BTreeMap<NodeId, Restriction>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Restriction {
    /// The other account that asked for it, if any.
    pub(super) account: Option<String>,
    /// The private mode, without the owner's execute bit.
    pub(super) mode: u32,
    /// The mode before. Without one, a lift gives the mode of a new path.
    pub(super) replaced: Option<u32>,
}

impl Restriction {
    pub(super) fn holds_for(&self, entry: &Entry) -> bool {
        entry.stat.mode.map(|mode| mode & 0o677) == Some(self.mode)
    }
}

impl Worktree {
    pub(super) fn restrictions(&self) -> Restrictions {
        let file = self.state_path(FILE);
        if let Ok(all) = read_state(&file, FORMAT) {
            return all.unwrap_or_default();
        }
        let first: BTreeMap<NodeId, (Option<String>, u32)> = read_cache(&file, FIRST_FORMAT);
        let convert = |(node, (account, mode))| {
            let restriction = Restriction {
                account,
                mode,
                replaced: None,
            };
            (node, restriction)
        };
        first.into_iter().map(convert).collect()
    }

    pub(super) fn save_restrictions(&self, all: &Restrictions) -> Result<(), Error> {
        Ok(write_state(&self.state_path(FILE), FORMAT, all)?)
    }

    /// Forgets the restrictions whose paths have gone from `index`, or have another mode there.
    pub(super) fn prune_restrictions(&self, index: &Index) -> Result<(), Error> {
        let mut all = self.restrictions();
        let count = all.len();
        let unchanged = index.entries.iter().filter_map(|entry| {
            let found = all.remove_entry(&entry.node);
            found.filter(|(_, restriction)| restriction.holds_for(entry))
        });
        let unchanged: Restrictions = unchanged.collect();
        if unchanged.len() < count {
            self.save_restrictions(&unchanged)?;
        }
        Ok(())
    }
}
