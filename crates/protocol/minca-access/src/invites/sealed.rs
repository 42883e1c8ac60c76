//! Sealed invites: the compressed, encrypted invitations that short links point to (03 §7.7).

use minca_record::base64url;
use minca_record::derive::invite_link_seal_key;
use minca_record::envelope::{SealError, open_bare, seal_bare};
use minca_record::hash::sha256;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use miniz_oxide::deflate::compress_to_vec_zlib;
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::{DecompressorOxide, decompress, inflate_flags};

use super::encoding::Invite;
use super::error::InviteError;

/// The maximum length of a new blob, in characters. This is the mailbox limit (07 §5).
pub const MAX_BLOB_CHARACTERS: usize = 12_000;
/// The maximum decompressed size of a sealed invite.
pub const MAX_INFLATED_BYTES: usize = 64 * 1024;

/// The body's `v`.
const BODY_VERSION: u64 = 2;
/// The level that a browser's `CompressionStream` uses. Readers accept any level.
const COMPRESSION_LEVEL: u8 = 6;

/// A sealed invite and its pin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedInvite {
    /// The text to upload, unmodified, to the relays' mailboxes.
    pub blob: String,
    /// The hash prefix by which links identify the blob.
    pub pin: [u8; 16],
}

/// Why an invite could not be sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SealInviteError {
    /// The blob is too long for a mailbox. Share the long form instead.
    #[error("expected at most {MAX_BLOB_CHARACTERS} characters when sealed, got {0}")]
    TooLong(usize),
    /// The plaintext is too long to encrypt.
    #[error(transparent)]
    Seal(#[from] SealError),
}

/// Why a sealed invite that matches a link's pin could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnsealInviteError {
    /// The blob is malformed or was sealed under another key.
    #[error("the invite is not base64url or cannot be decrypted with the link's key")]
    DecryptionFailed,
    /// The plaintext is not a zlib stream.
    #[error("the decrypted invite is not a zlib stream")]
    InvalidCompression,
    /// The decompressed data exceeds [`MAX_INFLATED_BYTES`].
    #[error("the decompressed invite exceeds {MAX_INFLATED_BYTES} bytes")]
    TooLarge,
    /// The decompressed data is not a valid body.
    #[error("expected a JSON object with `v` set to 2 and an `invite` object")]
    InvalidBody,
    /// The body's `invite` is not an invitation.
    #[error("invalid `invite` in a sealed invite: {0}")]
    InvalidInvite(InviteError),
}

/// The pin of a blob: the first 16 bytes of the hash that relays store it under.
pub(crate) fn compute_pin(blob: &str) -> [u8; 16] {
    let hash = sha256(blob.as_bytes());
    std::array::from_fn(|index| hash[index])
}

/// Seals an invitation under `link_secret`. `until` is when the inviter stops serving it, in
/// milliseconds since the Unix epoch. `nonce` must be random.
///
/// Links identify this exact blob, so store it instead of sealing the invitation again.
///
/// # Errors
/// [`SealInviteError`] if the invitation is too long.
pub fn seal_invite(
    link_secret: &[u8; 16],
    invitation: &Object,
    until: Option<u64>,
    nonce: [u8; 12],
) -> Result<SealedInvite, SealInviteError> {
    let mut body = Object::from([
        ("v", Value::from(BODY_VERSION)),
        ("invite", invitation.clone().into()),
    ]);
    if let Some(until) = until {
        body.insert("until", until);
    }
    let deflated = compress_to_vec_zlib(&body.canonical(), COMPRESSION_LEVEL);
    let sealed = seal_bare(&invite_link_seal_key(link_secret), &deflated, nonce)?;
    let blob = base64url::encode(&sealed);
    if blob.len() > MAX_BLOB_CHARACTERS {
        return Err(SealInviteError::TooLong(blob.len()));
    }
    let pin = compute_pin(&blob);
    Ok(SealedInvite { blob, pin })
}

/// Decrypts and parses a sealed invite. The result has no invite secret attached.
pub(crate) fn open(link_secret: &[u8; 16], blob: &str) -> Result<Invite, UnsealInviteError> {
    let sealed = base64url::decode(blob).map_err(|_| UnsealInviteError::DecryptionFailed)?;
    let deflated = open_bare(&invite_link_seal_key(link_secret), &sealed)
        .map_err(|_| UnsealInviteError::DecryptionFailed)?;
    let body = inflate(&deflated)?;
    let body =
        json::from_slice(&body, MAX_MESSAGE_DEPTH).map_err(|_| UnsealInviteError::InvalidBody)?;
    let body = body.as_object().ok_or(UnsealInviteError::InvalidBody)?;
    if body.get("v").and_then(Value::as_u64) != Some(BODY_VERSION) {
        return Err(UnsealInviteError::InvalidBody);
    }
    let invite = body.get("invite").and_then(Value::as_object);
    let invite = invite.ok_or(UnsealInviteError::InvalidBody)?;
    Invite::from_invitation(invite.clone()).map_err(UnsealInviteError::InvalidInvite)
}

/// Decompresses a complete zlib stream of up to [`MAX_INFLATED_BYTES`]. Trailing data is rejected,
/// as in a browser.
fn inflate(deflated: &[u8]) -> Result<Vec<u8>, UnsealInviteError> {
    let flags = inflate_flags::TINFL_FLAG_PARSE_ZLIB_HEADER
        | inflate_flags::TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
    let mut inflated = vec![0; MAX_INFLATED_BYTES];
    let mut state = Box::<DecompressorOxide>::default();
    let (status, read, written) = decompress(&mut state, deflated, &mut inflated, 0, flags);
    match status {
        TINFLStatus::Done if read == deflated.len() => {
            inflated.truncate(written);
            Ok(inflated)
        }
        TINFLStatus::HasMoreOutput => Err(UnsealInviteError::TooLarge),
        _ => Err(UnsealInviteError::InvalidCompression),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inflate_enforces_the_size_limit_exactly() {
        for level in [0, 1, 6, 9] {
            let text = vec![b'a'; MAX_INFLATED_BYTES + 1];
            let round_trip = |length: usize| inflate(&compress_to_vec_zlib(&text[..length], level));
            assert_eq!(round_trip(MAX_INFLATED_BYTES), Ok(text[1..].to_vec()));
            assert_eq!(
                round_trip(MAX_INFLATED_BYTES + 1),
                Err(UnsealInviteError::TooLarge)
            );
            assert_eq!(round_trip(0), Ok(Vec::new()));
        }
    }

    #[test]
    fn inflate_rejects_truncated_padded_and_corrupt_streams() {
        let stream = compress_to_vec_zlib(b"a text, a text, a text", 6);
        for end in 0..stream.len() {
            let truncated = inflate(&stream[..end]);
            assert_eq!(
                truncated,
                Err(UnsealInviteError::InvalidCompression),
                "{end}"
            );
        }
        let padded = [&stream[..], b"x"].concat();
        assert_eq!(inflate(&padded), Err(UnsealInviteError::InvalidCompression));
        let mut corrupt = stream;
        *corrupt.last_mut().unwrap() ^= 1;
        assert_eq!(
            inflate(&corrupt),
            Err(UnsealInviteError::InvalidCompression)
        );
    }
}
