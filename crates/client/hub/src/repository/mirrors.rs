//! Reports what each mirror lacks. A mirror is a directory, such as a USB drive, that holds the
//! encrypted records and packs (bundles of file contents) of the folder.

use std::path::PathBuf;

use anyhow::Result;
use minca_client::advanced::replica::mirrors::{
    MirrorFailure, MirrorStatus, is_absent, wait_until_awake,
};
use serde::{Deserialize, Serialize};
use units::plural;

use super::files::{UnsentFile, list_files};
use super::location::Location;
use super::notices::Notices;
use crate::fs::{StateError, read_cache, update_cache};
use crate::text::path_word;

const FILE: &str = "mirror-status";
const FORMAT: &str = "hub/mirror-status/2";

/// What a mirror lacked when a command last used it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MirrorReport {
    pub(crate) path: PathBuf,
    /// Whether the mirror is a backup of the whole account, through which nobody else syncs.
    pub(crate) is_account_mirror: bool,
    pub(crate) connected: bool,
    /// A sentence about the failure to read or write the connected mirror.
    pub(crate) failure: Option<String>,
    pub(crate) missing_records: usize,
    /// The current files whose contents the mirror lacks.
    pub(crate) missing_files: Vec<UnsentFile>,
}

impl MirrorReport {
    /// Reads the saved reports, and checks which mirrors are connected now. This needs no lock.
    /// Returns no reports if the file is missing or damaged.
    pub(crate) fn load(location: &Location) -> Vec<MirrorReport> {
        let mut reports: Vec<MirrorReport> = read_cache(&location.state_path(FILE), FORMAT);
        for report in &mut reports {
            report.connected = !is_absent(&report.path);
        }
        reports
    }

    /// Gives the disks of the folder's own mirrors time to wake. Call this without the lock, so that other commands
    /// can run meanwhile.
    pub(crate) fn wait_for_all(location: &Location, notices: &Notices) {
        let reports: Vec<MirrorReport> = read_cache(&location.state_path(FILE), FORMAT);
        let awaited = reports
            .into_iter()
            .filter(|report| !report.is_account_mirror);
        let paths: Vec<PathBuf> = awaited.map(|report| report.path).collect();
        wait_until_awake(&paths, |path| {
            notices.notify(&format!(
                "Waiting up to 30 s for the mirror {path:?} to answer"
            ));
        });
    }

    /// Returns whether the mirror lacks none of this device's records and no current file.
    pub(crate) fn lacks_nothing(&self) -> bool {
        self.missing_records == 0 && self.missing_files.is_empty()
    }

    /// Returns whether this device and the mirror have exchanged everything.
    pub(crate) fn is_current(&self) -> bool {
        self.connected && self.failure.is_none() && self.lacks_nothing()
    }

    /// Returns why the mirror cannot be used.
    pub(crate) fn describe_failure(&self) -> Option<String> {
        if self.connected {
            return self.failure.clone();
        }
        if self.is_account_mirror {
            return Some(format!(
                "the account's mirror {:?} is not connected: connect its drive, and sync again",
                self.path
            ));
        }
        Some(format!(
            "the mirror {:?} is not connected: connect its drive, and sync again. If the drive has a new path or \
             was erased, run `hub member mirror add DIR`. `hub member mirror remove {}` forgets this path",
            self.path,
            path_word(&self.path)
        ))
    }

    /// Returns what the mirror lacks, unless a [failure](Self::describe_failure) explains that.
    pub(crate) fn describe_missing(&self) -> Option<String> {
        if self.describe_failure().is_some() || self.lacks_nothing() {
            return None;
        }
        if self.missing_files.is_empty() {
            let records = plural(self.missing_records, "record");
            return Some(format!(
                "the mirror {:?} lacks {records}: run `hub sync`",
                self.path
            ));
        }
        Some(format!(
            "the mirror {:?} lacks {}: {}. Run `hub sync` on a device that has the files. If that is not enough, \
             run `hub sync --repair` there",
            self.path,
            plural(self.missing_files.len(), "current file"),
            list_files(&self.missing_files)
        ))
    }

    /// Returns why the mirror is not [current](Self::is_current).
    pub(crate) fn problem(&self) -> Option<String> {
        self.describe_failure().or_else(|| self.describe_missing())
    }
}

/// Saves the reports for `hub status`.
pub(super) fn save_reports(
    location: &Location,
    reports: &[MirrorReport],
) -> Result<(), StateError> {
    update_cache(&location.state_path(FILE), FORMAT, &reports.to_vec())
}

/// Returns whether the last exchange with a mirror reached it.
pub(crate) fn is_connected(status: &MirrorStatus) -> bool {
    status.failure != Some(MirrorFailure::Absent)
}
