//! Sources of a space's versions: a host's database or segment files.

mod bundle;
mod host;

pub use bundle::{Bundle, BundleError};
pub use host::{HostSource, HostSourceError, SpaceFiles};

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Value;

use super::report::stall::StallReport;

/// The place from which a space's versions are read.
pub enum Source {
    /// A host's database.
    Host(HostSource),
    /// A constitution file and segment files.
    Bundle(Box<Bundle>),
}

/// Why a space cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// Reading the host's database failed.
    #[error(transparent)]
    Host(#[from] HostSourceError),
    /// Reading the files failed.
    #[error(transparent)]
    Bundle(#[from] BundleError),
}

impl Source {
    /// Returns the constitution and unverified copies of the access versions.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn access_versions(&self) -> Result<(Constitution, Vec<Value>), SourceError> {
        match self {
            Source::Host(host) => Ok(host.access_versions().await?),
            Source::Bundle(bundle) => {
                Ok((bundle.constitution().clone(), bundle.access_versions()?))
            }
        }
    }

    /// Returns up to `limit` pending files and withheld versions each. `None` for a bundle, which
    /// does not record them.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn files(&self, limit: usize) -> Result<Option<SpaceFiles>, SourceError> {
        match self {
            Source::Host(host) => Ok(Some(host.files(limit).await?)),
            Source::Bundle(_) => Ok(None),
        }
    }

    /// The versions that wait for a dependency. Segments have none.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn stall(&self) -> Result<StallReport, SourceError> {
        match self {
            Source::Host(host) => Ok(host.stall().await?),
            Source::Bundle(_) => Ok(StallReport::default()),
        }
    }

    /// Returns unverified copies of the given versions. Unknown ids are omitted.
    ///
    /// # Errors
    /// [`SourceError`].
    pub async fn versions(&self, ids: &[ContentId]) -> Result<Vec<Value>, SourceError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        match self {
            Source::Host(host) => Ok(host.versions(ids).await?),
            Source::Bundle(bundle) => Ok(bundle.versions(ids)?),
        }
    }
}
