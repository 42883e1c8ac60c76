//! Decrypts and parses the records of an account's carry space (08 §10). This is the only place
//! where the host decrypts a record.

use std::fmt;

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::envelope::{self, RECORD_BODY};
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_record::note::Note;
use minca_record::version::{VerifiedVersion, Version, check_scope_in_own_space};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::constants::{CARRY_CLOSED, LINKS, PASS_VERSIONS, PASSES};
use crate::link::HostedLink;
use crate::pass::{Pass, PassError, pass_key};

/// Reads the passes, the short links and the close marker of one carry space.
///
/// It can only be constructed from an invite (see `attach::parse_invite`). It retains
/// only the seal key derived from the space key, never exposes it, and decrypts only `sys.pass`
/// and `sys.link` records.
pub struct CarrySpaceReader {
    space: ContentId,
    account: Did,
    seal_key: Zeroizing<[u8; 32]>,
    key_id: String,
}

/// An instruction to the host, decoded from a carry space record.
#[derive(Clone, Debug)]
pub enum CarryEntry {
    /// Host the space that the pass names.
    Pass(Box<Pass>),
    /// Stop hosting the spaces that this carry space references, and detach it.
    Closed,
}

/// Why a carry space record is not an instruction to the host. The version is still stored and
/// served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CarryEntryError {
    /// The version belongs to a different space.
    #[error("the version does not belong to the carry space")]
    WrongSpace,
    /// The record is in another collection.
    #[error("the record is not a pass")]
    WrongCollection,
    /// The record is deleted.
    #[error("the record is deleted")]
    Deleted,
    /// The author is a different account, or a key without account-wide authority.
    #[error("the version must be written by the account itself")]
    WrongAuthor,
    /// The body is sealed with a different key, or its envelope is malformed.
    #[error("the body cannot be decrypted")]
    Undecryptable,
    /// The record at the close marker's key is not a valid close marker.
    #[error("expected `v` 1 or 2 and `closed` true")]
    InvalidCloseMarker,
    /// The pass is invalid.
    #[error(transparent)]
    Pass(#[from] PassError),
}

impl CarrySpaceReader {
    pub(crate) fn new(space: ContentId, account: Did, key: &SpaceKey) -> CarrySpaceReader {
        CarrySpaceReader {
            space,
            account,
            seal_key: Zeroizing::new(key.seal_key()),
            key_id: key.key_id(),
        }
    }

    /// The carry space's id.
    pub fn space(&self) -> ContentId {
        self.space
    }

    /// The account that owns the carry space.
    pub fn account(&self) -> Did {
        self.account
    }

    /// Decodes a record. `current` must be the record's current version, and must stand.
    ///
    /// # Errors
    /// [`CarryEntryError`] unless the record is a valid pass or close marker from the account.
    pub fn read(&self, current: &VerifiedVersion) -> Result<CarryEntry, CarryEntryError> {
        let body = self.open(current, PASSES)?;
        let key = current.version.key();
        if key == CARRY_CLOSED {
            return is_close_marker(&body)
                .then_some(CarryEntry::Closed)
                .ok_or(CarryEntryError::InvalidCloseMarker);
        }
        let pass = Pass::from_json(&body)?;
        if pass.space().id() == self.space {
            return Err(PassError::SelfReference.into());
        }
        if key != pass_key(&pass.space().id()) {
            return Err(PassError::RecordKey.into());
        }
        Ok(CarryEntry::Pass(Box::new(pass)))
    }

    /// Like [`Self::read`], for a short link. `None` if the record is not a valid one.
    pub fn read_link(&self, current: &VerifiedVersion) -> Option<HostedLink> {
        HostedLink::parse(&current.version, &self.open(current, LINKS).ok()?)
    }

    /// Decrypts a record that the account wrote in `collection`.
    fn open(&self, current: &VerifiedVersion, collection: &str) -> Result<Value, CarryEntryError> {
        let version = &current.version;
        if version.space() != Some(self.space) {
            return Err(CarryEntryError::WrongSpace);
        }
        if version.collection() != collection {
            return Err(CarryEntryError::WrongCollection);
        }
        if version.deleted() {
            return Err(CarryEntryError::Deleted);
        }
        if current.root != self.account || !may_write_in_carry_space(current) {
            return Err(CarryEntryError::WrongAuthor);
        }
        self.decrypt_body(version)
            .ok_or(CarryEntryError::Undecryptable)
    }

    /// Decrypts a sealed body (03 §8.3).
    fn decrypt_body(&self, version: &Version) -> Option<Value> {
        let body = version.body()?.as_object()?;
        if body.get("keyId")?.as_str()? != self.key_id {
            return None;
        }
        let sealed = base64url::decode(body.get("sealed")?.as_str()?).ok()?;
        let bound = Object::from([
            ("space", self.space.to_string()),
            ("collection", version.collection().to_owned()),
            ("key", version.key().to_owned()),
            ("keyId", self.key_id.clone()),
        ]);
        let plaintext = envelope::open(&self.seal_key, RECORD_BODY, &bound, &sealed).ok()?;
        let plaintext = json::from_slice(&Zeroizing::new(plaintext), MAX_MESSAGE_DEPTH).ok()?;
        plaintext.into_object()?.remove("body")
    }
}

/// Redacted, so that the account and the key cannot reach logs.
impl fmt::Debug for CarrySpaceReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CarrySpaceReader(..)")
    }
}

/// Whether the version's signer may write it in a carry space (08 §10.1). A key that signs under a
/// note needs account-level write permission, except for access changes, which have their own rule.
///
/// The host refuses other versions on ingest. The check applies only to carry spaces, because the
/// host cannot tell whether any other space is an account's own.
pub(crate) fn may_write_in_carry_space(checked: &VerifiedVersion) -> bool {
    let version = &checked.version;
    let Some(proof) = version.proof() else {
        return true;
    };
    let note = Note::check(proof, &checked.author);
    note.is_ok_and(|note| check_scope_in_own_space(version, &note).is_ok())
}

/// Whether `body` is a valid close marker for the [`CARRY_CLOSED`] record.
fn is_close_marker(body: &Value) -> bool {
    let Some(body) = body.as_object() else {
        return false;
    };
    let version = body.get("v").and_then(Value::as_u64);
    version.is_some_and(|version| PASS_VERSIONS.contains(&version))
        && body.get("closed").and_then(Value::as_bool) == Some(true)
}
