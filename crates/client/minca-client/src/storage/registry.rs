//! The registry store of a data folder: one file per entry, sealed under the account's local key
//! (05 §12, §14.3, §15).
//!
//! A space's first key may exist nowhere else, so the device also keeps a sealed copy of each key
//! ring, and merges the two.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use clock::UnixTime;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, local_key};
use minca_record::envelope::{self, AT_REST};
use minca_record::file_name::{decode_file_name, encode_file_name};
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use zeroize::Zeroizing;

use super::StorageError;
use super::directory::{Directory, Stamp};
use super::entries::Entries;
use crate::model::identity::Account;
use crate::model::identity::randomness::{SystemRandomness, random_bytes};
use crate::model::space::Space;

/// The prefix of the entry with a space's keys.
pub(crate) const KEYS: &str = "spacekey:";

const MAX_ENTRY_BYTES: u64 = 4 << 20;

/// The key that seals an account's entries at rest (01 §11.1).
#[derive(Clone)]
pub(crate) struct LocalKey(Zeroizing<[u8; 32]>);

impl LocalKey {
    pub(crate) fn new(account: &Account) -> LocalKey {
        LocalKey(Zeroizing::new(local_key(account.seed())))
    }

    /// Encrypts the value of the entry `entry`.
    pub(crate) fn seal(&self, entry: &str, value: &[u8]) -> io::Result<Vec<u8>> {
        let nonce = random_bytes(&mut SystemRandomness).map_err(io::Error::other)?;
        let bound = Object::from([("entry", entry)]);
        envelope::seal(&self.0, AT_REST, &bound, value, nonce).map_err(io::Error::other)
    }

    /// Decrypts a value. Returns `None` unless this account sealed it for `entry`.
    pub(crate) fn open(&self, entry: &str, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let opened = envelope::open(&self.0, AT_REST, &Object::from([("entry", entry)]), sealed);
        opened.ok().map(Zeroizing::new)
    }
}

impl fmt::Debug for LocalKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalKey(..)")
    }
}

/// An account's registry store. An entry is addressed by a prefix and a space id.
#[derive(Clone, Debug)]
pub(crate) struct Registry {
    entries: Entries,
    /// The parent of the device's directory for each space, which has the copy of its key ring.
    /// `None` for an account in memory.
    local_spaces: Option<Directory>,
    key: LocalKey,
    /// Counts the writes through this value and its clones.
    writes: Arc<AtomicU64>,
}

/// While this stays the same, so do the entries that it was taken of.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    writes: u64,
    /// These show the writes of other clients.
    stamps: BTreeMap<String, Stamp>,
}

impl Registry {
    pub(crate) fn new(entries: Directory, local_spaces: Directory, key: LocalKey) -> Registry {
        Registry {
            entries: Entries::Directory(entries),
            local_spaces: Some(local_spaces),
            key,
            writes: Arc::default(),
        }
    }

    pub(crate) fn in_memory(key: LocalKey) -> Registry {
        Registry {
            entries: Entries::Memory(Default::default()),
            local_spaces: None,
            key,
            writes: Arc::default(),
        }
    }

    /// Returns the spaces that have an entry with this prefix.
    pub(crate) fn list(&self, prefix: &str) -> Result<Vec<ContentId>, StorageError> {
        let id =
            |name: &String| ContentId::parse(decode_file_name(name)?.strip_prefix(prefix)?).ok();
        Ok(self.entries.names()?.iter().filter_map(id).collect())
    }

    pub(crate) fn contains(&self, prefix: &str, id: ContentId) -> Result<bool, StorageError> {
        self.entries.contains(&file_name(prefix, id))
    }

    /// Returns the fingerprint of all entries.
    pub(crate) fn fingerprint(&self) -> Result<Fingerprint, StorageError> {
        self.fingerprint_of_files(self.entries.names()?)
    }

    /// Returns the fingerprint of a space's entries with these prefixes.
    pub(crate) fn fingerprint_of(
        &self,
        prefixes: &[&str],
        id: ContentId,
    ) -> Result<Fingerprint, StorageError> {
        let names = prefixes.iter().map(|prefix| file_name(prefix, id));
        self.fingerprint_of_files(names.collect())
    }

    fn fingerprint_of_files(&self, names: Vec<String>) -> Result<Fingerprint, StorageError> {
        Ok(Fingerprint {
            writes: self.writes.load(Ordering::SeqCst),
            stamps: self.entries.stamps(names)?,
        })
    }

