//! Downloads file contents (*blobs*). Blobs are stored in bundles (*packs*), and a download fetches
//! the chunks of a pack that hold the wanted blobs.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io;
use std::ops::Range;
use std::time::Duration;

use hub_core::BlobId;
use minca_client::advanced::connection::{Connection, ConnectionError, FetchError};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::TransferError;
use minca_record::did::Did;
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

/// [`BorrowedPack::release`] deletes a downloaded pack, and writes back the chunks that this device
/// had before the download. This is the maximum number of such chunks, which are held in memory
/// meanwhile. If there are more, the whole pack is kept.
const MAX_RESTORED_CHUNKS: usize = 64;

/// A content of up to this many bytes is downloaded before the larger ones, even if they share a
/// pack.
const SMALL_BLOB_BYTES: u64 = 1 << 20;

/// The number of ranges of several chunks that are fetched at once. The other fetches stay free for
/// single chunks.
const MAX_LONG_RANGES: usize = Connection::MAX_FETCHES / 2;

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
        let own_chunks = local_chunks(replica, pack)?;
        Ok(BorrowedPack { pack, own_chunks })
    }

    /// Frees the disk space of the downloaded chunks. Call this only once a host has confirmed the
    /// pack, because this method deletes the whole pack and then writes back the chunks that this
    /// device had before the download. A crash between the two steps loses those chunks too.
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

/// Returns how many bytes of `pack` this device has.
///
/// # Errors
/// An error of the disk.
pub fn stored_bytes(replica: &mut Replica, pack: FileRef) -> io::Result<u64> {
    let files = replica.sync_mut().files_mut();
    // Another member may have stated a false size.
    let Some(size) = files.chunk_list(&pack.id)?.map(|list| list.size()) else {
        return Ok(0);
    };
    if files.is_complete(&pack.id) {
        return Ok(size);
    }

    let chunks = local_chunks(replica, FileRef { size, ..pack })?;
    Ok(size.min(chunks.len() as u64 * CHUNK_SIZE))
}

