//! Updates the cache files in `.hub`, from which `hub status` reports without taking the lock.

use anyhow::Result;
use minca_client::advanced::replica::mirrors::{MirrorFailure, MirrorStatus};

use super::completeness::{UnsentReport, describe_unchecked_hosts, unsent_report};
use super::conflicts::{describe_many_siblings, describe_ref, describe_tree};
use super::files::files_where;
use super::mirrors::{MirrorReport, is_connected, save_reports};
use super::open::Repository;
use super::standing::NOT_ADMITTED;
use super::standing::{MOVED, REMOVED, UNFINISHED};
use super::summary::{Summary, WRITER};
use super::switch::has_unfinished_prune;
use crate::space::Warning;

const MAX_PAST_VERSIONS: usize = 256;

impl Repository {
    /// Saves the cache files in `.hub` (`summary`, `snapshot`, `missing-packs` and `mirror-status`)
    /// if they need an update, and returns the current summary. A failure to write only causes a
    /// warning.
    pub(crate) fn save_caches(&mut self) -> Result<Summary> {
        self.pass_on_notices();
        let summary = summarize(self)?;
        let nodes = self.nodes()?;
        let mut saved = self.missing_packs.save(&self.login.location, &nodes);
        let statuses = self.replica.mirror_statuses();
        let reports = statuses.iter().map(|status| report_mirror(self, status));
        self.mirrors = reports.collect::<Result<_>>()?;
        self.reported_statuses = statuses;
        saved = saved.and(save_reports(self.location(), &self.mirrors));
        saved = saved.and(self.store.save_snapshot().map(drop));
        if self.summary.as_ref() != Some(&summary) {
            saved = saved.and(summary.save(&self.location().state_directory()));
        }
        match saved {
            Ok(()) => self.summary = Some(summary.clone()),
            Err(error) => self.notices().warn_of(error.into()),
        }
        Ok(summary)
    }

    /// Returns the reports of the mirrors, as of the last [`save_caches`](Repository::save_caches).
    pub(crate) fn mirrors(&self) -> &[MirrorReport] {
        &self.mirrors
    }

    /// Returns the statuses of the mirrors through which other devices may sync the folder.
    pub(crate) fn shared_mirrors(&self) -> Vec<MirrorStatus> {
        let mut statuses = self.replica.mirror_statuses();
        statuses.retain(|status| !status.is_account_mirror);
        statuses
    }

    /// Exchanges data with the mirrors before the replica is closed, so that the next reports
    /// include the result. Ignores an error of the data folder, which the closing of the replica
    /// reports.
    pub(crate) fn flush_mirrors(&mut self) {
        if !self.replica.mirror_statuses().is_empty() {
            self.replica.sync_mirrors().ok();
        }
    }

    /// Returns whether the [reports](Repository::mirrors) are outdated.
    pub(crate) fn have_mirrors_changed(&self) -> bool {
        self.replica.mirror_statuses() != self.reported_statuses
    }
}

