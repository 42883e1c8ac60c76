//! Handshake nonces (04 §2).

use minca_record::base64url;

/// A single-use value of 16 bytes from a cryptographically secure generator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Nonce(pub [u8; 16]);

impl Nonce {
    /// Parses exactly 22 characters of base64url. Returns `None` for any other input.
    pub fn parse(text: &str) -> Option<Self> {
        base64url::decode_exact(text).ok().map(Self)
    }
}

impl std::fmt::Display for Nonce {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&base64url::encode(&self.0))
    }
}
