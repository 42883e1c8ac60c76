//! The files that a device has been told are missing.
//!
//! The reference client skips such a file for ten minutes, or until its next welcome (05 §16.6). So
//! it must redial once the host has one of them. A file that never arrives causes no redial.

use minca_record::files::FileId;

/// Beyond this many, every file that arrives counts as missed.
const MAX_REMEMBERED: usize = 128;

/// Kept for the socket's lifetime, so that it outlasts parking and a change of worker.
#[derive(Debug, Default)]
pub(super) struct MissedFiles {
    files: Vec<FileId>,
    has_overflowed: bool,
    arrived: Option<FileId>,
}

impl MissedFiles {
    pub(super) fn on_missing(&mut self, file: FileId) {
        if self.files.len() < MAX_REMEMBERED {
            self.files.push(file);
        } else {
            self.has_overflowed = true;
        }
    }

    /// A device that asks again has not given up on the file.
    pub(super) fn on_request(&mut self, file: FileId) {
        self.files.retain(|missed| *missed != file);
    }

    pub(super) fn on_stored(&mut self, file: FileId) {
        if self.has_overflowed || self.files.contains(&file) {
            // After its redial, the device asks for the other files too.
            *self = MissedFiles::default();
            self.arrived = Some(file);
        }
    }

    /// Takes a missed file that has arrived since the previous call.
    pub(super) fn take_arrived(&mut self) -> Option<FileId> {
        self.arrived.take()
    }

    /// The memory in use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<MissedFiles>() + self.files.capacity() * size_of::<FileId>()
    }
}
