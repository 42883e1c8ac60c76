//! What proving a space and mending it take, alike in every kind of store.

use minca_record::content_id::ContentId;
use minca_record::hash::sha256;

/// Bytes of an id that a space's shard may be made of.
const SHARD_BYTES: usize = 8;

/// The counters of a space that a scrub verifies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceCounters {
    /// The size of all stored versions, as counted by [`engine::rows::VersionRow::stored_bytes`].
    pub bytes: u64,
    /// The number of stored versions, including stubs.
    pub versions: u64,
    /// Versions whose current form is in no segment yet.
    pub unflushed: Vec<ContentId>,
}

/// The id under which entries of a space are set aside that had this number in its database.
/// It is in the space's shard, and no constitution's.
pub(crate) fn id_set_aside(space: &ContentId, number: i64) -> ContentId {
    let named = [&space.digest()[..], &number.to_be_bytes(), b"set aside"].concat();
    let mut digest = sha256(&named);
    digest[..SHARD_BYTES].copy_from_slice(&space.digest()[..SHARD_BYTES]);
    ContentId::from_digest(digest)
}
