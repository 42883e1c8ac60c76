//! Random identifiers.

/// An id for a new store writer.
pub(crate) fn random_writer_id() -> Result<[u8; 16], getrandom::Error> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)?;
    Ok(id)
}
