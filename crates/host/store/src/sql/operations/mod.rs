//! The methods of [`Store`](super::Store). Each module has the statements, row mapping and control
//! flow of one subject.
//!
//! In statements, `spaces.id` is a space's 32-byte id and `space` is its number in this database,
//! except in `passes` and `outbox`, where `space` is the id.

pub(crate) mod admission;
pub(crate) mod attachments;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod ceiling;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod compaction;
pub(crate) mod control;
pub(crate) mod decisions;
pub(crate) mod erasure;
pub(crate) mod files;
pub(crate) mod host;
pub(crate) mod hosting_state;
pub(crate) mod ledger;
pub(crate) mod mailbox;
pub(crate) mod offline;
pub(crate) mod outbox;
pub(crate) mod passes;
pub(crate) mod payers;
pub(crate) mod prune;
pub(crate) mod quarantine;
pub(crate) mod quota;
pub(crate) mod rate_limits;
pub(crate) mod recipients;
pub(crate) mod records;
pub(crate) mod recovery;
pub(crate) mod references;
pub(crate) mod restore;
pub(crate) mod reviews;
pub(crate) mod scrub;
pub(crate) mod scrub_schedule;
pub(crate) mod search;
pub(crate) mod sessions;
pub(crate) mod shared_space_limit;
pub(crate) mod spaces;
pub(crate) mod subscription_row;
pub(crate) mod subscriptions;
pub(crate) mod support;
pub(crate) mod tombstones;
pub(crate) mod versions;
