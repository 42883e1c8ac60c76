//! The results of a single sync, and the rule for when they fail the call.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::error::{ClientError, Result};

/// The result of syncing one space with one host.
#[derive(Debug)]
pub struct SyncOutcome {
    /// The space.
    pub space: ContentId,
    /// The host's node URL, or `None` if the space has no host, could not be opened, or has
    /// [undelivered writes](ClientError::UndeliveredWrites).
    pub url: Option<String>,
    /// The counts, or the reason that the sync failed.
    pub result: Result<SyncStats>,
    /// Whether the sync failed because the host refuses this device for good, as after the
    /// account's removal. A retry does not help. The copy on this device remains readable.
    pub has_lost_access: bool,
}

/// The counts of a completed sync.
#[derive(Clone, Copy, Debug)]
pub struct SyncStats {
    /// The host's DID.
    pub node: Did,
    /// Versions that this device now has.
    pub versions: usize,
    /// Versions received.
    pub received: usize,
    /// Versions written by maintenance.
    pub written: usize,
    /// Versions of this device that too few hosts have confirmed.
    pub unconfirmed: usize,
    /// The [lost edits](crate::LostEdit) that wait for the user's decision.
    pub lost_edits: usize,
}

impl ClientError {
    /// Returns the outcomes of a [failed sync](ClientError::SyncFailed). An app that reports each
    /// space itself calls `client.sync().await.or_else(ClientError::into_outcomes)?`.
    ///
    /// # Errors
    /// Any other error, unchanged.
    pub fn into_outcomes(self) -> Result<Vec<SyncOutcome>> {
        match self {
            ClientError::SyncFailed(outcomes) => Ok(outcomes),
            error => Err(error),
        }
    }
}

/// Fails if a space completed with none of its hosts.
pub(crate) fn require_synced(outcomes: Vec<SyncOutcome>) -> Result<Vec<SyncOutcome>> {
    if failures(&outcomes).is_empty() {
        Ok(outcomes)
    } else {
        Err(ClientError::SyncFailed(outcomes))
    }
}

/// Returns the first error of each space that completed with no host. Lost access and the lack of a
/// host do not count.
pub(super) fn failures(outcomes: &[SyncOutcome]) -> Vec<(ContentId, &ClientError)> {
    let synced = outcomes.iter().filter(|outcome| outcome.result.is_ok());
    let mut decided: HashSet<ContentId> = synced.map(|outcome| outcome.space).collect();
    let failures = outcomes.iter().filter_map(|outcome| {
        let error = outcome.result.as_ref().err()?;
        let counts = !outcome.has_lost_access && !matches!(error, ClientError::NoHost);
        (counts && decided.insert(outcome.space)).then_some((outcome.space, error))
    });
    failures.collect()
}

pub(super) fn describe_failed_sync(outcomes: &[SyncOutcome]) -> String {
    match &failures(outcomes)[..] {
        [] => "the sync failed".to_owned(),
        [(space, cause)] => format!("the space {space} was not synced: {cause}"),
        all @ [(space, cause), ..] => format!(
            "{} spaces were not synced, including {space}: {cause}",
            all.len()
        ),
    }
}
