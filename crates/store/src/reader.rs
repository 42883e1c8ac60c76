//! Read-only access to whole spaces while a host may be running.

use async_trait::async_trait;
use engine::rows::StoredVersion;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;

use crate::{HostedSpace, StoreError};

/// Reads spaces for export. It takes no lock or lease and writes nothing.
#[async_trait]
pub trait SpaceReader: Send {
    /// A space's row, or `None` if it is not hosted.
    async fn space_status(&mut self, space: &ContentId) -> Result<Option<SpaceStatus>, StoreError>;
    /// Streams all versions of a space in commit order, from one snapshot. Only a few are in memory
    /// at a time. [`StoreError::NotHosted`] if the space is unknown.
    async fn all_versions<'a>(
        &'a mut self,
        space: &ContentId,
    ) -> Result<BoxStream<'a, Result<StoredVersion, StoreError>>, StoreError>;
}

/// A hosted space and its restore state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceStatus {
    /// The space's row.
    pub row: HostedSpace,
    /// Whether a restore is pending, in which case the stored data is incomplete.
    pub needs_restore: bool,
}
