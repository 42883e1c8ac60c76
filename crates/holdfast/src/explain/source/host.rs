//! A space in a host's database, whether the host runs or not.

use engine::rows::{FilesToFetch, StoredVersion, Takes, WaitingRow, Wanted};
use hosting::policy::Policy;
use minca_record::constitution::{Constitution, ConstitutionError};
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::version::join;
use store::{StoreError, room_left};

use crate::config::{Config, HostingConfigError};
use crate::database::{Database, DatabaseError};
use crate::explain::stall::StallReport;

/// A space in a host's database.
pub struct HostSource {
    database: Database,
    /// On what terms there are subscriptions, where there are.
    policy: Option<Policy>,
    space: ContentId,
}

/// What a host has and lacks of a space's files.
pub struct HeldFiles {
    /// Those that are to be fetched, wanted last first, and the bytes of those it has.
    pub to_fetch: FilesToFetch,
    /// Versions whose files aren't to be fetched, since they don't stand.
    pub withheld: Vec<ContentId>,
    /// What is taken in of the space.
    pub takes: Takes,
    /// How many bytes it may take beyond those it has, by who has it carried; `None` for any.
    pub room: Option<u64>,
}

/// Why a host's database doesn't give a space.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The database can't be opened.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The settings say no terms of subscriptions.
    #[error(transparent)]
    Terms(#[from] HostingConfigError),
    /// It can't be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The space isn't held.
    #[error("the space is not hosted here")]
    NotHeld,
    /// What is stored isn't what a host stores.
    #[error("a stored version or the constitution is not valid JSON: {0}; run `holdfast verify`")]
    NoJson(#[from] json::ReadError),
    /// The constitution that is stored is none.
    #[error("the stored constitution is invalid: {0}; run `holdfast verify`")]
    Constitution(#[from] ConstitutionError),
}

impl HostSource {
    /// Opens the database that the settings name, beside whoever has it open.
    ///
    /// # Errors
    /// [`HostError::Database`], [`HostError::Terms`].
    pub async fn open(config: &Config, space: ContentId) -> Result<HostSource, HostError> {
        Ok(HostSource {
            database: Database::open_beside(config).await?,
            policy: config.hosting()?,
            space,
        })
    }

    pub(super) async fn access(&self) -> Result<(Constitution, Vec<Value>), HostError> {
        let opened = self.database.store().open(&self.space).await?;
        let opened = opened.ok_or(HostError::NotHeld)?;
        let stored = json::read(&opened.constitution, json::MESSAGE_DEPTH)?;
        let mut handed_around = stored.into_object().unwrap_or_default();
        handed_around.insert("id", self.space.to_string());
        let constitution = Constitution::check(handed_around.into())?;
        Ok((constitution, values(&opened.access)?))
    }

    pub(super) async fn files(&self, limit: usize) -> Result<HeldFiles, HostError> {
        let (space, store) = (&self.space, self.database.store());
        let hosting = &**self.database.hosting();
        let held = hosting.held_as(&[*space]).await?.pop().flatten();
        Ok(HeldFiles {
            to_fetch: store.files_to_fetch(space, None, limit).await?,
            withheld: store.withheld(space, None, limit).await?,
            takes: held.ok_or(HostError::NotHeld)?.terms.takes,
            room: match &self.policy {
                Some(policy) => room_left(hosting, policy, space).await?,
                None => None,
            },
        })
    }

    pub(super) async fn stall(&self) -> Result<StallReport, HostError> {
        let store = self.database.store();
        let opened = store.open(&self.space).await?.ok_or(HostError::NotHeld)?;
        let mut wanted = Wanted {
            versions: WaitingRow::outside_dependencies(&opened.waiting),
            ..Wanted::default()
        };
        let stored = store.read(&self.space, &wanted).await?.versions;
        wanted.versions.retain(|id| !stored.contains_key(id));
        Ok(StallReport::new(opened.waiting, wanted.versions))
    }

    pub(super) async fn versions(&self, ids: &[ContentId]) -> Result<Vec<Value>, HostError> {
        let store = self.database.store();
        values(&store.versions(&self.space, ids, usize::MAX).await?)
    }
}

fn values(stored: &[StoredVersion]) -> Result<Vec<Value>, HostError> {
    let values = stored.iter().map(|version| {
        let written = join(
            &version.envelope,
            version.proof.as_deref(),
            version.body.as_deref(),
        );
        Ok(json::read(&written, json::MESSAGE_DEPTH)?)
    });
    values.collect()
}
