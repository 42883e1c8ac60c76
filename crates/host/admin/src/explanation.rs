//! Reads what the `explain` crate needs about a space from the database. The host may be running.

use billing::policy::Policy;
use explain::{Explainer, FileFacts, Overview, SpaceFiles, StallReport};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use rows::{RowQuery, StoredVersion, WaitingRow};
use store::{Store, StoreError, limits_report, remaining_quota};

/// The maximum number of files that a space's overview lists among those that the host has yet to
/// fetch.
const MAX_LISTED_FILES: usize = 100;

/// For how many seconds after a payer reached a limit the explanation of its space still mentions
/// that fact.
const RECENT_LIMIT_SECONDS: u64 = 24 * 60 * 60;

/// Why a space cannot be explained.
#[derive(Debug, thiserror::Error)]
pub enum ExplainError {
    /// The space is unknown, suspended or only retained.
    #[error("the space is not hosted here")]
    NotHosted,
    /// Some stored data of the space cannot be decoded. The string says which data, such as "the
    /// access history".
    #[error("{0} is damaged; run `holdfast verify`")]
    Damaged(String),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The limits on memory and file storage that workers apply to each space.
#[derive(Clone, Copy, Debug)]
pub struct SpaceLimits {
    /// The memory that an open space may use, in bytes.
    pub memory: usize,
    /// The memory that a space's access history and collections may use, in bytes.
    pub history: usize,
    /// The bytes of files that a space may store. `None` if there is no limit.
    pub files: Option<u64>,
}

/// A space in a host's database. Times are in seconds since 1970.
pub struct StoredSpace<'a> {
    /// The database.
    pub store: &'a Store,
    /// The subscription policy. `None` if hosting is disabled.
    pub policy: Option<&'a Policy>,
    /// The limits that apply to the space.
    pub limits: SpaceLimits,
    /// The space's id.
    pub space: ContentId,
}