    /// Reads, decrypts and parses an entry. It is damaged if `parse` returns `None`.
    pub(crate) fn get<T>(
        &self,
        prefix: &str,
        id: ContentId,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, StorageError> {
        let name = file_name(prefix, id);
        let Some(sealed) = self.entries.read(&name, MAX_ENTRY_BYTES)? else {
            return Ok(None);
        };
        let opened = self.key.open(&format!("{prefix}{id}"), &sealed);
        match opened.and_then(|opened| parse(&opened)) {
            None => Err(StorageError::Damaged {
                path: self.entries.path(&name),
                remedy: match prefix {
                    KEYS => {
                        "restore it from a backup, or move it out of the folder and open the space \
                         on a device that has used it, which writes its keys back. Keep the file: \
                         it may have the only copy of a key"
                    }
                    _ => "restore it from a backup, or delete it and join the space again",
                },
            }),
            value => Ok(value),
        }
    }

    /// Seals and writes an entry, unless it already has this value.
    pub(crate) fn put(
        &self,
        prefix: &str,
        id: ContentId,
        value: &[u8],
    ) -> Result<(), StorageError> {
        if let Ok(Some(true)) = self.get(prefix, id, |stored| Some(stored == value)) {
            return Ok(());
        }
        let name = file_name(prefix, id);
        let sealed = self.key.seal(&format!("{prefix}{id}"), value);
        let sealed = sealed.map_err(StorageError::at(&self.entries.path(&name)))?;
        let written = self.entries.write(&name, &sealed);
        self.writes.fetch_add(1, Ordering::SeqCst);
        written
    }

    pub(crate) fn remove(&self, prefixes: &[&str], id: ContentId) -> Result<(), StorageError> {
        let names = prefixes.iter().map(|prefix| file_name(prefix, id));
        let removed = self.entries.remove(names);
        self.writes.fetch_add(1, Ordering::SeqCst);
        removed
    }

    /// Returns a space's keys in the folder, with the current one last, followed by those that only
    /// this device has.
    pub(crate) fn keys(&self, id: ContentId) -> Result<Vec<SpaceKey>, StorageError> {
        let ring = self.get(KEYS, id, KeyRing::parse)?;
        let mut keys = ring.unwrap_or_default().into_keys();
        let mut local_keys = self.local_ring(id)?.unwrap_or_default().into_keys();
        local_keys.retain(|key| !keys.contains(key));
        keys.extend(local_keys);
        Ok(keys)
    }

    /// Adds the keys of `space` to this device's copy and to the folder. No key is ever removed.
    pub(crate) fn merge_keys(&self, space: &Space) -> Result<(), StorageError> {
        let id = space.id();
        let local = self.local_ring(id);
        let saved = local.and_then(|ring| self.local(id).extend_ring(ring, space));
        self.extend_ring(self.get(KEYS, id, KeyRing::parse)?, space)?;
        saved
    }

    fn local(&self, id: ContentId) -> Registry {
        let Some(local_spaces) = &self.local_spaces else {
            return self.clone();
        };
        Registry {
            entries: Entries::Directory(local_spaces.join(id)),
            ..self.clone()
        }
    }

    /// Reads this device's copy of a key ring. A damaged copy counts as absent.
    fn local_ring(&self, id: ContentId) -> Result<Option<KeyRing>, StorageError> {
        match self.local(id).get(KEYS, id, KeyRing::parse) {
            Err(StorageError::Damaged { .. }) => Ok(None),
            ring => ring,
        }
    }

    fn extend_ring(&self, ring: Option<KeyRing>, space: &Space) -> Result<(), StorageError> {
        let KeyRing {
            mut object,
            mut keys,
        } = ring.unwrap_or_default();
        let stored_count = keys.len();
        for key in space.space_keys() {
            if !keys.iter().any(|(stored, _)| stored == key) {
                keys.push((key.clone(), key_json(key)));
            }
        }
        let newest = space.space_keys().last();
        let Some(newest) = newest.filter(|_| keys.len() > stored_count) else {
            return Ok(());
        };
        // A current key that this client lacks comes from a client that is further ahead.
        let current = object.str_member("current");
        if current.is_none_or(|current| space.key_by_id(current).is_some()) {
            object.insert("current", newest.key_id());
        }
        object.insert("keys", Value::array(keys.into_iter().map(|(_, json)| json)));
        self.put(KEYS, space.id(), &Zeroizing::new(object.canonical()))
    }
}

/// A `spacekey:` entry. The JSON is kept so that unknown fields survive a rewrite.
#[derive(Default)]
struct KeyRing {
    object: Object,
    keys: Vec<(SpaceKey, Value)>,
}

impl KeyRing {
    fn parse(bytes: &[u8]) -> Option<KeyRing> {
        let object = parse_object(bytes)?;
        let keys = object.get("keys")?.as_array()?.iter().map(|json| {
            let key = SpaceKey::parse(json.as_object()?.str_member("raw")?)?;
            Some((key, json.clone()))
        });
        let keys = keys.collect::<Option<_>>()?;
        Some(KeyRing { object, keys })
    }

    /// Returns the keys, with the current one last.
    fn into_keys(self) -> Vec<SpaceKey> {
        let current = self.object.str_member("current");
        let mut keys: Vec<SpaceKey> = self.keys.into_iter().map(|(key, _)| key).collect();
        keys.sort_by_cached_key(|key| current == Some(&key.key_id()));
        keys
    }
}

/// Parses a JSON object.
pub(crate) fn parse_object(bytes: &[u8]) -> Option<Object> {
    from_slice(bytes, MAX_MESSAGE_DEPTH).ok()?.into_object()
}

fn key_json(key: &SpaceKey) -> Value {
    Value::from(Object::from([
        ("id", Value::from(key.key_id())),
        ("raw", base64url::encode(key.bytes()).into()),
        ("createdAt", UnixTime::now().to_string().into()),
        ("version", 1_u32.into()),
    ]))
}

fn file_name(prefix: &str, id: ContentId) -> String {
    encode_file_name(&format!("{prefix}{id}"))
}
