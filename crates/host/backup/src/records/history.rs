//! Reads and writes the bucket objects that back up one host record. The layout tolerates delayed
//! writes without needing conditional requests.
//!
//! Each revision has its own object key, a deletion is stored as a tombstone, and readers take the
//! highest revision. A request that arrives late can therefore only add or remove an object that a
//! higher revision has superseded. Each revision is stored with authenticated encryption that also
//! covers its object key, so any damage or forgery is detected.
//!
//! A subscription also has a *head*: a copy of its latest revision at the key that the protocol
//! specifies. The head is only partly authenticated.

use std::collections::BTreeSet;

use billing::document::BucketSecret;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future};
use minca_record::hash::sha256;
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

/// The latest state of a host record in the bucket.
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

/// The result of [`History::read`]: a host record's backup, and whether the objects that store it
/// are authenticated and completely written.
pub(super) struct BackupSnapshot<V> {
    pub(super) backup: Backup<V>,
    /// Whether the value was read from a revision object, which is fully authenticated, rather than
    /// from the head (the protocol's copy of the latest revision).
    pub(super) is_authentic: bool,
    /// Whether the record's last write or deletion ran to its end. After a write, the head (the
    /// copy at the protocol's key, if the record has one) must equal the latest revision. After a
    /// deletion, the tombstone must be the record's only object.
    pub(super) is_complete: bool,
}

/// What [`History::write`] does with an object that already exists at the revision's key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExistingObject {
    /// Overwrites the object without looking for it, because the revision is expected to be new.
    Overwrite,
    /// Copies the object to the quarantine folder first.
    Quarantine,
}

/// One object of a [`History`]: a revision or a tombstone. A tombstone sorts after the revision
/// that it deletes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HistoryEntry {
    pub(super) revision: u64,
    pub(super) is_tombstone: bool,
}

impl HistoryEntry {
    fn document(revision: u64) -> HistoryEntry {
        HistoryEntry {
            revision,
            is_tombstone: false,
        }
    }

