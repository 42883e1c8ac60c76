//! Single-message HPKE (RFC 9180) in base mode, for encrypting to a key agreement key (01 §9.2).
//!
//! The suite is DHKEM(P-256, HKDF-SHA256), HKDF-SHA256, AES-256-GCM. The `hpke` crate is not used
//! because it cannot take a given ephemeral key, as the test vectors require (decision 0001).

use hkdf::Hkdf;
use sha2::Sha256;

use super::agreement::{AgreementKey, AgreementPublicKey};
use super::envelope::{OpenError, SealError, VERSION, context, open_gcm, seal_gcm};
use crate::json::Object;

/// Label for boxes, which deliver a space key to a member (03 §9.4).
pub const SPACE_KEY_BOX: &str = "minca/space-key-box/v1";

/// The length of an uncompressed point.
const ENCAPSULATED_LENGTH: usize = 65;
const KEM_SUITE: &[u8] = b"KEM\x00\x10";
const SUITE: &[u8] = b"HPKE\x00\x10\x00\x01\x00\x02";

/// Encrypts `plaintext` to `recipient`. `ephemeral` must be random and never reused.
///
/// # Errors
/// [`SealError`] if the cipher rejects the input.
pub fn seal(
    recipient: &AgreementPublicKey,
    label: &str,
    bound: &Object,
    plaintext: &[u8],
    ephemeral: &AgreementKey,
) -> Result<Vec<u8>, SealError> {
    let encapsulated = ephemeral.public().uncompressed();
    let shared = shared_secret(&ephemeral.agree(recipient), &encapsulated, recipient);
    let (key, nonce) = key_schedule(&shared, &context(label, bound));
    let ciphertext = seal_gcm(&key, nonce, &[], plaintext)?;
    Ok([&[VERSION][..], &encapsulated, &ciphertext].concat())
}

/// Decrypts a message that was sealed to `recipient` with the same `label` and `bound`.
///
/// # Errors
/// [`OpenError`] if the input is malformed or altered, or was sealed with other arguments.
pub fn open(
    recipient: &AgreementKey,
    label: &str,
    bound: &Object,
    sealed: &[u8],
) -> Result<Vec<u8>, OpenError> {
    let rest = sealed.strip_prefix(&[VERSION]).ok_or(OpenError)?;
    let (encapsulated, ciphertext) = rest
        .split_first_chunk::<ENCAPSULATED_LENGTH>()
        .ok_or(OpenError)?;
    let ephemeral = AgreementPublicKey::from_sec1(encapsulated).map_err(|_| OpenError)?;
    let shared = shared_secret(
        &recipient.agree(&ephemeral),
        encapsulated,
        &recipient.public(),
    );
    let (key, nonce) = key_schedule(&shared, &context(label, bound));
    open_gcm(&key, nonce, &[], ciphertext)
}

/// `ExtractAndExpand` of RFC 9180 §4.1.
fn shared_secret(dh: &[u8; 32], encapsulated: &[u8], recipient: &AgreementPublicKey) -> [u8; 32] {
    let (_, extracted) = labeled_extract(KEM_SUITE, &[], b"eae_prk", dh);
    let input = [encapsulated, &recipient.uncompressed()].concat();
    labeled_expand(KEM_SUITE, &extracted, b"shared_secret", &input)
}

/// `KeySchedule` of RFC 9180 §5.1 in base mode: the key and the first message's nonce.
fn key_schedule(shared: &[u8; 32], info: &[u8]) -> ([u8; 32], [u8; 12]) {
    const MODE_BASE: u8 = 0x00;
    let (psk_id_hash, _) = labeled_extract(SUITE, &[], b"psk_id_hash", &[]);
    let (info_hash, _) = labeled_extract(SUITE, &[], b"info_hash", info);
    let input = [[MODE_BASE].as_slice(), &psk_id_hash, &info_hash].concat();
    let (_, secret) = labeled_extract(SUITE, shared, b"secret", &[]);
    let key = labeled_expand(SUITE, &secret, b"key", &input);
    let nonce = labeled_expand(SUITE, &secret, b"base_nonce", &input);
    (key, nonce)
}

fn labeled_extract(
    suite: &[u8],
    salt: &[u8],
    label: &[u8],
    ikm: &[u8],
) -> ([u8; 32], Hkdf<Sha256>) {
    let labeled = [b"HPKE-v1", suite, label, ikm].concat();
    let (bytes, extracted) = Hkdf::<Sha256>::extract(Some(salt), &labeled);
    (bytes.into(), extracted)
}

fn labeled_expand<const LENGTH: usize>(
    suite: &[u8],
    extracted: &Hkdf<Sha256>,
    label: &[u8],
    info: &[u8],
) -> [u8; LENGTH] {
    // `expand` fails only for longer outputs.
    const { assert!(LENGTH <= 255 * 32) };
    let length = (LENGTH as u16).to_be_bytes();
    let labeled = [length.as_slice(), b"HPKE-v1", suite, label, info].concat();
    let mut okm = [0; LENGTH];
    let _ = extracted.expand(&labeled, &mut okm);
    okm
}