impl StoredSpace<'_> {
    /// Returns a message if the space is too large to open, or if its access history or every payer
    /// is at or near a limit.
    pub async fn exceeded_limit(&self, now: u64) -> Result<Option<String>, ExplainError> {
        let space = &self.space;
        let store = self.store;
        if let Some(text) = self.exceeded_memory().await? {
            return Ok(Some(text));
        }
        if let Some(text) = self.exceeded_history().await? {
            return Ok(Some(text));
        }
        let payers = store.payers(space).await?;
        let Some(policy) = self.policy.filter(|_| !payers.is_empty()) else {
            return Ok(None);
        };
        let mut warnings = Vec::new();
        for found in &payers {
            let report = limits_report(store, policy, &found.subscription, found.bytes, now);
            match report.await?.map(|report| report.warnings()) {
                Some(found) if !found.is_empty() => {
                    warnings.extend(found.iter().map(ToString::to_string))
                }
                _ => return Ok(None),
            }
        }
        warnings.sort_unstable();
        warnings.dedup();
        Ok(Some(format!(
            "every tenant of this space is at or near a limit; see `holdfast admin subscription`. {}",
            warnings.join(" ")
        )))
    }

    /// Returns a message for the operator if the space needs more memory than a space may have, so
    /// that no worker opens it.
    pub async fn exceeded_memory(&self) -> Result<Option<String>, ExplainError> {
        let max = self.limits.memory;
        let size = self.store.load_size(&self.space).await?;
        let needed = engine::memory_to_open(&size.ok_or(ExplainError::NotHosted)?);
        Ok((needed > max).then(|| {
            format!(
                "the host refuses to open this space: it needs {} MiB of memory, and a space may have {} MiB; raise `space-memory`",
                needed >> 20,
                max >> 20
            )
        }))
    }

    /// Returns a message if the access history has reached 95% of its limit. A full history stays
    /// below the limit itself, because the change that would exceed it is refused.
    async fn exceeded_history(&self) -> Result<Option<String>, ExplainError> {
        let max = self.limits.history as u64;
        let size = self.store.load_size(&self.space).await?;
        let used = engine::history_memory(&size.ok_or(ExplainError::NotHosted)?);
        Ok((used >= max - max / 20).then(|| {
            format!(
                "the access history and the collections of this space need {} of {} MiB, the limit beyond which the host stores no new access changes or collections; raise `space-memory`",
                used.div_ceil(1 << 20),
                max >> 20
            )
        }))
    }

    /// Returns a message for the operator if a limit slowed or refused any payer of the space in
    /// the last day, and `None` otherwise. The message points to `holdfast admin limited`. This
    /// method reads the times at which workers recorded that a limit was reached. It does not
    /// evaluate the limits itself, so the limits configured in this process do not affect the
    /// result.
    pub async fn recent_limit(&self, now: u64) -> Result<Option<String>, ExplainError> {
        for payer in self.store.payers(&self.space).await? {
            let hits = self.store.recent_usage(&payer.subscription.id).await?.hits;
            if hits.slowed_at.max(hits.refused_at) > now.saturating_sub(RECENT_LIMIT_SECONDS) {
                let text = "a tenant of this space reached a limit in the last day; see `holdfast admin limited`";
                return Ok(Some(text.to_owned()));
            }
        }
        Ok(None)
    }

    /// Returns the space's constitution and its stored access changes as JSON, which are the inputs
    /// of an [`Explainer`]. The signatures of the access changes are not checked here.
    pub async fn access_versions(&self) -> Result<(Constitution, Vec<Value>), ExplainError> {
        let opened = self.store.open_space(&self.space).await?;
        let opened = opened.ok_or(ExplainError::NotHosted)?;
        let stored = json::from_slice(&opened.constitution, json::MAX_MESSAGE_DEPTH);
        let mut with_id = stored.ok().and_then(Value::into_object).unwrap_or_default();
        with_id.insert("id", self.space.to_string());
        let constitution = Constitution::check(with_id.into())
            .map_err(|error| ExplainError::Damaged(format!("the stored constitution ({error})")))?;
        Ok((constitution, parse_versions(&opened.access)?))
    }

    /// Completes an `overview` that an [`Explainer`] produced. Adds the space's waiting versions,
    /// and the files that the host has yet to fetch.
    pub async fn complete(&self, overview: &mut Overview, now: u64) -> Result<(), ExplainError> {
        let space = &self.space;
        let store = self.store;
        let limit = MAX_LISTED_FILES + 1;
        let state = store.hosting_states(&[*space]).await?.pop().flatten();
        let files = SpaceFiles {
            to_fetch: store.files_to_fetch(space, None, limit).await?,
            embargoed: store.embargoed_versions(space, None, limit).await?,
            ingest_mode: state.ok_or(ExplainError::NotHosted)?.policy.mode,
            remaining_quota: match self.policy {
                Some(policy) => remaining_quota(store, policy, space, now).await?,
                None => None,
            },
        };
        overview.files = Some(FileFacts::new(
            files,
            MAX_LISTED_FILES,
            self.limits.files,
            now,
        ));
        overview.stall = self.stall().await?;
        Ok(())
    }

    /// Replays the access history on a blocking thread, and returns an overview of the space. The
    /// overview includes the waiting versions and the files that the host has yet to fetch.
    pub async fn overview(&self, now: u64) -> Result<Overview, ExplainError> {
        let (constitution, access) = self.access_versions().await?;
        let replay = move || Explainer::new(constitution, access).overview();
        let replayed = tokio::task::spawn_blocking(replay).await;
        let mut overview =
            replayed.map_err(|_| ExplainError::Damaged("the access history".to_owned()))?;
        self.complete(&mut overview, now).await?;
        Ok(overview)
    }

    /// Reports the space's versions that wait for a dependency.
    pub async fn stall(&self) -> Result<StallReport, ExplainError> {
        let opened = self.store.open_space_without_history(&self.space).await?;
        let opened = opened.ok_or(ExplainError::NotHosted)?;
        let mut wanted = RowQuery {
            versions: WaitingRow::outside_dependencies(&opened.waiting),
            ..RowQuery::default()
        };
        let stored = self.store.read(&self.space, &wanted).await?.versions;
        wanted.versions.retain(|id| !stored.contains_key(id));
        Ok(StallReport::new(opened.waiting, wanted.versions))
    }

    /// Returns the stored versions with the given ids as JSON, without checking their signatures.
    /// Ids that the space does not have are omitted.
    pub async fn versions(&self, ids: &[ContentId]) -> Result<Vec<Value>, ExplainError> {
        parse_versions(&self.store.versions(&self.space, ids, usize::MAX).await?)
    }
}

fn parse_versions(stored: &[StoredVersion]) -> Result<Vec<Value>, ExplainError> {
    let parse = |version: &StoredVersion| {
        let intact = Some(version).filter(|version| !version.is_damaged());
        let value = intact
            .and_then(|version| json::from_slice(&version.encode(), json::MAX_MESSAGE_DEPTH).ok());
        value.ok_or_else(|| ExplainError::Damaged(format!("the row of version {}", version.id)))
    };
    stored.iter().map(parse).collect()
}
