//! Records the changes in the working directory (hub §1.6).

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use clock::UnixTime;
use hub_core::{Kind, Op, Tree};
use minca_record::version::Version;

use super::arguments::{ArgumentError, is_within};
use super::changes::Change;
use super::disk::DiskSpace;
use super::files::{list_files, outermost};
use super::open::Repository;
use super::recorder::Recorder;
use super::recording::Recording;
use super::standing::REMOVED;
use super::untracked::Untracked;
use crate::space::{BatchWriter, check_writable};
use crate::text::short_id;
use crate::worktree::{
    self, ChangeKind, Index, LocalChanges, Reason, Relaxation, Scan, Scope, SkipReason,
    SkippedPath, is_ignore_file, split,
};

/// A callback that returns whether to leave a changed file for a later recording. Its arguments are
/// the file's path, its size in bytes, and the time since it last changed.
pub(crate) type Deferral<'a> = &'a mut dyn FnMut(&str, u64, Duration) -> bool;

/// A callback that sees the scan and its base before anything is recorded. It can postpone changes,
/// or fail to prevent the recording.
pub(crate) type Review<'a> = &'a mut dyn FnMut(&mut Scan<'_>, &Tree) -> Result<()>;

/// The options of recording the working directory.
#[derive(Default)]
pub(crate) struct RecordOptions<'a> {
    /// Whether to record the deletion of most files, or of files that a changed mount point hides.
    /// Without this confirmation, such deletions stay unrecorded.
    confirm_deletions: bool,
    /// The number of files whose deletion an earlier recording stored a short time ago. This number
    /// is added to the new deletions when checking for a
    /// [mass deletion](worktree::Scan::mass_deletion).
    pub(crate) recent_deletions: usize,
    pub(crate) deferral: Option<Deferral<'a>>,
    /// Returns whether to leave the new paths in a [new directory](Scan::new_directories) to a later
    /// recording.
    pub(crate) delays_directory: Option<&'a mut dyn FnMut(&str) -> bool>,
    /// The directories that `delays_directory` has delayed before, even if they are no longer new.
    pub(crate) delayed_directories: &'a [String],
    /// Whether to leave the new paths to a later recording if a checkout is about to bring an ignore
    /// file above them. See [`Recording::awaits_rules`].
    pub(crate) awaits_rules: bool,
    /// Whether to wait for the content of an emptied, open file. A command that goes on to change
    /// files must not, or that file would stand in its way as an unrecorded change.
    spares_truncated: bool,
    /// The directories that may have changed.
    pub(crate) scope: Scope,
    review: Option<Review<'a>>,
    /// The paths that the caller is about to untrack. Their contents stay unrecorded, and a rule
    /// that matches them causes no warning.
    untracked: Option<&'a BTreeSet<String>>,
}

impl<'a> RecordOptions<'a> {
    pub(super) fn reviewed(review: Review<'a>) -> Self {
        RecordOptions {
            review: Some(review),
            ..RecordOptions::default()
        }
    }

    pub(super) fn untracking(paths: &'a BTreeSet<String>) -> Self {
        RecordOptions {
            untracked: Some(paths),
            ..RecordOptions::default()
        }
    }

    /// The options of a command that only records or syncs.
    pub(crate) fn new(confirm_deletions: bool) -> Self {
        RecordOptions {
            confirm_deletions,
            spares_truncated: true,
            ..RecordOptions::default()
        }
    }

