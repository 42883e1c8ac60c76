//! Time-limited credentials for a TURN server that shares a secret with the relay (04 §1.4).

use std::fmt;

use aws_lc_rs::hmac;
use data_encoding::BASE64;
use minca_record::{base64url, hash::sha256};

use super::Reply;

/// A client gets the same credential for this many seconds. It stays valid for one more period.
const PERIOD: u64 = 2 * 3600;

/// The TURN servers that a relay offers.
#[derive(Clone)]
pub struct Turn {
    urls: Vec<String>,
    secret: String,
}

impl Turn {
    /// `secret` is coturn's `static-auth-secret`.
    pub fn new(urls: Vec<String>, secret: String) -> Turn {
        Turn { urls, secret }
    }

    /// The `ice` message for a client at `now`, in Unix seconds. `address` is a keyed hash of its
    /// address. The user name depends only on the two, so coturn's quota per user limits an address
    /// across all front-ends.
    pub fn offer(&self, address: u64, now: u64) -> Vec<u8> {
        let expires = (now / PERIOD + 2) * PERIOD;
        let hash = sha256(format!("{address}|{expires}").as_bytes());
        let username = turn_username(expires, &std::array::from_fn(|index| hash[index]));
        let reply = Reply::Ice {
            urls: &self.urls,
            username: &username,
            credential: &turn_credential(self.secret.as_bytes(), &username),
            expires,
        };
        reply.write()
    }
}

/// Omits the secret.
impl fmt::Debug for Turn {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Turn").field(&self.urls).finish()
    }
}

/// Builds a TURN user name that expires at `expires`, in Unix seconds.
pub fn turn_username(expires: u64, holder: &[u8; 9]) -> String {
    format!("{expires}:{}", base64url::encode(holder))
}

/// Derives the password for a TURN user name from the secret shared with the TURN server. coturn
/// requires HMAC-SHA1.
pub fn turn_credential(secret: &[u8], username: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
    BASE64.encode(hmac::sign(&key, username.as_bytes()).as_ref())
}
