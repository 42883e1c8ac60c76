//! The state of the backups in the bucket: flushes, compaction, scrubs, restores and host records.

mod checkpoint_turns;
pub(crate) mod compaction;
pub(crate) mod deferrals;
pub(crate) mod flush;
pub(crate) mod quarantine;
pub(crate) mod records;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod scrub;
pub(crate) mod scrub_listings;
pub(crate) mod scrub_schedule;