    fn parse(name: &str) -> Option<HistoryEntry> {
        let (revision, extension) = name.split_once('.')?;
        let entry = HistoryEntry {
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

/// The bucket objects that back up one host record: its revisions and its tombstone. A subscription
/// also has a head, which is a copy of the latest revision at the key that the protocol specifies.
pub(super) struct History<'a, K: Kind> {
    bucket: &'a HostBucket,
    secret: &'a BucketSecret,
    pub(super) id: K::Id,
    /// The record's id, escaped for use in object keys.
    name: String,
}

impl<'a, K: Kind> History<'a, K> {
    /// Creates a handle for the record `id` without sending a request. Fails if `id` is malformed.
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

    /// Reads the record's latest state. That is either the highest revision or tombstone in a
    /// listing, or the head (the copy at the protocol's key), whichever is newer. The head is
    /// needed because a listing can be stale, and because the protocol's reference implementation
    /// writes only heads.
    pub(super) async fn read(&self) -> Result<BackupSnapshot<K::Value>, BucketError> {
        loop {
            let (entries, head) = tokio::try_join!(self.entries(), self.read_head())?;
            let has_head = !matches!(head, ReadOutcome::Missing);
            let head = into_valid(head);
            let head_entry = head
                .as_ref()
                .map(|head| HistoryEntry::document(K::revision(head)));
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
                        is_complete = K::HEAD_PREFIX.is_none() || head.as_ref() == Some(&value);
                        Backup::Present(value)
                    }
                    (ReadOutcome::Missing, _) if K::IS_IMMUTABLE => Backup::Missing,
                    // Another process has written a later entry and removed this one since the
                    // listing, so start again.
                    _ if self.entries().await?.pop() > Some(latest) => continue,
                    (_, Some(head)) if head_entry == Some(latest) => Backup::Present(head),
                    _ => Backup::Unreadable(Some(latest.revision)),
                },
            };
            return Ok(BackupSnapshot {
                backup,
                is_authentic,
                is_complete,
            });
        }
    }

    /// Stores `value` as a revision object. Then updates the head (the copy at the protocol's key),
    /// if the record has one, and removes the earlier revisions.
    pub(super) async fn write(
        &self,
        value: &K::Value,
        existing: ExistingObject,
    ) -> Result<(), BucketError> {
        let entry = HistoryEntry::document(K::revision(value));
        let key = self.key(entry);
        let sealed = self
            .secret
            .encrypt(&key, &K::encode(value, self.secret)?, random()?);
        let sealed = sealed.map_err(|_| TOO_LARGE)?;
        self.bucket.checkpoint().await?;
        match existing {
            ExistingObject::Overwrite => self.bucket.put_hedged(&key, sealed).await?,
            ExistingObject::Quarantine => {
                self.quarantine(&key).await?;
                self.bucket.put(&key, sealed).await?;
            }
        }
        self.complete(entry.revision).await
    }

    /// Finishes the write of `revision`, whose object is already stored. Updates the head (the copy
    /// at the protocol's key), if the record has one, and removes the earlier revisions.
    pub(super) async fn complete(&self, revision: u64) -> Result<(), BucketError> {
        if K::IS_IMMUTABLE {
            return Ok(());
        }
        self.supersede(HistoryEntry::document(revision)).await
    }

    /// Stores a tombstone, and removes all earlier objects, including damaged and quarantined ones.
    pub(super) async fn delete(&self, revision: u64) -> Result<(), BucketError> {
        let tombstone = HistoryEntry {
            revision,
            is_tombstone: true,
        };
        self.bucket.checkpoint().await?;
        self.bucket.put_hedged(&self.key(tombstone), "{}").await?;
        self.supersede(tombstone).await
    }

    /// Updates the head (the record's copy at the protocol's key) to match the revision or
    /// tombstone `entry`. If another process writes a later entry meanwhile, uses that entry
    /// instead. Then removes the earlier entries.
    async fn supersede(&self, mut entry: HistoryEntry) -> Result<(), BucketError> {
        let entries = loop {
            let is_stored = self.update_head(entry).await?;
            let entries = self.entries().await?;
            match entries.last() {
                // Another process wrote a later entry, and this process may just have overwritten
                // the head with older data. Update the head again.
                Some(latest) if *latest > entry => entry = *latest,
                _ if is_stored => break entries,
                _ => return Err(UNREADABLE),
            }
        };
        if entry.is_tombstone {
            let bucket = self.bucket;
            let folder = self.quarantine_folder();
            let names = bucket
                .objects()
                .list_parsed(&folder, |name, _| Some(name.to_owned()));
            let names: Vec<String> = names.try_collect().await?;
            let keys = names.into_iter().map(|name| format!("{folder}/{name}"));
            bucket.delete_all(keys, &folder).await?;
        }
        for old in entries.into_iter().filter(|old| *old < entry) {
            // Keep an unreadable revision unless the record is deleted, because it may hold changes
            // that the later revisions lack.
            if entry.is_tombstone
                || old.is_tombstone
                || into_valid(self.read_entry(old).await?).is_some()
            {
                self.bucket.delete(&self.key(old)).await?;
            }
        }
        Ok(())
    }

    /// Reads the revision `entry` from the bucket and copies it to the head, which is the record's
    /// copy at the protocol's key. If `entry` is a tombstone, deletes the head instead. Returns
    /// false if the revision's object is missing or damaged.
    async fn update_head(&self, entry: HistoryEntry) -> Result<bool, BucketError> {
        let mut document = None;
        if !entry.is_tombstone {
            let Some((_, stored)) = into_valid(self.read_entry(entry).await?) else {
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

    /// Copies an object that is about to be replaced to the quarantine folder, if the object
    /// exists. The copy is made on the provider's side, because the object may be intact although
    /// this process cannot read it.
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

    /// Lists the record's revisions and tombstones in ascending order.
    async fn entries(&self) -> Result<Vec<HistoryEntry>, BucketError> {
        if K::IS_IMMUTABLE {
            return Ok(vec![HistoryEntry::document(0)]);
        }
        let folder = format!("{}/{}", K::PREFIX, self.name);
        let listed = self
            .bucket
            .objects()
            .list_parsed(&folder, |key, _| HistoryEntry::parse(key));
        let mut entries: Vec<HistoryEntry> = listed.try_collect().await?;
        entries.sort_unstable();
        Ok(entries)
    }

    /// Reads a revision's value and its decrypted document.
    async fn read_entry(
        &self,
        entry: HistoryEntry,
    ) -> Result<ReadOutcome<(K::Value, Vec<u8>)>, BucketError> {
        let key = self.key(entry);
        let open = |sealed: Bytes| {
            let document = self.secret.decrypt(&key, &sealed)?.to_vec();
            Some((K::decode(&self.id, &document, self.secret)?, document))
        };
        self.bucket
            .objects()
            .get_parsed(&key, MAX_DOCUMENT_BYTES, open)
            .await
    }

    async fn read_head(&self) -> Result<ReadOutcome<K::Value>, BucketError> {
        let Some(key) = self.head_key() else {
            return Ok(ReadOutcome::Missing);
        };
        let decode = |document: Bytes| K::decode(&self.id, &document, self.secret);
        self.bucket
            .objects()
            .get_latest(&key, MAX_DOCUMENT_BYTES, decode, K::revision)
            .await
    }

    fn key(&self, entry: HistoryEntry) -> String {
        if K::IS_IMMUTABLE {
            return format!("{}/{}", K::PREFIX, self.name);
        }
        format!("{}/{}/{}", K::PREFIX, self.name, entry.name())
    }

    /// Returns the key of an immutable record's only object, with the bucket's prefix.
    pub(super) fn object_key(&self) -> String {
        let key = self.key(HistoryEntry::document(0));
        self.bucket.objects().path(&key).to_string()
    }

    fn head_key(&self) -> Option<String> {
        K::HEAD_PREFIX.map(|heads| format!("{heads}/{}{DOCUMENT_SUFFIX}", self.name))
    }

    fn quarantine_folder(&self) -> String {
        format!("{QUARANTINE}/{}/{}", K::KIND.name(), self.name)
    }
}

/// A stream of host record ids, in no particular order.
pub(super) type IdStream = BoxStream<'static, Result<String, BucketError>>;

/// A digest of a record's id. It lets a pass remember a record in 16 bytes.
pub(super) type IdDigest = [u8; 16];

pub(super) fn id_digest(id: &str) -> IdDigest {
    let digest = sha256(id.as_bytes());
    std::array::from_fn(|index| digest[index])
}

/// An object in a listing: its record's id, and the revision or tombstone that its key names. The
/// key of a head names neither.
pub(super) type ListedObject = (String, Option<HistoryEntry>);

/// Lists the objects of all host records of kind `K`, in no particular order.
pub(super) fn list_objects<K: Kind>(
    bucket: &HostBucket,
) -> BoxStream<'static, Result<ListedObject, BucketError>> {
    let objects = bucket.objects();
    let entries = objects.list_parsed(K::PREFIX, |key, _| {
        parse_entry_key::<K>(key).map(|(id, entry)| (id, Some(entry)))
    });
    let Some(heads) = K::HEAD_PREFIX else {
        return entries;
    };
    let heads = objects.list_parsed(heads, |key, _| {
        Some((unescape::<K>(key.strip_suffix(DOCUMENT_SUFFIX)?)?, None))
    });
    entries.chain(heads).boxed()
}

/// Lists the ids of the host records of kind `K` that have any object in the bucket: a revision, a
/// tombstone, or a copy at the key that the protocol specifies.
pub(super) fn list<K: Kind>(bucket: &HostBucket) -> IdStream {
    let ids = list_objects::<K>(bucket).map_ok(|(id, _)| id);
    let mut seen = BTreeSet::new();
    let is_new = move |id: &String| {
        let id = id_digest(id);
        // Remove duplicate ids. For most kinds, a record's objects are listed consecutively, so it
        // is enough to remember the last id. For subscriptions, all ids must be remembered, because
        // an id can recur later in the stream. One reason is that each subscription also has a copy
        // in a second folder, which is listed afterwards. The other is that an id can be escaped in
        // two ways, which gives it two folders.
        if K::HEAD_PREFIX.is_none() && !seen.contains(&id) {
            seen.clear();
        }
        future::ready(seen.insert(id))
    };
    ids.try_filter(is_new).boxed()
}

/// Lists the revisions and tombstones of kind `K`, and yields the record id of each. Ids can
/// repeat.
pub(super) fn list_revisions<K: Kind>(bucket: &HostBucket) -> IdStream {
    bucket
        .objects()
        .list_parsed(K::PREFIX, |key, _| parse_revision_key::<K>(key))
}

/// Parses the record id from the key of a revision or a tombstone. `key` is relative to
/// [`Kind::PREFIX`].
pub(super) fn parse_revision_key<K: Kind>(key: &str) -> Option<String> {
    parse_entry_key::<K>(key).map(|(id, _)| id)
}

fn parse_entry_key<K: Kind>(key: &str) -> Option<(String, HistoryEntry)> {
    if K::IS_IMMUTABLE {
        return Some((unescape::<K>(key)?, HistoryEntry::document(0)));
    }
    let (name, entry) = key.rsplit_once('/')?;
    unescape::<K>(name).zip(HistoryEntry::parse(entry))
}

/// Escapes a record id for use in an object key. Only colons need escaping.
pub(crate) fn escape(id: &str) -> String {
    id.replace(':', "%3A")
}

/// Reverses [`escape`]. Returns `None` if `name` is not the escaped form of a valid id.
pub(super) fn unescape<K: Kind>(name: &str) -> Option<String> {
    Some(name.replace("%3A", ":")).filter(|id| escape(id) == name && K::parse_id(id).is_some())
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], BucketError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        BucketError::Unavailable(format!("the random number generator failed: {error}").into())
    })?;
    Ok(bytes)
}

fn into_valid<T>(outcome: ReadOutcome<T>) -> Option<T> {
    match outcome {
        ReadOutcome::Valid(value) => Some(value),
        ReadOutcome::Missing | ReadOutcome::Corrupt => None,
    }
}
