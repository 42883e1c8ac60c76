//! Derivation of relay room names, mailbox ids and TURN credentials (upstream's 04 §1).

use aws_lc_rs::hmac;
use data_encoding::{BASE32_NOPAD, BASE64};
use minca_record::{base64url, hash::sha256};

/// The domain separation prefix for room names.
pub const ROOM_LABEL: &str = "minca-room/v1";

/// Number of hash bytes in a room name.
const ROOM_BYTES: usize = 20;

/// The name of a space's room, which is the same on every relay.
pub fn room(space: &str) -> String {
    let hash = sha256(format!("{ROOM_LABEL}|{space}").as_bytes());
    BASE32_NOPAD
        .encode(&hash[..ROOM_BYTES])
        .to_ascii_lowercase()
}

/// The id of a mailbox blob, which is the hash of its text (07 §5).
pub fn mail_id(blob: &str) -> String {
    base64url::encode(&sha256(blob.as_bytes()))
}

/// Builds a time-limited TURN user name. `expires` is in Unix seconds, and `random` must come from
/// a cryptographically secure generator.
pub fn turn_username(expires: u64, random: &[u8; 9]) -> String {
    format!("{expires}:{}", base64url::encode(random))
}

/// Derives the password for a TURN user name from the secret shared with the TURN server. coturn
/// requires HMAC-SHA1.
pub fn turn_credential(secret: &[u8], username: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    BASE64.encode(hmac::sign(&key, username.as_bytes()).as_ref())
}
