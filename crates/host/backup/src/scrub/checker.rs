//! Revalidates stored versions. This is CPU-bound and runs on blocking threads.

use std::collections::HashMap;
use std::sync::Arc;

use engine::{Judge, ValidatedVersion, Validator};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json;
use minca_record::version::supersedes;
use parking_lot::Mutex;
use rows::{RowSet, StoredVersion, VersionMeta};
use store::Store;

use super::ScrubResources;
use super::report::InconsistencyKind;
use crate::error::{BackupError, BucketError};
use crate::history::{HistoryError, load_history};
use crate::segments::encode_version;

/// Validates the versions of one space. Shared between threads.
pub(super) struct VersionChecker {
    space: ContentId,
    /// Judges versions against the space's access history. `None` if that history is corrupt or too
    /// long to replay, in which case access is not checked.
    judge: Option<Mutex<Judge>>,
    /// A pool of idle validators. It grows on demand, up to one validator per thread.
    validators: Mutex<Vec<Validator>>,
}

/// A batch of versions from one collection, with their rows.
pub(super) struct VersionPage {
    pub(super) versions: Vec<StoredVersion>,
    /// The timestamp in each version's sync item, in seconds, by version id.
    pub(super) timestamps: Arc<HashMap<ContentId, u64>>,
    /// The database rows of the versions, and of the first and the current version of each one's
    /// record.
    pub(super) rows: RowSet,
}

impl VersionChecker {
    /// Creates a checker. If a `constitution` is given and the access history is intact, replays
    /// the history so that the checker can check access too.
    pub(super) async fn load(
        store: &Store,
        space: ContentId,
        constitution: Option<Constitution>,
        resources: &ScrubResources,
    ) -> Result<VersionChecker, BackupError> {
        let run = |step| async move { resources.spawn(step).await.await.ok() };
        let mut judge = None;
        if let Some(constitution) = constitution {
            match load_history(store, constitution, None, run).await {
                Ok(loaded) => judge = Some(Mutex::new(loaded)),
                Err(HistoryError::Corrupt) => {}
                Err(HistoryError::Interrupted) => return Err(BucketError::CheckInterrupted.into()),
                Err(HistoryError::Store(error)) => return Err(error.into()),
            }
        }
        Ok(VersionChecker {
            space,
            judge,
            validators: Mutex::default(),
        })
    }

    /// Validates a page of versions and returns their inconsistencies. Signature verification
    /// dominates the cost.
    pub(super) fn check(&self, page: &VersionPage) -> Vec<InconsistencyKind> {
        let pooled = self.validators.lock().pop();
        let mut validator = pooled.unwrap_or_default();
        let check = |stored: &StoredVersion| {
            let version = stored.id;
            let validated = if stored.is_damaged() {
                Err("checksum")
            } else {
                validate(&mut validator, self.space, &encode_version(stored))
            };
            match validated {
                Err(reason) => Some(InconsistencyKind::Corrupt { version, reason }),
                Ok(validated) => check_rows(page, version, &validated)
                    .or_else(|| check_access(&mut self.judge.as_ref()?.lock(), page, &validated)),
            }
        };
        let found = page.versions.iter().filter_map(check).collect();
        self.validators.lock().push(validator);
        found
    }
}

/// Parses and validates an encoded version. The error is the refusal reason.
fn validate(
    validator: &mut Validator,
    space: ContentId,
    encoded: &[u8],
) -> Result<ValidatedVersion, &'static str> {
    let value = json::from_slice(encoded, json::MAX_MESSAGE_DEPTH).map_err(|_| "no-json")?;
    let validated = validator.validate(value, space);
    validated.map_err(|refusal| refusal.reason())
}

/// Checks that a valid version matches its database row, and does not supersede the version that
/// the database records as current.
fn check_rows(
    page: &VersionPage,
    id: ContentId,
    validated: &ValidatedVersion,
) -> Option<InconsistencyKind> {
    let version = &validated.checked.version;
    let stored = page.rows.versions.get(&id);
    let expected = VersionMeta {
        id: version.id(),
        collection: version.collection().to_owned(),
        key: version.key().to_owned(),
        seq: version.seq(),
        genesis: version.genesis(),
        root: validated.checked.root,
        retain: version.retain(),
        deleted: version.deleted(),
        whole: !version.is_stub(),
        // The shallow sums check this.
        always_shallow: stored.is_some_and(|stored| stored.always_shallow),
    };
    let timestamp = page.timestamps.get(&id).copied();
    if stored != Some(&expected) || timestamp != Some(version.item().0) {
        return Some(InconsistencyKind::Row { version: id });
    }
    let head = page.rows.records.get(version.key());
    let current = head.and_then(|head| page.rows.versions.get(&head.current));
    let is_later = current.is_none_or(|current| {
        current.key != version.key() || supersedes(version.seq(), id, current.seq, current.id)
    });
    is_later.then_some(InconsistencyKind::Head { version: id })
}

fn check_access(
    judge: &mut Judge,
    page: &VersionPage,
    validated: &ValidatedVersion,
) -> Option<InconsistencyKind> {
    let version = &validated.checked.version;
    let first = version.genesis();
    let first = first.and_then(|first| page.rows.versions.get(&first));
    let creator = first.map_or(validated.checked.root, |first| first.root);
    let reason = judge.rejection_reason(validated, &creator)?;
    Some(InconsistencyKind::Refused {
        version: version.id(),
        reason,
    })
}

/// Waits for a check that runs on a blocking thread. A check that panics or is cancelled fails the
/// scrub, because reporting it as damage would start repairs of intact data.
pub async fn join_check<T>(check: tokio::task::JoinHandle<T>) -> Result<T, BucketError> {
    check.await.map_err(|_| BucketError::CheckInterrupted)
}
