//! Opens a [`Store`] from its *snapshot*, a cache file with the decoded history. The snapshot
//! avoids decoding every record again (hub A.2.3).

use std::path::PathBuf;

use hub_core::{History, Op, OpId};
use minca_client::advanced::replica::Replica;

use super::{SpaceError, State, Store};
use crate::fs::{StateError, read_state, write_state};

/// The tag names the version of hub, because another version may judge the same records
/// differently.
const FORMAT: &str = concat!("hub/snapshot/2 ", env!("CARGO_PKG_VERSION"));

/// The cache of the decoded history is saved once it lags behind by this much decoding work. One
/// unit is the cost of replaying one file operation. If 1/16 of the number of operations in the
/// history is larger, that value is the threshold instead.
const MIN_UNSAVED_WORK: u64 = 4096;

impl Store {
    /// Loads the snapshot (the cache file with the decoded history) and
    /// [refreshes](Store::refresh). A snapshot that is damaged or does not match the replica is
    /// ignored with a warning, and that of another version of hub without one. This function writes
    /// no snapshot.
    ///
    /// The history omits the withdrawn batches of other devices, unless the folder's latest version
    /// or the file operations in `retained` depend on them. In `retained`, pass the operations that
    /// the working directory refers to, such as those of the checked-out version.
    ///
    /// # Errors
    /// The errors of [`refresh`](Store::refresh).
    pub fn open(
        snapshot_path: PathBuf,
        replica: &Replica,
        retained: &[OpId],
    ) -> Result<Store, SpaceError> {
        let read = read_state(&snapshot_path, FORMAT);
        let has_other_format = matches!(
            read,
            Err(StateError::Damaged {
                has_other_format: true,
                ..
            })
        );
        let loaded = match read {
            Ok(None) => Some(Default::default()),
            Ok(Some((state, ops))) => restore(state, ops, replica),
            Err(_) => None,
        };
        let is_ignored = loaded.is_none();
        let (state, history) = loaded.unwrap_or_default();
        let mut store = Store {
            snapshot_path,
            is_snapshot_ignored: is_ignored && !has_other_format,
            // A snapshot that was ignored is replaced at the first opportunity.
            unsaved_work: if is_ignored { u64::MAX } else { 0 },
            retained: retained.iter().map(|op| op.replica).collect(),
            state,
            history,
            ..Store::default()
        };
        store.refresh(replica)?;
        if store.has_unneeded_batches(replica) {
            store.discard_batches();
            store.unsaved_work = u64::MAX;
            store.refresh(replica)?;
        }
        Ok(store)
    }

    /// Decodes a space that has no working directory. The store cannot save a snapshot.
    ///
    /// # Errors
    /// The errors of [`refresh`](Store::refresh).
    pub fn without_snapshot(replica: &Replica) -> Result<Store, SpaceError> {
        // No file has the empty path, so `open` finds no snapshot and decodes every record.
        Store::open(PathBuf::new(), replica, &[])
    }

    /// Writes the cache file with the decoded history if enough has changed since the last write.
    /// Returns whether it wrote the file. The caller must hold the repository's lock.
    ///
    /// # Errors
    /// [`StateError`]. No data is lost, but the next open is slower.
    pub fn save_snapshot(&mut self) -> Result<bool, StateError> {
        let ops = self.history.ops();
        if self.unsaved_work < MIN_UNSAVED_WORK.max(ops.len() as u64 / 16) {
            return Ok(false);
        }
        write_state(&self.snapshot_path, FORMAT, &(&self.state, ops))?;
        self.unsaved_work = 0;
        Ok(true)
    }

    pub(super) fn add_unsaved_work(&mut self, work: u64) {
        self.unsaved_work = self.unsaved_work.saturating_add(work);
    }
}

/// Rebuilds the state and the history from the contents of the cache file. Returns `None` if the
/// replica lacks a record that `state` refers to, or if an operation in `ops` is invalid.
fn restore(state: State, ops: Vec<Op>, replica: &Replica) -> Option<(State, History)> {
    let mut records = state
        .batches
        .keys()
        .chain(state.skipped.keys())
        .chain(state.excluded.keys())
        .chain(&state.parts);
    if !records.all(|id| replica.store().contains(&id.version())) {
        return None;
    }
    let mut history = History::new();
    history.reserve(ops.len());
    for op in ops {
        history.insert(op).ok()?;
    }
    Some((state, history))
}
