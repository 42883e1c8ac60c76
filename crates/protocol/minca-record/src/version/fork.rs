//! Verifies fork proofs: pairs of versions which show that a key's line is inconsistent (02 §4.10,
//! 03 §6.5).

use super::{Version, VersionError, author_key, check_id, check_signature};
use crate::crypto::content_id::ContentId;
use crate::identity::did::Did;
use crate::json::Value;

/// The inconsistency that a pair of versions proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFault {
    /// Two versions have the same position.
    Fork,
    /// A version's `log.prev` names a version that is not its predecessor in the line.
    Break,
}

/// A verified proof that a line is inconsistent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineProof {
    /// The kind of inconsistency.
    pub kind: LineFault,
    /// The key that wrote the line.
    pub writer: Did,
    /// The line's collection.
    pub collection: Box<str>,
    /// The first withdrawn position of the line.
    pub from: u64,
}

/// Why a pair of versions is not a valid proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForkProofError {
    /// One of the versions has a `body`.
    #[error("neither version may have a `body`")]
    HasBody,
    /// One of the versions is malformed, belongs to another space or is not validly signed.
    #[error(transparent)]
    Version(#[from] VersionError),
    /// The two versions have the same id.
    #[error("the two versions are identical")]
    SameId,
    /// The two versions do not conflict.
    #[error("both versions can belong to the same line")]
    NoConflict,
}

impl ForkProofError {
    /// The protocol's reason code (02 §4.10).
    pub fn reason(&self) -> &'static str {
        match self {
            ForkProofError::HasBody => "has-body",
            ForkProofError::Version(error) => error.reason(),
            ForkProofError::SameId => "same-id",
            ForkProofError::NoConflict => "one-line",
        }
    }
}

/// Verifies the two versions in a `sys.fork` record of `space`, given in either order. Their notes
/// are not checked.
///
/// # Errors
/// Returns the first step of 02 §4.10 that failed.
pub fn judge_pair(a: &Value, b: &Value, space: ContentId) -> Result<LineProof, ForkProofError> {
    let has_body = |value: &Value| {
        value
            .as_object()
            .is_some_and(|object| object.contains("body"))
    };
    if has_body(a) || has_body(b) {
        return Err(ForkProofError::HasBody);
    }
    let (a, a_author) = parse_signed(a)?;
    let (b, b_author) = parse_signed(b)?;
    if a.space() != Some(space) || b.space() != Some(space) {
        return Err(VersionError::WrongSpace.into());
    }
    if a.id() == b.id() {
        return Err(ForkProofError::SameId);
    }
    let proof = |kind, version: &Version, writer| LineProof {
        kind,
        writer,
        collection: version.collection().into(),
        from: version.log().n,
    };
    if is_break(&a, &b) {
        return Ok(proof(LineFault::Break, &a, a_author));
    }
    if is_break(&b, &a) {
        return Ok(proof(LineFault::Break, &b, b_author));
    }
    if is_same_line(&a, &b) && a.log().n == b.log().n {
        return Ok(proof(LineFault::Fork, &a, a_author));
    }
    Err(ForkProofError::NoConflict)
}

fn parse_signed(value: &Value) -> Result<(Version, Did), VersionError> {
    let version = Version::from_json(value.clone())?;
    check_id(&version)?;
    let key = author_key(&version)?;
    check_signature(&version, &key)?;
    Ok((version, key.did()))
}

/// Whether `version` names `prev` in `log.prev` although `prev` is not its predecessor.
fn is_break(version: &Version, prev: &Version) -> bool {
    let log = version.log();
    let is_predecessor = is_same_line(version, prev) && log.n.checked_sub(1) == Some(prev.log().n);
    log.prev == Some(prev.id()) && !is_predecessor
}

/// Whether both versions have the same author and collection.
fn is_same_line(a: &Version, b: &Version) -> bool {
    a.author() == b.author() && a.collection() == b.collection()
}
