//! What `holdfast verify` found, for people and for programs.

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::Result;
use bucket::{Difference, Mend, Mended, Proof, What};
use minca_record::content_id::ContentId;
use minca_record::hex;
use serde::Serialize;

use crate::plural::count;

/// The most differences of one kind that are told one by one, in each space.
const MOST_TOLD: u64 = 10;

/// What was found in all spaces.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Spaces verified.
    pub spaces: u64,
    /// Versions in them, each of which was checked.
    pub versions: u64,
    /// Segments in the bucket, each of which was read.
    pub segments: u64,
    /// Unrecorded segments whose versions are all in the database: harmless, and deleted in time.
    pub orphaned_segments: u64,
    /// Files in the bucket, each chunk of which was read.
    pub files: u64,
    /// Their bytes.
    pub file_bytes: u64,
    /// Files in the bucket that no version names: harmless.
    pub orphaned_files: u64,
    /// Spaces that are yet to be read back from the bucket, and were not verified.
    pub pending_restores: u64,
    /// Spaces that the bucket lists as held and the database doesn't know.
    pub unknown_spaces: u64,
    /// Subscriptions whose backup in the bucket is missing, outdated or damaged.
    pub missing_subscription_backups: u64,
    /// Such backups that `--repair` rewrote.
    pub repaired_subscription_backups: u64,
    /// Whether the database is older than the bucket.
    pub rolled_back: bool,
    /// Whether `--repair` began a recovery from such a rollback.
    pub recovered: bool,
    /// Spaces in which something differed.
    pub inconsistent_spaces: Vec<SpaceView>,
}

/// A space in which something differed.
#[derive(Clone, Debug, Serialize)]
pub struct SpaceView {
    /// The space's id.
    pub space: String,
    /// How many differences of each kind, by what can mend them: `bucket`, `store`,
    /// `devices`, `nothing`.
    pub counts: BTreeMap<&'static str, BTreeMap<&'static str, u64>>,
    /// The first of each kind.
    pub differences: Vec<DifferenceView>,
    /// What came of mending them, where that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairView>,
}

/// One difference.
#[derive(Clone, Debug, Serialize)]
pub struct DifferenceView {
    /// Its kind.
    pub kind: &'static str,
    /// The version, collection or segment it is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// What is wrong with it, in a word.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'static str>,
    /// What can mend it.
    pub repair_source: &'static str,
    /// The difference and its remedy, in one line.
    pub message: String,
}

/// What came of mending a space.
#[derive(Clone, Debug, Serialize)]
pub struct RepairView {
    /// Versions written to the bucket.
    pub versions_written: u64,
    /// Files put right: those that the bucket lacks are fetched from devices again.
    pub files_repaired: u64,
    /// The host reads the space back from the bucket when it starts.
    pub restore_scheduled: bool,
    /// Differences that are left.
    pub remaining_differences: u64,
}

impl Report {
    /// Whether nothing differs, or nothing does any more.
    pub fn is_good(&self) -> bool {
        let is_mended = |space: &SpaceView| {
            space
                .repair
                .as_ref()
                .is_some_and(|it| it.remaining_differences == 0)
        };
        !self.rolled_back
            && self.unknown_spaces == 0
            && self.missing_subscription_backups == 0
            && self.inconsistent_spaces.iter().all(is_mended)
    }

    pub(super) fn add(&mut self, space: ContentId, proof: &Proof, mended: Option<&Mended>) {
        self.spaces += 1;
        self.versions += proof.versions;
        self.segments += proof.segments;
        self.orphaned_segments += proof.left_over;
        self.files += proof.files;
        self.file_bytes += proof.file_bytes;
        self.orphaned_files += proof.left_over_files.len() as u64;
        self.pending_restores += u64::from(proof.is_lost);
        if proof.differences.is_empty() {
            return;
        }
        let mut counts: BTreeMap<_, BTreeMap<_, u64>> = BTreeMap::new();
        let mut told = Vec::new();
        for difference in &proof.differences {
            let by_mend = counts.entry(difference.what.word()).or_default();
            let count = by_mend.entry(difference.mend.word()).or_default();
            *count += 1;
            if *count <= MOST_TOLD {
                told.push(DifferenceView::from(difference));
            }
        }
        self.inconsistent_spaces.push(SpaceView {
            space: space.to_string(),
            counts,
            differences: told,
            repair: mended.map(|mended| RepairView {
                versions_written: mended.written,
                files_repaired: mended.files,
                restore_scheduled: mended.is_read_back,
                remaining_differences: mended.left.differences.len() as u64,
            }),
        });
    }