/// Returns the chunks of `pack` that this device has.
pub(super) fn local_chunks(replica: &mut Replica, pack: FileRef) -> io::Result<Vec<u32>> {
    let mut chunks = Vec::new();
    for chunk in all_chunks(pack) {
        if replica.sync_mut().files_mut().has_chunk(&pack.id, chunk)? {
            chunks.push(chunk);
        }
    }
    Ok(chunks)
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

            // If a file content is stored more than once, this device may have one complete copy
            // although it lacks blocks of another. That copy may be invalid, so read and hash it
            // before skipping the download.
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

    /// Returns the ranges of chunks to download in order to read `blocks`, each with the pack that
    /// holds it. The ranges of the smallest pack come first.
    fn missing_ranges<'a>(
        &self,
        replica: &mut Replica,
        blocks: impl Iterator<Item = &'a Block>,
    ) -> io::Result<Ranges> {
        let mut wanted: BTreeMap<_, (_, BTreeSet<u32>)> = BTreeMap::new();
        for (file, block) in blocks.filter_map(|block| Some((self.state.index.file(block)?, block)))
        {
            let FileRef { id, size } = file.reference();
            let (_, chunks) = wanted.entry((size, id)).or_insert((file, BTreeSet::new()));
            chunks.extend(file.chunks_of(block));
        }

        let mut ranges = Ranges::new();
        for (file, chunks) in wanted.into_values() {
            if is_fetched_whole(file.reference(), chunks.len()) {
                ranges.push_back((file.reference(), all_chunks(file.reference())));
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

/// Ranges of chunks, each with the pack that holds it.
type Ranges = VecDeque<(FileRef, Range<u32>)>;

/// A download from one host. It skips whatever the host lacks.
#[derive(Default)]
pub struct Download {
    /// The ranges that have not been started.
    ranges: Ranges,
    /// The ranges that are being fetched, at most one of each pack.
    running: Ranges,
    /// The ranges that the host has not delivered.
    skipped: Ranges,
    /// The blobs that are fetched after `ranges`, as far as they are still missing.
    blobs: Vec<BlobId>,
    /// The position of the stored copy of `blobs` that is tried next.
    copy: usize,
    done_bytes: u64,
}

impl Download {
    /// Prepares the download of file contents. Each stored copy of a content is tried in turn.
    pub fn of_blobs(blobs: Vec<BlobId>) -> Download {
        Download {
            blobs,
            ..Download::default()
        }
    }

    /// Prepares the download of whole packs.
    pub fn of_packs(packs: &[FileRef]) -> Download {
        let ranges = packs.iter().map(|pack| (*pack, all_chunks(*pack)));
        Download {
            ranges: ranges.collect(),
            ..Download::default()
        }
    }

    /// Runs the download to its end. If this call is cancelled, the next one continues it.
    /// `on_progress` receives the completed and the total number of bytes.
    ///
    /// # Errors
    /// [`SpaceError::Fetch`] if the connection or the disk fails, or no chunk arrives for
    /// `timeout`.
    pub async fn run(
        &mut self,
        store: &Store,
        connection: &mut Connection,
        replica: &mut Replica,
        timeout: Duration,
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<(), SpaceError> {
        // These fetches have ended since the last call, or belong to an earlier connection.
        for (pack, chunks) in &self.running {
            if !replica.sync().is_fetching(&connection.node(), &pack.id) {
                connection.queue_fetch(replica, *pack, Some(chunks.clone()));
            }
        }

        loop {
            let left = self.ranges.iter().chain(&self.running);
            let total = self.done_bytes + left.map(|(_, chunks)| size(chunks)).sum::<u64>();
            while !(self.ranges.is_empty() && self.running.is_empty()) {
                while let Some((pack, chunks)) = self.next_range() {
                    connection.queue_fetch(replica, pack, Some(chunks.clone()));
                    self.running.push_back((pack, chunks));
                }
                let report = |bytes| on_progress(total.min(self.done_bytes + bytes), total);
                wait_for_fetch(connection, replica, &self.running, timeout, report).await?;
                self.finish_ranges(connection, replica)?;
            }
            self.skipped.clear();

            let copy_of = |id: &BlobId| store.state.index.locations(id).nth(self.copy);
            self.blobs.retain(|id| copy_of(id).is_some());
            self.blobs = store.missing_ids(replica, self.blobs.drain(..))?;
            if self.blobs.is_empty() {
                return Ok(());
            }
            let mut ranges_of = |blobs: &[BlobId]| {
                store.missing_ranges(replica, blobs.iter().filter_map(copy_of).flatten())
            };
            let mut all = ranges_of(&self.blobs)?;
            let is_small = |id: &BlobId| store.blob_size(id) <= Some(SMALL_BLOB_BYTES);
            let small = self.blobs.partition_point(is_small);
            if small < self.blobs.len() {
                self.ranges = ranges_of(&self.blobs[..small])?;
                all.retain(|range| !self.ranges.contains(range));
            }
            self.ranges.extend(all);
            self.copy += 1;
        }
    }

    /// Returns the packs that are being fetched. Their fetches outlive this download.
    pub fn running_packs(&self) -> impl Iterator<Item = FileRef> {
        self.running.iter().map(|(pack, _)| *pack)
    }

    /// Returns whether the host has failed to deliver a range, and is still delivering another.
    pub fn can_retry(&self, connection: &Connection, replica: &Replica) -> bool {
        !self.skipped.is_empty() && fetched_bytes(connection.node(), replica, &self.running) > 0
    }

    /// Makes the download ask again for the ranges that the host has not delivered. They go
    /// first, because their turn has come before.
    pub fn retry(&mut self) {
        self.skipped.append(&mut self.ranges);
        self.ranges = std::mem::take(&mut self.skipped);
    }

    /// Takes the first range that can be started now.
    fn next_range(&mut self) -> Option<(FileRef, Range<u32>)> {
        if self.running.len() >= Connection::MAX_FETCHES {
            return None;
        }
        let long = self.running.iter().filter(|(_, chunks)| chunks.len() > 1);
        let has_room_for_long = long.count() < MAX_LONG_RANGES;
        let position = self.ranges.iter().position(|(pack, chunks)| {
            (has_room_for_long || chunks.len() <= 1)
                && self.running_packs().all(|running| running.id != pack.id)
        });
        self.ranges.remove(position?)
    }

    /// Takes the results of the fetches that have ended.
    fn finish_ranges(
        &mut self,
        connection: &mut Connection,
        replica: &Replica,
    ) -> Result<(), FetchError> {
        let node = connection.node();
        let has_ended = |(pack, _): &(FileRef, _)| !replica.sync().is_fetching(&node, &pack.id);
        while let Some(position) = self.running.iter().position(has_ended) {
            let (pack, chunks) = self.running[position].clone();
            match connection.take_fetch_result(&pack.id) {
                // Skip the pack instead of failing the whole download. Another member can cause
                // either error, by not uploading the pack or by stating a wrong size.
                Some(Err(TransferError::Missing | TransferError::Corrupt)) => {
                    self.skipped.push_back((pack, chunks.clone()));
                }
                result => result.unwrap_or(Ok(()))?,
            }
            self.done_bytes += size(&chunks);
            self.running.remove(position);
        }
        Ok(())
    }
}

/// Returns whether a download that needs `wanted` chunks of `pack` fetches all of it. A complete
/// pack is also kept in the data folder, and can be uploaded to a host that has lost it.
pub(super) fn is_fetched_whole(pack: FileRef, wanted: usize) -> bool {
    let count = all_chunks(pack).len();
    wanted > count / 4 * 3 && count >= 4
}

pub(super) fn all_chunks(pack: FileRef) -> Range<u32> {
    0..pack.size.div_ceil(CHUNK_SIZE) as u32
}

fn size(chunks: &Range<u32>) -> u64 {
    chunks.len() as u64 * CHUNK_SIZE
}

/// Returns the bytes of the complete chunks that the fetches of `ranges` have received.
fn fetched_bytes(node: Did, replica: &Replica, ranges: &Ranges) -> u64 {
    let chunks = |pack: &FileRef| replica.sync().chunks_fetched(&node, &pack.id) as u64;
    ranges
        .iter()
        .map(|(pack, _)| chunks(pack) * CHUNK_SIZE)
        .sum()
}

/// Waits until the fetch of one of `ranges` ends. Times out only if no new chunk arrives during a
/// whole period of `timeout`.
async fn wait_for_fetch(
    connection: &mut Connection,
    replica: &mut Replica,
    ranges: &Ranges,
    timeout: Duration,
    mut on_progress: impl FnMut(u64),
) -> Result<(), FetchError> {
    let node = connection.node();
    let packs: Vec<_> = ranges.iter().map(|(pack, _)| pack.id).collect();
    let fetched = |replica: &Replica| fetched_bytes(node, replica, ranges);

    loop {
        let before = fetched(replica);
        let report = |replica: &Replica| {
            if packs
                .iter()
                .all(|pack| replica.sync().is_fetching(&node, pack))
            {
                on_progress(fetched(replica));
            }
        };
        match connection
            .wait_for_fetch(replica, &packs, timeout, report)
            .await
        {
            Err(ConnectionError::TimedOut { .. }) if fetched(replica) > before => {}
            result => return Ok(result?),
        }
    }
}
