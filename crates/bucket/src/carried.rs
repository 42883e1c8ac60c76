//! The bucket's copy of which spaces the host holds, so that a restore knows their constitutions
//! (08 §14.1).

use futures::StreamExt;
use futures::stream::BoxStream;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_record::hex;
use minca_record::json::{self, Object, Value};
use store::{CarriedSpace, Lease, Store, StoreError, UnlistedSpace};

use crate::bucket::{Bucket, DOCUMENT_FORMAT, READS, whole};
use crate::deletion_log::DeletionKind;
use crate::error::BucketError;
use crate::flush::FlushError;
use crate::keys;

/// No document of ours is larger; a larger object is no document.
const MAX_DOCUMENT_BYTES: u64 = 4 * 1024 * 1024;

/// The member that tells a damaged document. One without it is taken as it is.
const SUM: &str = "sum";

/// The member of a space that is held for subscriptions alone: a restore asks them whether it
/// still is.
const PASSED: &str = "passed";

/// Documents read at once while they are listed.
const READS_AT_ONCE: usize = 8;

/// A space the host holds, as `host/carried/<space id>.json` has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Carried {
    /// The space's id.
    pub space: ContentId,
    /// Canonical JSON of its constitution, without `id`.
    pub constitution: Vec<u8>,
    /// The read key to let readers in on, in a private space.
    pub read_key: Option<Did>,
    /// Counts changes; the bucket's never goes back.
    pub revision: u64,
    /// Whether it is held by the operator's word, and not for subscriptions alone.
    pub by_operator: bool,
}

impl From<&CarriedSpace> for Carried {
    fn from(row: &CarriedSpace) -> Self {
        Self {
            space: row.space,
            constitution: row.constitution.clone(),
            read_key: row.read_key,
            revision: row.revision,
            by_operator: row.by_operator,
        }
    }
}

impl Carried {
    /// The constitution as it is handed around, with its id.
    pub(crate) fn handed_around(&self) -> Result<Object, BucketError> {
        let constitution = json::read(&self.constitution, json::GREATEST_DEPTH);
        let constitution = constitution.ok().and_then(Value::into_object);
        let mut space = constitution.ok_or(BucketError::BadDocument(
            "the constitution is not a JSON object",
        ))?;
        space.insert("id", self.space.to_string());
        Ok(space)
    }

    pub(crate) fn to_document(&self) -> Result<Vec<u8>, BucketError> {
        let space = self.handed_around()?;
        let mut document = Object::new();
        document.insert("v", whole(DOCUMENT_FORMAT));
        document.insert("space", Value::Object(space));
        if let Some(read_key) = &self.read_key {
            document.insert("readKey", read_key.to_string());
        }
        document.insert("rev", whole(self.revision));
        if !self.by_operator {
            document.insert(PASSED, true);
        }
        document.insert(SUM, sum_of(&document));
        Ok(document.canonical())
    }

    fn from_document(bytes: &[u8], expected: &ContentId) -> Result<Self, BucketError> {
        let document = json::read(bytes, json::GREATEST_DEPTH)
            .ok()
            .and_then(Value::into_object);
        let mut document = document.ok_or(BucketError::BadDocument("not a JSON object"))?;
        if document.get("v").and_then(Value::whole_number) != Some(DOCUMENT_FORMAT) {
            return Err(BucketError::BadDocument(
                "unsupported format version; expected 1",
            ));
        }
        let sum = document.remove(SUM);
        if sum.is_some_and(|sum| sum.as_str() != Some(&sum_of(&document))) {
            return Err(BucketError::BadDocument("checksum mismatch"));
        }
        let space = document.remove("space");
        let constitution = space.and_then(|space| Constitution::check(space).ok());
        let constitution =
            constitution.ok_or(BucketError::BadDocument("`space` is missing or invalid"))?;
        if constitution.id() != *expected {
            return Err(BucketError::BadDocument(
                "the space id does not match the object key",
            ));
        }
        let read_key = match document.get("readKey") {
            None => None,
            Some(value) => {
                let did = value.as_str().and_then(|text| Did::parse(text).ok());
                Some(did.ok_or(BucketError::BadDocument("`readKey` is not a valid DID"))?)
            }
        };
        Ok(Self {
            space: constitution.id(),
            constitution: constitution.canonical(),
            read_key,
            revision: document
                .get("rev")
                .and_then(Value::whole_number)
                .unwrap_or(0),
            by_operator: document.get(PASSED).and_then(Value::as_bool) != Some(true),
        })
    }
}

