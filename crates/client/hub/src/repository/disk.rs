//! Measures the disk space that is available for file contents.

use crate::disks::Disks;
use crate::worktree::Index;

/// The disk space that stays free when large file contents are stored, so that the index and small
/// changes can still be written.
const RESERVED_BYTES: u64 = 1 << 20;

const RESERVED_BYTES_PER_FILE: u64 = 256;

/// A file of up to this many bytes is always downloaded, even if it takes some of the disk space
/// that `RESERVED_BYTES` keeps free.
const SMALL_CONTENT_BYTES: u64 = 256 << 10;

/// The free space on the file system of the working directory or of the data folder, whichever is
/// less.
#[derive(Clone, Copy)]
pub(crate) struct DiskSpace {
    free: u64,
    /// The part of the reserved space that no download takes. It is still free while packs move to
    /// the data folder.
    unwritten: u64,
    /// The size in bytes of the largest pack that the accepted downloads complete.
    largest_pack: u64,
    /// How many times a new pack (bundle of file contents) may be on the file system at once. Its
    /// copy in `.hub` is deleted only after the data folder has one, which counts if it is on the
    /// same file system.
    copies: u64,
}

impl DiskSpace {
    pub(crate) fn measure(disks: &Disks, index: &Index) -> DiskSpace {
        let reserved = RESERVED_BYTES + RESERVED_BYTES_PER_FILE * index.files().count() as u64;
        DiskSpace {
            free: disks.free_bytes().saturating_sub(reserved),
            unwritten: 0,
            largest_pack: 0,
            copies: 1 + u64::from(disks.are_same()),
        }
    }

    /// Returns how many bytes of new packs fit on the disk.
    pub(crate) fn for_packs(self) -> u64 {
        self.free / self.copies
    }

    /// Returns how many more bytes must be free to store `stored_bytes` of packs and write files of
    /// `size` bytes.
    pub(crate) fn shortfall(self, stored_bytes: u64, size: u64) -> u64 {
        let needed = stored_bytes.saturating_mul(self.copies);
        needed.saturating_add(size).saturating_sub(self.free)
    }

    /// Reserves space for downloading `stored_bytes` and writing a file of `size` bytes. Returns
    /// whether the download may go ahead, which is always true for a small file.
    ///
    /// `pack_bytes` is the size of the largest pack that the download completes. A complete pack is
    /// copied to the data folder as a whole, even if only its last part was missing.
    pub(crate) fn take(&mut self, stored_bytes: u64, size: u64, pack_bytes: u64) -> bool {
        let pack_bytes = pack_bytes.max(self.largest_pack);
        let fits = self.fits(stored_bytes, size, pack_bytes);
        if fits {
            self.largest_pack = pack_bytes;
            self.free -= stored_bytes * self.copies + size;
            self.unwritten += stored_bytes * (self.copies - 1) + size;
        }
        fits || size <= SMALL_CONTENT_BYTES
    }

    /// Returns whether a file of `size` bytes can be downloaded and written after the files of the
    /// earlier calls. If so, reserves the space that stays in use: the file and one encrypted copy.
    /// See [`take`](Self::take) for `pack_bytes`.
    pub(crate) fn take_in_turn(&mut self, size: u64, pack_bytes: u64) -> bool {
        let fits = self.fits(size, size, pack_bytes);
        if fits {
            self.free = self.free.saturating_sub(size.saturating_mul(2));
        }
        fits
    }

    fn fits(self, stored_bytes: u64, size: u64, pack_bytes: u64) -> bool {
        self.shortfall(stored_bytes, size) == 0
            && stored_bytes.saturating_add(pack_bytes) <= self.free + self.unwritten
    }
}
