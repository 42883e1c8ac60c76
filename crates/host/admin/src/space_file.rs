//! Parses a space file: the JSON constitution, with its `id`, that members give to an operator.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use minca_record::constitution::{Constitution, ConstitutionError};
use minca_record::did::Did;
use minca_record::json::{self, Value};
use store::NewSpace;

/// The size limit for a space file. It is well above the largest valid constitution, which has
/// about 300 KiB.
const MAX_BYTES: usize = 1 << 20;

/// Why a space file was rejected. Messages do not identify the space.
#[derive(Debug, thiserror::Error)]
pub enum SpaceFileError {
    /// The file cannot be read.
    #[error("cannot read the space file: {0}")]
    Io(#[from] std::io::Error),
    /// The file exceeds the size limit.
    #[error("the space file exceeds {MAX_BYTES} bytes")]
    TooLong,
    /// The file is not JSON.
    #[error(
        "the space file is not valid JSON (expected the space's constitution with its id): {0}"
    )]
    InvalidJson(#[from] json::JsonError),
    /// The constitution is invalid or unsupported.
    #[error("the space's constitution is invalid or unsupported: {0}")]
    Constitution(#[from] ConstitutionError),
    /// A read key was given for a public space.
    #[error("a public space has no read key; omit it")]
    ReadKeyForPublicSpace,
    /// The read key is malformed.
    #[error("invalid read key: expected a P-256 did:key of 57 characters")]
    InvalidReadKey,
}

/// Reads a space file, up to the size limit. Also returns its text.
///
/// # Errors
/// If the file is unreadable, or [`parse`] rejects its contents.
pub fn read_file(
    path: &Path,
    read_key: Option<&str>,
) -> Result<(NewSpace, String), SpaceFileError> {
    let text = read_text(path)?;
    Ok((parse(text.as_bytes(), read_key)?, text))
}

/// Reads a space file and returns its constitution.
///
/// # Errors
/// If the file is unreadable, too large or not a valid constitution.
pub fn read_constitution(path: &Path) -> Result<Constitution, SpaceFileError> {
    parse_constitution(read_text(path)?.as_bytes())
}

fn read_text(path: &Path) -> Result<String, SpaceFileError> {
    let mut text = String::new();
    let limit = MAX_BYTES as u64 + 1;
    File::open(path)?.take(limit).read_to_string(&mut text)?;
    Ok(text)
}

fn parse_constitution(bytes: &[u8]) -> Result<Constitution, SpaceFileError> {
    if bytes.len() > MAX_BYTES {
        return Err(SpaceFileError::TooLong);
    }
    let value: Value = json::from_slice(bytes, json::MAX_MESSAGE_DEPTH)?;
    Ok(Constitution::check(value)?)
}

/// Parses the contents of a space file. `read_key` overrides the constitution's read key after a
/// key rotation.
///
/// # Errors
/// If the input is too large or not a valid constitution, or if `read_key` is malformed or given
/// for a public space.
pub fn parse(bytes: &[u8], read_key: Option<&str>) -> Result<NewSpace, SpaceFileError> {
    let constitution = parse_constitution(bytes)?;
    let explicit_key = read_key
        .map(|did| Did::parse(did).map_err(|_| SpaceFileError::InvalidReadKey))
        .transpose()?;
    if explicit_key.is_some() && !constitution.is_private() {
        return Err(SpaceFileError::ReadKeyForPublicSpace);
    }
    Ok(NewSpace {
        read_key: explicit_key.or(constitution.read_key().copied()),
        ..NewSpace::from(&constitution)
    })
}
