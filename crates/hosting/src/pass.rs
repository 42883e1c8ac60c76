//! Passes: the records by which a host is let carry a space (08 §10.2).

use std::fmt;

use minca_record::base64url;
use minca_record::constitution::{Constitution, ConstitutionError};
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, identity_key};
use minca_record::hash::hex40;
use minca_record::json::{Object, Value};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::names::PASS_VERSIONS;

/// The most passes that count in one carry space (08 §17.2).
pub const MAX_PASSES: usize = 5_000;

/// A request to host one space. Any read key in the pass is discarded: readers are admitted on the
/// key that the space's own history names (03 §14).
#[derive(Clone)]
pub struct Pass {
    space: Constitution,
}

/// Why a pass doesn't count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PassRefusal {
    /// It is of another version.
    #[error("unsupported pass version; expected 1 or 2")]
    Version,
    /// Its space is no good, or can't be judged.
    #[error(transparent)]
    Space(#[from] ConstitutionError),
    /// Its read seed is malformed.
    #[error("`read` must be 32 bytes in base64url")]
    ReadSeed,
    /// The seed is that of another key.
    #[error("the read key must be the space's first read key or the one named in the pass")]
    ReadKey,
    /// It is at another record key than its space's.
    #[error("the pass's record key must be derived from its space id")]
    Key,
    /// It names the carry space it is in.
    #[error("a pass must not refer to its own carry space")]
    Itself,
}

impl Pass {
    /// Reads a pass's body.
    ///
    /// # Errors
    /// The first rule that fails.
    pub fn read(body: &Value) -> Result<Pass, PassRefusal> {
        let member = |name| body.as_object().and_then(|body| body.get(name));
        let version = member("v").and_then(Value::whole_number);
        if !version.is_some_and(|version| PASS_VERSIONS.contains(&version)) {
            return Err(PassRefusal::Version);
        }
        let space = Constitution::check(member("space").cloned().unwrap_or(Value::Null))?;
        // Only version 1 defines `read`.
        if let (Some(1), Some(first), Some(seed)) = (version, space.read_key(), member("read")) {
            let seed = seed
                .as_str()
                .and_then(|seed| base64url::decode_exact::<32>(seed).ok());
            let seed = Zeroizing::new(seed.ok_or(PassRefusal::ReadSeed)?);
            let read_key = identity_key(&*seed).did();
            let named = member("readKey").and_then(Value::as_str);
            if read_key != *first && named != Some(&*read_key.to_string()) {
                return Err(PassRefusal::ReadKey);
            }
        }
        Ok(Pass { space })
    }

    /// The space.
    pub fn space(&self) -> &Constitution {
        &self.space
    }
}

/// Shows nothing: which spaces are carried for whom is nobody's business.
impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pass(..)")
    }
}

/// The record key of the pass for a space.
pub fn pass_key(space: &ContentId) -> String {
    format!("pass:{}", hex40(&space.to_string()))
}

/// A pass's body, as a device writes it: `key` is the current key of a private space.
pub fn pass_body(space: &Constitution, key: Option<&SpaceKey>) -> Object {
    let mut body = Object::from([
        ("v", Value::from(PASS_VERSIONS[0])),
        ("space", space.as_handed_around().into()),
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
