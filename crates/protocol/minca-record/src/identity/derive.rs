//! Key derivation (01 §3, §5, §10, §11). Mostly used by members; a host needs it for the carry
//! spaces shared with it.

use std::fmt;

use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroize;

use super::signing::SigningKey;
use crate::crypto::agreement::AgreementKey;
use crate::crypto::hash::sha256;
use crate::encoding::base64url;

const IDENTITY_KEY: &str = "minca/p256-identity-key/v1";
const CONTACT_KEY: &str = "minca/p256-contact-key/v1";
const MEMBER_KEY: &str = "minca/p256-member-key/v1|";
const SPACE_SEAL: &str = "minca/space-seal/v1";
const SPACE_KEY_ID: &str = "minca/space-key-id/v1";
const SPACE_READ: &str = "minca/space-read/v1";
const SPACE_INVITE: &str = "minca/space-invite/v1";
const INVITE_LINK_SECRET: &str = "minca/invite-link/v1|secret";
const INVITE_LINK_SEAL: &str = "minca/invite-link/v1|seal";
const INVITE_TOPIC: &str = "minca/invite-topic/v1|";
const ACCOUNT_KEY: &str = "minca/account-key/v1";
const LOCAL_KEY: &str = "minca/local-key/v1";

/// HKDF-SHA256 of `ikm`, with an empty salt and `label` as the info (01 §1).
pub fn hkdf<const LENGTH: usize>(ikm: &[u8], label: &str) -> [u8; LENGTH] {
    // `expand` fails only for longer outputs.
    const { assert!(LENGTH <= 255 * 32) };
    let mut okm = [0; LENGTH];
    let _ = Hkdf::<Sha256>::new(None, ikm).expand(label.as_bytes(), &mut okm);
    okm
}

/// `deriveKeyPairFromSeed` (01 §3.2). Derives an account's root key from its 16-byte seed, and is
/// also the last step in deriving read keys and invite keys.
pub fn identity_key(seed: &[u8]) -> SigningKey {
    SigningKey::from_uniform(&hkdf(seed, IDENTITY_KEY))
}

/// Derives an invite's signing key from its secret (03 §7.1).
pub fn invite_key(secret: &[u8; 32]) -> SigningKey {
    identity_key(&hkdf::<32>(secret, SPACE_INVITE))
}

/// Derives the invite secret from a short link's secret (`S` in 03 §7.7).
pub fn invite_link_secret(link: &[u8]) -> [u8; 32] {
    hkdf(link, INVITE_LINK_SECRET)
}

/// Derives the key that encrypts a short link's invite from the link's secret (`S` in 03 §7.7).
pub fn invite_link_seal_key(link: &[u8]) -> [u8; 32] {
    hkdf(link, INVITE_LINK_SEAL)
}

/// Derives the mailbox topic under which a short link's sealed invite is stored. `pin` is the hash
/// prefix that identifies that invite (03 §7.7).
pub fn invite_topic(pin: &[u8]) -> [u8; 32] {
    sha256(format!("{INVITE_TOPIC}{}", base64url::encode(pin)).as_bytes())
}

/// Derives an account's contact key from its seed (01 §10.1).
pub fn contact_key(seed: &[u8; 16]) -> AgreementKey {
    AgreementKey::from_uniform(&hkdf(seed, CONTACT_KEY))
}

/// Derives the account key from the account's seed (01 §11.1).
pub fn account_key(seed: &[u8; 16]) -> [u8; 32] {
    hkdf(seed, ACCOUNT_KEY)
}

/// Derives the local key from the account's seed (01 §11.1).
pub fn local_key(seed: &[u8; 16]) -> [u8; 32] {
    hkdf(seed, LOCAL_KEY)
}

/// Derives an account's member key for the space with id `space` (01 §10.2).
pub fn member_key(account_key: &[u8; 32], space: &str) -> AgreementKey {
    AgreementKey::from_uniform(&hkdf(account_key, &format!("{MEMBER_KEY}{space}")))
}

/// The master secret of a private space. It is used only to derive other keys (01 §5). Zeroized on
/// drop.
#[derive(Clone, Eq)]
pub struct SpaceKey([u8; 32]);

/// Takes constant time.
impl PartialEq for SpaceKey {
    fn eq(&self, other: &SpaceKey) -> bool {
        aws_lc_rs::constant_time::verify_slices_are_equal(&self.0, &other.0).is_ok()
    }
}

impl SpaceKey {
    /// Wraps raw key bytes.
    pub fn new(bytes: [u8; 32]) -> SpaceKey {
        SpaceKey(bytes)
    }

    /// Parses the JSON encoding: 32 bytes in base64url.
    pub fn parse(text: &str) -> Option<SpaceKey> {
        base64url::decode_exact(text).ok().map(SpaceKey)
    }

    /// The raw bytes, for use as input to another derivation.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The AES-256-GCM key of the space's envelopes.
    pub fn seal_key(&self) -> [u8; 32] {
        hkdf(&self.0, SPACE_SEAL)
    }

    /// The id by which records refer to this key: 16 bytes in base64url.
    pub fn key_id(&self) -> String {
        base64url::encode(&hkdf::<16>(&self.0, SPACE_KEY_ID))
    }

    /// The seed of [`read_key`](SpaceKey::read_key), which a pass may include (08 §10.2).
    pub fn read_seed(&self) -> [u8; 32] {
        hkdf(&self.0, SPACE_READ)
    }

    /// The key that proves read access to the space (03 §8.4).
    pub fn read_key(&self) -> SigningKey {
        identity_key(&self.read_seed())
    }
}

impl Drop for SpaceKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for SpaceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SpaceKey(..)")
    }
}
