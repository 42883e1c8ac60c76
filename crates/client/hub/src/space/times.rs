//! The modification times of files. Batch format 1 has no field for them, so a batch's times are in
//! separate records. A batch never depends on those records or waits for them.
//!
//! A record's body is a base64url string: a format version, then a [`TimesRecord`] in postcard. The
//! record has the same signing key and timestamp as its batch. A reader therefore decrypts only the
//! records that it needs, and no member can set the times of another member's changes.

use std::collections::{HashMap, HashSet};

use clock::UnixTime;
use hub_core::{BlobId, NodeId, Op, OpId, Payload, ReplicaId};
use minca_client::advanced::replica::Replica;
use minca_client::error::WriteError;
use minca_record::version::Version;
use serde::{Deserialize, Serialize};

use super::format::{open_body, retained_write};
use super::receive::is_standing;
use super::{Batch, SpaceError, Store};
use crate::file_time::FileTime;

pub(super) const COLLECTION: &str = "hub.times";

/// The maximum size of an encoded [`OpTime`] in bytes: two variable-length integers.
const MAX_ENTRY_SIZE: usize = 20;

/// The counter of the operation that gave a file its content, and the modification time that the
/// file had. For a new empty file, that operation is the file's creation.
pub(super) type OpTime = (u64, FileTime);

/// Some or all of the times of one batch.
#[derive(Serialize, Deserialize)]
pub(super) struct TimesRecord {
    /// The batch's replica id.
    pub(super) batch: ReplicaId,
    pub(super) times: Vec<OpTime>,
}

/// Assigns each file's time to the last operation in `ops` that gives the file a content. Drops the
/// times of files that have no such operation.
pub(super) fn assign_to_ops(mut times: HashMap<NodeId, FileTime>, ops: &[Op]) -> Vec<OpTime> {
    ops.iter()
        .rev()
        .filter(|op| {
            matches!(
                op.payload,
                Payload::Create { .. } | Payload::SetContent { .. }
            )
        })
        .filter_map(|op| Some((op.id.counter, times.remove(&op.node())?)))
        .collect()
}

impl Store {
    /// Writes the times of the batch with the replica id `batch`, and returns the records. The
    /// batch must be written next, with the same value of `now`.
    ///
    /// # Errors
    /// [`SpaceError`] if the database cannot be written, which also prevents writing the batch. Any
    /// other failure only loses the times.
    pub(super) fn write_times(
        &self,
        replica: &mut Replica,
        batch: ReplicaId,
        times: &[OpTime],
        now: UnixTime,
    ) -> Result<Vec<Version>, SpaceError> {
        let mut versions = Vec::new();
        for chunk in times.chunks(self.limits.record_size / MAX_ENTRY_SIZE) {
            let record = TimesRecord {
                batch,
                times: chunk.to_vec(),
            };
            match replica.write(retained_write(COLLECTION, &record)?, now) {
                Ok(version) => versions.push(version),
                Err(error @ WriteError::Database(_)) => return Err(error.into()),
                Err(_) => break,
            }
        }
        Ok(versions)
    }

    /// Returns the modification time that each of `files` had when it was last recorded with the
    /// given content. The times are untrusted, and may be in the future.
    ///
    /// If a time was not recorded or has not arrived, the result is an
    /// [estimate](FileTime::estimate): the time of the batch that wrote the content. Files that are
    /// not in the history are left out. Each call scans the history, so pass all files at once.
    pub fn file_times(
        &self,
        replica: &Replica,
        files: impl IntoIterator<Item = (NodeId, BlobId)>,
    ) -> HashMap<NodeId, FileTime> {
        let sources = self.content_sources(files);
        let mut times = HashMap::with_capacity(sources.len());
        let mut batches: HashMap<ReplicaId, &Batch> = HashMap::new();
        for (op, node) in &sources {
            if let Some(batch) = self.batch(op.replica) {
                times.insert(*node, FileTime::estimate(batch.unix_seconds));
                batches.insert(op.replica, batch);
            }
        }
        for record in records_of(replica, &batches) {
            for (counter, time) in record.times {
                if let Some(node) = sources.get(&OpId::new(counter, record.batch)) {
                    times.insert(*node, time);
                }
            }
        }
        times
    }

    /// Finds the last operation that gave each of `files` its content. Returns the file of each
    /// such operation.
    fn content_sources(
        &self,
        files: impl IntoIterator<Item = (NodeId, BlobId)>,
    ) -> HashMap<OpId, NodeId> {
        // A file's id is also the id of the operation that created the file.
        let mut latest: HashMap<NodeId, (BlobId, OpId)> = files
            .into_iter()
            .map(|(node, blob)| (node, (blob, node)))
            .collect();
        if latest.is_empty() {
            return HashMap::new();
        }
        for op in self.history.ops() {
            if let Payload::SetContent { node, blob, .. } = &op.payload
                && let Some((wanted, source)) = latest.get_mut(node)
                && *wanted == *blob
            {
                *source = op.id.max(*source);
            }
        }
        let sources = latest.into_iter().map(|(node, (_, op))| (op, node));
        sources.collect()
    }
}

/// Returns the valid records with times of `batches`, in an order that is the same on every device.
fn records_of(replica: &Replica, batches: &HashMap<ReplicaId, &Batch>) -> Vec<TimesRecord> {
    if batches.is_empty() {
        return Vec::new();
    }
    let store = replica.store();
    let origin_of = |batch: &Batch| {
        let version = store.get(&batch.id.version())?;
        Some((version.author().clone(), batch.unix_seconds))
    };
    let origins: HashSet<_> = batches.values().copied().filter_map(origin_of).collect();
    let mut records = Vec::new();
    for version in store.versions_in(COLLECTION) {
        let origin = (version.author().clone(), version.item().0);
        if version.seq() == 0
            && origins.contains(&origin)
            && let Ok(Some(record)) = open_body::<TimesRecord>(replica, &version)
            && let Some(batch) = batches.get(&record.batch)
            && origin_of(batch) == Some(origin)
            // A withdrawn batch can stay in the folder, for example after a rescue. Its times were
            // withdrawn together with it, and still apply.
            && (!batch.is_standing || is_standing(replica, version.id().into()))
        {
            records.push(record);
        }
    }
    records
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<TimesRecord>("TimesRecord");
}
