//! Compares one host record's database row with its backup, and resolves any difference.

use futures::FutureExt;
use store::{FailedObject, PendingBackup, RecordKey, RecordKind, RecordState, StoreError};

use super::Records;
use super::history::{Backup, BackupSnapshot, ExistingObject, History, UNREADABLE};
use super::kind::{Kind, Outcome, RecordMode, Row};
use super::pass::try_run_all;
use crate::error::{BackupError, BucketError};
use crate::host_bucket::DeletionKind;

/// The maximum number of attempts to compare or repair a record that is being changed concurrently.
const MAX_ATTEMPTS: u32 = 8;

/// The next change that is needed to make a record's row and its backup agree.
enum Action<V> {
    None,
    /// Back up the row.
    Write(V),
    /// Delete the backup, and write a tombstone with this revision.
    Delete(u64),
    /// Insert the row from its backup.
    Insert(V),
    /// Replace the row with the first field, provided that the row's revision still equals the
    /// second field.
    Replace(V, u64),
    /// The bucket says that the record was deleted, but the row exists. The fields are the row's
    /// value and the tombstone's revision, which are passed to [`Kind::merge_tombstone`].
    MergeTombstone(V, u64),
    /// Change neither the row nor the backup, because no intact copy of the latest revision exists.
    Keep,
}

/// A snapshot of a host record's database row and its backup, with the action that would make them
/// agree.
pub(super) struct Comparison<'a, K: Kind> {
    records: &'a Records<'a>,
    history: History<'a, K>,
    key: RecordKey,
    state: RowState<K::Value>,
    snapshot: BackupSnapshot<K::Value>,
    action: Action<K::Value>,
}

impl<'a, K: Kind> Comparison<'a, K> {
    /// Reads the record's row and its backup, and decides on an action. Changes nothing.
    pub(super) async fn read(records: &'a Records<'a>, id: &str) -> Result<Self, BackupError> {
        let key = RecordKey::new(K::KIND, id);
        let parsed = History::<K>::new(records.bucket, records.secret, id)?.id;
        let mut state = read_row::<K>(records, &key, &parsed).await?;
        for _ in 0..MAX_ATTEMPTS {
            let found = Self::read_backup(records, id, state).await?;
            if !found.needs_confirmation() {
                return Ok(found);
            }
            state = read_row::<K>(records, &key, &parsed).await?;
            if state == found.state {
                return Ok(found);
            }
        }
        Err(kept_changing())
    }

    /// Like [`Comparison::read`] for a page of records, `concurrency` of them at once. `page` has
    /// each record's id and its state from [`read_rows`]. The results are in no order.
    ///
    /// # Errors
    /// The database or the bucket as a whole failed.
    pub(super) async fn read_page(
        records: &'a Records<'a>,
        page: Vec<(String, Option<RowState<K::Value>>)>,
        concurrency: usize,
    ) -> Result<Vec<Result<Self, RecordError>>, BackupError> {
        let mut reads = Vec::new();
        let mut one_by_one = Vec::new();
        for (id, state) in page {
            match state {
                Some(state) => {
                    let read = async move {
                        let read = Self::read_backup(records, &id, state).await;
                        stop_at_outage(id, read)
                    };
                    reads.push(read.boxed());
                }
                None => one_by_one.push(id),
            }
        }
        let mut results = Vec::new();
        let mut unconfirmed = Vec::new();
        for read in try_run_all(reads, concurrency).await? {
            match read {
                Ok(found) if found.needs_confirmation() => unconfirmed.push(found),
                read => results.push(read),
            }
        }

        let ids: Vec<_> = unconfirmed
            .iter()
            .map(|found| found.key.id.clone())
            .collect();
        let states = read_rows::<K>(records, &ids).await?;
        for (found, state) in unconfirmed.into_iter().zip(states) {
            if state.as_ref() == Some(&found.state) {
                results.push(Ok(found));
            } else {
                one_by_one.push(found.key.id);
            }
        }

        let read = |id: String| async move {
            let read = Self::read(records, &id).await;
            stop_at_outage(id, read)
        };
        let reads = one_by_one.into_iter().map(|id| read(id).boxed()).collect();
        results.extend(try_run_all(reads, concurrency).await?);
        Ok(results)
    }

