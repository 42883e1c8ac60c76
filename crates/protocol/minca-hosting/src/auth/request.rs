//! Signs and verifies HTTP requests with a subscription key (08 §5.1, §5.2).

use std::fmt;

use minca_record::base64url;
use minca_record::did::Did;
use minca_record::file_name::encode_uri_component;
use minca_record::hash::{sha256, sha256_of_parts};
use minca_record::signature::parse_signature;
use minca_record::signing::SigningKey;
use thiserror::Error;

use crate::constants::{REQUEST_LABEL, REQUEST_SCHEME};

/// Maximum difference between a request's timestamp and the host's clock.
pub(crate) const REQUEST_WINDOW_SECONDS: u64 = 300;

const MAX_KEY_CHARACTERS: usize = 120;
const MAX_TIME_DIGITS: usize = 12;
const MAX_SIGNATURE_CHARACTERS: usize = 200;

/// The parts of an HTTP request that the signature covers.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The method, in upper case.
    pub method: &'a str,
    /// The path and query string, exactly as sent.
    pub target: &'a str,
    /// The complete body.
    pub body: &'a [u8],
}

// The target names a subscription, and the body may contain a key.
impl std::fmt::Debug for Request<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request")
            .field("method", &self.method)
            .finish_non_exhaustive()
    }
}

/// A request whose signature has been verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignedRequest {
    /// The subscription key that signed the request.
    pub subscription: Did,
    /// The signing time, in Unix seconds on the device's clock.
    pub signed_at: u64,
    /// Identifies the request for replay detection.
    pub replay_key: ReplayKey,
}

/// Identifies a signed request for replay detection (08 §5.3). It hashes the signed text instead of
/// the signature, because ECDSA signatures are malleable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplayKey(pub [u8; 32]);

/// Why a request failed authentication. All variants map to HTTP 401.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RequestAuthError {
    /// The `Authorization` header is missing or malformed.
    #[error("expected Authorization: {REQUEST_SCHEME} did=…, at=…, sig=…")]
    Malformed,
    /// The timestamp is outside the accepted window.
    #[error(
        "the signature's timestamp must be within {REQUEST_WINDOW_SECONDS} s of the host's time; \
         check the device's clock"
    )]
    Stale,
    /// The signing key is not the subscription key in the path.
    #[error("the request must be signed with the subscription's key")]
    WrongKey,
    /// The signature does not verify.
    #[error("invalid signature")]
    BadSignature,
}

impl Request<'_> {
    /// The text to sign, for the timestamp `at` in Unix seconds.
    pub fn signed_text(&self, at: u64) -> String {
        let body = base64url::encode(&sha256(self.body));
        let method = self.method;
        let target = self.target;
        format!("{REQUEST_LABEL}\n{method}\n{target}\n{at}\n{body}")
    }

    /// The replay key of this request when signed by `subscription` at `at`.
    pub fn replay_key(&self, subscription: &Did, at: u64) -> ReplayKey {
        let did = subscription.to_string();
        let signed = self.signed_text(at);
        ReplayKey(sha256_of_parts(&[did.as_bytes(), b"\n", signed.as_bytes()]))
    }

    /// Signs the request and returns the `Authorization` header value.
    pub fn authorize(&self, key: &SigningKey, at: u64) -> String {
        let signature = base64url::encode(&key.sign(self.signed_text(at).as_bytes()));
        format!(
            "{REQUEST_SCHEME} did={}, at={at}, sig={signature}",
            key.did()
        )
    }

    /// Verifies that `subscription` signed the request. `now` is in Unix seconds.
    ///
    /// # Errors
    /// [`RequestAuthError`] if the authorization is missing, malformed, outdated or not signed by
    /// that key.
    pub fn verify(
        &self,
        authorization: Option<&str>,
        subscription: &Did,
        now: u64,
    ) -> Result<SignedRequest, RequestAuthError> {
        let header = authorization.and_then(Header::parse);
        let header = header.ok_or(RequestAuthError::Malformed)?;
        if now.abs_diff(header.at) > REQUEST_WINDOW_SECONDS {
            return Err(RequestAuthError::Stale);
        }
        if header.did != subscription.to_string() {
            return Err(RequestAuthError::WrongKey);
        }
        let signature =
            parse_signature(header.signature).map_err(|_| RequestAuthError::BadSignature)?;
        let signed = self.signed_text(header.at);
        if !subscription
            .public_key()
            .verify(signed.as_bytes(), &signature)
        {
            return Err(RequestAuthError::BadSignature);
        }
        Ok(SignedRequest {
            subscription: *subscription,
            signed_at: header.at,
            replay_key: self.replay_key(subscription, header.at),
        })
    }

    /// Whether the signature is valid for this request with the DID in its path percent-encoded,
    /// which means that a proxy decoded the path. This only explains a
    /// [`RequestAuthError::BadSignature`]. The request is still invalid, because the signature
    /// covers the path exactly as sent (08 §5.1).
    pub fn was_decoded_in_transit(
        &self,
        authorization: Option<&str>,
        subscription: &Did,
        now: u64,
    ) -> bool {
        let did = subscription.to_string();
        let target = self.target.replacen(&did, &encode_uri_component(&did), 1);
        let original = Request {
            method: self.method,
            target: &target,
            body: self.body,
        };
        target != self.target && original.verify(authorization, subscription, now).is_ok()
    }
}

/// A parsed `Authorization` header.
struct Header<'a> {
    did: &'a str,
    at: u64,
    signature: &'a str,
}

impl<'a> Header<'a> {
    /// `^Minca did=(did:key:z[1-9A-HJ-NP-Za-km-z]{1,120}), at=(\d{1,12}),
    /// sig=([A-Za-z0-9_-]{1,200})$`
    fn parse(text: &'a str) -> Option<Header<'a>> {
        let text = text.strip_prefix(REQUEST_SCHEME)?.strip_prefix(" did=")?;
        let (did, text) = text.split_once(", at=")?;
        let (at, signature) = text.split_once(", sig=")?;
        let is_base58 = |byte: u8| byte.is_ascii_alphanumeric() && !b"0OIl".contains(&byte);
        let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_valid = consists_of(
            did.strip_prefix("did:key:z")?,
            MAX_KEY_CHARACTERS,
            is_base58,
        ) && consists_of(at, MAX_TIME_DIGITS, |byte| byte.is_ascii_digit())
            && consists_of(signature, MAX_SIGNATURE_CHARACTERS, is_base64url);
        if !is_valid {
            return None;
        }
        let at = at.parse().ok()?;
        Some(Header { did, at, signature })
    }
}

fn consists_of(text: &str, max_len: usize, is_allowed: impl Fn(u8) -> bool) -> bool {
    (1..=max_len).contains(&text.len()) && text.bytes().all(is_allowed)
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
