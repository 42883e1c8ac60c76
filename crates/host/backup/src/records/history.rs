//! The objects of one record, safe against stalled writers without conditional requests.
//!
//! Each revision has its own key, a deletion is a tombstone, and readers take the highest revision.
//! A late request can therefore only add or remove a superseded object. Revisions are encrypted
//! together with their keys, so any damage or forgery is detected. A head is not authenticated in full.

use std::collections::HashSet;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use minca_hosting::document::BucketSecret;
use minca_record::hex;

use super::kind::Kind;
use crate::error::BucketError;
use crate::host_bucket::{HostBucket, ReadOutcome};
use crate::keys::{DOCUMENT_SUFFIX, QUARANTINE};

/// Size limit of a document. Larger objects are not read.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

pub(super) const UNREADABLE: BucketError = BucketError::InvalidDocument(
    "a record's backup is damaged, has a newer format, or was encrypted with another host key",
);

pub(super) const TOO_LARGE: BucketError =
    BucketError::InvalidDocument("a record is too large to encrypt");

/// The latest state of a record in the bucket.
#[derive(Clone, Debug, PartialEq)]
pub enum Backup<V> {
    /// The record was never backed up.
    Missing,
    /// The record was deleted at this revision.
    Deleted(u64),
    /// The record's latest revision.
    Present(V),
    /// The latest document is damaged or has an unknown format. Contains its revision, if known.
    Unreadable(Option<u64>),
}

/// A record's backup, and the condition of its objects.
pub(super) struct Reading<V> {
    pub(super) backup: Backup<V>,
    /// Whether the value comes from a revision's own object, rather than from the head.
    pub(super) is_authentic: bool,
    /// Whether the head matches the latest revision, or the tombstone is the only object.
    pub(super) is_complete: bool,
}

/// One object of a [`History`]. A tombstone sorts after the revision that it deletes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    revision: u64,
    is_tombstone: bool,
}

impl Entry {
    fn document(revision: u64) -> Entry {
        Entry {
            revision,
            is_tombstone: false,
        }
    }

    fn parse(name: &str) -> Option<Entry> {
        let (revision, extension) = name.split_once('.')?;
        let entry = Entry {
            revision: revision.parse().ok()?,
            is_tombstone: extension == "deleted",
        };
        (entry.name() == name).then_some(entry)
    }

    fn name(self) -> String {
        let extension = if self.is_tombstone { "deleted" } else { "json" };
        format!("{}.{extension}", self.revision)
    }
}

/// The objects of one record.
pub(super) struct History<'a, K: Kind> {
    bucket: &'a HostBucket,
    secret: &'a BucketSecret,
    pub(super) id: K::Id,
    /// The id as it appears in keys.
    name: String,
}

impl<'a, K: Kind> History<'a, K> {
    /// Fails if `id` is malformed.
    pub(super) fn new(
        bucket: &'a HostBucket,
        secret: &'a BucketSecret,
        id: &str,
    ) -> Result<Self, BucketError> {
        let malformed = BucketError::InvalidDocument("a record's id is malformed");
        Ok(History {
            bucket,
            secret,
            id: K::parse_id(id).ok_or(malformed)?,
            name: escape(id),
        })
    }

    /// Reads the later of the highest listed entry and the head. The head compensates for a stale
    /// listing, and is all that a reference host's bucket has.
    pub(super) async fn read(&self) -> Result<Reading<K::Value>, BucketError> {
        loop {
            let (entries, head) = tokio::try_join!(self.entries(), self.read_head())?;
            let has_head = !matches!(head, ReadOutcome::Missing);
            let head = valid(head);
            let head_entry = (head.as_ref()).map(|head| Entry::document(K::revision(head)));
            let mut is_authentic = false;
            let mut is_complete = false;
            let backup = match entries.last().copied().max(head_entry) {
                None if has_head => Backup::Unreadable(None),
                None => Backup::Missing,
                Some(latest) if latest.is_tombstone => {
                    is_complete = entries.len() == 1 && !has_head;
                    Backup::Deleted(latest.revision)
                }
                Some(latest) => match (self.read_entry(latest).await?, head) {
                    (ReadOutcome::Valid((value, _)), head) => {
                        is_authentic = true;
                        is_complete = K::HEADS.is_none() || head.as_ref() == Some(&value);
                        Backup::Present(value)
                    }
                    (ReadOutcome::Missing, _) if K::IS_IMMUTABLE => Backup::Missing,
                    // The writer of a later entry has removed this one since it was listed.
                    _ if self.entries().await?.pop() > Some(latest) => continue,
                    (_, Some(head)) if head_entry == Some(latest) => Backup::Present(head),
                    _ => Backup::Unreadable(Some(latest.revision)),
                },
            };
            return Ok(Reading {
                backup,
                is_authentic,
                is_complete,
            });
        }
    }

