//! The summary is a cache of the space's state. It lets `hub status` run without locking the working
//! directory and without unlocking the account.

use std::collections::BTreeSet;

use anyhow::Result;
use hub_core::Frontier;
use minca_record::files::FileId;
use serde::{Deserialize, Serialize};

use super::completeness::UnsentReport;
use super::prune::{MOVED, UNFINISHED};
use super::{ConflictReport, Location, Repository, UnsentFile, conflicts};
use crate::console::NOT_ADMITTED;
use crate::fs::{read_state, write_state};
use crate::space::{Sizes, Warning};
use crate::worktree::Target;

const FILE: &str = "summary";
const FORMAT: &str = "hub/summary/1";

/// The version of hub, which is stored after the summary in the same file, together with the sizes. Version 0.1.0
/// neither writes nor reads these values.
const WRITER: &str = env!("CARGO_PKG_VERSION");

const MAX_PAST_VERSIONS: usize = 256;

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
    refused_packs: BTreeSet<[u8; 32]>,
    /// Whether the account was removed, or the host does not admit it.
    pub(crate) is_shut_out: bool,
    /// A sentence for each change that cannot be applied yet.
    pub(crate) waiting: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The unresolved conflicts of files and directories in the checked-out folder version, `target`.
    tree_conflicts: Vec<ConflictReport>,
    ref_conflicts: Vec<ConflictReport>,
    /// Recent versions of the folder, oldest first, that are remembered so that commands can still find
    /// them by id. The list has two kinds that the history cannot identify: merges, which have no operation
    /// of their own, and versions with withdrawn changes.
    pub(super) past_versions: Vec<Frontier>,
    /// The sizes of `head` and of the history.
    #[serde(skip)]
    pub(crate) sizes: Sizes,
    /// Whether a different version of hub wrote the summary. That version may have derived a different
    /// state from the same records.
    #[serde(skip)]
    pub(crate) is_outdated: bool,
}

impl Summary {
    /// Reads the cached summary. Returns `None` if the file is missing or damaged.
    pub(crate) fn load(location: &Location) -> Option<Summary> {
        let path = location.state_path(FILE);
        let (mut summary, writer, sizes): (Summary, String, Sizes) = match read_state(&path, FORMAT)
        {
            Ok(loaded) => loaded?,
            Err(_) => (
                read_state(&path, FORMAT).ok()??,
                String::new(),
                Sizes::default(),
            ),
        };
        summary.sizes = sizes;
        summary.is_outdated = writer != WRITER;
        Some(summary)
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

impl Repository {
    /// Saves the cache files in `.hub` (`summary`, `snapshot`, `missing-packs` and `mirror-status`) if they
    /// need an update, and returns the current summary. A failure to write only causes a warning.
    pub(crate) fn save_caches(&mut self) -> Result<Summary> {
        self.print_notices();
        let summary = self.summarize()?;
        let nodes = self.nodes()?;
        let mut saved = self.missing_packs.save(&self.login.location, &nodes);
        self.check_mirrors()?;
        saved = saved.and(self.mirrors.save(&self.login.location));
        saved = saved.and(self.store.save_snapshot().map(drop));
        if self.summary.as_ref() != Some(&summary) {
            let path = self.location().state_path(FILE);
            saved = saved.and(write_state(
                &path,
                FORMAT,
                &(&summary, WRITER, summary.sizes),
            ));
        }
        match saved {
            Ok(()) => self.summary = Some(summary.clone()),
            Err(error) => {
                let console = &self.login.console;
                console.warn(console.explain(error.into()));
            }
        }
        Ok(summary)
    }

    fn summarize(&mut self) -> Result<Summary> {
        let last = self.summary.clone().unwrap_or_default();
        let target = self.target();
        let head = self.store.head().clone();
        let sizes = if last.head == head && !last.is_outdated {
            last.sizes
        } else {
            let tree = self.tree(&head)?;
            self.store.sizes(&self.replica, &tree)
        };
        let tree_conflicts = if last.target.version == target.version {
            last.tree_conflicts
        } else {
            let tree = self.base_tree()?;
            let worktree = self.location().worktree();
            conflicts::describe_tree(&tree, self.store.history(), worktree, &self.index)
        };
        let previous = last.target.version;
        let is_withdrawn = self.store.history().includes(&head, &previous) == Ok(false);
        let merge = (head.len() > 1).then(|| head.clone());
        let mut past_versions = last.past_versions;
        for version in is_withdrawn.then_some(previous).into_iter().chain(merge) {
            if !past_versions.contains(&version) {
                past_versions.push(version);
            }
        }
        past_versions.drain(..past_versions.len().saturating_sub(MAX_PAST_VERSIONS));
        let mut warnings = self.store.warnings();
        warnings.retain(|warning| *warning != Warning::SnapshotIgnored);
        let mut warnings: Vec<_> = warnings.iter().map(Warning::to_string).collect();
        let mut ref_conflicts = Vec::new();
        for (name, state) in self.store.labels().published_refs(self.store.history()) {
            if state.is_conflicted() {
                ref_conflicts.push(conflicts::describe_ref(name, &state));
            }
            warnings.extend(state.warnings.iter().map(|warning| {
                let peer = &warning.peer;
                let reason = warning.reason;
                format!("ignoring a move of the ref {name:?} by {peer}: {reason}")
            }));
        }
        if self.is_removed() {
            warnings.push(super::sync::REMOVED.to_owned());
        } else if self.has_moved() {
            warnings.push(MOVED.to_owned());
        } else if self.has_unfinished_prune() {
            warnings.push(UNFINISHED.to_owned());
        } else if self.is_denied {
            warnings.push(format!("the host refused the last sync. {NOT_ADMITTED}"));
        }
        let has_host = !self.nodes()?.is_empty() || !self.account_hosts()?.is_empty();
        let unsynced = usize::from(has_host) * self.replica.unconfirmed_writes().len();
        let unsent = if has_host {
            self.unsent()?
        } else {
            UnsentReport::default()
        };
        let is_shut_out = self.is_removed() || self.is_denied || self.has_moved();
        if !is_shut_out {
            warnings.extend(unsent.describe_unsendable());
            // Warn about hosts that were never checked only if all records are synced. Otherwise
            // `hub status` already asks for a sync.
            if unsynced == 0 && !head.is_empty() {
                warnings.extend(self.describe_unchecked_hosts()?);
            }
        }
        Ok(Summary {
            space: self.login.space()?.to_string(),
            target,
            head,
            has_host,
            unsynced,
            unsent_files: unsent.all,
            refused_packs: self.refused.iter().map(|pack| *pack.as_bytes()).collect(),
            is_shut_out,
            waiting: self
                .store
                .waiting()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            warnings,
            tree_conflicts,
            ref_conflicts,
            past_versions,
            sizes,
            is_outdated: false,
        })
    }
}
