//! Records the changes in the working directory (hub §1.6).

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::time::Duration;

use anyhow::{Result, ensure};
use clock::UnixTime;
use hub_core::{Draft, Kind, Tree};
use minca_client::advanced::replica::Replica;

use super::arguments::{ArgumentError, is_within};
use super::changes::Change;
use super::disk::DiskSpace;
use super::files::{describe_unread_rules, list_files, outermost, unread_ignore_files};
use super::new_rules::announce_new_rules;
use super::open::Repository;
use super::recording::Recording;
use super::standing::REMOVED;
use super::untracked::Untracked;
use crate::console::short_id;
use crate::progress::Progress;
use crate::space::check_writable;
use crate::text::path_word;
use crate::worktree::{
    self, ChangeKind, LocalChanges, Reason, Scan, Scope, SkipReason, SkippedPath, has_rules,
    is_ignore_file, split,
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
}

/// The error for a recording that was abandoned because the file at this path is still changing,
/// for example during an editor's save (hub §1.6).
#[derive(Debug, thiserror::Error)]
#[error("nothing was recorded, because {0:?} is being saved or moved: try again in a few seconds")]
pub(crate) struct UnstablePathError(String);

impl UnstablePathError {
    pub(crate) fn path(&self) -> &str {
        &self.0
    }
}

impl Repository {
    /// Records the changes in the working directory.
    pub(crate) fn record(&mut self, options: RecordOptions<'_>) -> Result<Recording> {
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
        let accepted = options.confirm_deletions.then(|| {
            let mut index = self.index.clone();
            index.accept_mounts(worktree.root());
            index
        });
        let index = accepted.as_ref().unwrap_or(&self.index);
        let scan_files = |replica: &mut Replica| -> Result<Scan<'_>> {
            let mut scan = worktree.scan_within(index, &options.scope)?;
            scan.detect_moves_by_content(|blob| {
                let mut content = Vec::new();
                let read = self.store.reader(replica).read(&blob, &mut content);
                read.ok().map(|_| content)
            })?;
            Ok(scan)
        };
        let mut scan = scan_files(&mut self.replica)?;
        let renamed = scan.renamed_directories();
        if !renamed.is_empty()
            && check_writable(&mut self.replica).is_ok()
            && worktree.copy_rules(index, &renamed)?
        {
            scan = scan_files(&mut self.replica)?;
        }

        // The next checkout stops tracking these paths, but every member could read their contents
        // in the history.
        if let Some(latest) = latest {
            let untracked = Untracked::in_scan(&scan, &tree, &latest);
            scan.postpone_contents(|path| untracked.stays_untracked(None, path));
        }

        let awaits_rules = scan.postpone_new_paths_in(&awaited);
        let still_ignored: Vec<_> = scan.formerly_ignored().map(str::to_owned).collect();
        let ignores_everything = scan.ignores_everything();
        let unconfirmed_deletion = scan.mass_deletion(options.recent_deletions);
        let unconfirmed_deletion = unconfirmed_deletion.filter(|_| !options.confirm_deletions);
        if unconfirmed_deletion.is_some() {
            scan.postpone_unconfirmed_deletions();
        }

        scan.spares_truncated = options.spares_truncated;
        if let Some(deferral) = options.deferral {
            scan.defer(deferral);
        }
        if let Some(review) = options.review {
            review(&mut scan, &tree)?;
        }
        let is_untracked = |path: &str| {
            options
                .untracked
                .is_some_and(|roots| is_within(path, roots))
        };
        if options.untracked.is_some() {
            scan.postpone_contents(is_untracked);
        }

        let deleted_files = scan.deleted_files();
        let spared = scan.spared(Reason::Missing);
        let mut changes = scan.changes();
        if !changes.is_empty() {
            check_writable(&mut self.replica)?;
        }

        self.warn_of_rules(&scan, &changes, is_untracked);
        announce_new_rules(
            &scan,
            &tree,
            &self.store,
            &mut self.replica,
            &self.login.console,
        );

