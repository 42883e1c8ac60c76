//! Selects the versions and chunks to read.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use minca_record::content_id::ContentId;
use minca_record::files::{FileRef, chunk_count, chunk_len};

use super::{Coverage, Loss};
use crate::network::connection::audit::last_chunk;
use crate::replica::Replica;

/// A sample downloads the space's size divided by this number, or `MIN_SAMPLE_BYTES` if that is
/// more.
const SAMPLE_DIVISOR: u64 = 200;
const MIN_SAMPLE_BYTES: u64 = 4 << 20;

/// An allowance for the envelopes of a response.
const RESPONSE_BYTES: u64 = 1024;

/// The versions and chunks to read from each place.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// Each version with its encoded size in bytes.
    pub(super) versions: Vec<(ContentId, u64)>,
    /// For a file without chunks, a mirror must have a copy, and a host must serve the last chunk.
    pub(super) chunks: BTreeMap<FileRef, BTreeSet<u32>>,
    /// Whether `chunks` has each of the space's files that the places must have.
    pub(super) has_all_files: bool,
}

#[derive(Hash)]
enum Item {
    Version(ContentId, u64),
    Chunk(FileRef, u32),
}

impl Sample {
    /// Counts the versions, files and chunks.
    pub(super) fn item_count(&self) -> usize {
        let chunks: usize = self.chunks.values().map(BTreeSet::len).sum();
        self.versions.len() + self.chunks.len() + chunks
    }

    /// A device that `has_lost_access` cannot supply the files that it lacks, so those are left
    /// out.
    pub(super) fn of_space(replica: &Replica, coverage: Coverage, has_lost_access: bool) -> Sample {
        let versions = replica.store().versions();
        let versions = versions.filter(|version| coverage == Coverage::All || !version.is_stub());
        let mut files = replica.files().complete_files();
        if !has_lost_access {
            files.extend(replica.files().absent_files());
        }
        let all = Sample {
            versions: versions
                .map(|version| (version.id(), version.encode().len() as u64))
                .collect(),
            chunks: files.into_iter().map(with_all_chunks).collect(),
            has_all_files: true,
        };
        match coverage {
            Coverage::All => all,
            Coverage::Sample => all.random_subset(),
        }
    }

    /// Selects the lost items. The versions' sizes are omitted.
    pub(super) fn of_losses(losses: &BTreeSet<Loss>) -> Sample {
        let mut sample = Sample::default();
        for loss in losses {
            match *loss {
                Loss::Version(id) | Loss::Body(id) => sample.versions.push((id, 0)),
                Loss::File(file) => sample.chunks.extend([with_all_chunks(file)]),
            }
        }
        sample
    }

    /// Estimates the download from one host, in bytes.
    pub(super) fn download_bytes(&self) -> u64 {
        let unsampled = self.chunks.iter().filter(|(_, chunks)| chunks.is_empty());
        let last_chunks = unsampled.map(|(file, _)| chunk_bytes(*file, last_chunk(*file)));
        self.items().map(|item| item.download_bytes()).sum::<u64>()
            + last_chunks.sum::<u64>()
            + self.chunks.keys().copied().map(list_bytes).sum::<u64>()
    }

    fn items(&self) -> impl Iterator<Item = Item> {
        let versions = self
            .versions
            .iter()
            .map(|(id, size)| Item::Version(*id, *size));
        let chunks = self
            .chunks
            .iter()
            .flat_map(|(file, chunks)| chunks.iter().map(|index| Item::Chunk(*file, *index)));
        versions.chain(chunks)
    }

    fn random_subset(&self) -> Sample {
        let sizes = self.versions.iter().map(|(_, size)| *size);
        let total: u64 = sizes.chain(self.chunks.keys().map(|file| file.size)).sum();
        let mut budget = (total / SAMPLE_DIVISOR).max(MIN_SAMPLE_BYTES);
        // The hash has a random key, so a host cannot predict the order.
        let order = RandomState::new();
        let mut items: Vec<Item> = self.items().collect();
        items.sort_by_cached_key(|item| order.hash_one(item));
        let files = self.chunks.keys();
        let mut subset = Sample {
            versions: Vec::new(),
            chunks: files.map(|file| (*file, BTreeSet::new())).collect(),
            has_all_files: self.has_all_files,
        };
        for item in items {
            let Some(remaining) = budget.checked_sub(item.download_bytes()) else {
                continue;
            };
            budget = remaining;
            match item {
                Item::Version(id, size) => subset.versions.push((id, size)),
                Item::Chunk(file, index) => {
                    subset.chunks.entry(file).or_default().insert(index);
                }
            }
        }
        subset
    }
}

impl Item {
    fn download_bytes(&self) -> u64 {
        match *self {
            Item::Version(_, size) => size,
            Item::Chunk(file, index) => chunk_bytes(file, index),
        }
    }
}

fn with_all_chunks(file: FileRef) -> (FileRef, BTreeSet<u32>) {
    let chunks = (0..).take_while(|index| chunk_len(file.size, u64::from(*index)).is_some());
    (file, chunks.collect())
}

/// Estimates the download of a chunk, which is sent in base64.
pub(super) fn chunk_bytes(file: FileRef, index: u32) -> u64 {
    chunk_len(file.size, index.into()).unwrap_or(0) * 4 / 3 + RESPONSE_BYTES
}

/// Estimates the download of a chunk list.
pub(super) fn list_bytes(file: FileRef) -> u64 {
    chunk_count(file.size).unwrap_or(0) * 32 * 4 / 3 + RESPONSE_BYTES
}

#[cfg(test)]
mod tests {
    use minca_record::files::FileId;

    use super::*;

    const GB: u64 = 1_000_000_000;

    fn space(body_bytes: u64, body_size: u64, file_size: u64) -> Sample {
        let id = |number: u64| ContentId::of(&number.to_be_bytes());
        let file = |number| FileRef {
            id: FileId::from_bytes(*id(number).digest()),
            size: file_size,
        };
        Sample {
            versions: (0..body_bytes / body_size)
                .map(|number| (id(number), body_size))
                .collect(),
            chunks: (0..(GB - body_bytes) / file_size)
                .map(file)
                .map(with_all_chunks)
                .collect(),
            has_all_files: true,
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn the_sample_of_a_gigabyte_has_every_file_and_under_one_percent_of_the_contents() {
        for (body_bytes, body_size, file_size) in [
            (0, 1, GB),
            (0, 1, 20_000),
            (GB, 20_000, 1),
            (GB, 1_000_000, 1),
            (GB / 2, 12_500_000, 500_000),
            (GB / 100, 500, 10_000_000),
            (GB - 500_000, 500_000, 20),
        ] {
            let all = space(body_bytes, body_size, file_size);
            let sample = all.random_subset();
            assert!(sample.chunks.keys().eq(all.chunks.keys()));
            let bytes = sample.items().map(|item| item.download_bytes()).sum();
            assert!((GB / 400..GB / 100).contains(&bytes), "{bytes}");
        }
    }

    #[test]
    fn samples_differ() {
        let all = space(0, 1, GB);
        assert_ne!(all.random_subset().chunks, all.random_subset().chunks);
    }
}
