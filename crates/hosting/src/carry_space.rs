//! Reading an account's carry space (08 §10): the one place in a host that opens an envelope.

use std::fmt;

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::did::Did;
use minca_record::envelope::{self, RECORD_BODY};
use minca_record::json::{self, MESSAGE_DEPTH, Object, Value};
use minca_record::note::Note;
use minca_record::version::{Checked, Version, check_scope_in_own_space};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::names::{CARRY_CLOSED, PASS_VERSIONS, PASSES};
use crate::pass::{Pass, PassRefusal, pass_key};

/// What reads the records of one carry space that are for the host.
///
/// Made from an invite alone ([`attach`](crate::attach::attach)). Of the space's key it keeps what
/// opens envelopes, gives it to nobody, and opens with it passes only.
pub struct CarrySpace {
    space: ContentId,
    account: Did,
    seal_key: Zeroizing<[u8; 32]>,
    key_id: String,
}

/// A record of a carry space that says something to the host.
#[derive(Clone, Debug)]
pub enum Entry {
    /// Carry a space.
    Pass(Box<Pass>),
    /// Carry nothing for this carry space any more, and forget it.
    Closed,
}

/// Why a record of a carry space says nothing to the host. Its version is kept and served all the
/// same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NoEntry {
    /// It is of another space.
    #[error("the version does not belong to the carry space")]
    Space,
    /// It is not in `sys.pass`.
    #[error("the record is not a pass")]
    Collection,
    /// It is deleted.
    #[error("the record is deleted")]
    Deleted,
    /// Another account wrote it, or a key that may not speak for the account as a whole.
    #[error("the version must be written by the account itself")]
    Author,
    /// It is sealed with another key, or not as it should be.
    #[error("the body cannot be decrypted")]
    Sealed,
    /// What is where a carry space is closed doesn't close it.
    #[error("expected `v` 1 or 2 and `closed` true")]
    Closing,
    /// The pass doesn't count.
    #[error(transparent)]
    Pass(#[from] PassRefusal),
}

impl CarrySpace {
    pub(crate) fn new(space: ContentId, account: Did, key: &SpaceKey) -> CarrySpace {
        CarrySpace {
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

    /// The account whose it is.
    pub fn account(&self) -> Did {
        self.account
    }

    /// Reads a record by its current version, which stands.
    ///
    /// # Errors
    /// The first reason why it says nothing to the host.
    pub fn read(&self, current: &Checked) -> Result<Entry, NoEntry> {
        let version = &current.version;
        if version.space() != Some(self.space) {
            return Err(NoEntry::Space);
        }
        let (collection, key) = (version.collection(), version.key());
        if collection != PASSES {
            return Err(NoEntry::Collection);
        }
        if version.deleted() {
            return Err(NoEntry::Deleted);
        }
        if current.root != self.account || !may_write_in_carry_space(current) {
            return Err(NoEntry::Author);
        }
        let body = self.open(version).ok_or(NoEntry::Sealed)?;
        if key == CARRY_CLOSED {
            return is_closing(&body)
                .then_some(Entry::Closed)
                .ok_or(NoEntry::Closing);
        }
        let pass = Pass::read(&body)?;
        if pass.space().id() == self.space {
            return Err(PassRefusal::Itself.into());
        }
        if key != pass_key(&pass.space().id()) {
            return Err(PassRefusal::Key.into());
        }
        Ok(Entry::Pass(Box::new(pass)))
    }

    /// The content of a sealed body (03 §8.3).
    fn open(&self, version: &Version) -> Option<Value> {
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
        let opened = envelope::open(&self.seal_key, RECORD_BODY, &bound, &sealed).ok()?;
        let opened = json::read(&Zeroizing::new(opened), MESSAGE_DEPTH).ok()?;
        opened.into_object()?.remove("body")
    }
}

/// Shows nothing: whose spaces are carried is nobody's business, and the key less so.
impl fmt::Debug for CarrySpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CarrySpace(..)")
    }
}

/// Whether who signed a version may write it in a carry space: a key with a note must be let write
/// about the account itself, but for access changes, which go by their own rule (08 §10.1).
///
/// A host refuses others there when they come. It knows of no other space that it is an account's own.
pub fn may_write_in_carry_space(checked: &Checked) -> bool {
    let version = &checked.version;
    let Some(proof) = version.proof() else {
        return true;
    };
    let note = Note::check(proof, &checked.author);
    note.is_ok_and(|note| check_scope_in_own_space(version, &note).is_ok())
}

/// The body at [`CARRY_CLOSED`].
fn is_closing(body: &Value) -> bool {
    let Some(body) = body.as_object() else {
        return false;
    };
    let version = body.get("v").and_then(Value::whole_number);
    version.is_some_and(|version| PASS_VERSIONS.contains(&version))
        && body.get("closed").and_then(Value::as_bool) == Some(true)
}
