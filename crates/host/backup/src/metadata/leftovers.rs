//! Notes on the objects that an erasure has left, because the host does not know their writer.
//!
//! Such objects may be a user's own copy, so the host never deletes them. They may also be the
//! host's, if a failover has lost their writer's row and marker, so no restore reads them.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;
use minca_record::hex;

use crate::error::BucketError;
use crate::host_bucket::HostBucket;
use crate::keys::{self, WriterId};

/// For each writer, the highest counter of its segments at the time of the erasure.
pub(super) type Leftovers = BTreeMap<WriterId, u64>;

impl HostBucket {
    /// Writes a note for each writer outside `own` that has objects of the erased space.
    pub(crate) async fn note_leftovers(
        &self,
        space: &ContentId,
        own: &BTreeSet<WriterId>,
    ) -> Result<(), BucketError> {
        let mut found = self.present_writers(space).await?;
        found.retain(|writer, _| !own.contains(writer));
        if found.is_empty() {
            return Ok(());
        }

        for (writer, counter) in &found {
            let writer = hex::encode(writer);
            let key = format!("{}/{space}/{writer}-{counter}", keys::LEFTOVERS);
            self.put(&key, "\n").await?;
        }
        tracing::warn!(
            writers = found.len(),
            "an erasure has left objects of unknown writers; `holdfast doctor` prints their folders"
        );
        Ok(())
    }

    pub(super) async fn leftovers(&self, space: &ContentId) -> Result<Leftovers, BucketError> {
        let folder = format!("{}/{space}", keys::LEFTOVERS);
        let notes = self.objects().list_parsed(&folder, |name, _| parse(name));
        highest_counters(notes).await
    }

    /// At most `limit` writers' folders, as `SPACE/WRITER`, that still hold what an erasure left.
    ///
    /// # Errors
    /// The bucket failed.
    pub async fn leftover_folders(&self, limit: usize) -> Result<Vec<String>, BucketError> {
        let notes = self.objects().list_parsed(keys::LEFTOVERS, |key, _| {
            let (space, name) = key.split_once('/')?;
            Some((ContentId::parse(space).ok()?, parse(name)?.0))
        });
        let notes: BTreeSet<(ContentId, WriterId)> = notes.try_collect().await?;

        let mut folders = Vec::new();
        for (space, writer) in notes {
            if folders.len() >= limit {
                break;
            }
            if self.present_writers(&space).await?.contains_key(&writer) {
                folders.push(format!("{space}/{}", hex::encode(&writer)));
            }
        }
        Ok(folders)
    }

    async fn present_writers(&self, space: &ContentId) -> Result<Leftovers, BucketError> {
        let mut found = Leftovers::new();
        for file in self.list_files(space).await? {
            found.insert(file.location.writer, 0);
        }
        for segment in self.list_segments(space).await? {
            raise(&mut found, segment.writer, segment.name.counter);
        }
        Ok(found)
    }
}

async fn highest_counters(
    mut notes: BoxStream<'_, Result<(WriterId, u64), BucketError>>,
) -> Result<Leftovers, BucketError> {
    let mut found = Leftovers::new();
    while let Some((writer, counter)) = notes.try_next().await? {
        raise(&mut found, writer, counter);
    }
    Ok(found)
}

fn raise(found: &mut Leftovers, writer: WriterId, counter: u64) {
    let highest = found.entry(writer).or_default();
    *highest = counter.max(*highest);
}

fn parse(name: &str) -> Option<(WriterId, u64)> {
    let (writer, counter) = name.split_once('-')?;
    Some((hex::decode_exact(writer)?, counter.parse().ok()?))
}
