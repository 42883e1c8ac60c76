//! Counts the versions and files that an export could not include (its *gaps*). Also extracts those
//! counts from an account's archive while the archive is being downloaded.

use std::fmt;
use std::io::{self, Write};
use std::ops::AddAssign;

use minca_record::content_id::ContentId;
use serde::Deserialize;
use store::{Store, StoreError};
use tar::Header;

use super::files::TAR_BLOCK_BYTES;
use super::{ArchiveError, ExportStats, FileExportStats};
use crate::ScrubResult;
use crate::keys::ARCHIVE_ACCOUNT;

/// Counts of the versions and files that an export could not include. Each space in an archive's
/// `host/account.json` has the same fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ExportGaps {
    /// Versions whose rows are damaged.
    pub damaged_versions: u64,
    /// Files that are damaged in the bucket.
    pub damaged_files: u64,
    /// Referenced files that the bucket has lost, or that were already missing at a restore.
    pub missing_files: u64,
    /// Referenced files that no device has uploaded. They do not make the export incomplete.
    #[serde(default)]
    pub files_not_uploaded: u64,
    /// The backup's segments that the last scrub could neither read nor rebuild.
    #[serde(default)]
    pub lost_segments: u64,
}

impl ExportGaps {
    /// Collects the counts of damaged and missing data from the results of exporting one space's
    /// versions and files.
    pub fn new(versions: &ExportStats, files: &FileExportStats, lost_segments: u64) -> ExportGaps {
        ExportGaps {
            damaged_versions: versions.damaged,
            damaged_files: files.corrupt,
            missing_files: files.missing,
            files_not_uploaded: files.not_uploaded,
            lost_segments,
        }
    }

    /// Counts the space's lost segments. A restore goes on without them, so the database may lack
    /// their versions without a trace.
    ///
    /// # Errors
    /// The database failed.
    pub async fn count_lost_segments(store: &Store, space: ContentId) -> Result<u64, StoreError> {
        let results = store.scrub_status(0, &[space]).await?.results;
        let parse = |(_, text): (String, String)| serde_json::from_str::<ScrubResult>(&text).ok();
        let counts = results
            .into_iter()
            .filter_map(parse)
            .flat_map(|result| result.remaining.counts);
        let segments =
            counts.filter(|(kind, _)| kind.starts_with("segment") || kind == "lost-versions");
        let by_source = segments.flat_map(|(_, by_source)| by_source);
        Ok(by_source
            .filter(|(source, _)| source != "store")
            .map(|(_, count)| count)
            .sum())
    }

    /// Whether the export has everything that the host was given.
    pub fn is_complete(&self) -> bool {
        let others = ExportGaps {
            files_not_uploaded: 0,
            ..*self
        };
        others.is_empty()
    }

    /// Whether all counts are 0.
    pub fn is_empty(&self) -> bool {
        *self == ExportGaps::default()
    }
}

impl AddAssign for ExportGaps {
    fn add_assign(&mut self, other: ExportGaps) {
        self.damaged_versions += other.damaged_versions;
        self.damaged_files += other.damaged_files;
        self.missing_files += other.missing_files;
        self.files_not_uploaded += other.files_not_uploaded;
        self.lost_segments += other.lost_segments;
    }
}

impl fmt::Display for ExportGaps {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (count, noun, cause) in [
            (
                self.damaged_versions,
                "version",
                "left out because of damage in the database",
            ),
            (self.damaged_files, "file", "damaged in the bucket"),
            (
                self.missing_files,
                "file",
                "missing from the bucket (lost, or not uploaded before a restore)",
            ),
            (
                self.files_not_uploaded,
                "file",
                "that no device has uploaded",
            ),
            (
                self.lost_segments,
                "segment",
                "lost, with versions that only devices may have",
            ),
        ] {
            if count > 0 {
                write!(
                    formatter,
                    "{separator}{} {cause}",
                    units::plural(count, noun)
                )?;
                separator = "; ";
            }
        }
        Ok(())
    }
}

/// A writer that forwards an account's tar archive to `out`, and keeps a copy of the entry
/// `host/account.json` so that the export's gaps can be reported.
pub struct AccountScanner<W> {
    pub out: W,
    /// The part of the next entry's header that has arrived.
    header: Vec<u8>,
    /// How many bytes of the current tar entry have yet to arrive, including its padding.
    remaining: u64,
    is_in_account: bool,
    account: Vec<u8>,
}

impl<W: Write> AccountScanner<W> {
    /// Creates a scanner. The archive must be written to it from the first byte.
    pub fn new(out: W) -> AccountScanner<W> {
        AccountScanner {
            out,
            header: Vec::new(),
            remaining: 0,
            is_in_account: false,
            account: Vec::new(),
        }
    }

    /// Returns the counts of damaged and missing versions and files, summed over all spaces in the
    /// archive.
    ///
    /// # Errors
    /// [`ArchiveError::Incomplete`] if no valid `host/account.json` was written.
    pub fn gaps(&self) -> Result<ExportGaps, ArchiveError> {
        #[derive(Deserialize)]
        struct Account {
            spaces: Vec<ExportGaps>,
        }
        // Unlike `from_slice`, this ignores the tar padding that follows the JSON value.
        let account =
            Account::deserialize(&mut serde_json::Deserializer::from_slice(&self.account));
        let account = account
            .map_err(|_| ArchiveError::Incomplete("`host/account.json` is missing or invalid"))?;
        let mut total = ExportGaps::default();
        for gaps in account.spaces {
            total += gaps;
        }
        Ok(total)
    }

    fn scan(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let wanted = match self.remaining {
                0 => TAR_BLOCK_BYTES - self.header.len() as u64,
                remaining => remaining,
            };
            let (part, rest) = bytes.split_at(wanted.min(bytes.len() as u64) as usize);
            bytes = rest;
            if self.remaining > 0 {
                self.remaining -= part.len() as u64;
                if self.is_in_account {
                    self.account.extend_from_slice(part);
                }
                continue;
            }
            self.header.extend_from_slice(part);
            if self.header.len() as u64 == TAR_BLOCK_BYTES {
                let header = Header::from_byte_slice(&self.header);
                // The blocks that end an archive have no size.
                let size = header.entry_size().unwrap_or(0);
                self.remaining = size
                    .div_ceil(TAR_BLOCK_BYTES)
                    .saturating_mul(TAR_BLOCK_BYTES);
                self.is_in_account = *header.path_bytes() == *ARCHIVE_ACCOUNT.as_bytes();
                self.header.clear();
            }
        }
    }
}

impl<W: Write> Write for AccountScanner<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.scan(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
