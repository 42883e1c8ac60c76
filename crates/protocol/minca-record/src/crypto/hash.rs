//! SHA-256, the protocol's only hash function, and identifiers derived from it.

use aws_lc_rs::digest;

use crate::encoding::hex;

/// The SHA-256 of `bytes`.
pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    sha256_of_parts(&[bytes])
}

/// The SHA-256 of the concatenation of `parts`.
pub fn sha256_of_parts(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Sha256Hasher::default();
    for part in parts {
        hasher.update(part);
    }
    hasher.finish()
}

/// An incremental SHA-256 hasher.
pub struct Sha256Hasher(digest::Context);

impl Default for Sha256Hasher {
    fn default() -> Sha256Hasher {
        Sha256Hasher(digest::Context::new(&digest::SHA256))
    }
}

impl Sha256Hasher {
    /// Appends `bytes` to the input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest.
    pub fn finish(self) -> [u8; 32] {
        let digest = self.0.finish();
        std::array::from_fn(|index| digest.as_ref()[index])
    }
}

impl std::fmt::Debug for Sha256Hasher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sha256Hasher")
    }
}

/// `hex40` of 03 §3.1: the first 20 bytes of the SHA-256 of `text`, in lowercase hex. Used to
/// identify an account in a record key.
pub fn hex40(text: &str) -> String {
    hex::encode(&sha256(text.as_bytes())[..20])
}