    /// Reads the record's backup, and decides on an action for the row in `state`.
    async fn read_backup(
        records: &'a Records<'a>,
        id: &str,
        state: RowState<K::Value>,
    ) -> Result<Self, BackupError> {
        let history = History::<K>::new(records.bucket, records.secret, id)?;
        let snapshot = records.bucket.read_object(|| history.read()).await?;
        let action = decide::<K>(records, &state, &snapshot).await?;
        Ok(Comparison {
            records,
            history,
            key: RecordKey::new(K::KIND, id),
            state,
            snapshot,
            action,
        })
    }

    /// Whether the row must be read again before the action. If a change was committed and backed
    /// up after the row was read but before the backup was read, the two would wrongly appear to
    /// differ. Writing a revision that is waiting for its backup needs no second read, because that
    /// write is safe even if the row has changed since.
    fn needs_confirmation(&self) -> bool {
        match (&self.action, &self.state.pending) {
            (Action::None, None) => false,
            (Action::Write(row), Some(pending)) => !is_change_to::<K>(pending, row),
            _ => true,
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.key.id
    }

    /// Whether the record's row was lost, and `latest` shows that nothing is left to repair in
    /// `mode`.
    pub(super) fn is_restored_in(&self, latest: &RowState<K::Value>, mode: RecordMode) -> bool {
        matches!((&self.action, &latest.row), (Action::Insert(lost), Row::Present(row)) if lost == row)
            && (mode == RecordMode::Restore || self.snapshot.is_complete)
    }

    /// Returns the record's key and the revision of its deletion, if only the bucket knows of that.
    pub(super) fn lost_tombstone(&self) -> Option<(RecordKey, u64)> {
        match (&self.state.row, &self.snapshot.backup) {
            (Row::Missing, Backup::Deleted(revision)) => Some((self.key.clone(), *revision)),
            _ => None,
        }
    }

    /// Returns the record's key and its object, if it is a ledger entry that exists only as a
    /// damaged backup.
    pub(super) fn damaged_entry(&self) -> Option<(&RecordKey, FailedObject)> {
        let is_damaged = K::KIND == RecordKind::LedgerEntry
            && matches!(self.state.row, Row::Missing)
            && matches!(self.snapshot.backup, Backup::Unreadable(_));
        is_damaged.then(|| {
            let key = self.history.object_key();
            let cause = "this ledger entry is damaged, so the books lack it".to_owned();
            (&self.key, FailedObject { key, cause })
        })
    }

    /// Whether the bucket has a readable backup.
    pub(super) fn has_backup(&self) -> bool {
        matches!(self.snapshot.backup, Backup::Present(_))
    }

    /// Returns the record's id and its backed-up value, if the database has lost the row.
    pub(super) fn lost_row(&self) -> Option<(K::Id, K::Value)> {
        match &self.action {
            Action::Insert(value) => Some((self.history.id, value.clone())),
            _ => None,
        }
    }

    /// Repairs the difference as far as `mode` allows, and checks the result.
    pub(super) async fn resolve(mut self, mode: RecordMode) -> Result<Outcome, BackupError> {
        let found = self.difference(mode);
        if mode == RecordMode::Verify || matches!(found, Outcome::Consistent | Outcome::Damaged) {
            return Ok(found);
        }
        for _ in 0..MAX_ATTEMPTS {
            self.apply(mode).await?;
            self = Comparison::read(self.records, &self.key.id).await?;
            match self.difference(mode) {
                Outcome::Consistent => return Ok(Outcome::Repaired),
                Outcome::Damaged => break,
                _ => {}
            }
        }
        Ok(Outcome::Damaged)
    }

    fn difference(&self, mode: RecordMode) -> Outcome {
        let is_unreadable = matches!(self.snapshot.backup, Backup::Unreadable(_));
        match self.action {
            Action::None => Outcome::Consistent,
            Action::Keep => Outcome::Damaged,
            Action::Write(_) if mode == RecordMode::Restore && is_unreadable => Outcome::Damaged,
            // The backup is outdated, but that is not reported in two cases. A restore never
            // changes the bucket, so it ignores outdated backups. And if the row's change is still
            // queued for backup, the backup job will write it.
            Action::Write(_) | Action::Delete(_)
                if mode == RecordMode::Restore || self.state.pending.is_some() =>
            {
                Outcome::Consistent
            }
            Action::Write(_) | Action::Delete(_) => Outcome::WrongInBucket,
            Action::Insert(_) | Action::Replace(..) | Action::MergeTombstone(..) => {
                Outcome::WrongInDatabase
            }
        }
    }

    async fn apply(&self, mode: RecordMode) -> Result<(), BackupError> {
        let records = self.records;
        let history = &self.history;
        let backup = &self.snapshot.backup;
        let store = records.store;
        let id = &history.id;

        match &self.action {
            Action::None | Action::Keep => {}
            Action::Write(row) => {
                let revision = K::revision(row);
                match backup {
                    Backup::Present(stored) if stored == row && self.snapshot.is_authentic => {
                        history.complete(revision).await?;
                    }
                    Backup::Present(stored) if K::revision(stored) == revision => {
                        history.write(row, ExistingObject::Quarantine).await?;
                    }
                    Backup::Unreadable(_) => history.write(row, ExistingObject::Quarantine).await?,
                    // If no backup is pending, this revision was written to the bucket before. Its
                    // object may exist although the read missed it, so keep a copy of anything that
                    // is overwritten.
                    _ if self.state.pending.is_none() => {
                        history.write(row, ExistingObject::Quarantine).await?
                    }
                    _ => history.write(row, ExistingObject::Overwrite).await?,
                }

                store
                    .mark_backed_up(&self.key, revision, store::BackupKind::Revision)
                    .await?;
            }
            Action::Delete(revision) => {
                history.delete(*revision).await?;
                if K::KIND == store::RecordKind::Subscription {
                    records
                        .bucket
                        .deletions()
                        .record(DeletionKind::SubscriptionBackup, 1);
                }
            }
            Action::Insert(value) => K::insert(records, &[(*id, value.clone())], mode).await?,
            Action::Replace(value, revision) => {
                K::replace(records, id, value.clone(), *revision).await?;
                // Replacing the row may have queued it for a backup. Mark that backup as done if
                // the row now equals the backup that the bucket already has.
                if let Backup::Present(stored) = backup
                    && matches!(K::load(records, id).await?, Row::Present(row) if row == *stored)
                {
                    store
                        .mark_backed_up(&self.key, K::revision(stored), store::BackupKind::Revision)
                        .await?;
                }
            }
            Action::MergeTombstone(row, revision) => {
                K::merge_tombstone(records, id, row.clone(), *revision).await?;
            }
        }
        Ok(())
    }
}

/// The id of a record whose check failed, and the cause.
pub(super) type RecordError = (String, BackupError);

/// Separates a failure of the whole bucket, which every further read would repeat, from a failure
/// of the record `id`.
pub(super) fn stop_at_outage<T>(
    id: String,
    read: Result<T, BackupError>,
) -> Result<Result<T, RecordError>, BackupError> {
    match read {
        Err(outage @ BackupError::Bucket(BucketError::Unavailable(_) | BucketError::Denied(_))) => {
            Err(outage)
        }
        read => Ok(read.map_err(|error| (id, error))),
    }
}

/// Completes the pending backup or deletion of one record. Returns whether changes from the bucket
/// were merged into the row first; see [`Records::back_up`].
pub(super) async fn back_up<K: Kind>(records: &Records<'_>, id: &str) -> Result<bool, BackupError> {
    let mut is_merged = false;
    for _ in 0..MAX_ATTEMPTS {
        let found = Comparison::<K>::read(records, id).await?;
        let Some(pending) = &found.state.pending else {
            return Ok(is_merged);
        };

        found.apply(RecordMode::Repair).await?;
        match &found.action {
            Action::Keep if matches!(found.snapshot.backup, Backup::Unreadable(_)) => {
                return Err(UNREADABLE.into());
            }
            Action::Keep => return Err(StoreError::Corrupt("a record is damaged".into()).into()),
            Action::Insert(_) | Action::Replace(..) | Action::MergeTombstone(..) => {
                is_merged = true
            }
            Action::Write(row) if is_change_to::<K>(pending, row) => return Ok(is_merged),
            // The pending change is now either done or obsolete. It is obsolete if the row was
            // lost, or was restored from the bucket.
            Action::None | Action::Write(_) | Action::Delete(_) => {
                let store = records.store;
                let key = &found.key;
                store
                    .mark_backed_up(key, pending.revision, pending.kind())
                    .await?;
                return Ok(is_merged);
            }
        }
    }
    Err(kept_changing())
}

fn is_change_to<K: Kind>(pending: &PendingBackup, row: &K::Value) -> bool {
    !pending.is_deletion && pending.revision == K::revision(row)
}

/// A record's database row, and the change to the row that is waiting for a backup.
#[derive(PartialEq)]
pub(super) struct RowState<V> {
    pub(super) row: Row<V>,
    pub(super) pending: Option<PendingBackup>,
}

/// Like [`read_row`] for a page of records, with a fixed number of queries. The result has one
/// element for each of `ids`. That element is `None` if the row is damaged or could not be read
/// with the page, and the caller must then read the record alone.
pub(super) async fn read_rows<K: Kind>(
    records: &Records<'_>,
    ids: &[String],
) -> Result<Vec<Option<RowState<K::Value>>>, StoreError> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let states = match records.store.record_states(K::KIND, ids).await {
        Err(StoreError::Corrupt(_)) => return Ok(ids.iter().map(|_| None).collect()),
        states => states?,
    };

