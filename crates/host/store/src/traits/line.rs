//! The free line for shared spaces (08 §17). Days are numbered by [`minca_hosting::line::day_of`].

use std::ops::RangeInclusive;

use async_trait::async_trait;
use minca_hosting::line::Line;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::{LineStatus, UserEvent};

/// The writers and readers of spaces, and the lines of those that exceed the free limits.
#[async_trait]
pub trait LineStore: Send + Sync {
    /// Applies `events` in order, at `now` in seconds since 1970. A space keeps at most `max_users`
    /// writers and as many readers; further ones are ignored. Idempotent.
    async fn record_users(&self, events: &[UserEvent], max_users: u64, now: u64)
    -> StoreResult<()>;

    /// Deletes up to `limit` writers and readers whose last activity is outside `days`, and returns
    /// their number.
    async fn expire_users(&self, days: RangeInclusive<u64>, limit: usize) -> StoreResult<u64>;

    /// A page of the spaces that have a line or several writers, ordered by the bytes of their ids.
    async fn line_candidates(
        &self,
        after: Option<&ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>>;

    /// The status of each of `spaces`, in no particular order, counting from `first_day`.
    async fn line_statuses(
        &self,
        spaces: &[ContentId],
        first_day: u64,
    ) -> StoreResult<Vec<LineStatus>>;

    /// The lines of the spaces that a carry space has passes for.
    async fn lines_for(&self, carry_space: &ContentId) -> StoreResult<Vec<(ContentId, Line)>>;

    /// Replaces or deletes a space's line. A forgotten line also resets its writers. Stopping or
    /// resuming a space requests reviews of the accounts with a pass for it, which apply the change.
    async fn write_line(&self, space: &ContentId, line: Option<&Line>) -> StoreResult<()>;
}
