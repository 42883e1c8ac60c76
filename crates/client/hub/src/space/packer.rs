//! Splits file contents into blocks, and concatenates the blocks into *packs* for upload. Blocks
//! that this device already has are not stored again.
//!
//! Block boundaries depend on the content, so an edit changes only the blocks around it. The
//! boundaries also depend on a secret. Otherwise a host could compute the upload size for a known
//! edit of a known file, and recognize that edit by its size.

use std::collections::{HashMap, HashSet};
use std::io::{self, Read};

use fastcdc::v2020::{Normalization, StreamCDC};
use hub_core::BlobId;
use minca_client::advanced::replica::Replica;
use minca_record::files::FileId;
use miniz_oxide::deflate::compress_to_vec;
use sha2::{Digest, Sha256};

use super::SpaceError;
use super::format::{INLINE_LIMIT, Interner, Manifest};
use super::pack::{BlobIndex, BlobReader, Block, MAX_BLOCK_SIZE, MIN_BLOCK_SIZE, PackFile};

const AVERAGE_BLOCK_SIZE: usize = 128 << 10;

/// The minimum size in bytes at which a file gets packs (upload bundles) of its own, unless the
/// file is small relative to the rest of the batch. A host stores or refuses a pack as a whole, so
/// a large file in a shared pack could hold back the other files.
const OWN_PACK_SIZE: u64 = 1 << 20;
const OWN_PACK_BATCH_RATIO: u64 = 8;

/// The fastest deflate level.
const COMPRESSION_LEVEL: u8 = 1;

/// The minimum size of a block that is compressed. A smaller block would barely shrink.
const MIN_COMPRESSED_SIZE: usize = 64;

/// The size of the sample that decides whether a large block is worth compressing.
const SAMPLE_SIZE: usize = 8 << 10;

/// A pack that is being filled.
#[derive(Default)]
struct OpenPack {
    /// The pack's position in [`Packer::packs`], or `None` while the pack is empty.
    number: Option<u32>,
    bytes: Vec<u8>,
}

/// Collects the file contents of one batch of changes, and bundles them into packs for upload.
pub(super) struct Packer {
    pack_size: usize,
    seed: u64,
    /// The packs that the blocks in `blobs` refer to. An entry is `None` while its pack is still
    /// being filled.
    packs: Vec<Option<PackFile>>,
    shared: OpenPack,
    blobs: HashMap<BlobId, Vec<Block>>,
    /// The blocks that this batch has stored for multi-block blobs, by their SHA-256. A repeated
    /// block is stored once.
    new_blocks: HashMap<BlobId, Block>,
    /// For each fingerprint (a short hash of a block), the newest block of earlier batches that has
    /// it. `None` until the first lookup.
    known_blocks: Option<HashMap<u64, Block>>,
    /// The existing packs that the new batch must not refer to, for example because a host lacks
    /// them. Their blocks are copied into new packs.
    pub(super) avoided: HashSet<FileId>,
    stored_bytes: u64,
    /// The maximum value of `stored_bytes`. The limit keeps the new packs from filling the disk. A
    /// file of at most `MAX_BLOCK_SIZE` bytes is stored even beyond this limit.
    pub(super) max_stored_bytes: u64,
}

impl Packer {
    pub(super) fn new(replica: &Replica, pack_size: usize) -> Packer {
        // Derive the seed for block boundaries from the space's first key. Every member has that
        // key, so all members split a file at the same boundaries.
        let first_key = replica.space().space_keys().next();
        let hasher = Sha256::new_with_prefix("hub/chunking/1\n");
        let secret = hasher.chain_update(first_key.map_or(&[0; 32], |key| key.bytes()));
        Packer {
            pack_size,
            seed: first_bytes(&secret.finalize().into()),
            packs: Vec::new(),
            shared: OpenPack::default(),
            blobs: HashMap::new(),
            new_blocks: HashMap::new(),
            known_blocks: None,
            avoided: HashSet::new(),
            stored_bytes: 0,
            max_stored_bytes: u64::MAX,
        }
    }

