//! Reads a space from a constitution file and segment files (05 §16.3).
//!
//! A bundle may be larger than memory, so each lookup rereads the segments one at a time and
//! retains only the matching versions.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use admin::space_file;
use anyhow::{Result, anyhow, ensure};
use backup::MAX_SEGMENT_BYTES;
use explain::{claimed_id, is_access};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::segment::{SegmentName, segment_versions};
use walkdir::WalkDir;

/// A constitution and the paths of its space's segments.
pub(crate) struct Bundle {
    constitution: Constitution,
    segments: Vec<PathBuf>,
    skipped: usize,
}

impl Bundle {
    /// Collects segments from `paths`. A file must be a valid segment. A folder is searched
    /// recursively: files without a segment name are ignored, and segments whose content does not
    /// match their name are counted as skipped.
    pub(crate) fn open(constitution: &Path, paths: &[PathBuf]) -> Result<Bundle> {
        let constitution =
            space_file::read_constitution(constitution).map_err(with_path(constitution))?;
        let mut bundle = Bundle {
            constitution,
            segments: Vec::new(),
            skipped: 0,
        };
        for path in paths {
            if path.is_dir() {
                bundle.scan_folder(path)?;
                continue;
            }
            std::fs::metadata(path).map_err(with_path(path))?;
            ensure!(
                read_verified(path)?.is_some(),
                "{}: not a valid segment: expected at most {MAX_SEGMENT_BYTES} bytes and a name \
                 <counter>-<hash>.seg that matches the content",
                path.display()
            );
            bundle.segments.push(path.clone());
        }
        Ok(bundle)
    }

    fn scan_folder(&mut self, folder: &Path) -> Result<()> {
        let walk = WalkDir::new(folder).min_depth(1).sort_by_file_name();
        for entry in walk
            .into_iter()
            .filter_entry(|entry| entry.file_name() != "lost+found")
        {
            let entry = entry?;
            if entry.file_type().is_dir() || segment_name(entry.path()).is_none() {
                continue;
            }
            match read_verified(entry.path())? {
                Some(_) => self.segments.push(entry.into_path()),
                None => self.skipped += 1,
            }
        }
        Ok(())
    }

    /// The space's constitution.
    pub(crate) fn constitution(&self) -> &Constitution {
        &self.constitution
    }

    /// The number of invalid segments that were skipped in folders.
    pub(crate) fn skipped(&self) -> usize {
        self.skipped
    }

    pub(super) fn access_versions(&self) -> Result<Vec<Value>> {
        self.find(is_access)
    }

    pub(super) fn versions(&self, ids: &[ContentId]) -> Result<Vec<Value>> {
        self.find(|version| claimed_id(version).is_some_and(|id| ids.contains(&id)))
    }

    /// Returns the copies that claim to belong to this space and satisfy `is_wanted`.
    fn find(&self, is_wanted: impl Fn(&Value) -> bool) -> Result<Vec<Value>> {
        let space = self.constitution.id().to_string();
        let is_in_space = |version: &Value| {
            let claimed = version.as_object().and_then(|version| version.get("space"));
            claimed.and_then(Value::as_str) == Some(&*space)
        };
        let mut found = Vec::new();
        for path in &self.segments {
            // The file may have changed since the scan. Skip it if it is no longer valid.
            let Some(bytes) = read_verified(path)? else {
                continue;
            };
            let versions = segment_versions(&bytes).into_iter();
            found.extend(versions.filter(|version| is_in_space(version) && is_wanted(version)));
        }
        Ok(found)
    }
}

fn segment_name(path: &Path) -> Option<SegmentName> {
    SegmentName::parse(path.file_name()?.to_str()?)
}

/// Reads a segment. `None` if it is too large or its content does not match its name (05 §16.4).
fn read_verified(path: &Path) -> Result<Option<Vec<u8>>> {
    let io_error = with_path(path);
    let Some(name) = segment_name(path) else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(io_error)?;
    let read = file.take(MAX_SEGMENT_BYTES + 1).read_to_end(&mut bytes);
    read.map_err(io_error)?;
    let is_valid = bytes.len() as u64 <= MAX_SEGMENT_BYTES && name.matches(&bytes);
    Ok(is_valid.then_some(bytes))
}

fn with_path<E: Display>(path: &Path) -> impl Fn(E) -> anyhow::Error + Copy {
    move |cause| anyhow!("{}: {cause}", path.display())
}