    /// Postpones what must not be recorded yet, such as the new paths in the `awaited` directories,
    /// and returns the start of the result.
    fn apply(
        &mut self,
        scan: &mut Scan<'_>,
        base: &Tree,
        awaited: &HashSet<String>,
    ) -> Result<Recording> {
        let unconfirmed_deletion = scan.mass_deletion(self.recent_deletions);
        let mut recording = Recording {
            awaits_rules: scan.postpone_new_paths_in(awaited),
            waiting: waiting_paths(scan),
            ignores_everything: scan.ignores_everything(),
            unconfirmed_deletion: unconfirmed_deletion.filter(|_| !self.confirm_deletions),
            is_partial: scan.is_partial(),
            ..Recording::default()
        };
        if recording.unconfirmed_deletion.is_some() {
            scan.postpone_unconfirmed_deletions();
        }
        if let Some(delays) = &mut self.delays_directory {
            let earlier = self.delayed_directories.iter().map(String::as_str);
            let directories: HashSet<&str> = earlier.chain(scan.new_directories()).collect();
            let delayed = directories
                .into_iter()
                .filter(|directory| delays(directory));
            let delayed: HashSet<String> = delayed.map(str::to_owned).collect();
            if scan.postpone_new_paths_in(&delayed) {
                recording.new_directories.extend(delayed);
            }
        }

        scan.spares_truncated = self.spares_truncated;
        if let Some(deferral) = self.deferral.take() {
            scan.defer(deferral);
        }
        if let Some(review) = self.review.take() {
            review(scan, base)?;
        }
        if let Some(roots) = self.untracked {
            scan.postpone_contents(|path| is_within(path, roots));
        }
        Ok(recording)
    }
}

fn waiting_paths(scan: &Scan<'_>) -> Vec<(String, Relaxation)> {
    let waiting = scan.waiting();
    waiting
        .map(|(path, cause)| (path.to_owned(), cause))
        .collect()
}

/// The error for a recording that was abandoned because the file at this path is still changing,
/// for example during an editor's save (hub §1.6).
#[derive(Debug, thiserror::Error)]
#[error("nothing was recorded, because {0:?} is being saved or moved: try again in a few seconds")]
pub(crate) struct UnstablePathError(pub(crate) String);

impl Repository {
    /// Records the changes in the working directory.
    pub(crate) fn record(&mut self, mut options: RecordOptions<'_>) -> Result<Recording> {
        self.prepare_recording()?;
        let latest = self.head_if_untracking()?;
        let mut awaited = HashSet::new();
        if options.awaits_rules {
            awaited = self.directories_awaiting_rules()?;
        }
        let tree = self.base_tree()?;
        // A repeated clone or an interrupted `exclude` has yet to apply its exclusions.
        if self.excluded(&tree)?.is_ahead_of(&self.index) {
            self.apply(&self.target(), LocalChanges::Keep)?;
        }

        let worktree = self.login.location.worktree();
        if options.scope.is_all() {
            for path in worktree.recover_late_writes(&self.index)? {
                self.login
                    .notices
                    .warn(format!("kept an unrecorded edit as {path:?}"));
            }
        }
        let accepted = options.confirm_deletions.then(|| {
            let mut index = self.index.clone();
            index.accept_mounts(worktree.root());
            index
        });
        let index = accepted.as_ref().unwrap_or(&self.index);
        let mut recorder = Recorder {
            login: &self.login,
            store: &self.store,
            replica: &mut self.replica,
            base: &tree,
        };
        let mut scan = recorder.scan(worktree, index, &options.scope)?;

        // The next checkout stops tracking these paths, but every member could read their contents
        // in the history.
        if let Some(latest) = latest {
            let untracked = Untracked::in_scan(&scan, &tree, &latest);
            scan.postpone_contents(|path| untracked.stays_untracked(None, path));
        }
        let mut recording = options.apply(&mut scan, &tree, &awaited)?;
        let mut changes = scan.changes();
        if !changes.is_empty() {
            check_writable(recorder.replica)?;
        }
        recorder.warn_of_rules(&scan, &changes, options.untracked);

        let (mut batch, ops, recorded) = recorder.draft(&scan, index, changes.len())?;
        let deleted_files = scan.deleted_files();
        let spared = scan.spared(Reason::Missing);
        let keeps_paths = self.keeps_paths(&tree, &changes);
        drop((scan, tree));

        let mut skipped = recorded.skipped.iter();
        let unstable = skipped.find(|skipped| skipped.reason == SkipReason::Unstable);
        if let Some(unstable) = unstable.filter(|_| ops.is_empty()) {
            self.replica.files_mut().remove_unreferenced_files()?;
            return Err(UnstablePathError(unstable.path.clone()).into());
        }
        self.warn_of_spared(&spared);
        recording.ignored_deletions = self.worktree().ignored_deletions(&recorded.index)?;
        recording.next_scope = recorded.next_scope;
        recording.set_skipped(recorded.skipped, &mut changes, &self.login.disks());

        if ops.is_empty() {
            if recorded.index != self.index {
                self.worktree().save_index(&recorded.index)?;
                self.index = recorded.index;
            }
            return Ok(recording);
        }
        batch.set_times(recorded.times);
        recording.records = self.commit_recording(batch, ops, recorded.index)?;

        // Files with colliding names are told apart by a suffix. The recorded changes may have
        // altered those suffixes, so update the files on disk to match.
        if !keeps_paths || self.index.unmaterialized().next().is_some() {
            self.apply(&self.target(), LocalChanges::Keep)?;
        }
        recording.changes = changes.into_iter().map(Change::from).collect();
        recording.deleted_files = deleted_files;
        Ok(recording)
    }