    /// Adds a content of about `size` bytes, and returns its id. After an error, the batch remains
    /// usable.
    pub(super) fn add(
        &mut self,
        reader: &mut BlobReader<'_>,
        content: &mut dyn Read,
        size: u64,
    ) -> Result<BlobId, SpaceError> {
        let mut head = Vec::with_capacity(size.min(MAX_BLOCK_SIZE as u64) as usize + 1);
        content
            .take(MAX_BLOCK_SIZE as u64 + 1)
            .read_to_end(&mut head)?;
        if head.len() > MAX_BLOCK_SIZE {
            return self.add_large(reader, &mut head.chain(content), size);
        }

        let id = BlobId::of(&head);
        if !head.is_empty() && !self.blobs.contains_key(&id) {
            let reused = match reader.intact_location(&id) {
                Ok([block]) => self.reuse(reader.index, block),
                _ => None,
            };
            let block = match reused {
                Some(block) => block,
                None => self.store(reader.replica, None, &head, 0)?,
            };
            self.blobs.insert(id, vec![block]);
        }
        Ok(id)
    }

    /// Adds a file content that this device has already stored or downloaded, unless the new batch
    /// has it. The new batch also attaches the packs that hold the content, so that the content
    /// stays available even if the batch that first stored it is withdrawn.
    pub(super) fn add_known(
        &mut self,
        reader: &mut BlobReader<'_>,
        id: &BlobId,
    ) -> Result<(), SpaceError> {
        if *id == BlobId::EMPTY || self.blobs.contains_key(id) {
            return Ok(());
        }
        let mut blocks = Vec::new();
        for block in reader.intact_location(id)? {
            blocks.push(match self.reuse(reader.index, block) {
                Some(block) => block,
                None => {
                    let bytes = reader.read_block(block)?;
                    self.store(reader.replica, None, &bytes, block.fingerprint)?
                }
            });
        }
        self.blobs.insert(*id, blocks);
        Ok(())
    }

    /// Writes the locations of the file contents `blobs`, and the packs that hold them, to
    /// `manifest`. Returns the remaining bytes, which are few enough to be stored inline in a
    /// record. Unless `blobs` is empty, `manifest.packs` must be empty.
    pub(super) fn finish(
        mut self,
        replica: &mut Replica,
        blobs: &[BlobId],
        manifest: &mut Manifest,
    ) -> Result<Vec<u8>, SpaceError> {
        if self.shared.bytes.len() >= INLINE_LIMIT {
            flush(replica, &mut self.packs, &mut self.shared)?;
        }

        let mut files = Interner::default();
        for id in blobs {
            let mut blocks = self.blobs.remove(id).unwrap_or_default();
            for block in &mut blocks {
                let file = self.packs[block.pack as usize];
                block.pack = file.map_or(u32::MAX, |file| files.intern(file));
            }
            manifest.blobs.push((*id, blocks));
        }

        // Blocks of the inline pack have the placeholder index `u32::MAX` so far. Replace it with
        // the real index, which is the number of pack files.
        for block in manifest.blobs.iter_mut().flat_map(|(_, blocks)| blocks) {
            block.pack = block.pack.min(files.values.len() as u32);
        }
        manifest.packs.extend(files.values);
        Ok(self.shared.bytes)
    }

    fn add_large(
        &mut self,
        reader: &mut BlobReader<'_>,
        content: &mut dyn Read,
        size: u64,
    ) -> Result<BlobId, SpaceError> {
        let threshold = (self.stored_bytes / OWN_PACK_BATCH_RATIO).min(self.pack_size as u64);
        let mut own = (size >= threshold.max(OWN_PACK_SIZE)).then(OpenPack::default);

        let first_pack = self.packs.len() as u32;
        let stored_before = self.stored_bytes;
        let mut new_packs = Vec::new();

        let add_blocks = || {
            let mut hasher = Sha256::new();
            let mut blocks = Vec::new();
            let min = MIN_BLOCK_SIZE;
            let average = AVERAGE_BLOCK_SIZE;
            let max = MAX_BLOCK_SIZE;
            let level = Normalization::Level1;

            for chunk in
                StreamCDC::with_level_and_seed(content, min, average, max, level, self.seed)
            {
                let bytes = chunk.map_err(io::Error::from)?.data;
                hasher.update(&bytes);
                blocks.push(self.add_block(reader, own.as_mut(), &bytes)?);
                new_packs.extend(own.as_ref().and_then(|own| own.number));
            }

            if let Some(own) = &mut own {
                flush(reader.replica, &mut self.packs, own)?;
            }
            Ok::<_, SpaceError>((BlobId::from_bytes(hasher.finalize().into()), blocks))
        };

        let error = match add_blocks() {
            Ok((id, blocks)) => {
                self.blobs.insert(id, blocks);
                return Ok(id);
            }
            Err(error) => error,
        };

        // The disk may be full, so remove this content's own packs to make space for the other
        // contents.
        if own.is_some() {
            self.new_blocks.retain(|_, block| block.pack < first_pack);
            self.stored_bytes = stored_before;
            let written = new_packs
                .iter()
                .filter_map(|&at| self.packs[at as usize].take());
            for file in written {
                reader
                    .replica
                    .sync_mut()
                    .files_mut()
                    .remove(&file.reference().id)?;
            }
        }
        Err(error)
    }

