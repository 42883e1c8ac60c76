//! Random identifiers.

/// A random id for a new store writer.
pub(crate) fn random_id() -> Result<[u8; 16], getrandom::Error> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)?;
    Ok(id)
}