    /// Commits `ops` together with `index`, which describes their result.
    fn commit_recording(
        &mut self,
        batch: BatchWriter,
        ops: Vec<Op>,
        mut index: Index,
    ) -> Result<Vec<Version>> {
        let provisional = batch.provisional_id();
        let batch = self.store.seal(&mut self.replica, batch, ops)?;
        index.replace_replica(provisional, batch.replica_id());
        self.worktree().prepare_index(&index)?;

        let now = UnixTime::now();
        let records = self.store.commit(&mut self.replica, batch, now)?;
        self.worktree().promote_index(&index)?;
        self.index = index;
        Ok(records)
    }

    fn warn_of_spared(&self, spared: &[String]) {
        if !spared.is_empty() {
            self.login.notices.warn(format!(
                "kept {} in the folder, which has files or changes there that are ignored or not on this device. \
                 `hub rm PATH` deletes those too",
                list_files(&outermost(spared))
            ));
        }
    }

    /// Whether `changes` to `base` leave every path as it is. Symlinks and ignore rules may not,
    /// because they decide which other symlinks can be on disk.
    fn keeps_paths(&self, base: &Tree, changes: &[worktree::Change]) -> bool {
        let is_edit = |change: &worktree::Change| {
            change.kind == ChangeKind::Modified
                && self.index.has_regular_file(&change.path)
                && !is_ignore_file(&change.path)
        };
        changes.iter().all(is_edit) && !base.has_name_clash()
    }

    /// Fails unless this working directory can record, and finishes what must precede a scan.
    fn prepare_recording(&mut self) -> Result<()> {
        self.resume_checkout()?;
        ensure!(!self.is_removed(), REMOVED);
        ensure!(
            !self.index.is_pinned(),
            "cannot record while pinned at {}: move any edited files aside, return to head with \
             `hub checkout`, and move them back. `hub restore --at VERSION` then brings back old files",
            short_id(self.index.base())
        );

        self.leave_stopped_changes()?;
        self.check_base()
    }

    /// Returns the directories in which a checkout of head would write an ignore file.
    fn directories_awaiting_rules(&mut self) -> Result<HashSet<String>> {
        let awaits_content = self
            .index
            .unmaterialized()
            .any(|(_, reason)| reason == Reason::NotDownloaded);
        if self.index.base() == self.store.head() && !awaits_content {
            return Ok(HashSet::new());
        }

        let projection = self.head_tree()?.projection();
        let files = self
            .index
            .tracked_files()
            .filter(|(path, ..)| is_ignore_file(path));
        let present: HashSet<_> = files.map(|(_, node, blob)| (node, blob)).collect();
        let mut directories = HashSet::new();
        for (path, entry) in projection.iter() {
            if entry.kind == Kind::File
                && is_ignore_file(path)
                && !present.contains(&(entry.node, entry.blob))
            {
                directories.insert(split(path).0.to_owned());
            }
        }
        Ok(directories)
    }

