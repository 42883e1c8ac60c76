//! The root of a working tree, and its state files: the index and the marker of a checkout.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use hub_core::Frontier;

use super::error::Error;
use super::index::{Index, Target};
use super::names::STATE_DIRECTORY;
use super::reason::Reason;
use super::{aliases, names};
use crate::fs::{self, StateError};

pub(super) const INDEX: &str = "index";
const NEXT_INDEX: &str = "index.next";
const INDEX_FORMAT: &str = "hub/index/1";
/// The name of the state file with a copy of the index's `Target`, which says what version is
/// checked out. The copy is used to rebuild a damaged index.
const BASE: &str = "base";
const BASE_FORMAT: &str = "hub/base/1";
const MARKER: &str = "checkout-in-progress";
const MARKER_FORMAT: &str = "hub/checkout/1";

/// A directory tree with a `.hub` directory in its root.
#[derive(Clone, Debug)]
pub struct Worktree {
    root: PathBuf,
    /// Cached, because the probe writes to the disk.
    pub(super) folds_unicode_form: OnceLock<bool>,
}

impl Worktree {
    /// Refers to the tree at `root`, without accessing it.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            folds_unicode_form: OnceLock::new(),
        }
    }

    /// The root directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Reads the index. Fails with [`Error::DamagedIndex`] if the index is missing or invalid; see
    /// [`Self::rebuild_index`].
    pub fn load_index(&self) -> Result<Index, Error> {
        self.interrupted_checkout()?;
        match fs::read_state(&self.state_path(INDEX), INDEX_FORMAT) {
            Ok(None) | Err(StateError::Damaged { .. }) => Err(Error::DamagedIndex),
            Ok(Some(mut index)) => {
                aliases::drop_second_spellings(&self.root, &mut index);
                Ok(index)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The version that the tree showed before its index was damaged, if known. Pass it to
    /// [`Self::rebuild_index`].
    pub fn last_target(&self) -> Option<Target> {
        self.interrupted_checkout().ok()?;
        fs::read_state(&self.state_path(BASE), BASE_FORMAT).ok()?
    }

    /// Replaces the index.
    pub fn save_index(&self, index: &Index) -> Result<(), Error> {
        fs::write_state(&self.state_path(INDEX), INDEX_FORMAT, index)?;
        self.save_base(index)
    }

    /// Makes the copy of the index's version agree with `index`.
    pub(super) fn save_base(&self, index: &Index) -> Result<(), Error> {
        if self.last_target().as_ref() != Some(&index.target) {
            fs::write_state(&self.state_path(BASE), BASE_FORMAT, &index.target)?;
        }
        Ok(())
    }

    /// Writes `index` to a separate file, before the recorded changes that it reflects are
    /// committed. After the commit, `promote_index` makes it the current index.
    pub fn prepare_index(&self, index: &Index) -> Result<(), Error> {
        let path = self.state_path(NEXT_INDEX);
        Ok(fs::write_state(&path, INDEX_FORMAT, index)?)
    }

    /// Makes `index`, which `prepare_index` wrote, the current index. Call this once the recorded
    /// changes are committed.
    pub fn promote_index(&self, index: &Index) -> Result<(), Error> {
        fs::rename(&self.state_path(NEXT_INDEX), &self.state_path(INDEX))?;
        self.save_base(index)
    }

    /// Handles an index that `prepare_index` left behind when recording was interrupted. That index
    /// becomes current if `is_committed` returns true for its version, and is deleted otherwise.
    pub fn recover_index(&self, is_committed: impl FnOnce(&Frontier) -> bool) -> Result<(), Error> {
        let path = self.state_path(NEXT_INDEX);
        match fs::read_state::<Index>(&path, INDEX_FORMAT) {
            Ok(None) => Ok(()),
            Ok(Some(index)) if is_committed(index.base()) => self.promote_index(&index),
            Ok(Some(_)) | Err(StateError::Damaged { .. }) => Ok(fs::remove(&path)?),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the reason why `path` cannot exist in this working tree, or `None` if it can. The
    /// names of the parent directories are not checked, only the last component and the path's
    /// total length and depth.
    pub fn unusable(&self, path: &str) -> Option<Reason> {
        names::unusable(&self.root, path)
    }

    /// Returns the target of an interrupted checkout, or `None` if no checkout was interrupted.
    /// Finish that checkout by calling [`Self::checkout`] with the target, before recording changes
    /// or checking out another version.
    pub fn interrupted_checkout(&self) -> Result<Option<Target>, Error> {
        match fs::read_state(&self.state_path(MARKER), MARKER_FORMAT) {
            // The marker named the version being checked out. Without that version, the files on
            // disk are in an unknown state, so the index cannot be trusted.
            Err(StateError::Damaged { .. }) => Err(Error::DamagedIndex),
            result => Ok(result?),
        }
    }

    /// Notes that a checkout of `target` is about to change the tree.
    pub(super) fn mark_checkout(&self, target: &Target) -> Result<(), Error> {
        let path = self.state_path(MARKER);
        Ok(fs::write_state(&path, MARKER_FORMAT, target)?)
    }

    pub(super) fn unmark_checkout(&self) -> Result<(), Error> {
        Ok(fs::remove(&self.state_path(MARKER))?)
    }

    /// Makes every creation, rename and removal on the root's file system durable.
    pub fn flush(&self) -> Result<(), Error> {
        let flushed = File::open(&self.root).and_then(durable_fs::sync_file_system);
        flushed.map_err(Error::io("."))
    }

    pub(super) fn state_path(&self, name: &str) -> PathBuf {
        self.root.join(STATE_DIRECTORY).join(name)
    }
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<Index>(INDEX_FORMAT);
    assert_unchanged::<Target>(BASE_FORMAT);
    assert_unchanged::<Target>(MARKER_FORMAT);
}
