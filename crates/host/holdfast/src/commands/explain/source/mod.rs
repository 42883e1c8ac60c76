//! Sources of a space's versions: a host's database or segment files.

mod bundle;

pub(super) use bundle::Bundle;

use admin::explanation::StoredSpace;
use anyhow::Result;
use explain::StallReport;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Value;

/// The place from which a space's versions are read.
pub(crate) enum Source<'a> {
    /// A host's database.
    Host(StoredSpace<'a>),
    /// A constitution file and segment files.
    Bundle(Box<Bundle>),
}

impl Source<'_> {
    /// Returns the constitution and unverified copies of the access versions.
    pub(crate) async fn access_versions(&self) -> Result<(Constitution, Vec<Value>)> {
        match self {
            Source::Host(host) => Ok(host.access_versions().await?),
            Source::Bundle(bundle) => {
                Ok((bundle.constitution().clone(), bundle.access_versions()?))
            }
        }
    }

    /// The versions that wait for a dependency. Segments have none.
    pub(crate) async fn stall(&self) -> Result<StallReport> {
        match self {
            Source::Host(host) => Ok(host.stall().await?),
            Source::Bundle(_) => Ok(StallReport::default()),
        }
    }

    /// Returns unverified copies of the given versions. Unknown ids are omitted.
    pub(crate) async fn versions(&self, ids: &[ContentId]) -> Result<Vec<Value>> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        match self {
            Source::Host(host) => Ok(host.versions(ids).await?),
            Source::Bundle(bundle) => bundle.versions(ids),
        }
    }
}
