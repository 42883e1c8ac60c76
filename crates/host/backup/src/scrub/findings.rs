//! A summary of a space's inconsistencies for the operator. The summary's size is bounded.

use std::collections::BTreeMap;

use minca_record::hex;
use serde::{Deserialize, Serialize};
use store::SegmentKey;

use super::report::{Inconsistency, InconsistencyKind, RepairSource, ScrubReport};

/// The most differences that are listed for each kind and repair source.
const MAX_LISTED: u64 = 10;

/// The differences found in one space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The number of differences by kind, and then by repair source: `bucket`, `store`, `devices`
    /// or `none`.
    pub counts: BTreeMap<String, BTreeMap<String, u64>>,
    /// The first few differences of each kind.
    pub differences: Vec<Difference>,
}

/// One difference between the expected and the stored data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The kind of difference.
    pub kind: String,
    /// The affected version, collection, store writer, segment, file or object key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// A machine-readable reason code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The source from which the difference can be repaired.
    pub repair_source: String,
    /// The difference and its remedy, in one line.
    pub message: String,
}

impl Findings {
    /// Whether nothing was found.
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Whether anything was found apart from objects that could not be read.
    pub fn has_damage(&self) -> bool {
        let mut kinds = self.counts.keys();
        kinds.any(|kind| kind != InconsistencyKind::FAILED_READ)
    }

    /// The number of differences, including those that are not listed.
    pub fn total(&self) -> u64 {
        self.counts.values().flat_map(BTreeMap::values).sum()
    }

    /// Adds the inconsistencies in `report` to the counts, and lists the first few of each kind.
    pub fn add(&mut self, report: &ScrubReport) {
        for found in &report.inconsistencies {
            let by_source = self
                .counts
                .entry(found.kind.as_str().to_owned())
                .or_default();
            let count = by_source
                .entry(found.repair_source.as_str().to_owned())
                .or_default();
            *count += 1;
            if *count <= MAX_LISTED {
                self.differences.push(found.into());
            }
        }
    }

    /// Adds the findings of a `later` scrub pass, but only for the kinds of difference that `self`
    /// does not have yet. The other kinds are skipped because the same differences could be counted
    /// twice.
    pub(super) fn merge(&mut self, later: &Findings) {
        let new = later
            .differences
            .iter()
            .filter(|difference| !self.counts.contains_key(&difference.kind));
        self.differences.extend(new.cloned());
        for (kind, counts) in &later.counts {
            self.counts
                .entry(kind.clone())
                .or_insert_with(|| counts.clone());
        }
    }
}

fn message(difference: &Inconsistency, subject: Option<&str>, reason: Option<&str>) -> String {
    let problem = match &difference.kind {
        InconsistencyKind::FailedRead { object } => {
            let key = object.key.escape_debug();
            return format!(
                "{key}: cannot be read, so it was not checked: {}",
                object.cause
            );
        }
        InconsistencyKind::Constitution => {
            "the constitution or the read key is damaged in the database"
        }
        InconsistencyKind::Corrupt { .. } => "damaged in the database",
        InconsistencyKind::Row { .. } => "the database row does not match the version",
        InconsistencyKind::Refused { .. } => "stored, but refused by the space's access history",
        InconsistencyKind::Head { .. } => "newer than the record's current version in the database",
        InconsistencyKind::NotInStore { .. } => "missing from the database",
        InconsistencyKind::NotInBucket { .. } => "missing from the bucket",
        InconsistencyKind::Sum { .. } => "the collection's sync sums in the database are wrong",
        InconsistencyKind::Totals => "the version or byte count in the database is wrong",
        InconsistencyKind::MissingMetadata => {
            "the space's metadata is missing, damaged or outdated in the bucket"
        }
        InconsistencyKind::MissingMarker { .. } => {
            "a writer marker is missing from the bucket, so a restore would miss files"
        }
        InconsistencyKind::Segment { .. } => "the segment is missing or damaged in the bucket",
        InconsistencyKind::SegmentNotInStore { .. } => {
            "the segment has versions that the database lacks"
        }
        InconsistencyKind::DeletedWriter { .. }
            if difference.repair_source == RepairSource::Store =>
        {
            "the bucket has objects from before the space was deleted"
        }
        InconsistencyKind::DeletedWriter { .. } => {
            "the writer marker is unreadable, so its objects may be from before the space was deleted"
        }
        InconsistencyKind::MissingSpace => "the bucket has the space, but the database lacks it",
        InconsistencyKind::Quarantined => {
            "the rows from before a rebuild have versions that the space lacks"
        }
        InconsistencyKind::LostVersions => "the space has fewer versions than before its rebuild",
        InconsistencyKind::File { .. } => "the file is missing or damaged in the bucket",
        InconsistencyKind::FileNotInStore { .. } => {
            "the file is in the bucket but not recorded in the database"
        }
    };

    let remedy = match difference.repair_source {
        RepairSource::Store => "repairable from the database",
        RepairSource::Bucket => "repairable from the bucket",
        RepairSource::Devices => "recoverable only from a device that has a copy",
        RepairSource::Unrepairable => "not repairable",
    };

    // Collection names come from devices and may contain terminal control characters.
    let subject = subject.map_or(String::new(), |subject| {
        format!("{}: ", subject.escape_debug())
    });
    let reason = reason.map_or(String::new(), |reason| format!(" ({reason})"));
    format!("{subject}{problem}{reason}; {remedy}")
}

impl From<&Inconsistency> for Difference {
    fn from(difference: &Inconsistency) -> Difference {
        let kind = &difference.kind;
        let path =
            |segment: &SegmentKey| format!("{}/{}", hex::encode(&segment.writer), segment.name);
        let (subject, reason) = match kind {
            InconsistencyKind::Corrupt { version, reason }
            | InconsistencyKind::Refused { version, reason } => {
                (Some(version.to_string()), Some(*reason))
            }
            InconsistencyKind::Segment { segment, fault } => {
                (Some(path(segment)), Some(fault.as_str()))
            }
            InconsistencyKind::SegmentNotInStore { segment } => (Some(path(segment)), None),
            InconsistencyKind::MissingMarker { writer }
            | InconsistencyKind::DeletedWriter { writer } => (Some(hex::encode(writer)), None),
            InconsistencyKind::Sum { collection } => (Some(collection.clone()), None),
            InconsistencyKind::File { file, fault } => {
                (Some(file.file_ref.id.to_string()), Some(fault.as_str()))
            }
            InconsistencyKind::FileNotInStore { file } => {
                (Some(file.file_ref.id.to_string()), None)
            }
            InconsistencyKind::FailedRead { object } => (Some(object.key.clone()), None),
            kind => (kind.version().map(|version| version.to_string()), None),
        };

        Difference {
            kind: kind.as_str().to_owned(),
            message: message(difference, subject.as_deref(), reason),
            subject,
            reason: reason.map(str::to_owned),
            repair_source: difference.repair_source.as_str().to_owned(),
        }
    }
}