    /// Stores `value` as a revision and then updates the other objects. If `may_exist` is set, first
    /// copies the revision's current object to the quarantine.
    pub(super) async fn write(&self, value: &K::Value, may_exist: bool) -> Result<(), BucketError> {
        let entry = Entry::document(K::revision(value));
        let key = self.key(entry);
        let sealed = (self.secret).encrypt(&key, &K::encode(value, self.secret)?, random()?);
        self.bucket.checkpoint().await?;
        if may_exist {
            self.quarantine(&key).await?;
        }
        self.bucket
            .put(&key, sealed.map_err(|_| TOO_LARGE)?)
            .await?;
        self.complete(entry.revision).await
    }

    /// Updates the head and removes the superseded objects of a `revision` that is stored.
    pub(super) async fn complete(&self, revision: u64) -> Result<(), BucketError> {
        if K::IS_IMMUTABLE {
            return Ok(());
        }
        self.supersede(Entry::document(revision)).await
    }

    /// Stores a tombstone, and removes all earlier objects, including damaged and quarantined ones.
    pub(super) async fn delete(&self, revision: u64) -> Result<(), BucketError> {
        let tombstone = Entry {
            revision,
            is_tombstone: true,
        };
        self.bucket.checkpoint().await?;
        self.bucket.put(&self.key(tombstone), "{}").await?;
        self.supersede(tombstone).await
    }

    /// Makes `entry`, or a later one, the head. Then removes the entries before it.
    async fn supersede(&self, mut entry: Entry) -> Result<(), BucketError> {
        let entries = loop {
            let is_stored = self.update_head(entry).await?;
            let entries = self.entries().await?;
            match entries.last() {
                // Another process wrote a later entry, and its head may just have been overwritten.
                Some(latest) if *latest > entry => entry = *latest,
                _ if is_stored => break entries,
                _ => return Err(UNREADABLE),
            }
        };
        if entry.is_tombstone {
            let bucket = self.bucket;
            let folder = self.quarantine_folder();
            let names = (bucket.objects()).list_parsed(&folder, |name, _| Some(name.to_owned()));
            let names: Vec<String> = names.try_collect().await?;
            let keys: Vec<_> = names
                .iter()
                .map(|name| format!("{folder}/{name}"))
                .collect();
            bucket.delete_all(keys.into_iter(), &folder).await?;
        }
        for old in entries.into_iter().filter(|old| *old < entry) {
            // An unreadable revision may hold changes that the later ones lack.
            if entry.is_tombstone
                || old.is_tombstone
                || valid(self.read_entry(old).await?).is_some()
            {
                self.bucket.delete(&self.key(old)).await?;
            }
        }
        Ok(())
    }

    /// Reads `entry` back and copies it to the head. Returns false if it is not stored intact.
    async fn update_head(&self, entry: Entry) -> Result<bool, BucketError> {
        let mut document = None;
        if !entry.is_tombstone {
            let Some((_, stored)) = valid(self.read_entry(entry).await?) else {
                return Ok(false);
            };
            document = Some(stored);
        }
        let Some(key) = self.head_key() else {
            return Ok(true);
        };
        match (self.read_head().await?, document) {
            (ReadOutcome::Valid(head), _) if K::revision(&head) > entry.revision => {}
            (_, None) => self.bucket.delete(&key).await?,
            (head, Some(document)) => {
                if matches!(head, ReadOutcome::Corrupt) {
                    self.quarantine(&key).await?;
                }
                self.bucket.put(&key, document).await?;
            }
        }
        Ok(true)
    }

    /// Keeps a copy of an object that is about to be replaced, if it exists. The provider makes the
    /// copy, because the object may be intact although this process cannot read it.
    async fn quarantine(&self, key: &str) -> Result<(), BucketError> {
        let name = hex::encode(&random::<16>()?);
        let copy = format!("{}/{name}", self.quarantine_folder());
        match self.bucket.objects().copy(key, &copy).await {
            Err(BucketError::NotFound) => return Ok(()),
            copied => copied?,
        }
        let kind = K::KIND.name();
        tracing::warn!(
            kind,
            "replacing a record's damaged backup; a copy is in host/quarantine/"
        );
        Ok(())
    }

