//! Read-only access to whole spaces while a host may be running.

use async_trait::async_trait;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;
use rows::StoredVersion;

use crate::error::StoreResult;
use crate::model::SpaceStatus;

/// Reads spaces for export. It takes no lock or lease and writes nothing.
#[async_trait]
pub trait SpaceReader: Send {
    /// A space's row, or `None` if it is neither hosted nor retained.
    async fn space_status(&mut self, space: &ContentId) -> StoreResult<Option<SpaceStatus>>;
    /// Streams all versions of a space in commit order, from one snapshot. Only a few are in memory
    /// at a time, and some may be [damaged](StoredVersion::is_damaged). Fails with
    /// [`StoreError::NotHosted`](crate::StoreError::NotHosted) if the space is unknown.
    async fn all_versions<'a>(
        &'a mut self,
        space: &ContentId,
    ) -> StoreResult<BoxStream<'a, StoreResult<StoredVersion>>>;
    /// Streams the versions that the space had before a rebuild and lacks now, in no order.
    fn quarantined_versions<'a>(
        &'a mut self,
        space: &'a ContentId,
    ) -> BoxStream<'a, StoreResult<StoredVersion>>;
}
