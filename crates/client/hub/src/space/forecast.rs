//! Predicts which packs a download completes. A complete pack is copied to the data folder as a
//! whole, which needs disk space even if only its last chunk was missing.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::io;

use hub_core::BlobId;
use minca_client::advanced::replica::Replica;

use super::fetch::{all_chunks, is_fetched_whole, local_chunks};
use super::pack::{BlobIndex, BlobReader, PackFile};

/// The chunks of a planned download. A forecast is outdated once a download has run.
#[derive(Default)]
pub struct PackForecast {
    wanted: HashMap<PackFile, BTreeSet<u32>>,
    /// The chunks that this device has of each examined pack, or `None` if the pack is complete.
    present: HashMap<PackFile, Option<BTreeSet<u32>>>,
}

impl PackForecast {
    /// Adds `blob` to the planned download.
    pub fn add(&mut self, reader: &BlobReader<'_>, blob: &BlobId) {
        for (pack, chunks) in chunks_by_pack(reader.index, blob) {
            self.wanted.entry(pack).or_default().extend(chunks);
        }
    }

    /// Returns the size in bytes of the largest pack of `blob` that the planned download would
    /// complete if it included `blob`, or 0 if there is no such pack.
    ///
    /// # Errors
    /// An error of the disk.
    pub fn largest_completed(
        &mut self,
        reader: &mut BlobReader<'_>,
        blob: &BlobId,
    ) -> io::Result<u64> {
        let mut largest = 0;
        for (pack, mut wanted) in chunks_by_pack(reader.index, blob) {
            let present = match self.present.entry(pack) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(present_chunks(reader.replica, pack)?),
            };
            let Some(present) = present else {
                continue;
            };

            wanted.extend(self.wanted.get(&pack).into_iter().flatten());
            let pack = pack.reference();
            if is_fetched_whole(pack, wanted.len())
                || wanted.union(present).count() == all_chunks(pack).len()
            {
                largest = largest.max(pack.size);
            }
        }
        Ok(largest)
    }
}

/// Returns the chunks of every stored copy of `blob`, because a download may try each copy.
fn chunks_by_pack(index: &BlobIndex, blob: &BlobId) -> HashMap<PackFile, BTreeSet<u32>> {
    let mut chunks: HashMap<PackFile, BTreeSet<u32>> = HashMap::new();
    for block in index.locations(blob).flatten() {
        if let Some(pack) = index.file(block) {
            chunks
                .entry(pack)
                .or_default()
                .extend(pack.chunks_of(block));
        }
    }
    chunks
}

/// Returns the chunks of `pack` that this device has, or `None` if the pack is complete.
fn present_chunks(replica: &mut Replica, pack: PackFile) -> io::Result<Option<BTreeSet<u32>>> {
    let pack = pack.reference();
    let files = replica.sync_mut().files_mut();
    if files.is_complete(&pack.id) {
        return Ok(None);
    }

    let mut present = BTreeSet::new();
    // The pack's author may have stated a false size, which must not bound the loop.
    let list = files.chunk_list(&pack.id)?;
    if list.is_some_and(|list| list.size() == pack.size) {
        present.extend(local_chunks(replica, pack)?);
    }
    Ok(Some(present))
}
