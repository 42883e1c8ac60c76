//! Syncs the folder through mirrors: directories, such as a USB drive, that hold its encrypted records and
//! packs (bundles of file contents).
//!
//! The replica exchanges data with its mirrors whenever it is opened or closed. This module adds the work
//! that otherwise follows a sync with a host, and reports what each mirror lacks.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use minca_client::Member;
use minca_client::api::Notice;
use minca_client::replica::mirrors::{MirrorFailure, MirrorStatus, is_absent};
use serde::{Deserialize, Serialize};
use units::plural;

use super::completeness::{files_where, list_files};
use super::{Location, Repair, Repository, SyncOptions, UnsentFile};
use crate::console::shell_word;
use crate::fs::{StateError, read_state, write_state};
use crate::space::check_writable;

const FILE: &str = "mirror-status";
const FORMAT: &str = "hub/mirror-status/1";

/// What a mirror lacked when a command last used it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MirrorReport {
    pub(crate) path: PathBuf,
    pub(crate) connected: bool,
    /// A sentence about the failure to read or write the connected mirror.
    pub(crate) failure: Option<String>,
    pub(crate) missing_records: usize,
    /// The current files whose contents the mirror lacks.
    pub(crate) missing_files: Vec<UnsentFile>,
}

impl MirrorReport {
    /// Reads the saved reports, and checks which mirrors are connected now. This needs no lock. Returns no
    /// reports if the file is missing or damaged.
    pub(crate) fn load(location: &Location) -> Vec<MirrorReport> {
        let mut reports = read_reports(location);
        for report in &mut reports {
            report.connected = !is_absent(&report.path);
        }
        reports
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
    pub(super) fn describe_failure(&self) -> Option<String> {
        if self.connected {
            return self.failure.clone();
        }
        Some(format!(
            "the mirror {:?} is not connected: connect its drive, and sync again. If the drive has a new path or \
             was erased, run `hub member mirror add DIR`. `hub member mirror remove {}` forgets this path",
            self.path,
            shell_word(&self.path.to_string_lossy())
        ))
    }

    /// Returns what the mirror lacks, unless a [failure](Self::describe_failure) explains that.
    pub(super) fn describe_missing(&self) -> Option<String> {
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

/// The result of the last check of the working directory's mirrors.
#[derive(Default)]
pub(super) struct CheckedMirrors {
    statuses: Vec<MirrorStatus>,
    /// One report for each status.
    reports: Vec<MirrorReport>,
}

impl CheckedMirrors {
    /// Saves the reports for `hub status`, unless the saved reports are equal.
    pub(super) fn save(&self, location: &Location) -> Result<(), StateError> {
        if read_reports(location) == self.reports {
            return Ok(());
        }
        write_state(&location.state_path(FILE), FORMAT, &self.reports)
    }
}

fn read_reports(location: &Location) -> Vec<MirrorReport> {
    let loaded = read_state(&location.state_path(FILE), FORMAT);
    loaded.ok().flatten().unwrap_or_default()
}

impl Location {
    /// Fails unless `path` can become a mirror of this working directory. The parent of `path` must exist,
    /// because a missing parent usually means that the drive is not mounted.
    pub(crate) fn check_new_mirror(&self, path: &Path) -> Result<()> {
        let path = std::path::absolute(path)?;
        let mut candidates = path.ancestors().take(2);
        let existing = candidates.find_map(|candidate| candidate.canonicalize().ok());
        ensure!(
            existing.as_ref().is_some_and(|found| found.is_dir()),
            "the mirror {path:?} is not a directory: connect its drive, or create the directory"
        );
        ensure!(
            !existing.is_some_and(|found| found.starts_with(self.root())),
            "the mirror {path:?} would be synced with the working directory: use a directory outside it"
        );
        Ok(())
    }
}

impl Repository {
    /// Returns the reports of the mirrors, as of the last [`save_caches`](Repository::save_caches).
    pub(crate) fn mirrors(&self) -> &[MirrorReport] {
        &self.mirrors.reports
    }

    /// Adds the mirror that a `--mirror` flag names, unless the working directory already has that mirror. A
    /// script can thus repeat the flag without filling the mount point of an unplugged drive.
    pub(crate) async fn use_mirror(self, path: Option<&Path>) -> Result<Repository> {
        match path {
            Some(path) if !self.member.folder().has_mirror(path)? => {
                Box::pin(self.add_mirror(path)).await
            }
            _ => Ok(self),
        }
    }

    /// Makes `path` a mirror of this working directory, and exchanges the recorded changes with it.
    pub(crate) async fn add_mirror(self, path: &Path) -> Result<Repository> {
        self.location().check_new_mirror(path)?;
        self.member.folder().add_shared_mirror(path)?;
        Box::pin(self.reopen_mirrors()).await
    }

    /// Stops using a mirror, without deleting its contents.
    pub(crate) async fn remove_mirror(self, path: &Path) -> Result<Repository> {
        ensure!(
            self.member.folder().remove_mirror(path)?,
            "{path:?} is not a mirror of this working directory: see `hub member mirror list`"
        );
        Box::pin(self.reopen_mirrors()).await
    }

    /// Reopens the replica, which reads the list of mirrors only when it is opened.
    async fn reopen_mirrors(self) -> Result<Repository> {
        let timeout = SyncOptions::default().timeout;
        let (mut repository, ()) = self.with_member(timeout, async |_: &mut Member| ()).await?;
        repository.save_caches()?;
        Ok(repository)
    }

    /// Exchanges data with the mirrors before the replica is closed, so that the next reports include the
    /// result. Ignores an error of the data folder, which the closing of the replica reports.
    pub(crate) fn flush_mirrors(&mut self) {
        if !self.replica.mirror_statuses().is_empty() {
            self.replica.sync_mirrors().ok();
        }
    }

    /// Returns whether the [reports](Repository::mirrors) are outdated.
    pub(super) fn have_mirrors_changed(&self) -> bool {
        self.replica.mirror_statuses() != self.mirrors.statuses
    }

    /// Updates the [reports](Repository::mirrors).
    pub(super) fn check_mirrors(&mut self) -> Result<()> {
        let statuses = self.replica.mirror_statuses();
        let mut reports = Vec::new();
        for status in &statuses {
            reports.push(self.report_mirror(status)?);
        }
        self.mirrors = CheckedMirrors { statuses, reports };
        Ok(())
    }

    fn report_mirror(&mut self, status: &MirrorStatus) -> Result<MirrorReport> {
        let path = &status.path;
        let mut missing_files = Vec::new();
        if !status.missing_files.is_empty() {
            let tree = self.tree(&self.store.head().clone())?;
            let store = &self.store;
            missing_files = files_where(&tree, store, |blob| {
                store.depends_on(blob, &status.missing_files)
            });
        }
        let lacks_only_earlier_contents = !status.missing_files.is_empty()
            && missing_files.is_empty()
            && status.missing_versions == 0;
        let failure = match &status.failure {
            None | Some(MirrorFailure::Absent) => None,
            // Otherwise, a file that is too large for the drive would fail every sync even after its deletion.
            Some(MirrorFailure::Write(_)) if lacks_only_earlier_contents => None,
            Some(MirrorFailure::Read(cause)) => {
                Some(format!("cannot read all of the mirror {path:?}: {cause}"))
            }
            Some(MirrorFailure::Write(cause)) => Some(format!(
                "cannot write to the mirror {path:?}: {cause}. Nothing is lost: make sure that its drive is \
                 writable and has room, and sync again. If the history does not fit, see `hub prune --help`"
            )),
        };
        Ok(MirrorReport {
            path: path.clone(),
            connected: is_connected(status),
            failure,
            missing_records: status.missing_versions,
            missing_files,
        })
    }

    /// Returns whether the replica's last exchange with the mirrors reached at least one of them.
    pub(super) fn has_connected_mirror(&self) -> bool {
        self.replica.mirror_statuses().iter().any(is_connected)
    }

    /// Makes the writes that the records from the mirrors call for: completes a join, and shares or changes the
    /// space key. A sync with a host does this itself. Returns a warning if a former member still has the key.
    pub(super) fn maintain_through_mirrors(&mut self) -> Result<Option<Notice>> {
        if !self.has_connected_mirror() {
            return Ok(None);
        }
        let mut entry = self.member.folder().space(self.login.space()?)?;
        self.member.maintain(&mut entry, &mut self.replica)?;
        self.store.refresh(&self.replica)?;
        Ok(Notice::for_exposed_key(&self.replica))
    }

    /// Obtains the packs of current files that a connected mirror lacks and of which this device has no complete
    /// copy. Downloads them from the hosts. For [`Repair::AllHosts`], stores the remaining contents in new packs.
    pub(super) async fn supply_mirrors(
        &mut self,
        repair: &Repair,
        timeout: Duration,
    ) -> Result<()> {
        let statuses = self.replica.mirror_statuses().into_iter();
        let usable = statuses.filter(|status| status.failure.is_none());
        let mut missing: HashSet<_> = usable.flat_map(|status| status.missing_files).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let blobs = self.head_contents()?;
        let nodes = self.nodes()?;
        let mut hosts = self.hosts_with_files(timeout);
        let wanted = hosts.packs_to_supply(&blobs, &missing);
        let mut result = Ok(());
        // The downloaded packs are never released, because the replica copies them to the mirrors later.
        let mut downloaded = Vec::new();
        for node in &nodes {
            result = Box::pin(hosts.borrow(node, &wanted, &mut downloaded)).await;
        }
        result?;
        missing.retain(|pack| !hosts.is_complete(pack));
        if *repair == Repair::AllHosts && check_writable(hosts.replica).is_ok() {
            hosts
                .store
                .store_again(hosts.replica, &blobs, &missing, &hosts.working_files)?;
        }
        Ok(())
    }

    /// Returns a sentence for each mirror that is not current. An unplugged drive is normal if the sync reaches
    /// a host or another mirror, and then only causes a warning.
    pub(super) fn mirror_problems(&self) -> Result<Vec<String>> {
        let has_other_target = !self.nodes()?.is_empty() || self.has_connected_mirror();
        let mut problems = Vec::new();
        for report in self.mirrors() {
            match report.problem() {
                Some(problem) if !report.connected && has_other_target => {
                    self.login.console.warn(problem);
                }
                problem => problems.extend(problem),
            }
        }
        Ok(problems)
    }
}

fn is_connected(status: &MirrorStatus) -> bool {
    status.failure != Some(MirrorFailure::Absent)
}
