//! The summary is a cache of the space's state. It lets `hub status` run without locking the
//! working directory and without unlocking the account.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use hub_core::Frontier;
use minca_record::files::FileId;
use serde::{Deserialize, Serialize};

use super::conflict_report::ConflictReport;
use super::files::UnsentFile;
use super::standing::MOVED;
use crate::fs::{StateError, read_state, write_state};
use crate::space::Sizes;
use crate::worktree::Target;

const FILE: &str = "summary";

/// A new format must take over `past_versions`, which cannot be derived again.
const FORMAT: &str = "hub/summary/1";

/// The version of hub, which each new summary names.
pub(super) const WRITER: &str = env!("CARGO_PKG_VERSION");

/// The state of the space when a command last opened it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) space: String,
    /// The version that was checked out.
    pub(crate) target: Target,
    pub(crate) head: Frontier,
    pub(crate) has_host: bool,
    /// The number of this device's records that no host has confirmed.
    pub(crate) unsynced: usize,
    pub(crate) unsent_files: Vec<UnsentFile>,
    pub(super) refused_packs: BTreeSet<[u8; 32]>,
    /// Whether the account was removed, or the host does not admit it.
    pub(crate) is_shut_out: bool,
    /// A sentence for each change that cannot be applied yet.
    pub(crate) waiting: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The unresolved conflicts of files and directories in the checked-out folder version,
    /// `target`.
    pub(super) tree_conflicts: Vec<ConflictReport>,
    pub(super) ref_conflicts: Vec<ConflictReport>,
    /// Recent versions of the folder, oldest first, that are remembered so that commands can still
    /// find them by id. The list has two kinds that the history cannot identify: merges, which have
    /// no operation of their own, and versions with withdrawn changes.
    pub(super) past_versions: Vec<Frontier>,
    /// The version of hub that wrote the summary.
    pub(super) writer: String,
    /// The sizes of `head` and of the history.
    pub(crate) sizes: Sizes,
    /// A warning if files in `target` have many siblings.
    pub(crate) sibling_warning: Option<String>,
}

impl Summary {
    /// Reads the cached summary from `directory`, which is `.hub`. Returns `None` if the file is
    /// missing or damaged.
    pub(crate) fn load(directory: &Path) -> Option<Summary> {
        read_state(&directory.join(FILE), FORMAT).ok()?
    }

    /// Writes the summary to `directory`, which is `.hub`.
    pub(super) fn save(&self, directory: &Path) -> Result<(), StateError> {
        write_state(&directory.join(FILE), FORMAT, self)
    }

    /// Returns whether another version of hub wrote the summary. That version may have derived a
    /// different state from the same records.
    pub(crate) fn is_outdated(&self) -> bool {
        self.writer != WRITER
    }

    /// Returns whether the folder was known to continue in another space.
    pub(super) fn has_moved(&self) -> bool {
        self.warnings.iter().any(|warning| warning == MOVED)
    }

    pub(super) fn refused_packs(&self) -> impl Iterator<Item = FileId> {
        self.refused_packs.iter().copied().map(FileId::from_bytes)
    }

    pub(crate) fn conflicts(&self) -> impl Iterator<Item = &ConflictReport> {
        self.tree_conflicts.iter().chain(&self.ref_conflicts)
    }
}
