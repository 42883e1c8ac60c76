//! Types for reserving storage under a payer's ceiling, and for reporting the resources that payers
//! use.

use billing::allowances::RecentUsage;
use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::SubscriptionMatch;

/// A subscription that hosts a space, with its usage.
#[derive(Clone, Debug)]
pub struct SpacePayer {
    /// The subscription and its size.
    pub found: SubscriptionMatch,
    /// The result of [`Store::recent_usage`](crate::Store::recent_usage), or `None` if it was not
    /// read.
    pub usage: Option<RecentUsage>,
}

/// A request to reserve storage for a space under a payer's ceiling.
#[derive(Clone, Copy, Debug)]
pub struct StorageRequest<'a> {
    /// The subscription toward which the usage counts.
    pub payer: &'a Subscription,
    /// The space that is about to grow.
    pub space: ContentId,
    /// The limit on the total current data of the payer's spaces, in bytes.
    pub limit: u64,
    /// The time at which the payer's paid plan ended, if it had one. The size that the payer stored
    /// at that time is added to `limit`.
    pub paid_plan_ended_at: Option<u64>,
    /// A threshold for the payer's current data, in bytes. Up to this size, the reservation ignores
    /// the files that the host has yet to fetch. Above this size, those files count as if they were
    /// already stored.
    pub ignores_pending_files_below: u64,
    /// If `true`, the reservation may also use the part of the ceiling that the payer's retained
    /// data occupies. Bytes in that part are uploaded at the minimum rate. If `false`, only bytes
    /// that can be uploaded at full speed are reserved.
    pub may_slow: bool,
    /// The bytes that each of the payer's spaces may add without a reservation.
    pub slack: u64,
    /// The bytes to reserve, including those of earlier reservations that are not stored yet.
    pub bytes: u64,
    /// Whether the reservation is for versions that delete records, which may exceed `limit`. All
    /// such reservations together may exceed it by 1/32 of `limit` or of the payer's stored bytes,
    /// whichever is more. A payer can therefore delete records even if it is far over its ceiling,
    /// for example after its paid plan has ended.
    pub may_overdraw: bool,
}

/// The bytes by which a space may grow under a payer's ceiling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AvailableStorage {
    /// The bytes that the payer's current data leaves free under the ceiling.
    pub bytes: u64,
    /// The part of `bytes` that is free even when the payer's retained data is counted. The
    /// remainder can be filled only at the minimum rate.
    pub at_full_speed: u64,
    /// The size of the payer's files that are still to be fetched, in bytes.
    pub pending_files: u64,
}

/// A resource by which payers are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// The bytes that the payer stores. For a payer with a ceiling, this includes retained and
    /// superseded data.
    Storage,
    /// The memory that open spaces use, in bytes.
    Memory,
    /// The estimated CPU time in about the last 30 days, in microseconds.
    Cpu,
    /// Open sockets.
    Sockets,
    /// Writes to the bucket in about 30 days.
    BucketWrites,
    /// Bytes sent in about 30 days.
    Egress,
}

/// The memory and sockets that one payer's spaces use on one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayerLoad {
    /// The subscription toward which the usage counts.
    pub payer: SubscriptionId,
    /// The memory that the payer's open spaces use, in bytes.
    pub memory: u64,
    /// The number of sockets that are connected to the payer's spaces, including parked ones.
    pub sockets: u64,
}
