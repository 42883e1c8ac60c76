//! Builds and signs versions (02 §13). Fields can be set to arbitrary values, so tests can also
//! build invalid versions.

use clock::UnixTime;
use data_encoding::BASE32_NOPAD;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::record_key::owned_key;
use minca_record::signing::SigningKey;
use minca_record::version::{Chain, LogPosition, Version};

use crate::model::identity::randomness::{Randomness, RandomnessError, random_bytes};

/// The fields that a version's signature does not cover (02 §3.2).
const UNSIGNED_FIELDS: [&str; 3] = ["id", "signature", "body"];

/// An unsigned version.
#[derive(Clone, Debug, PartialEq)]
pub struct Draft {
    object: Object,
}

/// A version's position in its record's chain (02 §4.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// 0 for a first version.
    pub seq: u64,
    /// The previous and first versions, or `None` for a first version.
    pub chain: Option<Chain>,
}

impl Position {
    /// The position of a record's first version.
    pub const FIRST: Position = Position {
        seq: 0,
        chain: None,
    };

    /// Returns the position of the version that replaces `current`.
    pub fn after(current: &Version) -> Position {
        let chain = Chain {
            prev: current.id(),
            genesis: current.genesis().unwrap_or(current.id()),
        };
        Position {
            seq: current.seq() + 1,
            chain: Some(chain),
        }
    }
}

impl Draft {
    /// Creates a draft in `space` whose `seen` lists only the constitution.
    pub fn new(
        space: ContentId,
        collection: &str,
        key: &str,
        position: Position,
        log: LogPosition,
        created_at: UnixTime,
    ) -> Draft {
        let space = space.to_string();
        let mut object = Object::from([
            ("space", Value::from(space.as_str())),
            ("seen", Value::Array(vec![Value::from(space)])),
            ("collection", Value::from(collection)),
            ("key", Value::from(key)),
            ("seq", Value::from(position.seq)),
            ("createdAt", Value::from(created_at.to_string())),
        ]);
        if let Some(chain) = position.chain {
            object.insert("prev", chain.prev.to_string());
            object.insert("genesis", chain.genesis.to_string());
        }
        let mut log_json = Object::from([("n", log.n)]);
        if let Some(prev) = log.prev {
            log_json.insert("prev", prev.to_string());
        }
        object.insert("log", log_json);
        Draft { object }
    }

    /// Sets the body and its hash. The body must already be encrypted if required.
    pub fn body(mut self, body: Value) -> Draft {
        let hash = ContentId::of(&body.canonical());
        self.object.insert("bodyHash", hash.to_string());
        self.object.insert("body", body);
        self
    }

    /// Marks the version as a delete.
    pub fn delete(self) -> Draft {
        self.set("deleted", true)
    }

    /// Sets the field `name`.
    pub fn set(mut self, name: &str, value: impl Into<Value>) -> Draft {
        self.object.insert(name, value);
        self
    }

    /// Sets the field `name` to a list, or leaves the field out if the list is empty (02 §3.1).
    pub(crate) fn list(self, name: &str, elements: Vec<Value>) -> Draft {
        if elements.is_empty() {
            self.without(name)
        } else {
            self.set(name, elements)
        }
    }

    /// Removes the field `name`.
    pub fn without(mut self, name: &str) -> Draft {
        self.object.remove(name);
        self
    }

    /// Sets `author` if it is missing, then computes `id` and `signature` (02 §3.2). The result is
    /// not validated.
    pub fn sign(mut self, key: &SigningKey) -> Object {
        if !self.object.contains("author") {
            self.object.insert("author", key.did().to_string());
        }
        let mut payload = Vec::new();
        self.object
            .write_canonical_without(&UNSIGNED_FIELDS, &mut payload);
        self.object
            .insert("id", ContentId::of(&payload).to_string());
        self.object
            .insert("signature", base64url::encode(&key.sign(&payload)));
        self.object
    }
}