    fn add_block(
        &mut self,
        reader: &mut BlobReader<'_>,
        own: Option<&mut OpenPack>,
        bytes: &[u8],
    ) -> Result<Block, SpaceError> {
        let hash = BlobId::of(bytes);
        if let Some(block) = self.new_blocks.get(&hash) {
            return Ok(*block);
        }

        let fingerprint = first_bytes(hash.as_bytes());
        let index = reader.index;
        let known = self.known_blocks.get_or_insert_with(|| {
            let mut blocks: Vec<_> = index
                .blocks()
                .filter(|block| block.fingerprint != 0)
                .collect();
            blocks.sort_unstable_by_key(|block| block.pack);
            blocks
                .into_iter()
                .map(|block| (block.fingerprint, *block))
                .collect::<HashMap<_, _>>()
        });

        // Read the known block and compare its bytes before reusing it. A matching fingerprint is
        // not enough, because this device may not have downloaded the block, or the block's author
        // may have stated a false fingerprint.
        let known = known.get(&fingerprint).copied();
        let known = known.filter(|block| {
            reader
                .read_block(block)
                .is_ok_and(|content| content == bytes)
        });
        if let Some(block) = known.and_then(|block| self.reuse(index, &block)) {
            return Ok(block);
        }

        if self.stored_bytes + bytes.len() as u64 > self.max_stored_bytes {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        let block = self.store(reader.replica, own, bytes, fingerprint)?;
        self.new_blocks.insert(hash, block);
        Ok(block)
    }

    /// Returns a reference to an already stored block for use in the new batch. Returns `None` if
    /// the block must be stored again, because its pack is inline in a record or is in `avoided`.
    fn reuse(&mut self, index: &BlobIndex, block: &Block) -> Option<Block> {
        let file = index.file(block);
        let file = file.filter(|file| !self.avoided.contains(&file.reference().id))?;
        self.packs.push(Some(file));
        let pack = self.packs.len() as u32 - 1;
        Some(Block { pack, ..*block })
    }

    /// Appends a block to a pack, and returns its location. The pack is `own` if the file has a
    /// pack of its own, and otherwise the pack that the batch's files share.
    fn store(
        &mut self,
        replica: &mut Replica,
        own: Option<&mut OpenPack>,
        bytes: &[u8],
        fingerprint: u64,
    ) -> Result<Block, SpaceError> {
        let compressed = compress(bytes);
        let stored = compressed.as_deref().unwrap_or(bytes);

        let open = own.unwrap_or(&mut self.shared);
        if open.bytes.len() + stored.len() > self.pack_size {
            flush(replica, &mut self.packs, open)?;
        }
        let pack = *open.number.get_or_insert_with(|| {
            self.packs.push(None);
            self.packs.len() as u32 - 1
        });

        let block = Block {
            pack,
            offset: open.bytes.len() as u32,
            stored_length: stored.len() as u32,
            length: bytes.len() as u32,
            fingerprint,
        };
        open.bytes.extend_from_slice(stored);
        self.stored_bytes += stored.len() as u64;
        Ok(block)
    }
}

/// Stores an open pack as a file, unless it is empty.
fn flush(
    replica: &mut Replica,
    packs: &mut [Option<PackFile>],
    open: &mut OpenPack,
) -> Result<(), SpaceError> {
    if let Some(number) = open.number {
        let file = replica.files_mut().add_file(&mut open.bytes.as_slice())?;
        packs[number as usize] = Some(PackFile::new(&file));
        open.number = None;
        open.bytes.clear();
    }
    Ok(())
}

fn first_bytes(digest: &[u8; 32]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| digest[index]))
}

/// Deflates `bytes`, unless that would save less than 1/32 of them.
fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    if bytes.len() < MIN_COMPRESSED_SIZE {
        return None;
    }
    if bytes.len() > 4 * SAMPLE_SIZE {
        compress(&bytes[bytes.len() / 2..][..SAMPLE_SIZE])?;
    }
    let compressed = compress_to_vec(bytes, COMPRESSION_LEVEL);
    (compressed.len() < bytes.len() - bytes.len() / 32).then_some(compressed)
}
