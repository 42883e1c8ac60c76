//! Revalidates stored versions. This is CPU-bound and runs on blocking threads.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use engine::rows::{RowSet, StoredVersion, VersionMeta};
use engine::{Judge, ValidatedVersion, Validator};
use minca_record::content_id::ContentId;
use minca_record::json;
use minca_record::version::{join, supersedes};

use super::inconsistency::InconsistencyKind;
use super::version_index::VersionDigest;

/// Validates the versions of one space. Shared between threads.
pub(super) struct VersionChecker {
    pub(super) space: ContentId,
    /// `None` if the access history is corrupt and cannot be replayed.
    judge: Option<Mutex<Judge>>,
    /// A pool that grows on demand to one validator per thread.
    validators: Mutex<Vec<Validator>>,
}

/// A batch of versions from one collection, with their rows.
pub(super) struct VersionPage {
    pub(super) versions: Vec<StoredVersion>,
    /// The timestamps of the sync items, in seconds.
    pub(super) timestamps: HashMap<ContentId, u64>,
    /// The rows of the versions, of their records' first versions, and of the records' heads.
    pub(super) rows: RowSet,
}

/// The result of checking one stored version.
pub(super) struct VersionOutcome {
    pub(super) id: ContentId,
    pub(super) digest: VersionDigest,
    /// The version's contribution to the space's byte total.
    pub(super) bytes: u64,
    pub(super) inconsistency: Option<InconsistencyKind>,
}

impl VersionChecker {
    pub(super) fn new(space: ContentId, judge: Option<Judge>) -> VersionChecker {
        VersionChecker {
            space,
            judge: judge.map(Mutex::new),
            validators: Mutex::default(),
        }
    }

    /// Runs `work` with a validator from the pool.
    pub(super) fn with_validator<T>(&self, work: impl FnOnce(&mut Validator) -> T) -> T {
        let pooled = lock(&self.validators).pop();
        let mut validator = pooled.unwrap_or_default();
        let result = work(&mut validator);
        lock(&self.validators).push(validator);
        result
    }

    /// Checks a page. Signature verification dominates the cost.
    pub(super) fn check(&self, page: &VersionPage) -> Vec<VersionOutcome> {
        let check = |validator: &mut Validator| {
            let versions = page.versions.iter();
            let checked = versions.map(|stored| check_version(validator, self.space, page, stored));
            checked.collect::<Vec<_>>()
        };
        let mut checked = self.with_validator(check);
        if let Some(judge) = &self.judge {
            let mut judge = lock(judge);
            for (outcome, validated) in &mut checked {
                if let Some(validated) = validated {
                    outcome.inconsistency = check_access(&mut judge, page, validated);
                }
            }
        }
        checked.into_iter().map(|(outcome, _)| outcome).collect()
    }
}

/// Checks one version, and returns its validated form if it is consistent.
fn check_version(
    validator: &mut Validator,
    space: ContentId,
    page: &VersionPage,
    stored: &StoredVersion,
) -> (VersionOutcome, Option<ValidatedVersion>) {
    let (proof, body) = (stored.proof.as_deref(), stored.body.as_deref());
    let encoded = join(&stored.envelope, proof, body);
    let id = stored.id;
    let validated = match json::from_slice(&encoded, json::MAX_MESSAGE_DEPTH) {
        Ok(value) => validator
            .validate(value, space)
            .map_err(|refusal| refusal.reason()),
        Err(_) => Err("no-json"),
    };
    let length = |piece: Option<&[u8]>| piece.map_or(0, <[u8]>::len);
    let (inconsistency, validated) = match validated {
        Err(reason) => (
            Some(InconsistencyKind::Corrupt {
                version: id,
                reason,
            }),
            None,
        ),
        Ok(validated) => match check_rows(page, id, &validated) {
            Some(kind) => (Some(kind), None),
            None => (None, Some(validated)),
        },
    };
    let is_corrupt = matches!(inconsistency, Some(InconsistencyKind::Corrupt { .. }));
    let outcome = VersionOutcome {
        id,
        digest: VersionDigest::new(&encoded, body.is_some(), !is_corrupt),
        bytes: (stored.envelope.len() + length(proof) + length(body)) as u64,
        inconsistency,
    };
    (outcome, validated)
}

/// Compares a valid version with its row and its record's head.
fn check_rows(
    page: &VersionPage,
    id: ContentId,
    validated: &ValidatedVersion,
) -> Option<InconsistencyKind> {
    let version = &validated.checked.version;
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
    };
    let timestamp = page.timestamps.get(&id).copied();
    if page.rows.versions.get(&id) != Some(&expected) || timestamp != Some(version.item().0) {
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

/// Ignores poisoning: a panic cannot leave the guarded data in a state that affects later reads.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