    let convert = |(id, state): (&String, RecordState)| {
        let id = K::parse_id(id)?;
        let row = match state.row {
            Some(row) => Row::Present(K::intact_value(records, &id, row)?),
            None => state.deleted_at_revision.map_or(Row::Missing, Row::Deleted),
        };
        let pending = state.pending;
        Some(RowState { row, pending })
    };
    Ok(ids.iter().zip(states).map(convert).collect())
}

/// Reads a record's row, and then checks whether a change to the row is waiting for a backup. A
/// change stays queued from its commit until its backup is written. So if the second read finds
/// nothing queued, the row from the first read has been backed up.
async fn read_row<K: Kind>(
    records: &Records<'_>,
    key: &RecordKey,
    id: &K::Id,
) -> Result<RowState<K::Value>, StoreError> {
    let mut row = K::load(records, id).await?;
    if row == Row::Missing
        && !K::IS_IMMUTABLE
        && let Some(revision) = records.store.deleted_revision(key).await?
    {
        row = Row::Deleted(revision);
    }
    let pending = records.store.pending_backup(key).await?;
    Ok(RowState { row, pending })
}

/// Chooses the action that brings a record's row and its backup into agreement.
async fn decide<K: Kind>(
    records: &Records<'_>,
    state: &RowState<K::Value>,
    snapshot: &BackupSnapshot<K::Value>,
) -> Result<Action<K::Value>, StoreError> {
    let is_pending = state.pending.is_some();
    Ok(match (&state.row, &snapshot.backup) {
        (Row::Present(row), backup) => {
            let revision = K::revision(row);
            let write = Action::Write(row.clone());
            match backup {
                Backup::Present(backup) if backup == row => {
                    if snapshot.is_complete && !is_pending {
                        Action::None
                    } else {
                        write
                    }
                }
                // The row and the backup differ although they have the same revision, so one of
                // them is damaged. Trust the backup only if it is authenticated.
                Backup::Present(backup) if K::revision(backup) == revision && !is_pending => {
                    if snapshot.is_authentic {
                        Action::Replace(backup.clone(), revision)
                    } else {
                        write
                    }
                }
                Backup::Present(backup) => {
                    let merged = K::merge(records, row, backup).await?;
                    merged.map_or(write, |merged| Action::Replace(merged, revision))
                }
                Backup::Deleted(deleted) if *deleted >= revision => {
                    Action::MergeTombstone(row.clone(), *deleted)
                }
                Backup::Unreadable(Some(latest)) if *latest > revision => {
                    match K::supersede_unreadable(row, *latest) {
                        Some(raised) if is_pending => Action::Replace(raised, revision),
                        _ => Action::Keep,
                    }
                }
                Backup::Missing | Backup::Deleted(_) | Backup::Unreadable(_) => write,
            }
        }
        (Row::Damaged(revision), Backup::Present(backup)) if K::revision(backup) >= *revision => {
            Action::Replace(backup.clone(), *revision)
        }
        (Row::Damaged(_), _) => Action::Keep,
        (Row::Deleted(deleted), Backup::Present(backup)) if K::revision(backup) <= *deleted => {
            Action::Delete(*deleted)
        }
        (Row::Deleted(deleted), Backup::Unreadable(Some(latest))) if latest <= deleted => {
            Action::Delete(*deleted)
        }
        (Row::Deleted(deleted), Backup::Missing | Backup::Unreadable(None)) if is_pending => {
            Action::Delete(*deleted)
        }
        (Row::Deleted(deleted), Backup::Deleted(latest)) if is_pending || latest < deleted => {
            Action::Delete(*deleted.max(latest))
        }
        (_, Backup::Deleted(latest)) if !snapshot.is_complete => Action::Delete(*latest),
        (_, Backup::Present(backup)) => Action::Insert(backup.clone()),
        (_, Backup::Unreadable(_)) => Action::Keep,
        (_, Backup::Missing | Backup::Deleted(_)) => Action::None,
    })
}

fn kept_changing() -> BackupError {
    StoreError::Aborted("a record kept changing while it was compared with its backup".into())
        .into()
}
