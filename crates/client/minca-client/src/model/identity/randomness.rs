//! Sources of random bytes: the operating system's, and a deterministic one for tests.

use thiserror::Error;

/// The operating system's random number generator failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the system's random number generator failed")]
pub struct RandomnessError;

/// A source of random bytes for seeds, keys, nonces and record names.
pub trait Randomness {
    /// Fills `bytes`.
    ///
    /// # Errors
    /// [`RandomnessError`] if the source fails.
    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), RandomnessError>;
}

/// The operating system's secure random number generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRandomness;

impl Randomness for SystemRandomness {
    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), RandomnessError> {
        getrandom::fill(bytes).map_err(|_| RandomnessError)
    }
}

/// Returns `LENGTH` bytes from `randomness`.
///
/// # Errors
/// The errors of [`Randomness::fill`].
pub fn random_bytes<const LENGTH: usize>(
    randomness: &mut dyn Randomness,
) -> Result<[u8; LENGTH], RandomnessError> {
    let mut bytes = [0; LENGTH];
    randomness.fill(&mut bytes)?;
    Ok(bytes)
}

/// A deterministic source **for tests only**: the seed determines every key generated from it. Each
/// block is the SHA-256 of the seed and a counter.
#[derive(Clone, Debug)]
pub struct SeededRandomness {
    seed: u64,
    counter: u64,
}

impl SeededRandomness {
    /// Creates a source from `seed`.
    pub fn new(seed: u64) -> SeededRandomness {
        SeededRandomness { seed, counter: 0 }
    }
}

impl Randomness for SeededRandomness {
    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), RandomnessError> {
        for chunk in bytes.chunks_mut(32) {
            let block = minca_record::hash::sha256_of_parts(&[
                &self.seed.to_be_bytes(),
                &self.counter.to_be_bytes(),
            ]);
            self.counter += 1;
            chunk.copy_from_slice(&block[..chunk.len()]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeded_source_is_deterministic_per_seed() {
        let bytes = |seed| random_bytes::<40>(&mut SeededRandomness::new(seed)).unwrap();
        assert_eq!(bytes(1), bytes(1));
        assert_ne!(bytes(1), bytes(2));
        let mut source = SeededRandomness::new(1);
        assert_ne!(
            random_bytes::<16>(&mut source).unwrap(),
            random_bytes::<16>(&mut source).unwrap()
        );
    }

    #[test]
    fn system_source_does_not_repeat() {
        let bytes = || random_bytes::<32>(&mut SystemRandomness).unwrap();
        assert_ne!(bytes(), bytes());
    }
}
