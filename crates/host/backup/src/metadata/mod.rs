//! The host's own documents under `host/` (08 §14): backups of spaces' metadata, writer and purge
//! markers, and the heartbeat.

mod heartbeat;
mod leftovers;
mod purge;
mod spaces;
mod writers;

use std::collections::VecDeque;
use std::task::Poll;

use billing::document::SUBSCRIPTIONS_PREFIX;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;

use crate::error::BucketError;
use crate::host_bucket::HostBucket;
use crate::keys;
use crate::records::parse_document_id;

pub(crate) use spaces::ensure_metadata_merged;
pub use spaces::{ListedMetadata, SpaceMetadata, back_up_metadata};
use spaces::{encode_document, parse_document};
pub use writers::{MarkerTimes, Writers, store_writer};
pub(crate) use writers::{encode_writer_marker, ensure_marked_writer};

/// Format version shared by all of the host's documents (08 §14.1, §14.4).
const DOCUMENT_FORMAT: u64 = 1;

impl HostBucket {
    /// Whether no host has stored data in this bucket. Other programs' objects and the host's
    /// heartbeat (its record of when it last ran) do not count as data. The check does not need to
    /// list segments and files: a host writes a writer marker before any of them, and the check
    /// looks for those markers.
    pub async fn is_empty(&self) -> Result<bool, BucketError> {
        Ok(!self.has_own_data().await? && !self.has_reference_data().await?)
    }

    /// Whether the bucket has objects that only Holdfast writes, as opposed to the protocol's
    /// reference implementation.
    pub(crate) async fn has_own_data(&self) -> Result<bool, BucketError> {
        Ok(self.hosted_space_ids().try_next().await?.is_some()
            || self.writer_markers().try_next().await?.is_some()
            || self.has_records().await?
            || !self.pending_purges().await?.is_empty())
    }

    /// Whether the bucket has subscriptions or balances at the keys that the protocol's reference
    /// implementation uses.
    pub(crate) async fn has_reference_data(&self) -> Result<bool, BucketError> {
        for folder in [SUBSCRIPTIONS_PREFIX, keys::FUNDS] {
            let mut ids = self
                .objects()
                .list_parsed(folder, |name, _| parse_document_id(name));
            if ids.try_next().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The spaces that have a document directly in `folder`.
    fn spaces_with_document(
        &self,
        folder: &str,
    ) -> BoxStream<'static, Result<ContentId, BucketError>> {
        self.objects()
            .list_parsed(folder, |key, _| keys::parse_space_document(key))
    }
}

/// Buffers up to `capacity` items of `source`. A listing then requests its next page while the
/// caller still works on the previous one.
pub fn read_ahead<T: Send + 'static>(
    source: BoxStream<'_, T>,
    capacity: usize,
) -> BoxStream<'_, T> {
    let mut source = source.fuse();
    let mut buffer = VecDeque::new();
    let buffered = stream::poll_fn(move |context| {
        while buffer.len() < capacity
            && let Poll::Ready(Some(item)) = source.poll_next_unpin(context)
        {
            buffer.push_back(item);
        }
        if buffer.is_empty() && !source.is_done() {
            return Poll::Pending;
        }
        Poll::Ready(buffer.pop_front())
    });
    buffered.boxed()
}