/// Generates a record key that the account `root` owns in `collection`: its owner part and 26
/// random base32 characters (02 §4.1).
///
/// # Errors
/// [`RandomnessError`] if the random number generator fails.
pub fn new_record_key(
    root: &Did,
    collection: &str,
    randomness: &mut dyn Randomness,
) -> Result<String, RandomnessError> {
    let name = BASE32_NOPAD
        .encode(&random_bytes::<16>(randomness)?)
        .to_ascii_lowercase();
    Ok(owned_key(&root.to_string(), collection, &name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::identity::Account;
    use crate::model::identity::randomness::SeededRandomness;
    use minca_record::protocol::Protocol;
    use minca_record::record_key::{is_record_key, owner_part};

    const SPACE: &str = "blm7z6wkumdjs43sxki3lv27z5x6qtwa345vmlzjco2mxxau3jmhq";

    fn draft(account: &Account) -> Draft {
        let did = account.did().to_string();
        let key = Protocol::ALL[0].owned_key(&did, "app.todo.item", "mfrggzdfmztwq2lknnwg23tpoa");
        let log = LogPosition { n: 0, prev: None };
        let created_at = UnixTime::from_milliseconds(1_790_424_000_000);
        let space = ContentId::parse(SPACE).unwrap();
        let body = Object::from([("text", Value::from("Buy milk")), ("done", false.into())]);
        let link = Object::from([("rel", "about"), ("to", "list.groceries")]);
        Draft::new(
            space,
            "app.todo.item",
            &key,
            Position::FIRST,
            log,
            created_at,
        )
        .body(body.into())
        .set("links", vec![link.into()])
    }

    #[test]
    fn first_version_matches_the_vectors() {
        let account = Account::from_seed(std::array::from_fn(|index| index as u8 + 1));
        let signed = draft(&account).sign(account.root_key());
        let text = |name| signed.get(name).and_then(Value::as_str).unwrap();
        assert_eq!(
            text("id"),
            "b4qb2gigv5spttzofaxr4iacxnmxhlnzore62ixv4ggmwkmq5uzja"
        );
        assert_eq!(
            text("signature"),
            "ushOw9_q3_ETJ_LpKraOmw8QKL0KPiS2IgBfSQJq_4lBLJUT8U_Y75spmoD6VMs67sOMxZUdB7t7cf5e9tsUPw"
        );
    }

    #[test]
    fn next_position_links_to_prev_and_genesis() {
        let account = Account::from_seed([3; 16]);
        let sign =
            |draft: Draft| Version::from_json(draft.sign(account.root_key()).into()).unwrap();
        let first = sign(draft(&account));
        let second = Position::after(&first);
        let expected = Chain {
            prev: first.id(),
            genesis: first.id(),
        };
        assert_eq!(
            second,
            Position {
                seq: 1,
                chain: Some(expected)
            }
        );
        let log = LogPosition {
            n: 1,
            prev: Some(first.id()),
        };
        let space = ContentId::parse(SPACE).unwrap();
        let now = UnixTime::from_milliseconds(0);
        let version = sign(Draft::new(space, "app.note", first.key(), second, log, now).delete());
        let third = Position::after(&version);
        let expected = Chain {
            prev: version.id(),
            genesis: first.id(),
        };
        assert_eq!(
            third,
            Position {
                seq: 2,
                chain: Some(expected)
            }
        );
    }

    #[test]
    fn new_record_key_is_owned_by_the_account() {
        let did = Account::from_seed([3; 16]).did();
        let key = new_record_key(&did, "app.note", &mut SeededRandomness::new(1)).unwrap();
        assert!(is_record_key(&key));
        assert_eq!(
            owner_part(&key),
            owner_part(&owned_key(&did.to_string(), "app.note", "x"))
        );
        assert_eq!(key.len(), 26 + 1 + 26);
    }
}
