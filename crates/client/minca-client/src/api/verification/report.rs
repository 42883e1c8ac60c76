//! The results of a verification.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;

/// A host, a mirror or this device.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// A host, by its node URL.
    Host(String),
    /// A mirror, by its directory.
    Mirror(PathBuf),
    /// This device. It gets a report only if it cannot read the space.
    Device,
}

/// Something that a place must keep, and did not deliver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// The version is missing or damaged.
    Version(ContentId),
    /// The place has only a stub of the version.
    Body(ContentId),
    /// The file is missing or damaged. A host may give the same answer in both cases.
    File(FileRef),
}

/// The state of one space in one place.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The space.
    pub space: ContentId,
    /// The place.
    pub place: Place,
    /// The losses that remain.
    pub lost: BTreeSet<Loss>,
    /// The losses that a sync or a repair has replaced.
    pub repaired: BTreeSet<Loss>,
    /// Absent files that this device has never seen in the place. Their upload may be incomplete.
    pub unconfirmed: BTreeSet<FileRef>,
    /// A mirror's segments that are damaged, or have an unknown format. A repair deletes only those
    /// of this device.
    pub damaged_segments: BTreeSet<PathBuf>,
    /// The number of versions that the sync sent, and that the host had not confirmed to this
    /// device.
    pub uploaded: usize,
    /// Why the check is incomplete. The text may quote untrusted input.
    pub not_checked: Option<String>,
}

impl Report {
    pub(super) fn new(space: ContentId, place: Place) -> Report {
        Report {
            space,
            place,
            lost: BTreeSet::new(),
            repaired: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            damaged_segments: BTreeSet::new(),
            uploaded: 0,
            not_checked: None,
        }
    }

    /// Returns whether the place now has everything that was requested. It may have needed a
    /// repair.
    pub fn is_intact(&self) -> bool {
        !self.is_damaged() && self.unconfirmed.is_empty() && self.not_checked.is_none()
    }

    /// Returns whether a loss or a damaged segment remains.
    pub fn is_damaged(&self) -> bool {
        !self.lost.is_empty() || !self.damaged_segments.is_empty()
    }

    /// Returns the losses and the unconfirmed files.
    pub(super) fn absent(&self) -> BTreeSet<Loss> {
        let unconfirmed = self.unconfirmed.iter().copied().map(Loss::File);
        self.lost.iter().copied().chain(unconfirmed).collect()
    }

    /// Records a file that the place did not deliver. `was_stored` says whether the place once had
    /// it.
    pub(super) fn add_absent_file(&mut self, file: FileRef, was_stored: bool) {
        if was_stored {
            self.lost.insert(Loss::File(file));
        } else {
            self.unconfirmed.insert(file);
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Host(url) => write!(f, "host {}", url.split('#').next().unwrap_or(url)),
            Place::Mirror(path) => write!(f, "mirror {}", path.display()),
            Place::Device => f.write_str("this device"),
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::Version(id) => write!(f, "version {id}"),
            Loss::Body(id) => write!(f, "the body of version {id}"),
            Loss::File(file) => write!(f, "file {}", file.id),
        }
    }
}
