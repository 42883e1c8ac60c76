//! The report of `holdfast verify`, as text or JSON.

use std::fmt::Write;

use anyhow::Result;
use backup::{FailedObjects, Findings, ScrubReport, ScrubResult, Strays};
use minca_record::content_id::ContentId;
use serde::Serialize;
use store::ScrubStatus;
use terminal::escape_control;

use super::RecordReport;
use crate::commands::failed_objects::{self, describe_failed};
use crate::commands::storage_checks::describe_strays;
use units::plural;

/// The results for all verified spaces.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Spaces verified.
    pub spaces: u64,
    /// Versions checked.
    pub versions: u64,
    /// Segments read from the bucket.
    pub segments: u64,
    /// Unrecorded segments whose versions are all in the database. They are harmless and are
    /// eventually deleted.
    pub orphaned_segments: u64,
    /// Files read in full from the bucket.
    pub files: u64,
    /// Total size of those files in bytes.
    pub file_bytes: u64,
    /// Files in the bucket that no version names. They are harmless.
    pub orphaned_files: u64,
    /// Files that a version names and the host has never stored. They are no difference, because a
    /// device may not have uploaded them yet.
    pub missing_files: u64,
    /// Spaces that were skipped because they still need a restore.
    pub pending_restores: u64,
    /// Spaces that the bucket lists as hosted but the database lacks.
    pub unknown_spaces: u64,
    /// The results for the host records.
    pub records: RecordReport,
    /// Whether the bucket is a reference host's that `holdfast restore` has yet to import.
    pub needs_migration: bool,
    /// The keys of the objects that prevent that import.
    pub unreadable_objects: Vec<String>,
    /// The objects that the bucket fails to read, apart from those in `inconsistent_spaces`.
    pub failed_objects: FailedObjects,
    /// The objects whose names are not part of the bucket's layout.
    pub strays: Strays,
    /// Whether the database is older than the bucket.
    pub rolled_back: bool,
    /// Whether `--repair` began a recovery from such a rollback.
    pub recovered: bool,
    /// The results of `--repair` for the host records. The workers then count no versions, segments
    /// or files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair: Option<RecordRepairs>,
    /// Spaces with at least one difference.
    pub inconsistent_spaces: Vec<SpaceView>,
}

/// The differences found in one space.
#[derive(Clone, Debug, Serialize)]
pub struct SpaceView {
    /// The space's id.
    pub space: String,
    /// The differences.
    #[serde(flatten)]
    pub findings: Findings,
    /// The result of the repair, if one was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairView>,
}

/// What a check after the repair of one space found.
#[derive(Clone, Debug, Serialize)]
pub struct RepairView {
    /// The number of differences that could not be repaired.
    pub remaining_differences: u64,
    /// Those differences.
    pub remaining: Findings,
}

/// The result of repairing the host records.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct RecordRepairs {
    /// Records in which a check after the repair found no difference.
    pub repaired_records: u64,
    /// Records that could not be repaired.
    pub damaged_records: u64,
}

impl Report {
    /// Whether there are no differences, or all were repaired.
    pub fn is_consistent(&self) -> bool {
        let is_repaired = |space: &SpaceView| {
            space
                .repair
                .as_ref()
                .is_some_and(|repair| repair.remaining_differences == 0)
        };
        !self.rolled_back
            && !self.needs_migration
            && self.records.problems().is_empty()
            && self.unknown_spaces == 0
            && self.failed_objects.count == 0
            && self.strays.misnamed.count == 0
            && self.repair.is_none_or(|repair| repair.damaged_records == 0)
            && self.inconsistent_spaces.iter().all(is_repaired)
    }

    /// Whether the report is consistent and covers every space. It decides the exit code.
    pub fn has_passed(&self) -> bool {
        self.is_consistent() && self.pending_restores == 0
    }

    /// The report of a repair that has finished.
    pub(super) fn of_repair(status: ScrubStatus) -> Result<Report> {
        let mut report = Report {
            spaces: status.spaces,
            unknown_spaces: status.unknown_spaces,
            repair: Some(RecordRepairs {
                repaired_records: status.repaired_records,
                damaged_records: status.damaged_records,
            }),
            ..Report::default()
        };
        for (space, result) in status.results {
            let ScrubResult { found, remaining } = serde_json::from_str(&result)?;
            report.inconsistent_spaces.push(SpaceView {
                space,
                findings: found,
                repair: Some(RepairView {
                    remaining_differences: remaining.total(),
                    remaining,
                }),
            });
        }
        Ok(report)
    }

    pub(super) fn add_slice(&mut self, slice: &ScrubReport) {
        self.versions += slice.versions;
        self.segments += slice.segments;
        self.orphaned_segments += slice.redundant_segments;
        self.files += slice.files;
        self.file_bytes += slice.file_bytes;
        self.orphaned_files += slice.orphaned_files.len() as u64;
        self.pending_restores += u64::from(slice.is_restore_pending);
    }

    pub(super) fn add_findings(&mut self, space: &ContentId, findings: Findings) {
        if !findings.is_empty() {
            self.inconsistent_spaces.push(SpaceView {
                space: space.to_string(),
                findings,
                repair: None,
            });
        }
    }

