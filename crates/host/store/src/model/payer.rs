//! Payers' reservations and usage.

use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;

/// A request for room under a payer's ceiling.
#[derive(Clone, Copy, Debug)]
pub struct StorageRequest<'a> {
    /// The payer.
    pub payer: &'a Subscription,
    /// The space that is about to grow.
    pub space: ContentId,
    /// The most that the current data of the payer's spaces may take together.
    pub limit: u64,
    /// If set, `limit` starts from what the payer kept when its paid plan ended at this time.
    pub paid_plan_ended_at: Option<u64>,
    /// Files that are still to be fetched count as stored, except that the current data may always
    /// grow to this size.
    pub ignores_pending_files_below: u64,
    /// Whether to reserve even if the payer's retained data leaves no room.
    pub may_slow: bool,
    /// The bytes that each of its spaces may add without a reservation.
    pub slack: u64,
    /// The bytes to reserve, including those of earlier reservations that are not stored yet.
    pub bytes: u64,
    /// Allows deletes above the limit. Together they may add 1/32 of the limit, or of the payer's
    /// stored bytes if that is more. A payer can therefore delete even if it is far over its ceiling,
    /// for example after its paid plan has ended.
    pub may_overdraw: bool,
}

/// The bytes by which a space may grow under a payer's ceiling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AvailableStorage {
    /// The room beside the payer's current data.
    pub bytes: u64,
    /// The part of that room which the payer's retained data leaves. The rest fills at the minimum rate.
    pub at_full_speed: u64,
    /// The payer's files that are still to be fetched.
    pub pending_files: u64,
}

/// A resource by which payers are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Bytes stored, including retained and superseded data under a ceiling.
    Storage,
    /// Bytes of open spaces.
    Memory,
    /// Estimated microseconds in about 30 days.
    Cpu,
    /// Open sockets.
    Sockets,
    /// Writes to the bucket in about 30 days.
    BucketWrites,
    /// Bytes sent in about 30 days.
    Egress,
}

/// What one payer holds on one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayerLoad {
    /// The payer.
    pub payer: SubscriptionId,
    /// Bytes of its open spaces.
    pub memory: u64,
    /// The sockets of its open spaces.
    pub sockets: u64,
}
