//! Checks that a version correctly extends its record's chain of versions (02 §4.2, §4.7).

use super::Version;
use crate::crypto::content_id::ContentId;

/// The chain links of a version whose `seq` is greater than 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The version that this one replaces.
    pub prev: ContentId,
    /// The first version of the chain.
    pub genesis: ContentId,
}

/// The fields of a stored version that the chain check needs. The version may be whole or a stub,
/// and may have any standing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainEntry {
    /// The version id.
    pub id: ContentId,
    /// The record key.
    pub key: Box<str>,
    /// The collection.
    pub collection: Box<str>,
    /// The version's `seq`.
    pub seq: u64,
    /// The version's `genesis`. `None` if and only if `seq` is 0.
    pub genesis: Option<ContentId>,
}

impl From<&Version> for ChainEntry {
    fn from(version: &Version) -> ChainEntry {
        ChainEntry {
            id: version.id(),
            key: version.key().into(),
            collection: version.collection().into(),
            seq: version.seq(),
            genesis: version.genesis(),
        }
    }
}

/// The result of a chain check that found no violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainStatus {
    /// All referenced versions are stored.
    Complete,
    /// `prev` is not stored, so the version must be judged later.
    MissingPrev(ContentId),
    /// `genesis` is not stored, so the version must be judged later.
    MissingGenesis(ContentId),
}

impl ChainStatus {
    /// The protocol's reason code (02 §9), or `None` if the chain is complete.
    pub fn reason(&self) -> Option<&'static str> {
        match self {
            ChainStatus::Complete => None,
            ChainStatus::MissingPrev(_) => Some("prev-missing"),
            ChainStatus::MissingGenesis(_) => Some("genesis-missing"),
        }
    }
}

/// Why a version is not a valid successor of its `prev` (02 §4.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// `prev` belongs to a different record.
    #[error("`prev` refers to a version with a different record key")]
    Key,
    /// `prev` is in a different collection.
    #[error("`prev` refers to a version in a different collection")]
    Collection,
    /// `seq` is not one more than that of `prev`.
    #[error("`seq` must be one more than the `seq` of `prev`")]
    Seq,
    /// `genesis` is not the first version in the chain of `prev`.
    #[error("`genesis` must be the first version in the chain of `prev`")]
    Genesis,
    /// `genesis` is not a first version of this record.
    #[error("`genesis` must refer to a version with `seq` 0 and the same key and collection")]
    GenesisNotFirst,
}

impl ChainError {
    /// The protocol's reason code (02 §4.7).
    pub fn reason(&self) -> &'static str {
        match self {
            ChainError::Key => "chain-key",
            ChainError::Collection => "chain-collection",
            ChainError::Seq => "chain-seq",
            ChainError::Genesis => "chain-genesis",
            ChainError::GenesisNotFirst => "genesis-not-first",
        }
    }
}

/// Checks `version` against the stored versions that its `prev` and `genesis` name. Both are
/// ignored for a first version.
///
/// # Errors
/// Returns the first check of 02 §4.7 that fails permanently. A missing version is reported in
/// [`ChainStatus`] and is not an error.
pub fn check_chain_links(
    version: &Version,
    prev: Option<&ChainEntry>,
    genesis: Option<&ChainEntry>,
) -> Result<ChainStatus, ChainError> {
    let Some(chain) = version.chain() else {
        return Ok(ChainStatus::Complete);
    };
    let Some(previous) = prev.filter(|entry| entry.id == chain.prev) else {
        return Ok(ChainStatus::MissingPrev(chain.prev));
    };
    if *previous.key != *version.key() {
        return Err(ChainError::Key);
    }
    if *previous.collection != *version.collection() {
        return Err(ChainError::Collection);
    }
    // `seq` is at most 2^53 - 1, so this can't overflow.
    if version.seq() != previous.seq.saturating_add(1) {
        return Err(ChainError::Seq);
    }
    if chain.genesis != previous.genesis.unwrap_or(previous.id) {
        return Err(ChainError::Genesis);
    }
    let Some(first) = genesis.filter(|entry| entry.id == chain.genesis) else {
        return Ok(ChainStatus::MissingGenesis(chain.genesis));
    };
    let is_first = first.seq == 0
        && *first.key == *version.key()
        && *first.collection == *version.collection();
    if is_first {
        Ok(ChainStatus::Complete)
    } else {
        Err(ChainError::GenesisNotFirst)
    }
}
