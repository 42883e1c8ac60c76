//! Downloads file contents (*blobs*). Blobs are stored in bundles (*packs*), and a download fetches the
//! chunks of a pack that hold the wanted blobs.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::time::Duration;

use hub_core::BlobId;
use minca_client::advanced::connection::{Connection, ConnectionError, FetchError};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::TransferError;
use minca_record::files::{CHUNK_SIZE, FileRef};

use super::pack::Block;
use super::{SpaceError, Store};

/// A file content that this device cannot read until it downloads more data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingBlob {
    /// The hash of the content.
    pub id: BlobId,
    /// The uncompressed size of the file content, in bytes.
    pub size: u64,
    /// The number of bytes of the content that this device still has to download, measured after
    /// compression.
    pub missing_bytes: u64,
}

/// [`BorrowedPack::release`] deletes a downloaded pack, and writes back the chunks that this device had
/// before the download. This is the maximum number of such chunks, which are held in memory meanwhile. If
/// there are more, the whole pack is kept.
const MAX_RESTORED_CHUNKS: usize = 64;

/// A pack that this device downloads completely only in order to upload it to another host.
pub struct BorrowedPack {
    pack: FileRef,
    /// The chunks that this device already had.
    own_chunks: Vec<u32>,
}

impl BorrowedPack {
    /// Notes which chunks of `pack` this device has. Call this before the download.
    ///
    /// # Errors
    /// An error of the disk.
    pub fn new(replica: &mut Replica, pack: FileRef) -> io::Result<BorrowedPack> {
        let mut own_chunks = Vec::new();
        for chunk in 0..pack.size.div_ceil(CHUNK_SIZE) as u32 {
            if replica.sync_mut().files_mut().has_chunk(&pack.id, chunk)? {
                own_chunks.push(chunk);
            }
        }
        Ok(BorrowedPack { pack, own_chunks })
    }

    /// Frees the disk space of the downloaded chunks. Call this only once a host has confirmed the pack,
    /// because this method deletes the whole pack and then writes back the chunks that this device had
    /// before the download. A crash between the two steps loses those chunks too.
    ///
    /// # Errors
    /// An error of the disk.
    pub fn release(self, replica: &mut Replica) -> io::Result<()> {
        let files = replica.sync_mut().files_mut();
        let id = self.pack.id;
        let list = files.chunk_list(&id)?;
        let Some(list) = list.filter(|_| self.own_chunks.len() <= MAX_RESTORED_CHUNKS) else {
            return Ok(());
        };
        let mut kept = Vec::new();
        for index in self.own_chunks {
            kept.extend(files.chunk(&id, index)?.map(|chunk| (index, chunk)));
        }
        files.remove(&id)?;
        // The pack may have moved to the data folder meanwhile.
        if files.is_complete(&id) {
            return Ok(());
        }
        if !kept.is_empty() {
            files.begin(&list)?;
        }
        kept.iter()
            .try_for_each(|(index, chunk)| files.put_chunk(&id, *index, chunk))
    }
}

impl Store {
    /// Returns the subset of `blobs` that must be downloaded, smallest first.
    ///
    /// # Errors
    /// [`SpaceError::Io`].
    pub fn missing_blobs(
        &self,
        replica: &mut Replica,
        blobs: impl IntoIterator<Item = BlobId>,
    ) -> Result<Vec<MissingBlob>, SpaceError> {
        let index = &self.state.index;
        let mut reader = self.reader(replica);
        let mut missing = Vec::new();
        let mut has_chunk = HashMap::new();
        for id in blobs {
            let mut missing_bytes = 0;
            for block in index.locations(&id).flatten() {
                let Some(file) = index.file(block) else {
                    continue;
                };
                let mut is_local = true;
                for chunk in file.chunks_of(block) {
                    is_local &= match has_chunk.entry((file, chunk)) {
                        Entry::Occupied(known) => *known.get(),
                        Entry::Vacant(new) => *new.insert(file.has_chunk(reader.replica, chunk)?),
                    };
                }
                missing_bytes += u64::from(!is_local) * u64::from(block.stored_length);
            }
            // If a file content is stored more than once, this device may have one complete copy although
            // it lacks blocks of another. That copy may be invalid, so read and hash it before skipping the
            // download.
            let has_several = index.locations(&id).nth(1).is_some();
            if missing_bytes > 0 && !(has_several && reader.intact_location(&id).is_ok()) {
                let size = self.blob_size(&id).unwrap_or_default();
                missing.push(MissingBlob {
                    id,
                    size,
                    missing_bytes: missing_bytes.min(size),
                });
            }
        }
        missing.sort_by_key(|blob| (blob.size, blob.id));
        missing.dedup();
        Ok(missing)
    }

