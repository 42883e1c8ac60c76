//! Reads a space from a host's database. The host may be running.

use engine::rows::{IngestMode, PendingFiles, RowQuery, StoredVersion, WaitingRow};
use hosting::policy::Policy;
use minca_record::constitution::{Constitution, ConstitutionError};
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::version::join;
use store::{StoreError, remaining_quota};

use crate::commands::explain::report::stall::StallReport;
use crate::config::{Config, HostingConfigError};
use crate::storage::database::{Database, DatabaseError};

/// A space in a host's database.
pub struct HostSource {
    database: Database,
    /// The subscription policy. `None` if hosting is disabled.
    policy: Option<Policy>,
    space: ContentId,
}

/// The database's view of a space's files.
pub struct SpaceFiles {
    /// The pending files, most recently wanted first, and the bytes already stored.
    pub to_fetch: PendingFiles,
    /// Versions that do not stand, so their files are not fetched.
    pub withheld: Vec<ContentId>,
    /// The space's ingest mode.
    pub ingest_mode: IngestMode,
    /// The remaining quota of the space's subscriptions in bytes. `None` if unlimited.
    pub remaining_quota: Option<u64>,
}

/// Why a space cannot be read from a host's database.
#[derive(Debug, thiserror::Error)]
pub enum HostSourceError {
    /// The database cannot be opened.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The hosting settings are invalid.
    #[error(transparent)]
    Hosting(#[from] HostingConfigError),
    /// A query failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The space is not hosted.
    #[error("the space is not hosted here")]
    NotHosted,
    /// A stored version or the constitution is not valid JSON.
    #[error("a stored version or the constitution is not valid JSON: {0}; run `holdfast verify`")]
    InvalidJson(#[from] json::JsonError),
    /// The stored constitution is invalid.
    #[error("the stored constitution is invalid: {0}; run `holdfast verify`")]
    Constitution(#[from] ConstitutionError),
}

impl HostSource {
    /// Opens the configured database without locking it.
    ///
    /// # Errors
    /// [`HostSourceError::Database`] or [`HostSourceError::Hosting`].
    pub async fn open(config: &Config, space: ContentId) -> Result<HostSource, HostSourceError> {
        Ok(HostSource {
            database: Database::open_unlocked(config).await?,
            policy: config.hosting()?,
            space,
        })
    }

    pub(super) async fn access_versions(
        &self,
    ) -> Result<(Constitution, Vec<Value>), HostSourceError> {
        let opened = self.database.store().open_space(&self.space).await?;
        let opened = opened.ok_or(HostSourceError::NotHosted)?;
        let stored = json::from_slice(&opened.constitution, json::MAX_MESSAGE_DEPTH)?;
        let mut with_id = stored.into_object().unwrap_or_default();
        with_id.insert("id", self.space.to_string());
        let constitution = Constitution::check(with_id.into())?;
        Ok((constitution, parse_versions(&opened.access)?))
    }

    pub(super) async fn files(&self, limit: usize) -> Result<SpaceFiles, HostSourceError> {
        let (space, store) = (&self.space, self.database.store());
        let hosting = &**self.database.hosting();
        let state = hosting.hosting_states(&[*space]).await?.pop().flatten();
        Ok(SpaceFiles {
            to_fetch: store.files_to_fetch(space, None, limit).await?,
            withheld: store.withheld_versions(space, None, limit).await?,
            ingest_mode: state.ok_or(HostSourceError::NotHosted)?.policy.mode,
            remaining_quota: match &self.policy {
                Some(policy) => remaining_quota(hosting, policy, space).await?,
                None => None,
            },
        })
    }

    pub(super) async fn stall(&self) -> Result<StallReport, HostSourceError> {
        let store = self.database.store();
        let opened = store
            .open_space(&self.space)
            .await?
            .ok_or(HostSourceError::NotHosted)?;
        let mut wanted = RowQuery {
            versions: WaitingRow::outside_dependencies(&opened.waiting),
            ..RowQuery::default()
        };
        let stored = store.read(&self.space, &wanted).await?.versions;
        wanted.versions.retain(|id| !stored.contains_key(id));
        Ok(StallReport::new(opened.waiting, wanted.versions))
    }

    pub(super) async fn versions(&self, ids: &[ContentId]) -> Result<Vec<Value>, HostSourceError> {
        let store = self.database.store();
        parse_versions(&store.versions(&self.space, ids, usize::MAX).await?)
    }
}

fn parse_versions(stored: &[StoredVersion]) -> Result<Vec<Value>, HostSourceError> {
    let values = stored.iter().map(|version| {
        let bytes = join(
            &version.envelope,
            version.proof.as_deref(),
            version.body.as_deref(),
        );
        Ok(json::from_slice(&bytes, json::MAX_MESSAGE_DEPTH)?)
    });
    values.collect()
}