    /// Updates the paths that `recording` lists as excluded or waiting. A checkout since the
    /// recording may have changed the reason why they stay on this device.
    pub(crate) fn update_held_back(&self, recording: &mut Recording) -> Result<()> {
        let is_excluded = |skipped: &SkippedPath| skipped.reason == SkipReason::Excluded;
        if recording.waiting.is_empty() && !recording.skipped.iter().any(is_excluded) {
            return Ok(());
        }

        let scan = self.worktree().scan(&self.index)?;
        recording.waiting = waiting_paths(&scan);
        recording.skipped.retain(|skipped| !is_excluded(skipped));
        let skipped = scan.skipped().iter().cloned();
        recording.skipped.extend(skipped.filter(is_excluded));
        Ok(())
    }

    /// Checks out head if a recording would restore withdrawn changes that only the user may
    /// restore. A recording builds on the checked-out version, which returns all of that version's
    /// changes to head.
    fn leave_stopped_changes(&mut self) -> Result<()> {
        let base = self.index.base();
        if self.store.includes_stopped_batch(&self.replica, base)
            && !self.has_moved()
            && check_writable(&mut self.replica).is_ok()
            && self.first_unrecorded_path()?.is_some()
        {
            self.checkout(None, LocalChanges::Keep)?;
        }
        Ok(())
    }

    /// Records the changes in the working directory and returns them. Warns of changes
    /// that stay unrecorded until the user acts.
    pub(crate) fn record_with_warnings(
        &mut self,
        options: RecordOptions<'_>,
    ) -> Result<Vec<Change>> {
        let mut recording = self.record(options)?;
        // The callers are the commands that this warning recommends.
        recording.ignored_deletions.clear();
        recording
            .problems()
            .iter()
            .for_each(|problem| self.login.notices.warn(problem));
        Ok(recording.changes)
    }

    /// Records the changes before the exclusions change, if this device can. Deletions wait,
    /// because the user may have made them only to free room. Returns the number of recorded
    /// changes.
    pub(crate) fn record_edits(&mut self, review: Review<'_>) -> Result<usize> {
        self.resume_checkout()?;
        if self.index.is_pinned() || check_writable(&mut self.replica).is_err() {
            return Ok(0);
        }
        let mut without_deletions = |scan: &mut Scan<'_>, base: &Tree| {
            scan.postpone_deletions();
            review(scan, base)
        };
        let error = match self.record(RecordOptions::reviewed(&mut without_deletions)) {
            Ok(recording) => return Ok(recording.changes.len()),
            Err(error) => error,
        };
        let has_room = DiskSpace::measure(&self.login.disks(), &self.index).for_packs() > 0;
        if has_room || error.is::<ArgumentError>() {
            return Err(error);
        }
        // An exclusion frees the room that the recording needs, and a checkout keeps every
        // unrecorded change.
        self.load_index()?;
        self.login.notices.warn(format!(
            "the disk is nearly full, so your changes wait for the next sync: {error:#}"
        ));
        Ok(0)
    }

    /// Returns an empty recording that lists the paths which wait for `hub unignore`.
    pub(crate) fn find_waiting(&self) -> Result<Recording> {
        Ok(Recording {
            waiting: waiting_paths(&self.worktree().scan(&self.index)?),
            ..Recording::default()
        })
    }

    /// Scans the working directory, and returns the first path that has an unrecorded change or
    /// that waits for `hub unignore`.
    pub(crate) fn first_unrecorded_path(&self) -> Result<Option<String>> {
        let worktree = self.location().worktree();
        let scan = worktree.scan(&self.index)?;
        let changed = scan.changes().into_iter().next().map(|change| change.path);
        let waiting = scan.waiting().next().map(|(path, _)| path.to_owned());
        Ok(changed.or(waiting))
    }
}
