//! Backs up the metadata of hosted spaces, so that a restore knows their constitutions (08 §14.1).

use bucket::Failure;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_record::hex;
use minca_record::json::{self, Object, Value};
use store::{
    BackedUpSpace, DeferredPart, FailedObject, HostedSpace, Lease, NewSpace, PendingMetadata,
    Store, StoreError,
};

use super::{DOCUMENT_FORMAT, read_ahead};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::{DeletionKind, HostBucket, READ_ATTEMPTS, failed_object};
use crate::keys;

/// Size limit of a metadata document. Larger objects are rejected as invalid.
const MAX_DOCUMENT_BYTES: u64 = 4 * 1024 * 1024;

/// The name of the JSON member that holds a document's checksum. A document without this member is
/// accepted unverified.
const CHECKSUM_MEMBER: &str = "sum";

/// The name of the JSON member that is true if only subscriptions, and not the operator, reference
/// the space. A restore then checks whether a subscription still references it.
const SUBSCRIPTION_ONLY_MEMBER: &str = "passed";

/// The number of ids that a listing may be ahead of the reads. Providers list 1,000 keys per
/// request.
const LISTED_AHEAD: usize = 2_000;

/// The metadata of a hosted space, stored at `host/carried/<space id>.json`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceMetadata {
    /// The space's id.
    pub space: ContentId,
    /// The canonical JSON of the space's constitution, without `id`.
    pub constitution: Vec<u8>,
    /// The key that readers of a private space authenticate with.
    pub read_key: Option<Did>,
    /// Incremented on every change of the metadata. A backup is never replaced by one with a lower
    /// revision.
    pub revision: u64,
    /// True if the operator asked the host to host the space. False if only subscriptions reference
    /// it.
    pub by_operator: bool,
}

/// One space in [`HostBucket::list_metadata`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListedMetadata {
    /// The document was read.
    Valid(SpaceMetadata),
    /// The document is damaged, or has a newer format.
    Invalid,
    /// The requests for this space's document fail, so its content is unknown.
    Failed(ContentId, FailedObject),
}

impl ListedMetadata {
    /// Returns the document, if it was read.
    pub fn into_valid(self) -> Option<SpaceMetadata> {
        match self {
            ListedMetadata::Valid(document) => Some(document),
            ListedMetadata::Invalid | ListedMetadata::Failed(..) => None,
        }
    }
}

impl From<&HostedSpace> for SpaceMetadata {
    fn from(row: &HostedSpace) -> Self {
        Self {
            space: row.space,
            constitution: row.constitution.clone(),
            read_key: row.read_key,
            revision: row.revision,
            by_operator: row.by_operator,
        }
    }
}

impl SpaceMetadata {
    /// Converts the backup to the form in which the store schedules a restore. `last_written_at` is
    /// the time of the space's newest writer marker in Unix seconds, or 0 if it is unknown.
    pub(crate) fn into_backed_up_space(self, last_written_at: u64) -> BackedUpSpace {
        BackedUpSpace {
            last_written_at,
            revision: self.revision,
            by_operator: self.by_operator,
            space: NewSpace {
                space: self.space,
                constitution: self.constitution,
                read_key: self.read_key,
            },
        }
    }