fn summarize(repository: &mut Repository) -> Result<Summary> {
    let last = repository.summary.clone().unwrap_or_default();
    let target = repository.target();
    let head = repository.store.head().clone();
    let sizes = repository.next_sizes(&last)?;

    // Open conflicts are described again even in the same version, because a member's name may have
    // changed.
    let is_cached = last.target.version == target.version
        && !last.is_outdated()
        && last.tree_conflicts.is_empty();
    let (tree_conflicts, sibling_warning) = if is_cached {
        (Vec::new(), last.sibling_warning)
    } else {
        let tree = repository.base_tree()?;
        (
            describe_tree(repository, &tree),
            describe_many_siblings(&tree),
        )
    };

    let previous = last.target.version;
    let is_withdrawn = repository.store.history().includes(&head, &previous) == Ok(false);
    let merge = (head.len() > 1).then(|| head.clone());
    let mut past_versions = last.past_versions;
    for version in is_withdrawn.then_some(previous).into_iter().chain(merge) {
        if !past_versions.contains(&version) {
            past_versions.push(version);
        }
    }
    past_versions.drain(..past_versions.len().saturating_sub(MAX_PAST_VERSIONS));

    let mut record_warnings: Vec<_> = repository
        .store
        .warnings()
        .iter()
        .filter(|warning| **warning != Warning::SnapshotIgnored)
        .map(|warning| repository.member_names().insert_into(&warning.to_string()))
        .collect();
    let mut ref_conflicts = Vec::new();
    for (name, state) in repository
        .store
        .labels()
        .published_refs(repository.store.history())
    {
        if state.is_conflicted() {
            ref_conflicts.push(describe_ref(name, &state));
        }
        record_warnings.extend(state.warnings.iter().map(|warning| {
            let peer = &warning.peer;
            let reason = warning.reason;
            format!("ignoring a move of the ref {name:?} by {peer}: {reason}")
        }));
    }

    let mut warnings = Vec::new();
    if repository.is_removed() {
        warnings.push(REMOVED.to_owned());
    } else if repository.has_moved() {
        warnings.push(MOVED.to_owned());
    } else if has_unfinished_prune(&repository.login) {
        warnings.push(UNFINISHED.to_owned());
    } else if repository.standing.is_denied {
        warnings.push(format!("the host refused the last sync. {NOT_ADMITTED}"));
    }

    let has_host = !repository.nodes()?.is_empty() || !repository.account_hosts()?.is_empty();
    let unsynced = usize::from(has_host) * repository.replica.unconfirmed_writes().len();
    let unsent = if has_host {
        unsent_report(repository)?
    } else {
        UnsentReport::default()
    };

    let is_shut_out =
        repository.is_removed() || repository.standing.is_denied || repository.has_moved();
    if !is_shut_out {
        warnings.extend(unsent.describe_unsendable());
        // Warn about hosts that were never checked only if all records are synced. Otherwise
        // `hub status` already asks for a sync.
        if unsynced == 0 && !head.is_empty() {
            warnings.extend(describe_unchecked_hosts(repository)?);
        }
    }

    // These come last, because `hub status` shortens a long list from its end.
    warnings.extend(record_warnings);

    Ok(Summary {
        space: repository.login.space()?.to_string(),
        target,
        head,
        has_host,
        unsynced,
        unsent_files: unsent.all,
        refused_packs: repository
            .refused
            .iter()
            .map(|pack| *pack.as_bytes())
            .collect(),
        is_shut_out,
        waiting: repository
            .store
            .waiting()
            .iter()
            .map(|batch| repository.member_names().insert_into(&batch.to_string()))
            .collect::<Vec<_>>(),
        warnings,
        tree_conflicts,
        ref_conflicts,
        past_versions,
        writer: WRITER.to_owned(),
        sizes,
        sibling_warning,
    })
}

fn report_mirror(repository: &mut Repository, status: &MirrorStatus) -> Result<MirrorReport> {
    let path = &status.path;
    let mut missing_files = Vec::new();
    if !status.missing_files.is_empty() {
        let tree = repository.head_tree()?;
        let store = &repository.store;
        missing_files = files_where(&tree, store, |blob| {
            store.depends_on(blob, &status.missing_files)
        });
    }

    let lacks_only_earlier_contents = !status.missing_files.is_empty()
        && missing_files.is_empty()
        && status.missing_versions == 0;
    let failure = match &status.failure {
        None | Some(MirrorFailure::Absent) => None,
        // Otherwise, a file that is too large for the drive would fail every sync even after its
        // deletion.
        Some(MirrorFailure::Write(_)) if lacks_only_earlier_contents => None,
        Some(MirrorFailure::Read(cause)) => {
            Some(format!("cannot read all of the mirror {path:?}: {cause}"))
        }
        Some(MirrorFailure::Write(cause)) => Some(format!(
            "cannot write to the mirror {path:?}: {cause}. Nothing is lost: make sure that its drive is \
             writable and has room, and sync again. If the history takes too much room, the founder can delete it with `hub prune`"
        )),
    };

    Ok(MirrorReport {
        path: path.clone(),
        is_account_mirror: status.is_account_mirror,
        connected: is_connected(status),
        failure,
        missing_records: status.missing_versions,
        missing_files,
    })
}