    /// All of it, as lines or as JSON.
    ///
    /// # Errors
    /// None that is known of: it can be written as JSON.
    pub fn told(&self, as_json: bool) -> Result<String> {
        if as_json {
            return Ok(serde_json::to_string_pretty(self)? + "\n");
        }
        let mut text = String::new();
        for space in &self.inconsistent_spaces {
            space.tell(&mut text)?;
        }
        writeln!(
            text,
            "Verified {}: {}, {}, {}. {}",
            count(self.spaces - self.pending_restores, "space"),
            count(self.versions, "version"),
            count(self.segments, "segment"),
            count(self.files, "file"),
            match self.inconsistent_spaces.len() as u64 {
                0 if !self.is_good() => "The database and the bucket differ.".to_owned(),
                0 if self.pending_restores > 0 =>
                    "The restore is not finished; a running host completes it.".to_owned(),
                0 => "No differences found.".to_owned(),
                spaces => format!("Found differences in {}.", count(spaces, "space")),
            }
        )?;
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
            let spaces = count(self.pending_restores, "space");
            writeln!(
                text,
                "Skipped {spaces} that the host has yet to restore from the bucket."
            )?;
        }
        if self.unknown_spaces > 0 {
            let spaces = count(self.unknown_spaces, "space");
            writeln!(
                text,
                "The bucket lists {spaces} missing from the database. Run `holdfast restore`."
            )?;
        }
        if self.missing_subscription_backups > 0 {
            let subscriptions = count(self.missing_subscription_backups, "subscription");
            writeln!(
                text,
                "The bucket has no valid backup of {subscriptions}. Run `holdfast verify --repair`."
            )?;
        }
        if self.repaired_subscription_backups > 0 {
            let subscriptions = count(self.repaired_subscription_backups, "subscription");
            writeln!(text, "Rewrote the backup of {subscriptions}.")?;
        }
        if self.orphaned_segments > 0 {
            let segments = count(self.orphaned_segments, "orphaned segment");
            writeln!(
                text,
                "The bucket has {segments}, which the host will delete."
            )?;
        }
        if self.orphaned_files > 0 && !self.rolled_back {
            let files = count(self.orphaned_files, "orphaned file");
            writeln!(text, "The bucket has {files}, which the host will delete.")?;
        }
        Ok(text)
    }
}

impl SpaceView {
    fn tell(&self, text: &mut String) -> std::fmt::Result {
        writeln!(text, "{}", self.space)?;
        for difference in &self.differences {
            writeln!(text, "  {}", difference.message)?;
        }
        let all: u64 = self.counts.values().flat_map(BTreeMap::values).sum();
        let told = self.differences.len() as u64;
        if all > told {
            writeln!(text, "  and {} more", all - told)?;
        }
        let Some(repair) = &self.repair else {
            return Ok(());
        };
        if repair.versions_written > 0 {
            let versions = count(repair.versions_written, "version");
            writeln!(text, "  Wrote {versions} to the bucket.")?;
        }
        if repair.files_repaired > 0 {
            let files = count(repair.files_repaired, "file");
            writeln!(
                text,
                "  Repaired {files}; missing content will be fetched from devices."
            )?;
        }
        if repair.restore_scheduled {
            writeln!(
                text,
                "  The host will restore this space from the bucket when it starts."
            )?;
        }
        match repair.remaining_differences {
            0 => writeln!(text, "  Repaired."),
            left => writeln!(text, "  Could not repair {}.", count(left, "difference")),
        }
    }
}

fn message(difference: &Difference, subject: Option<&str>, reason: Option<&str>) -> String {
    let problem = match difference.what {
        What::Constitution => "the constitution is damaged in the database",
        What::Damaged { .. } => "damaged in the database",
        What::Row { .. } => "the database row does not match the version",
        What::Disowned { .. } => "stored, but refused by the space's access history",
        What::Head { .. } => "newer than the record's current version in the database",
        What::NotInStore { .. } => "missing from the database",
        What::NotInBucket { .. } => "missing from the bucket",
        What::Sum { .. } => "the collection's sync sums in the database are wrong",
        What::Totals => "the version or byte count in the database is wrong",
        What::NotListed => "the bucket does not list the space, so a restore would miss it",
        What::Segment { .. } => "the segment is missing or damaged in the bucket",
        What::SegmentNotInStore { .. } => "the segment has versions that the database lacks",
        What::File { .. } => "the file is missing or damaged in the bucket",
        What::FileNotInStore { .. } => "the file is in the bucket but not recorded in the database",
    };
    let remedy = match difference.mend {
        Mend::FromStore => "repairable from the database",
        Mend::FromBucket => "repairable from the bucket",
        Mend::ByDevices => "recoverable only from a device that has a copy",
        Mend::Nothing => "not repairable",
    };
    // Collection names come from devices and may contain terminal control characters.
    let subject = subject.map_or(String::new(), |it| format!("{}: ", it.escape_debug()));
    let reason = reason.map_or(String::new(), |it| format!(" ({it})"));
    format!("{subject}{problem}{reason}; {remedy}")
}

impl From<&Difference> for DifferenceView {
    fn from(difference: &Difference) -> DifferenceView {
        let what = &difference.what;
        let (subject, reason) = match what {
            What::Damaged { version, reason } | What::Disowned { version, reason } => {
                (Some(version.to_string()), Some(*reason))
            }
            What::Segment {
                writer,
                name,
                fault,
            } => {
                let path = format!("{}/{name}", hex::encode(writer));
                (Some(path), Some(fault.word()))
            }
            What::SegmentNotInStore { segment } => {
                let path = format!("{}/{}", hex::encode(&segment.writer), segment.name);
                (Some(path), None)
            }
            What::Sum { collection } => (Some(collection.clone()), None),
            What::File { file, fault } => (Some(file.named.id.to_string()), Some(fault.word())),
            What::FileNotInStore { file } => (Some(file.named.id.to_string()), None),
            what => (what.version().map(|version| version.to_string()), None),
        };
        DifferenceView {
            kind: what.word(),
            message: message(difference, subject.as_deref(), reason),
            subject,
            reason,
            repair_source: difference.mend.word(),
        }
    }
}
