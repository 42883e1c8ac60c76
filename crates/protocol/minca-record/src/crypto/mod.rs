//! Cryptographic primitives: SHA-256 and content ids, AES-GCM envelopes, ECDH and HPKE.

pub mod agreement;
pub mod content_id;
pub mod envelope;
pub mod hash;
pub mod hpke;
pub(crate) mod scalar;
