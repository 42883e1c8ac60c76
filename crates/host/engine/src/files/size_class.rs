//! The two kinds of files that are fetched independently of each other.

use std::ops::{Index, IndexMut};

use minca_record::files::CHUNK_SIZE;

/// Whether a file has one chunk or several.
///
/// Each class has its own scan of the pending files, its own requests to a peer and its own upload
/// memory. A file therefore never waits for a file of the other class to finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeClass {
    /// At most 256 KiB.
    SingleChunk,
    /// Over 256 KiB.
    MultiChunk,
}

impl SizeClass {
    pub(super) const ALL: [SizeClass; 2] = [SizeClass::SingleChunk, SizeClass::MultiChunk];

    /// The class of a file of `size` bytes.
    pub fn of(size: u64) -> SizeClass {
        if size <= CHUNK_SIZE {
            SizeClass::SingleChunk
        } else {
            SizeClass::MultiChunk
        }
    }
}

/// One value for each [`SizeClass`].
#[derive(Debug, Default)]
pub(super) struct PerClass<T>([T; 2]);

impl<T> Index<SizeClass> for PerClass<T> {
    type Output = T;

    fn index(&self, class: SizeClass) -> &T {
        &self.0[class as usize]
    }
}

impl<T> IndexMut<SizeClass> for PerClass<T> {
    fn index_mut(&mut self, class: SizeClass) -> &mut T {
        &mut self.0[class as usize]
    }
}