/// Has the bucket list a space as its row is now, or no more where it isn't held, and notes
/// that it does. A record of a later revision is left: the database may have been brought back
/// from before it, and know no better.
pub async fn list_space(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    unlisted: &UnlistedSpace,
) -> Result<(), FlushError> {
    let row = &unlisted.row;
    if unlisted.is_held {
        bucket.put_carried(&Carried::from(row)).await?;
    } else {
        match bucket.get_carried(&row.space).await {
            Ok(there) if there.revision > row.revision => {}
            Ok(_) => {
                bucket.delete_carried(&row.space).await?;
                bucket.deletions().record(DeletionKind::SpaceIndex, 1);
            }
            // It may have a later revision.
            Err(BucketError::BadDocument(cause)) => {
                tracing::warn!(cause, "keeping an unreadable document in host/carried/");
            }
            Err(BucketError::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    match store.mark_listed(lease, &row.space, row.revision).await {
        // Deleted meanwhile, and its record with it.
        Err(StoreError::NotHeld) if !unlisted.is_held => Ok(()),
        marked => Ok(marked?),
    }
}

/// The first 8 bytes of the SHA-256 of a document without its sum, in hexadecimal.
fn sum_of(document: &Object) -> String {
    hex::encode(&sha256(&document.canonical())[..8])
}

impl Bucket {
    /// Writes a space's document unless the bucket has one of a later revision;
    /// says whether it did.
    pub async fn put_carried(&self, carried: &Carried) -> Result<bool, BucketError> {
        let there = match self.get_carried(&carried.space).await {
            Ok(there) => Some(there.revision),
            Err(BucketError::NotFound) => None,
            Err(BucketError::BadDocument(_)) => {
                self.quarantine(&keys::carried(&carried.space)).await?;
                None
            }
            Err(error) => return Err(error),
        };
        if there.is_some_and(|revision| revision > carried.revision) {
            return Ok(false);
        }
        self.checkpoint().await?;
        self.put(&keys::carried(&carried.space), carried.to_document()?)
            .await?;
        Ok(true)
    }

    /// A space's document, read again where it came damaged.
    pub async fn get_carried(&self, space: &ContentId) -> Result<Carried, BucketError> {
        let mut reads = 1;
        loop {
            match self.read_carried(space).await {
                Err(BucketError::BadDocument(_)) if reads < READS => reads += 1,
                read => return read,
            }
        }
    }

    async fn read_carried(&self, space: &ContentId) -> Result<Carried, BucketError> {
        let bytes = self.get(&keys::carried(space), MAX_DOCUMENT_BYTES).await?;
        let bytes = bytes.ok_or(BucketError::BadDocument("larger than 4 MiB"))?;
        Carried::from_document(&bytes, space)
    }

    /// Removes a space's document; one that isn't there is no error.
    pub async fn delete_carried(&self, space: &ContentId) -> Result<(), BucketError> {
        self.delete(&keys::carried(space)).await
    }

    /// The ids of all spaces the bucket says are held, in no order, by the names of their
    /// documents alone.
    pub fn carried_spaces(&self) -> BoxStream<'_, Result<ContentId, BucketError>> {
        self.documented_spaces(keys::CARRIED)
    }

    /// All spaces the bucket says are held, in no order. A document that can't be
    /// read is an item of its own, [`BucketError::BadDocument`], and the rest
    /// follows; after any other error nothing does.
    pub fn list_carried(&self) -> BoxStream<'_, Result<Carried, BucketError>> {
        let read = self.carried_spaces().map(async |space| match space {
            // Gone since it was listed.
            Ok(space) => match self.get_carried(&space).await {
                Err(BucketError::NotFound) => None,
                read => Some(read),
            },
            Err(error) => Some(Err(error)),
        });
        let found = read
            .buffer_unordered(READS_AT_ONCE)
            .filter_map(async |read| read);
        up_to_an_error(found.boxed())
    }
}

/// What is read of a listing: on past documents that can't be read, and no further after any other
/// error.
pub(crate) fn up_to_an_error<T: Send + 'static>(
    found: BoxStream<'_, Result<T, BucketError>>,
) -> BoxStream<'_, Result<T, BucketError>> {
    let until = found.scan(false, |is_over, item| {
        let goes_on = !*is_over;
        *is_over = matches!(&item, Err(error) if !matches!(error, BucketError::BadDocument(_)));
        futures::future::ready(goes_on.then_some(item))
    });
    until.boxed()
}
