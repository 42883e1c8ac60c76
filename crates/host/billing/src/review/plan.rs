//! What a review asks of its caller. Times are in Unix seconds.

use crate::facts::Need;
use crate::subscription::Subscription;
use crate::usage::Usage;
use crate::writes::Write;

/// The most times that one review reads its facts afresh. For a customer with several keys, each
/// charge for time offline takes three rounds. At least half are left for conflicts with other writers.
pub const MAX_ROUNDS: u32 = 32;

/// How far a review may trust the database. During a restore, it neither withholds or resumes passes
/// nor updates notices. The end of the restore requests another review, which does both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// No restore is in progress.
    Complete,
    /// The ledger may lack an entry, so the backup must be merged before the service stops.
    Unmerged,
    /// The backup has been merged, although the restore continues.
    Merged,
    /// The subscription is deferred, or its backup could not be merged. Its service does not lapse.
    Unavailable,
}

/// The result of one round of a review.
#[derive(Debug)]
pub struct Plan {
    /// Apply these in order. A crash after any of them loses nothing, because the next review starts
    /// from the facts that it leaves.
    pub writes: Vec<Write>,
    /// What follows them.
    pub next: Next,
}

/// What the caller does after a plan's writes.
#[derive(Debug)]
pub enum Next {
    /// Add this fact, and ask again. Such a plan has no writes.
    Read(Need),
    /// Forget the facts, which the writes have outdated, and ask again.
    Again,
    /// Like `Again`, but first merge the subscription's backup, which changes the [`Evidence`].
    MergeBackup,
    /// The review is complete. `None` if the subscription does not exist.
    Done(Option<Box<Reviewed>>),
}

/// A subscription after its review.
#[derive(Debug)]
pub struct Reviewed {
    /// As it is stored after the writes.
    pub subscription: Subscription,
    /// Its customer's usage.
    pub usage: Usage,
    /// When the sweep may delete it. Set only if it references no data.
    pub expires_at: Option<u64>,
    /// When it must be reviewed again even if nothing changes.
    pub next_at: Option<u64>,
}

impl From<Need> for Next {
    fn from(need: Need) -> Next {
        Next::Read(need)
    }
}
