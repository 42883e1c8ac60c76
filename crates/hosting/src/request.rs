//! Requests signed by a subscription's key (08 §5.1, §5.2).

use std::fmt;

use minca_record::base64url;
use minca_record::did::Did;
use minca_record::hash::{sha256, sha256_of_parts};
use minca_record::signature::parse_signature;
use minca_record::signing::SigningKey;
use thiserror::Error;

use crate::names::{REQUEST_LABEL, REQUEST_SCHEME};

/// How far the time in a request may be from the host's, in seconds.
pub const REQUEST_WINDOW_SECONDS: u64 = 300;

const MAX_KEY_CHARACTERS: usize = 120;
const MAX_TIME_DIGITS: usize = 12;
const MAX_SIGNATURE_CHARACTERS: usize = 200;

/// What of a request is signed.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// Its method, in upper case.
    pub method: &'a str,
    /// Its path and query, byte for byte as they came.
    pub target: &'a str,
    /// Its whole body.
    pub body: &'a [u8],
}

/// A request that a subscription's key signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignedRequest {
    /// The key.
    pub subscription: Did,
    /// When it was signed, in seconds since 1970 by the device's clock.
    pub at: u64,
    /// What tells it from every other.
    pub replay_key: ReplayKey,
}

/// What a signed request is remembered by (08 §5.3): a hash of what was signed, since a signature
/// has a second valid form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplayKey(pub [u8; 32]);

/// Why a request isn't one of a subscription's. The HTTP status is 401 for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotSigned {
    /// The header isn't there or isn't written as it must be.
    #[error("expected Authorization: {REQUEST_SCHEME} did=…, at=…, sig=…")]
    Malformed,
    /// It was signed too long ago, or the clocks differ.
    #[error(
        "the signature's timestamp must be within {REQUEST_WINDOW_SECONDS} s of the host's time; \
         check the device's clock"
    )]
    Stale,
    /// Another key than that of the path signed.
    #[error("the request must be signed with the subscription's key")]
    AnotherKey,
    /// The signature isn't the key's over this request.
    #[error("invalid signature")]
    BadSignature,
}

impl Request<'_> {
    /// What is signed at `at`.
    pub fn signed_text(&self, at: u64) -> String {
        let body = base64url::encode(&sha256(self.body));
        let (method, target) = (self.method, self.target);
        format!("{REQUEST_LABEL}\n{method}\n{target}\n{at}\n{body}")
    }

    /// What the request is remembered by, signed by `subscription` at `at`.
    pub fn replay_key(&self, subscription: &Did, at: u64) -> ReplayKey {
        let did = subscription.to_string();
        let signed = self.signed_text(at);
        ReplayKey(sha256_of_parts(&[did.as_bytes(), b"\n", signed.as_bytes()]))
    }

    /// The `Authorization` that a device sends with it.
    pub fn authorize(&self, key: &SigningKey, at: u64) -> String {
        let signature = base64url::encode(&key.sign(self.signed_text(at).as_bytes()));
        format!(
            "{REQUEST_SCHEME} did={}, at={at}, sig={signature}",
            key.did()
        )
    }

    /// Whether `subscription` signed the request. `now` is in seconds since 1970.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(
        &self,
        authorization: Option<&str>,
        subscription: &Did,
        now: u64,
    ) -> Result<SignedRequest, NotSigned> {
        let header = authorization.and_then(Header::read);
        let header = header.ok_or(NotSigned::Malformed)?;
        if now.abs_diff(header.at) > REQUEST_WINDOW_SECONDS {
            return Err(NotSigned::Stale);
        }
        if header.did != subscription.to_string() {
            return Err(NotSigned::AnotherKey);
        }
        let signature = parse_signature(header.signature).map_err(|_| NotSigned::BadSignature)?;
        let signed = self.signed_text(header.at);
        if !subscription
            .public_key()
            .verify(signed.as_bytes(), &signature)
        {
            return Err(NotSigned::BadSignature);
        }
        Ok(SignedRequest {
            subscription: *subscription,
            at: header.at,
            replay_key: self.replay_key(subscription, header.at),
        })
    }
}

/// An `Authorization`, taken apart.
struct Header<'a> {
    did: &'a str,
    at: u64,
    signature: &'a str,
}

impl<'a> Header<'a> {
    /// `^Minca did=(did:key:z[1-9A-HJ-NP-Za-km-z]{1,120}), at=(\d{1,12}), sig=([A-Za-z0-9_-]{1,200})$`
    fn read(text: &'a str) -> Option<Header<'a>> {
        let text = text.strip_prefix(REQUEST_SCHEME)?.strip_prefix(" did=")?;
        let (did, text) = text.split_once(", at=")?;
        let (at, signature) = text.split_once(", sig=")?;
        let is_base58 = |byte: u8| byte.is_ascii_alphanumeric() && !b"0OIl".contains(&byte);
        let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_good = is_made_of(
            did.strip_prefix("did:key:z")?,
            MAX_KEY_CHARACTERS,
            is_base58,
        ) && is_made_of(at, MAX_TIME_DIGITS, |byte| byte.is_ascii_digit())
            && is_made_of(signature, MAX_SIGNATURE_CHARACTERS, is_base64url);
        if !is_good {
            return None;
        }
        let at = at.parse().ok()?;
        Some(Header { did, at, signature })
    }
}

fn is_made_of(text: &str, most: usize, of: impl Fn(u8) -> bool) -> bool {
    (1..=most).contains(&text.len()) && text.bytes().all(of)
}

impl fmt::Display for ReplayKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base64url::encode(&self.0))
    }
}

impl fmt::Debug for ReplayKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplayKey({self})")
    }
}