    /// Lists the entries in ascending order.
    async fn entries(&self) -> Result<Vec<Entry>, BucketError> {
        if K::IS_IMMUTABLE {
            return Ok(vec![Entry::document(0)]);
        }
        let folder = format!("{}/{}", K::PREFIX, self.name);
        let listed = (self.bucket.objects()).list_parsed(&folder, |key, _| Entry::parse(key));
        let mut entries: Vec<Entry> = listed.try_collect().await?;
        entries.sort_unstable();
        Ok(entries)
    }

    /// Reads a revision's value and its decrypted document.
    async fn read_entry(
        &self,
        entry: Entry,
    ) -> Result<ReadOutcome<(K::Value, Vec<u8>)>, BucketError> {
        let key = self.key(entry);
        let open = |sealed: Bytes| {
            let document = self.secret.decrypt(&key, &sealed)?.to_vec();
            Some((K::decode(&self.id, &document, self.secret)?, document))
        };
        (self.bucket.objects())
            .get_parsed(&key, MAX_DOCUMENT_BYTES, open)
            .await
    }

    async fn read_head(&self) -> Result<ReadOutcome<K::Value>, BucketError> {
        let Some(key) = self.head_key() else {
            return Ok(ReadOutcome::Missing);
        };
        let decode = |document: Bytes| K::decode(&self.id, &document, self.secret);
        (self.bucket.objects())
            .get_latest(&key, MAX_DOCUMENT_BYTES, decode, K::revision)
            .await
    }

    fn key(&self, entry: Entry) -> String {
        if K::IS_IMMUTABLE {
            return format!("{}/{}", K::PREFIX, self.name);
        }
        format!("{}/{}/{}", K::PREFIX, self.name, entry.name())
    }

    fn head_key(&self) -> Option<String> {
        K::HEADS.map(|heads| format!("{heads}/{}{DOCUMENT_SUFFIX}", self.name))
    }

    fn quarantine_folder(&self) -> String {
        format!("{QUARANTINE}/{}/{}", K::KIND.name(), self.name)
    }
}

/// The ids of records, in no order.
pub(super) type Ids = BoxStream<'static, Result<String, BucketError>>;

/// Lists the records that have any object.
pub(super) fn list<K: Kind>(bucket: &HostBucket) -> Ids {
    let mut ids = list_revisions::<K>(bucket);
    if let Some(heads) = K::HEADS {
        let heads = bucket.objects().list_parsed(heads, |key, _| {
            unescape::<K>(key.strip_suffix(DOCUMENT_SUFFIX)?)
        });
        ids = ids.chain(heads).boxed();
    }
    let mut seen = HashSet::new();
    let is_new = move |id: &String| {
        // The objects of one folder are listed together, so only heads need a longer memory. Only
        // subscriptions, which have heads, can have a folder in each spelling.
        if K::HEADS.is_none() && !seen.contains(id) {
            seen.clear();
        }
        future::ready(seen.insert(id.clone()))
    };
    ids.try_filter(is_new).boxed()
}

/// Lists the record of every revision and tombstone.
pub(super) fn list_revisions<K: Kind>(bucket: &HostBucket) -> Ids {
    (bucket.objects()).list_parsed(K::PREFIX, |key, _| parse_revision_key::<K>(key))
}

/// The id in the key of a revision or a tombstone. `key` is relative to [`Kind::PREFIX`].
pub(super) fn parse_revision_key<K: Kind>(key: &str) -> Option<String> {
    if K::IS_IMMUTABLE {
        return unescape::<K>(key);
    }
    let (name, entry) = key.rsplit_once('/')?;
    Entry::parse(entry).and(unescape::<K>(name))
}

/// The colon is the only character of an id that keys escape.
pub(crate) fn escape(id: &str) -> String {
    id.replace(':', "%3A")
}

/// The id that `name` stands for in keys, if it is valid.
pub(super) fn unescape<K: Kind>(name: &str) -> Option<String> {
    Some(name.replace("%3A", ":")).filter(|id| escape(id) == name && K::parse_id(id).is_some())
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], BucketError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        BucketError::Unavailable(format!("the random number generator failed: {error}"))
    })?;
    Ok(bytes)
}

fn valid<T>(outcome: ReadOutcome<T>) -> Option<T> {
    match outcome {
        ReadOutcome::Valid(value) => Some(value),
        ReadOutcome::Missing | ReadOutcome::Corrupt => None,
    }
}
