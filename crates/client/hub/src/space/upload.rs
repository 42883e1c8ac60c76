//! Finds the contents that no host has, and frees those that share a pack which the host refused.

use std::collections::{HashMap, HashSet};

use clock::UnixTime;
use hub_core::{BlobId, Frontier};
use minca_client::replica::Replica;
use minca_record::files::FileId;
use minca_record::version::Version;

use super::format::Manifest;
use super::pack::{Block, PackFile};
use super::{SpaceError, Store};

impl Store {
    /// Returns the packs that this device has attached and must upload, because no host has confirmed them.
    pub fn unsent_packs(&self, replica: &Replica) -> HashSet<FileId> {
        let batches = self.state.batches.values();
        let own = batches.filter(|it| it.is_standing && replica.store().is_own(&it.id.version()));
        let unconfirmed = own
            .flat_map(|it| &it.packs)
            .filter(|it| !it.is_confirmed(replica));
        let ids = unconfirmed.map(|pack| pack.reference().id);
        ids.filter(|id| replica.sync().files().is_complete(id))
            .collect()
    }

    /// Returns those of `packs` that hold a part of the blob, in the location that has the fewest of them.
    pub fn packs_needed(&self, blob: &BlobId, packs: &HashSet<FileId>) -> Vec<FileId> {
        let blocks = self.blocks_in(blob, packs).into_iter();
        blocks.map(|(file, _)| file.reference().id).collect()
    }

    /// Stores those of `blobs` again that are in a `refused` pack of which they fill less than three
    /// quarters. The smaller pack may fit where the old one did not. Returns the new records.
    ///
    /// # Errors
    /// [`SpaceError`], if a blob cannot be read or the batch cannot be written.
    pub fn repack(
        &mut self,
        replica: &mut Replica,
        blobs: &HashSet<BlobId>,
        refused: &HashSet<FileId>,
    ) -> Result<Vec<Version>, SpaceError> {
        let mut users: HashMap<PackFile, (u64, HashSet<BlobId>)> = HashMap::new();
        for blob in blobs {
            for (file, block) in self.blocks_in(blob, refused) {
                let (bytes, blobs) = users.entry(file).or_default();
                *bytes += u64::from(block.stored_length);
                blobs.insert(*blob);
            }
        }
        users.retain(|file, (bytes, _)| *bytes < file.capacity() / 4 * 3);
        if users.is_empty() {
            return Ok(Vec::new());
        }
        let mut batch = self.begin(replica, &Frontier::default())?;
        batch.packer.avoided = users.keys().copied().collect();
        let moved: HashSet<_> = users.into_values().flat_map(|(_, blobs)| blobs).collect();
        let manifest = Manifest {
            blobs: moved.into_iter().map(|id| (id, Vec::new())).collect(),
            ..Manifest::default()
        };
        self.write_batch(replica, batch, manifest, UnixTime::now())
    }

    fn blocks_in(&self, blob: &BlobId, packs: &HashSet<FileId>) -> Vec<(PackFile, &Block)> {
        let index = &self.state.index;
        let locations = index.locations(blob).map(|blocks| {
            let files = blocks.iter().filter_map(|it| Some((index.file(it)?, it)));
            Vec::from_iter(files.filter(|(file, _)| packs.contains(&file.reference().id)))
        });
        locations.min_by_key(Vec::len).unwrap_or_default()
    }
}
