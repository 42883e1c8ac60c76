//! Compares one record's row with its backup, and resolves their difference.

use store::{PendingBackup, RecordKey, StoreError};

use super::Records;
use super::history::{Backup, History, Reading, UNREADABLE};
use super::kind::{Kind, Row};
use crate::error::BackupError;
use crate::host_bucket::DeletionKind;

/// Bounds the retries while a record is changed concurrently.
const MAX_ATTEMPTS: u32 = 8;

/// Which side a comparison may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordMode {
    /// Neither side.
    Verify,
    /// Only the database.
    Restore,
    /// Both sides.
    Repair,
}

/// The result of comparing one record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Consistent,
    /// The bucket needs a repair, which was not requested.
    WrongInBucket,
    /// The database needs a repair, which was not requested.
    WrongInDatabase,
    /// A second check found no difference.
    Repaired,
    Damaged,
}

/// The step that brings the two sides closer to each other.
enum Action<V> {
    None,
    /// Back up the row.
    Write(V),
    /// Delete the backup at this revision.
    Delete(u64),
    /// Insert the row from its backup.
    Insert(V),
    /// Replace the row at this revision.
    Replace(V, u64),
    /// Merge the bucket's tombstone at this revision into the row.
    MergeTombstone(V, u64),
    /// No intact copy of the latest revision exists, so both sides stay as they are.
    Keep,
}

/// One record's two sides, as they were at one time.
pub(super) struct Comparison<'a, K: Kind> {
    records: &'a Records<'a>,
    history: History<'a, K>,
    key: RecordKey,
    pending: Option<PendingBackup>,
    reading: Reading<K::Value>,
    action: Action<K::Value>,
}

impl<'a, K: Kind> Comparison<'a, K> {
    /// Reads both sides and changes neither.
    pub(super) async fn read(records: &'a Records<'a>, id: &str) -> Result<Self, BackupError> {
        let history = History::<K>::new(records.bucket, records.secret, id)?;
        let key = RecordKey::new(K::KIND, id);
        let mut state = read_row::<K>(records, &key, &history.id).await?;
        for _ in 0..MAX_ATTEMPTS {
            let reading = history.read().await?;
            let action = decide::<K>(records, &state.0, state.1.is_some(), &reading).await?;
            // A concurrent change and its backup must not look like a difference. A pending revision
            // may be written even if it has been superseded meanwhile.
            let needs_confirmation = match (&action, &state.1) {
                (Action::None, None) => false,
                (Action::Write(row), Some(pending)) => !is_change_to::<K>(pending, row),
                _ => true,
            };
            if needs_confirmation {
                let latest = read_row::<K>(records, &key, &history.id).await?;
                if latest != state {
                    state = latest;
                    continue;
                }
            }
            return Ok(Comparison {
                records,
                history,
                key,
                pending: state.1,
                reading,
                action,
            });
        }
        Err(kept_changing())
    }

    /// Whether the bucket has a readable backup.
    pub(super) fn has_backup(&self) -> bool {
        matches!(self.reading.backup, Backup::Present(_))
    }

    /// The backup, if the database lacks the row.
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
        // The caller has usually inserted a lost row already, together with others.
        if let Some((id, value)) = self.lost_row()
            && K::load(self.records, &id).await? == Row::Present(value)
            && (mode == RecordMode::Restore || self.reading.is_complete)
        {
            return Ok(Outcome::Repaired);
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
        let is_unreadable = matches!(self.reading.backup, Backup::Unreadable(_));
        match self.action {
            Action::None => Outcome::Consistent,
            Action::Keep => Outcome::Damaged,
            Action::Write(_) if mode == RecordMode::Restore && is_unreadable => Outcome::Damaged,
            // The backup job completes a pending change.
            Action::Write(_) | Action::Delete(_)
                if mode == RecordMode::Restore || self.pending.is_some() =>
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
        let backup = &self.reading.backup;
        let store = records.store;
        let id = &history.id;
        match &self.action {
            Action::None | Action::Keep => {}
            Action::Write(row) => {
                let revision = K::revision(row);
                match backup {
                    Backup::Present(stored) if stored == row && self.reading.is_authentic => {
                        history.complete(revision).await?;
                    }
                    Backup::Present(stored) if K::revision(stored) == revision => {
                        history.write(row, true).await?;
                    }
                    Backup::Unreadable(_) => history.write(row, true).await?,
                    // A revision that was written before may only seem to be missing.
                    _ => history.write(row, self.pending.is_none()).await?,
                }
                store
                    .mark_backed_up(&self.key, revision, store::BackupKind::Revision)
                    .await?;
            }
            Action::Delete(revision) => {
                history.delete(*revision).await?;
                if K::KIND == store::RecordKind::Subscription {
                    (records.bucket.deletions()).record(DeletionKind::SubscriptionBackup, 1);
                }
            }
            Action::Insert(value) => K::insert(records, &[(*id, value.clone())], mode).await?,
            Action::Replace(value, revision) => {
                K::replace(records, id, value.clone(), *revision).await?;
                // Only a row that equals its backup needs no further one.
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

/// See [`Records::back_up`].
pub(super) async fn back_up<K: Kind>(records: &Records<'_>, id: &str) -> Result<bool, BackupError> {
    let mut is_merged = false;
    for _ in 0..MAX_ATTEMPTS {
        let found = Comparison::<K>::read(records, id).await?;
        let Some(pending) = &found.pending else {
            return Ok(is_merged);
        };
        found.apply(RecordMode::Repair).await?;
        match &found.action {
            Action::Keep if matches!(found.reading.backup, Backup::Unreadable(_)) => {
                return Err(UNREADABLE.into());
            }
            Action::Keep => return Err(StoreError::Corrupt("a record is damaged".into()).into()),
            Action::Insert(_) | Action::Replace(..) | Action::MergeTombstone(..) => {
                is_merged = true
            }
            Action::Write(row) if is_change_to::<K>(pending, row) => return Ok(is_merged),
            // The pending change is also obsolete if its row was lost, or restored from the bucket.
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

type RowState<V> = (Row<V>, Option<PendingBackup>);

/// Reads in the order that makes a row without a pending change a row that is backed up.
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
    Ok((row, records.store.pending_backup(key).await?))
}

async fn decide<K: Kind>(
    records: &Records<'_>,
    row: &Row<K::Value>,
    is_pending: bool,
    reading: &Reading<K::Value>,
) -> Result<Action<K::Value>, StoreError> {
    Ok(match (row, &reading.backup) {
        (Row::Present(row), backup) => {
            let revision = K::revision(row);
            let write = Action::Write(row.clone());
            match backup {
                Backup::Present(backup) if backup == row => {
                    if reading.is_complete && !is_pending {
                        Action::None
                    } else {
                        write
                    }
                }
                // This revision was backed up as the row then was, so one side is damaged.
                Backup::Present(backup) if K::revision(backup) == revision && !is_pending => {
                    if reading.is_authentic {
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
                Backup::Unreadable(latest) if *latest > Some(revision) => Action::Keep,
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
        (_, Backup::Deleted(latest)) if !reading.is_complete => Action::Delete(*latest),
        (_, Backup::Present(backup)) => Action::Insert(backup.clone()),
        (_, Backup::Unreadable(_)) => Action::Keep,
        (_, Backup::Missing | Backup::Deleted(_)) => Action::None,
    })
}

fn kept_changing() -> BackupError {
    StoreError::Aborted("a record kept changing while it was compared with its backup".into())
        .into()
}
