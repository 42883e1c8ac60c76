//! Finds the file contents that a host lacks, and stores them again in new packs (encrypted bundles
//! of contents).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use hub_core::{BlobId, Frontier};
use minca_client::advanced::replica::Replica;
use minca_record::files::{FileId, FileRef};
use minca_record::version::Version;

use super::format::Manifest;
use super::pack::{Block, PackFile};
use super::{SpaceError, Store};
use crate::worktree::open_if_equal;

impl Store {
    /// Returns the packs that this device has attached and must upload, because no host has
    /// confirmed them.
    pub fn unsent_packs(&self, replica: &Replica) -> HashSet<FileId> {
        let batches = self.state.batches.values();
        let own = batches
            .filter(|batch| batch.is_standing && replica.store().is_own(&batch.id.version()));
        let unconfirmed = own
            .flat_map(|batch| &batch.packs)
            .filter(|pack| !pack.is_confirmed(replica));
        let ids = unconfirmed.map(|pack| pack.reference().id);
        ids.filter(|id| replica.sync().files().is_complete(id))
            .collect()
    }

    /// Returns the packs that this device's batches attach. Those include every pack that it wrote.
    pub fn packs_from_device(&self, replica: &Replica) -> HashSet<FileId> {
        let batches = self.state.batches.values();
        let own = batches.filter(|batch| batch.is_from_device(replica));
        let packs = own.flat_map(|batch| &batch.packs);
        packs.map(|pack| pack.reference().id).collect()
    }

    /// Returns the packs that hold a part of any file content other than `blobs`.
    pub fn packs_beyond(&self, blobs: &HashSet<BlobId>) -> HashSet<FileId> {
        let others = self.state.index.ids().filter(|id| !blobs.contains(id));
        self.packs_of(others).iter().map(|pack| pack.id).collect()
    }

    /// Returns those of `packs` that are needed to read the file content `blob`. If the content is
    /// stored more than once, the result is for the copy with the fewest blocks in `packs`.
    pub fn packs_needed(&self, blob: &BlobId, packs: &HashSet<FileId>) -> Vec<FileId> {
        let blocks = self.blocks_in(blob, packs).into_iter();
        blocks.map(|(file, _)| file.reference().id).collect()
    }

    /// Returns whether the file content `blob` cannot be read without `packs`. That is the case if
    /// every stored copy of the content has a block in one of them.
    pub fn depends_on(&self, blob: &BlobId, packs: &HashSet<FileId>) -> bool {
        !packs.is_empty() && !self.blocks_in(blob, packs).is_empty()
    }

    /// Returns every pack file that holds a part of any stored copy of the file contents `blobs`,
    /// without duplicates.
    pub fn packs_of<'a>(&self, blobs: impl IntoIterator<Item = &'a BlobId>) -> Vec<FileRef> {
        let index = &self.state.index;
        let mut packs = BTreeMap::new();
        for blob in blobs {
            let blocks = index.locations(blob).flatten();
            for file in blocks.filter_map(|block| index.file(block)) {
                let reference = file.reference();
                packs.insert((reference.id, reference.size), reference);
            }
        }
        packs.into_values().collect()
    }

    /// Returns the packs in `missing` that a host needs in order to serve the file contents
    /// `blobs`. A content needs none of them if it also has a complete copy in other packs.
    pub fn packs_to_supply(
        &self,
        blobs: &HashSet<BlobId>,
        missing: &HashSet<FileId>,
    ) -> Vec<FileRef> {
        let mut packs = self.packs_of(blobs.iter().filter(|blob| self.depends_on(blob, missing)));
        packs.retain(|pack| missing.contains(&pack.id));
        packs
    }

    /// Returns each `refused` pack in which the file contents `blobs` take up some space, but less
    /// than three quarters. A new pack with only these contents may fit into the quota although the
    /// old pack did not.
    pub fn sparse_packs(
        &self,
        blobs: &HashSet<BlobId>,
        refused: &HashSet<FileId>,
    ) -> HashSet<FileId> {
        let mut used_bytes: HashMap<PackFile, u64> = HashMap::new();
        for blob in blobs {
            for (file, block) in self.blocks_in(blob, refused) {
                *used_bytes.entry(file).or_default() += u64::from(block.stored_length);
            }
        }
        used_bytes.retain(|file, bytes| *bytes < file.capacity() / 4 * 3);
        used_bytes.keys().map(|file| file.reference().id).collect()
    }

    /// Writes a batch with new copies of the `blobs` that [depend on](Store::depends_on) the
    /// `avoided` packs. A blob that this device has not downloaded is read from its path in
    /// `working_files`, or else left out. Returns the new records: none if no blob could be stored.
    ///
    /// # Errors
    /// [`SpaceError`], if a pack or the batch cannot be written.
    pub fn store_again(
        &mut self,
        replica: &mut Replica,
        blobs: &HashSet<BlobId>,
        avoided: &HashSet<FileId>,
        working_files: &HashMap<BlobId, PathBuf>,
    ) -> Result<Vec<Version>, SpaceError> {
        let mut batch = self.begin(replica, &Frontier::default())?;
        batch.packer.avoided.clone_from(avoided);
        let mut manifest = Manifest::default();

        let mut wanted: Vec<&BlobId> = blobs.iter().collect();
        wanted.retain(|blob| self.depends_on(blob, avoided));
        // Read the blobs in the order of their packs, so that each chunk is decrypted only once.
        wanted.sort_by_cached_key(|blob| {
            let first = self.state.index.locations(blob).flatten().next();
            first.map(|block| (block.pack, block.offset))
        });

        let mut undownloaded = Vec::new();
        let mut reader = self.reader(replica);
        for blob in wanted {
            if reader.intact_location(blob).is_ok() {
                manifest.blobs.push((*blob, Vec::new()));
            } else {
                undownloaded.push(blob);
            }
        }

        for blob in undownloaded {
            let path = working_files.get(blob);
            let Some((mut file, size)) = path.and_then(|path| open_if_equal(path, blob)) else {
                continue;
            };
            if self.add_blob(replica, &mut batch, &mut file, size)? == *blob {
                manifest.blobs.push((*blob, Vec::new()));
            }
        }

        if manifest.blobs.is_empty() {
            return Ok(Vec::new());
        }
        self.write_batch(replica, batch, manifest)
    }

    fn blocks_in(&self, blob: &BlobId, packs: &HashSet<FileId>) -> Vec<(PackFile, &Block)> {
        let index = &self.state.index;
        let locations = index.locations(blob).map(|blocks| {
            let files = blocks
                .iter()
                .filter_map(|block| Some((index.file(block)?, block)));
            files
                .filter(|(file, _)| packs.contains(&file.reference().id))
                .collect::<Vec<_>>()
        });
        locations.min_by_key(Vec::len).unwrap_or_default()
    }
}
