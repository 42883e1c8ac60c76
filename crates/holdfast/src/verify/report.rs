//! What `holdfast verify` found, for people and for programs.

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::Result;
use bucket::{Difference, Mended, Proof, What};
use minca_record::content_id::ContentId;
use minca_record::hex;
use serde::Serialize;

/// The most differences of one kind that are told one by one, in each space.
const MOST_TOLD: u64 = 10;

/// What was found in all spaces.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Spaces verified.
    pub spaces: u64,
    /// Versions in them, each of which was checked.
    pub versions: u64,
    /// Segments in the bucket, each of which was read.
    pub segments: u64,
    /// Unrecorded segments whose versions are all in the database: harmless, and deleted in time.
    pub left_over: u64,
    /// Files in the bucket, each chunk of which was read.
    pub files: u64,
    /// Their bytes.
    pub file_bytes: u64,
    /// Files in the bucket that no version names: harmless.
    pub left_over_files: u64,
    /// Spaces that are yet to be read back from the bucket, and were not verified.
    pub to_read_back: u64,
    /// Spaces that the bucket lists as held and the database doesn't know.
    pub unknown: u64,
    /// Whether the database is older than the bucket.
    pub rolled_back: bool,
    /// Whether `--repair` began a recovery from such a rollback.
    pub recovered: bool,
    /// Spaces in which something differed.
    pub differing: Vec<SpaceView>,
}

/// A space in which something differed.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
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
#[serde(rename_all = "camelCase")]
pub struct DifferenceView {
    /// Its kind.
    pub what: &'static str,
    /// The version, collection or segment it is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub of: Option<String>,
    /// What is wrong with it, in a word.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'static str>,
    /// What can mend it.
    pub mend: &'static str,
}

/// What came of mending a space.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RepairView {
    /// Versions written to the bucket.
    pub written: u64,
    /// Files put right: those that the bucket lacks are fetched from devices again.
    pub files: u64,
    /// The host reads the space back from the bucket when it starts.
    pub is_read_back: bool,
    /// Differences that are left.
    pub left: u64,
}

impl Report {
    /// Whether nothing differs, or nothing does any more.
    pub fn is_good(&self) -> bool {
        let is_mended = |space: &SpaceView| space.repair.as_ref().is_some_and(|it| it.left == 0);
        !self.rolled_back && self.unknown == 0 && self.differing.iter().all(is_mended)
    }

    pub(super) fn add(&mut self, space: ContentId, proof: &Proof, mended: Option<&Mended>) {
        self.spaces += 1;
        self.versions += proof.versions;
        self.segments += proof.segments;
        self.left_over += proof.left_over;
        self.files += proof.files;
        self.file_bytes += proof.file_bytes;
        self.left_over_files += proof.left_over_files.len() as u64;
        self.to_read_back += u64::from(proof.is_lost);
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
        self.differing.push(SpaceView {
            space: space.to_string(),
            counts,
            differences: told,
            repair: mended.map(|mended| RepairView {
                written: mended.written,
                files: mended.files,
                is_read_back: mended.is_read_back,
                left: mended.left.differences.len() as u64,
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
        for space in &self.differing {
            space.tell(&mut text)?;
        }
        writeln!(
            text,
            "Verified {} spaces: {} versions, {} segments, {} files. {}",
            self.spaces - self.to_read_back,
            self.versions,
            self.segments,
            self.files,
            match self.differing.len() {
                0 if !self.is_good() => "The database and the bucket differ.".to_owned(),
                0 if self.to_read_back > 0 => "The restore is not finished.".to_owned(),
                0 => "Nothing differs.".to_owned(),
                1 => "Something differed in 1 space.".to_owned(),
                spaces => format!("Something differed in {spaces} spaces."),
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
        if self.to_read_back > 0 {
            writeln!(
                text,
                "{} spaces are yet to be read back from the bucket, by the host when it runs.",
                self.to_read_back
            )?;
        }
        if self.unknown > 0 {
            writeln!(
                text,
                "{} more spaces are listed in the bucket, and the database doesn't know them: `holdfast restore` has it know them.",
                self.unknown
            )?;
        }
        if self.left_over > 0 {
            writeln!(
                text,
                "{} segments are left over in the bucket: harmless, the host deletes them.",
                self.left_over
            )?;
        }
        if self.left_over_files > 0 && !self.rolled_back {
            writeln!(
                text,
                "{} files in the bucket are named by no version: the host deletes them.",
                self.left_over_files
            )?;
        }
        Ok(text)
    }
}

impl SpaceView {
    fn tell(&self, text: &mut String) -> std::fmt::Result {
        writeln!(text, "{}", self.space)?;
        for difference in &self.differences {
            writeln!(text, "  {}", difference.words())?;
        }
        let all: u64 = self.counts.values().flat_map(BTreeMap::values).sum();
        let told = self.differences.len() as u64;
        if all > told {
            writeln!(text, "  and {} more", all - told)?;
        }
        let Some(repair) = &self.repair else {
            return Ok(());
        };
        if repair.written > 0 {
            writeln!(
                text,
                "  {} versions were written to the bucket.",
                repair.written
            )?;
        }
        if repair.files > 0 {
            writeln!(
                text,
                "  {} files were put right; what the bucket lacks is fetched from devices again.",
                repair.files
            )?;
        }
        if repair.is_read_back {
            writeln!(
                text,
                "  The host reads it back from the bucket when it starts."
            )?;
        }
        match repair.left {
            0 => writeln!(text, "  Mended."),
            left => writeln!(text, "  Left as they are: {left}."),
        }
    }
}

impl DifferenceView {
    /// It in a line.
    fn words(&self) -> String {
        let what = match self.what {
            "constitution" => "its constitution in the database is damaged",
            "damaged" => "damaged in the database",
            "row" => "the database notes otherwise than it says",
            "disowned" => "stored, and refused by the space's history",
            "head" => "later than what the database has as its record's current version",
            "not-in-store" => "missing in the database",
            "not-in-bucket" => "missing in the bucket",
            "sum" => "the database's sums of the collection are wrong",
            "totals" => "the database's count of versions or bytes is wrong",
            "not-listed" => {
                "the bucket doesn't list the space, so that a restore would not know of it"
            }
            "segment-not-in-store" => "the segment holds versions that the database lacks",
            "file" => "the file is not in the bucket as it was kept",
            "file-not-in-store" => "the file is in the bucket, and the database doesn't know it",
            _ => "the segment is not in the bucket as it was written",
        };
        // A device named a collection: nothing in it is for a terminal to act on.
        let of = self.of.iter().map(|of| format!("{}: ", of.escape_debug()));
        let reason = self.reason.iter().map(|reason| format!(" ({reason})"));
        let mend = match self.mend {
            "store" => "the database can mend it",
            "bucket" => "the bucket can mend it",
            "devices" => "neither has what mends it: a device may",
            _ => "nothing is known to mend it",
        };
        let parts = of.chain([what.to_owned()]).chain(reason);
        parts.chain([format!("; {mend}")]).collect()
    }
}

impl From<&Difference> for DifferenceView {
    fn from(difference: &Difference) -> DifferenceView {
        let what = &difference.what;
        let (of, reason) = match what {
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
            what: what.word(),
            of,
            reason,
            mend: difference.mend.word(),
        }
    }
}