    /// Like [`missing_blobs`](Store::missing_blobs), but returns only the hashes.
    ///
    /// # Errors
    /// [`SpaceError::Io`].
    pub fn missing_ids(
        &self,
        replica: &mut Replica,
        blobs: impl IntoIterator<Item = BlobId>,
    ) -> Result<Vec<BlobId>, SpaceError> {
        let missing = self.missing_blobs(replica, blobs)?;
        Ok(missing.iter().map(|blob| blob.id).collect())
    }

    /// Downloads blobs, and skips any blob that the host lacks. `on_progress` receives the completed and
    /// the total number of bytes.
    ///
    /// # Errors
    /// [`SpaceError::Fetch`] if the connection or the disk fails, or no data arrives for `timeout`. The
    /// next call resumes the download, also after this one was cancelled.
    pub async fn fetch_blobs(
        &self,
        connection: &mut Connection,
        replica: &mut Replica,
        blobs: &[BlobId],
        timeout: Duration,
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<(), SpaceError> {
        let index = &self.state.index;
        let mut blobs = blobs.to_vec();
        for attempt in 0.. {
            let locations = blobs
                .iter()
                .filter_map(|id| index.locations(id).nth(attempt));
            let ranges = self.missing_ranges(replica, locations.flatten())?;
            fetch_ranges(connection, replica, &ranges, timeout, &mut on_progress).await?;
            blobs.retain(|id| index.locations(id).nth(attempt + 1).is_some());
            blobs = self.missing_ids(replica, blobs)?;
            if blobs.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the ranges of chunks to download in order to read `blocks`, each with the pack that holds
    /// it. The ranges of the smallest pack come first.
    fn missing_ranges<'a>(
        &self,
        replica: &mut Replica,
        blocks: impl Iterator<Item = &'a Block>,
    ) -> io::Result<Vec<(FileRef, Range<u32>)>> {
        let mut wanted: BTreeMap<_, (_, BTreeSet<u32>)> = BTreeMap::new();
        for (file, block) in blocks.filter_map(|block| Some((self.state.index.file(block)?, block)))
        {
            let FileRef { id, size } = file.reference();
            let (_, chunks) = wanted.entry((size, id)).or_insert((file, BTreeSet::new()));
            chunks.extend(file.chunks_of(block));
        }
        let mut ranges = Vec::new();
        for ((size, _), (file, chunks)) in wanted {
            let count = size.div_ceil(CHUNK_SIZE) as u32;
            // If most of a pack is needed, fetch all of it. A complete pack is also kept in the data
            // folder, and can be uploaded to a host that has lost it.
            if chunks.len() as u32 > count / 4 * 3 && count >= 4 {
                ranges.push((file.reference(), 0..count));
                continue;
            }
            let mut missing = Vec::new();
            for chunk in chunks {
                missing.extend((!file.has_chunk(replica, chunk)?).then_some(chunk));
            }
            let runs = missing.chunk_by(|a, b| a + 1 == *b);
            ranges.extend(runs.map(|run| (file.reference(), run[0]..run[0] + run.len() as u32)));
        }
        Ok(ranges)
    }
}

/// Downloads ranges of chunks, and skips any pack that the host lacks. `on_progress` receives the completed and
/// the total number of bytes.
///
/// # Errors
/// [`SpaceError::Fetch`] if the connection or the disk fails, or no new chunk arrives during a whole period of
/// `timeout`.
pub async fn fetch_ranges(
    connection: &mut Connection,
    replica: &mut Replica,
    ranges: &[(FileRef, Range<u32>)],
    timeout: Duration,
    mut on_progress: impl FnMut(u64, u64),
) -> Result<(), SpaceError> {
    let node = connection.node();
    let size = |chunks: &Range<u32>| chunks.len() as u64 * CHUNK_SIZE;
    let total = ranges.iter().map(|(_, chunks)| size(chunks)).sum();
    let mut done = 0;
    for (pack, chunks) in ranges {
        let fetched = |replica: &Replica| replica.sync().chunks_fetched(&node, &pack.id) as u64;
        loop {
            let before = fetched(replica);
            let report = |replica: &Replica| {
                if replica.sync().is_fetching(&node, &pack.id) {
                    on_progress(done + fetched(replica) * CHUNK_SIZE, total);
                }
            };
            let fetch =
                connection.fetch_file(replica, *pack, Some(chunks.clone()), timeout, report);
            match fetch.await {
                Err(FetchError::Connection(ConnectionError::TimedOut { .. }))
                    if fetched(replica) > before => {}
                // Skip the pack instead of failing the whole download. Another member can cause either
                // error, by not uploading the pack or by stating a wrong size.
                Err(FetchError::Transfer(TransferError::Missing | TransferError::Corrupt)) => break,
                result => break result?,
            }
        }
        done += size(chunks);
    }
    Ok(())
}
