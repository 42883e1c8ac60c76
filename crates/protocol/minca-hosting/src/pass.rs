//! Passes: the records that authorize a host to host a space (08 §10.2).

use std::fmt;

use minca_record::base64url;
use minca_record::constitution::{Constitution, ConstitutionError};
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, identity_key};
use minca_record::did::Did;
use minca_record::hash::hex40;
use minca_record::json::{Object, Value};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::constants::{PASS_KEY_PREFIX, PASS_VERSIONS};

/// Maximum number of passes honored per carry space (08 §17.2).
pub const MAX_PASSES: usize = 5_000;

/// A request to host one space. Its read key never admits anyone, because readers must prove the
/// key in the space's own history (03 §14).
#[derive(Clone)]
pub struct Pass {
    space: Constitution,
    read_key: Option<Did>,
}

/// Why a pass is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PassError {
    /// The format version is not supported.
    #[error("unsupported pass version; expected 1 or 2")]
    Version,
    /// The constitution is invalid or unsupported.
    #[error(transparent)]
    Space(#[from] ConstitutionError),
    /// The read seed is malformed.
    #[error("`read` must be 32 bytes in base64url")]
    ReadSeed,
    /// The read seed derives an unexpected key.
    #[error("the read key must be the space's first read key or the one named in the pass")]
    ReadKey,
    /// The record key does not match the space id.
    #[error("the pass's record key must be derived from its space id")]
    RecordKey,
    /// The pass names the carry space that contains it.
    #[error("a pass must not refer to its own carry space")]
    SelfReference,
}

impl Pass {
    /// Parses and validates the body of a pass.
    ///
    /// # Errors
    /// [`PassError`] if the pass is malformed, or its constitution or key is invalid.
    pub fn from_json(body: &Value) -> Result<Pass, PassError> {
        let member = |name| body.as_object().and_then(|body| body.get(name));
        let version = member("v").and_then(Value::as_u64);
        if !version.is_some_and(|version| PASS_VERSIONS.contains(&version)) {
            return Err(PassError::Version);
        }
        let space = Constitution::check(member("space").cloned().unwrap_or(Value::Null))?;
        let mut held_key = None;
        // Only version 1 defines `read`.
        if let (Some(1), Some(first_key), Some(seed)) = (version, space.read_key(), member("read"))
        {
            let seed = seed
                .as_str()
                .and_then(|seed| base64url::decode_exact::<32>(seed).ok());
            let seed = Zeroizing::new(seed.ok_or(PassError::ReadSeed)?);
            let read_key = identity_key(&*seed).did();
            let claimed_key = member("readKey").and_then(Value::as_str);
            if read_key != *first_key && claimed_key != Some(&*read_key.to_string()) {
                return Err(PassError::ReadKey);
            }
            held_key = Some(read_key);
        }
        Ok(Pass {
            space,
            read_key: held_key,
        })
    }

    /// The read key that the account held when it wrote the pass, if the pass says so.
    pub fn read_key(&self) -> Option<Did> {
        self.read_key
    }

    /// The constitution of the space to host.
    pub fn space(&self) -> &Constitution {
        &self.space
    }
}

/// Redacted, so that logs do not reveal which spaces are hosted for an account.
impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pass(..)")
    }
}

/// The record key of the pass for a space.
pub fn pass_key(space: &ContentId) -> String {
    format!("{PASS_KEY_PREFIX}{}", hex40(&space.to_string()))
}

/// Builds the body of a pass, as a device does. `key` is the current key of a private space.
pub fn pass_body(space: &Constitution, key: Option<&SpaceKey>) -> Object {
    let mut body = Object::from([
        ("v", Value::from(PASS_VERSIONS[0])),
        ("space", space.to_object_with_id().into()),
    ]);
    if let Some(key) = key {
        let read_key = key.read_key().did();
        body.insert("read", base64url::encode(&key.read_seed()));
        if space.read_key() != Some(&read_key) {
            body.insert("readKey", read_key.to_string());
        }
    }
    body
}