        let mut batch = self.store.begin(&mut self.replica, tree.version())?;
        batch.set_space_limit(DiskSpace::measure(&self.login.disks(), &self.index).for_packs());
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());

        let progress = Progress::files("Recording");
        let mut done = 0;
        let mut recorded = scan.record(&mut draft, |file, size| {
            done += 1;
            progress.set(done, changes.len() as u64);
            match self
                .store
                .add_blob(&mut self.replica, &mut batch, file, size)
            {
                Err(error) if error.is_disk_full() => {
                    Err(io::Error::from(io::ErrorKind::StorageFull).into())
                }
                added => Ok(added?),
            }
        })?;
        let ops = draft.finish();
        let is_partial = scan.is_partial();
        let keeps_paths = self.keeps_paths(&tree, &changes);
        drop((scan, tree, progress));

        for skipped in &recorded.skipped {
            if ops.is_empty() && skipped.reason == SkipReason::Unstable {
                self.replica.files_mut().remove_unreferenced_files()?;
                return Err(UnstablePathError(skipped.path.clone()).into());
            }
            if let SkipReason::Unreadable(_)
            | SkipReason::Unstable
            | SkipReason::Truncated
            | SkipReason::NoSpace = skipped.reason
            {
                changes.retain(|change| change.path != skipped.path);
            }
        }

        if !spared.is_empty() {
            self.login.console.warn(format!(
                "kept {} in the folder, which has files or changes there that are ignored or not on this device. \
                 `hub rm PATH` deletes those too",
                list_files(&outermost(&spared))
            ));
        }

        let mut reasons = recorded.skipped.iter().map(|skipped| skipped.reason);
        let is_disk_full = reasons.any(|reason| reason == SkipReason::NoSpace);
        let mut relaxations = Vec::new();
        if !still_ignored.is_empty() {
            relaxations = worktree.relaxations(&recorded.index)?;
        }
        let mut recording = Recording {
            disk_advice: is_disk_full.then(|| self.login.disks().advice()),
            skipped: recorded.skipped,
            is_partial,
            next_scope: recorded.next_scope,
            unconfirmed_deletion,
            still_ignored,
            ignores_everything,
            awaits_rules,
            relaxations,
            ignored_deletions: worktree.ignored_deletions(&recorded.index)?,
            ..Recording::default()
        };

        if ops.is_empty() {
            if recorded.index != self.index {
                worktree.save_index(&recorded.index)?;
                self.index = recorded.index;
            }
            return Ok(recording);
        }

        batch.set_times(recorded.times);
        let provisional = batch.provisional_id();
        let batch = self.store.seal(&mut self.replica, batch, ops)?;
        recorded
            .index
            .replace_replica(provisional, batch.replica_id());
        worktree.prepare_index(&recorded.index)?;

        recording.records = self
            .store
            .commit(&mut self.replica, batch, UnixTime::now())?;
        worktree.promote_index(&recorded.index)?;
        self.index = recorded.index;

        // Files with colliding names are told apart by a suffix. The recorded changes may have
        // altered those suffixes, so update the files on disk to match.
        if !keeps_paths || self.index.unmaterialized().next().is_some() {
            self.apply(&self.target(), LocalChanges::Keep)?;
        }

        recording.changes = changes.into_iter().map(Change::from).collect();
        recording.deleted_files = deleted_files;
        Ok(recording)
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
        let awaits_content =
            (self.index.unmaterialized()).any(|(_, reason)| reason == Reason::NotDownloaded);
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

    /// Warns of the ignore rules among `changes` that do less than the user may expect.
    fn warn_of_rules(
        &self,
        scan: &Scan<'_>,
        changes: &[worktree::Change],
        is_untracked: impl Fn(&str) -> bool,
    ) {
        if changes.iter().any(|change| has_rules(&change.path)) {
            let mut tracked = scan.tracked_despite_rules();
            tracked.retain(|path| !is_untracked(path));
            if let Some(first) = tracked.first() {
                self.login.console.warn(format!(
                    "the ignore rules match tracked paths, which are still synced: {}. The rules affect every \
                     device. To stop syncing a path, run a command such as `hub rm --cached {}` in the top \
                     directory. To leave a directory off only this device, use `hub exclude` instead of a rule",
                    list_files(&tracked),
                    path_word(first)
                ));
            }
        }

        if let Some(warning) = describe_unread_rules(&unread_ignore_files(changes)) {
            self.login.console.warn(format!(
                "{warning}. `hub rm --cached PATH` stops syncing a path that is already recorded"
            ));
        }
    }

    /// Updates the paths that `recording` lists as excluded or still ignored. A checkout since the
    /// recording may have changed the reason why they stay on this device.
    pub(crate) fn update_held_back(&self, recording: &mut Recording) -> Result<()> {
        let is_excluded = |skipped: &SkippedPath| skipped.reason == SkipReason::Excluded;
        if recording.still_ignored.is_empty() && !recording.skipped.iter().any(is_excluded) {
            return Ok(());
        }

        let scan = self.worktree().scan(&self.index)?;
        recording.still_ignored = scan.formerly_ignored().map(str::to_owned).collect();
        recording.relaxations = scan.relaxations();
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

    /// Records the changes in the working directory and returns them. Prints a warning for changes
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
            .for_each(|problem| self.login.console.warn(problem));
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
        self.login.console.warn(format!(
            "the disk is nearly full, so your changes wait for the next sync: {error:#}"
        ));
        Ok(0)
    }

    /// Scans the working directory, and returns the first path that has an unrecorded change or
    /// that a former ignore rule holds back.
    pub(crate) fn first_unrecorded_path(&self) -> Result<Option<String>> {
        let worktree = self.location().worktree();
        let scan = worktree.scan(&self.index)?;
        let changed = scan.changes().into_iter().next().map(|change| change.path);
        let still_ignored = scan.formerly_ignored().next().map(str::to_owned);
        Ok(changed.or(still_ignored))
    }
}
