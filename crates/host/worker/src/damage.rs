//! Damage that an ordinary read has found, on its way to the repair job.

use jobs::Queue;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::json;
use minca_record::version::{Version, check_id, join};
use rows::StoredVersion;

/// A suspicion about a space. The repair job confirms it before it changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Damage {
    /// Rows that the counters or sums include were not found.
    MissingRows,
    /// Rows could not be decoded or validated.
    CorruptRows,
    /// A stored file could not be read from the bucket.
    File(FileId),
}

/// The queue of the repair job.
pub(crate) type DamageQueue = Queue<(ContentId, Damage)>;

/// Longer stubs are left to the scrub, because dense JSON takes many times its length to parse.
const MAX_PARSED_BYTES: usize = 64 << 10;

/// Whether a stored version matches its id and body hash. This checks no signature and parses no body,
/// so it is cheap enough for every flush.
pub(crate) fn matches_its_hashes(stored: &StoredVersion) -> bool {
    let stub = join(&stored.envelope, stored.proof.as_deref(), None);
    if stub.len() > MAX_PARSED_BYTES {
        return true;
    }
    let value = json::from_slice(&stub, json::MAX_MESSAGE_DEPTH).ok();
    let Some(version) = value.and_then(|value| Version::from_json(value).ok()) else {
        return false;
    };
    let claimed = version.body_hash().and_then(|hash| hash.as_str());
    let claimed = claimed.and_then(|hash| ContentId::parse(hash).ok());
    let is_body_intact = match stored.body.as_deref() {
        None => true,
        Some(body) if version.deleted() => body == b"null",
        Some(body) => claimed == Some(ContentId::of(body)),
    };
    is_body_intact && version.id() == stored.id && check_id(&version).is_ok()
}