    /// The constitution in its shareable form, which includes the id.
    pub(crate) fn constitution_with_id(&self) -> Result<Object, BucketError> {
        let constitution = json::from_slice(&self.constitution, json::MAX_PARSE_DEPTH);
        let constitution = constitution.ok().and_then(Value::into_object);
        let mut space = constitution.ok_or(BucketError::InvalidDocument(
            "the constitution is not a JSON object",
        ))?;
        space.insert("id", self.space.to_string());
        Ok(space)
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, BucketError> {
        let space = self.constitution_with_id()?;
        let mut document = Object::new();
        document.insert("v", DOCUMENT_FORMAT);
        document.insert("space", Value::Object(space));
        if let Some(read_key) = &self.read_key {
            document.insert("readKey", read_key.to_string());
        }
        document.insert("rev", self.revision);
        if !self.by_operator {
            document.insert(SUBSCRIPTION_ONLY_MEMBER, true);
        }
        Ok(encode_document(document))
    }

    fn parse(bytes: &[u8], expected: &ContentId) -> Result<Self, BucketError> {
        let mut document = parse_document(bytes)?;
        let space = document.remove("space");
        let constitution = space.and_then(|space| Constitution::check(space).ok());
        let constitution = constitution.ok_or(BucketError::InvalidDocument(
            "`space` is missing or invalid",
        ))?;
        if constitution.id() != *expected {
            return Err(BucketError::InvalidDocument(
                "the space id does not match the object key",
            ));
        }
        let read_key = match document.get("readKey") {
            None => None,
            Some(value) => {
                let did = value.as_str().and_then(|text| Did::parse(text).ok());
                Some(did.ok_or(BucketError::InvalidDocument("`readKey` is not a valid DID"))?)
            }
        };
        Ok(Self {
            space: constitution.id(),
            constitution: constitution.canonical(),
            read_key,
            revision: document.get("rev").and_then(Value::as_u64).unwrap_or(0),
            by_operator: document
                .get(SUBSCRIPTION_ONLY_MEMBER)
                .and_then(Value::as_bool)
                != Some(true),
        })
    }
}

/// Writes a space's metadata to the bucket, or deletes it if the space is no longer referenced, and
/// marks the backup as done.
pub async fn back_up_metadata(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    pending: &PendingMetadata,
) -> Result<(), BackupError> {
    let row = &pending.row;
    ensure_metadata_merged(store, &row.space).await?;
    bucket
        .write_metadata(&SpaceMetadata::from(row), pending.is_referenced)
        .await?;
    match store
        .mark_metadata_backed_up(lease, &row.space, row.revision)
        .await
    {
        // The space was deleted concurrently, along with its metadata backup, so there is nothing
        // to mark.
        Err(StoreError::NotHosted) if !pending.is_referenced => Ok(()),
        marked => Ok(marked?),
    }
}

/// Fails if the space's metadata backup has yet to be merged. Call this before the backup is
/// written or deleted, because the backup may be the only record of a member's removal.
pub(crate) async fn ensure_metadata_merged(
    store: &Store,
    space: &ContentId,
) -> Result<(), BackupError> {
    match store.deferred_space(space).await? {
        Some(deferred) if deferred.part == DeferredPart::Metadata => {
            let failure = Failure::new(deferred.object.key, deferred.object.cause);
            Err(BucketError::ObjectFailed(failure).into())
        }
        _ => Ok(()),
    }
}

/// Encodes a document with its checksum.
pub(super) fn encode_document(mut document: Object) -> Vec<u8> {
    document.insert(CHECKSUM_MEMBER, document_checksum(&document));
    document.canonical()
}

/// Parses a document, and verifies its format version and its checksum.
pub(super) fn parse_document(bytes: &[u8]) -> Result<Object, BucketError> {
    let document = json::from_slice(bytes, json::MAX_PARSE_DEPTH)
        .ok()
        .and_then(Value::into_object);
    let mut document = document.ok_or(BucketError::InvalidDocument("not a JSON object"))?;
    if document.get("v").and_then(Value::as_u64) != Some(DOCUMENT_FORMAT) {
        return Err(BucketError::InvalidDocument(
            "unsupported format version; expected 1",
        ));
    }
    let checksum = document.remove(CHECKSUM_MEMBER);
    if checksum.is_some_and(|checksum| checksum.as_str() != Some(&document_checksum(&document))) {
        return Err(BucketError::InvalidDocument("checksum mismatch"));
    }
    Ok(document)
}

/// The first 8 bytes of the document's SHA-256 in hex, computed without the checksum member.
fn document_checksum(document: &Object) -> String {
    hex::encode(&sha256(&document.canonical())[..8])
}

impl HostBucket {
    /// Writes a space's metadata backup if the space `is_referenced`, and otherwise deletes the
    /// backup. Does nothing if the existing backup has a later revision than `metadata`. In that
    /// case the database may have been rolled back, and the backup may be the only copy of the
    /// newer metadata.
    pub(crate) async fn write_metadata(
        &self,
        metadata: &SpaceMetadata,
        is_referenced: bool,
    ) -> Result<(), BucketError> {
        if is_referenced {
            return self.put_metadata(metadata).await.map(drop);
        }
        match self.get_metadata(&metadata.space).await {
            Ok(existing) if existing.revision > metadata.revision => {}
            Ok(_) => {
                self.delete_metadata(&metadata.space).await?;
                self.deletions().record(DeletionKind::SpaceMetadata, 1);
            }
            // Keep an unreadable backup, because it may have a later revision than `metadata`.
            Err(BucketError::InvalidDocument(cause)) => {
                tracing::warn!(cause, "keeping an unreadable document in host/carried/");
            }
            Err(BucketError::NotFound) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Writes a space's metadata unless the bucket has a later revision. Returns whether it wrote.
    pub async fn put_metadata(&self, metadata: &SpaceMetadata) -> Result<bool, BucketError> {
        let key = keys::space_metadata(&metadata.space);
        let encoded = metadata.encode()?;
        // Refuse to write metadata that does not parse, because the write could overwrite the only
        // intact copy. That applies even if the bucket's copy cannot be read at the moment.
        SpaceMetadata::parse(&encoded, &metadata.space)?;
        match self.get_metadata(&metadata.space).await {
            Ok(existing) if existing.revision > metadata.revision => return Ok(false),
            Ok(_) | Err(BucketError::NotFound) => {}
            Err(BucketError::InvalidDocument(_)) => {
                self.quarantine_metadata(&metadata.space).await?
            }
            Err(error) => return Err(error),
        }
        self.checkpoint().await?;
        self.put(&key, encoded).await?;
        Ok(true)
    }

    /// Copies a space's unreadable metadata backup to the quarantine folder, before the backup is
    /// replaced.
    async fn quarantine_metadata(&self, space: &ContentId) -> Result<(), BucketError> {
        let key = keys::space_metadata(space);
        let bytes = self.objects().get(&key, MAX_DOCUMENT_BYTES).await?;
        // Name the copy after the hash of the bytes that were read, so that different copies get
        // different names. A faulty read affects only that name, because the bucket makes the copy
        // from the stored object.
        let name = ContentId::of(&bytes.unwrap_or_default());
        let copy = format!("{}/{name}", keys::quarantined_metadata(space));
        self.checkpoint().await?;
        self.objects().copy(&key, &copy).await?;
        tracing::warn!(
            "replacing an unreadable document in the bucket; a copy is in host/quarantine/"
        );
        Ok(())
    }

    /// Deletes the quarantined copies of a space's unreadable metadata backups.
    pub(crate) async fn delete_quarantined_metadata(
        &self,
        space: &ContentId,
    ) -> Result<(), BucketError> {
        let folder = keys::quarantined_metadata(space);
        let copies = self
            .objects()
            .list_parsed(&folder, |name, _| ContentId::parse(name).ok());
        let copies: Vec<ContentId> = copies.try_collect().await?;
        self.delete_all(
            copies.iter().map(|copy| format!("{folder}/{copy}")),
            &folder,
        )
        .await
    }

    /// Reads a space's metadata, retrying in case it was corrupted in transit.
    pub async fn get_metadata(&self, space: &ContentId) -> Result<SpaceMetadata, BucketError> {
        let mut attempts = 1;
        loop {
            match self.get_metadata_once(space).await {
                Err(BucketError::InvalidDocument(_)) if attempts < READ_ATTEMPTS => attempts += 1,
                result => return result,
            }
        }
    }

    async fn get_metadata_once(&self, space: &ContentId) -> Result<SpaceMetadata, BucketError> {
        let bytes = self
            .objects()
            .get(&keys::space_metadata(space), MAX_DOCUMENT_BYTES)
            .await?;
        let bytes = bytes.ok_or(BucketError::InvalidDocument("larger than 4 MiB"))?;
        SpaceMetadata::parse(&bytes, space)
    }

    /// Deletes a space's metadata. Succeeds if there is none.
    pub async fn delete_metadata(&self, space: &ContentId) -> Result<(), BucketError> {
        self.delete(&keys::space_metadata(space)).await
    }

    /// The ids of all spaces that have metadata, in no order. Does not read the documents.
    pub fn hosted_space_ids(&self) -> BoxStream<'_, Result<ContentId, BucketError>> {
        self.spaces_with_document(keys::SPACE_METADATA)
    }

    /// Reads the metadata of all spaces, in no order. An error means that the bucket has failed.
    pub fn list_metadata(&self) -> BoxStream<'_, Result<ListedMetadata, BucketError>> {
        let listed = read_ahead(self.hosted_space_ids(), LISTED_AHEAD);
        let reads = listed.map_ok(async |space| {
            Ok(match self.read_object(|| self.get_metadata(&space)).await {
                Ok(document) => Some(ListedMetadata::Valid(document)),
                // A document that is not found was deleted after the listing.
                Err(BucketError::NotFound) => None,
                Err(BucketError::InvalidDocument(_)) => Some(ListedMetadata::Invalid),
                Err(BucketError::ObjectFailed(failure)) => {
                    Some(ListedMetadata::Failed(space, failed_object(&failure)))
                }
                Err(error) => return Err(error),
            })
        });
        let found = reads.try_buffer_unordered(self.concurrent_reads());
        found.try_filter_map(futures::future::ok).boxed()
    }
}