    /// Renders the report as text or JSON.
    ///
    /// # Errors
    /// Serialization failed, which is not expected to happen.
    pub fn render(&self, as_json: bool) -> Result<String> {
        if as_json {
            return Ok(serde_json::to_string_pretty(self)? + "\n");
        }

        let mut text = String::new();
        for space in &self.inconsistent_spaces {
            space.write_text(&mut text)?;
        }

        let counts = match self.repair {
            Some(_) => String::new(),
            None => format!(
                ": {}, {}, {}",
                plural(self.versions, "version"),
                plural(self.segments, "segment"),
                plural(self.files, "file")
            ),
        };
        writeln!(
            text,
            "Verified {}{counts}. {}",
            plural(self.spaces - self.pending_restores, "space"),
            match self.inconsistent_spaces.len() as u64 {
                0 if !self.is_consistent() => "The database and the bucket differ.".to_owned(),
                0 if self.pending_restores > 0 =>
                    "The restore is not finished; a running host completes it.".to_owned(),
                0 if self
                    .repair
                    .is_some_and(|repair| repair.repaired_records > 0) =>
                    "Found no differences in spaces.".to_owned(),
                0 => "No differences found.".to_owned(),
                spaces => format!("Found differences in {}.", plural(spaces, "space")),
            }
        )?;

        if self.missing_files > 0 {
            writeln!(
                text,
                "The host lacks {} that versions name. A device may not have uploaded them yet. After \
                 a migration, keep the old host's data and see docs/operations/migration.md.",
                plural(self.missing_files, "file")
            )?;
        }
        if self.needs_migration {
            writeln!(
                text,
                "The bucket has a reference host's data, which is not imported yet. Run `holdfast restore`."
            )?;
        }
        for key in &self.unreadable_objects {
            writeln!(text, "Unreadable: {}", escape_control(key))?;
        }
        for line in describe_failed(&self.failed_objects) {
            writeln!(text, "{line}")?;
        }
        if self.failed_objects.count > 0 {
            writeln!(text, "{}", failed_objects::REMEDY)?;
        }
        for line in describe_strays(&self.strays) {
            writeln!(text, "{line}")?;
        }
        for problem in self.records.problems() {
            writeln!(text, "{problem}")?;
        }

        if let Some(repair) = self.repair {
            if repair.repaired_records > 0 {
                writeln!(
                    text,
                    "Repaired {}.",
                    plural(repair.repaired_records, "administrative record")
                )?;
            }
            if repair.damaged_records > 0 {
                let records = plural(repair.damaged_records, "administrative record");
                writeln!(
                    text,
                    "Could not repair {records}. `holdfast verify` tells more."
                )?;
            }
        }

        if self.rolled_back {
            writeln!(
                text,
                "The database is older than the bucket. Start the host or run `holdfast restore` to recover."
            )?;
        }
        if self.recovered {
            writeln!(
                text,
                "The database was older than the bucket. Repeat any recent suspensions."
            )?;
        }
        if self.pending_restores > 0 {
            let spaces = plural(self.pending_restores, "space");
            writeln!(
                text,
                "Skipped {spaces} that the host has yet to restore from the bucket. Verify again when \
                 the log reports `all spaces are restored`."
            )?;
        }

        if self.unknown_spaces > 0 {
            let spaces = plural(self.unknown_spaces, "space");
            let remedy = match self.repair {
                Some(_) => "Their objects in host/carried/ or host/writers/ are unreadable.",
                None => "Run `holdfast verify --repair` or `holdfast restore`.",
            };
            writeln!(
                text,
                "The bucket lists {spaces} missing from the database. {remedy}"
            )?;
        }

        if self.orphaned_segments > 0 {
            let segments = plural(self.orphaned_segments, "orphaned segment");
            writeln!(
                text,
                "The bucket has {segments}, which the host will delete."
            )?;
        }
        if self.orphaned_files > 0 && !self.rolled_back {
            let files = plural(self.orphaned_files, "orphaned file");
            writeln!(text, "The bucket has {files}, which the host will delete.")?;
        }
        Ok(text)
    }
}

impl SpaceView {
    fn write_text(&self, text: &mut String) -> std::fmt::Result {
        writeln!(text, "{}", self.space)?;
        write_findings(text, &self.findings)?;
        match &self.repair {
            None => Ok(()),
            Some(repair) if repair.remaining.is_empty() => writeln!(text, "  Repaired."),
            Some(repair) => {
                let remaining = plural(repair.remaining_differences, "difference");
                if repair.remaining == self.findings {
                    return writeln!(text, "  Could not repair {remaining}.");
                }
                writeln!(text, "  Could not repair {remaining}:")?;
                write_findings(text, &repair.remaining)
            }
        }
    }
}

fn write_findings(text: &mut String, findings: &Findings) -> std::fmt::Result {
    for difference in &findings.differences {
        writeln!(text, "  {}", difference.message)?;
    }
    match findings
        .total()
        .saturating_sub(findings.differences.len() as u64)
    {
        0 => Ok(()),
        more => writeln!(text, "  and {more} more"),
    }
}
