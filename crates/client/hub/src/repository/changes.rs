//! Records the changes in the working directory, and checks out versions of the folder. After
//! either operation, the files match the *projection* of the checked-out version, which is its
//! mapping from paths to contents (hub §1.5).

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::time::Duration;
use std::{fmt, io};

use anyhow::{Context, Result, ensure};
use clock::UnixTime;
use hub_core::{BlobId, ConflictKind, Draft, Frontier, Kind, NodeId, Projection, Tree};
use minca_client::advanced::replica::Replica;
use minca_record::version::Version;
use serde::Serialize;
use terminal::escape_control;

use super::arguments::{ArgumentError, is_within};
use super::disk::DiskSpace;
use super::exclusions::Exclusions;
use super::files::{
    describe_ignored_deletions, describe_unread_rules, list_files, outermost, unread_ignore_files,
};
use super::labels::add_checkpoint;
use super::open::Repository;
use super::set_aside::{keep_displaced_files, keep_omitted_files};
use super::standing::REMOVED;
use super::switch::has_unfinished_prune;
use super::untracked::Untracked;
use crate::console::{Progress, short_id};
use crate::file_time::FileTime;
use crate::space::{BlobReader, PackForecast, SpaceError, Store, check_writable};
use crate::text::path_word;
use crate::worktree::{
    self, BlobSource, ChangeKind, LocalChanges, MassDeletion, Omissions, Reason, Relaxation, Scan,
    SkipReason, SkippedPath, Target, has_rules, split,
};

/// A change to one path, as shown to the user.
#[derive(Debug, Serialize)]
pub(crate) struct Change {
    kind: &'static str,
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    blob: Option<String>,
}

impl Change {
    pub(crate) fn new(kind: &'static str, path: String) -> Change {
        Change {
            kind,
            path,
            from: None,
            blob: None,
        }
    }

    pub(crate) fn kind(&self) -> &'static str {
        self.kind
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the old and the new path, if this is a directory's move between two versions.
    pub(crate) fn moved_directory(&self) -> Option<(String, String)> {
        let from = self.from.clone().filter(|_| self.blob.is_none())?;
        Some((from, self.path.clone()))
    }
}

impl From<worktree::Change> for Change {
    fn from(change: worktree::Change) -> Change {
        let (kind, from) = match change.kind {
            ChangeKind::Added => ("added", None),
            ChangeKind::Modified => ("modified", None),
            ChangeKind::Deleted => ("deleted", None),
            ChangeKind::Renamed { from, .. } => ("moved", Some(from)),
        };
        Change {
            kind,
            path: change.path,
            from,
            blob: None,
        }
    }
}

impl From<hub_core::Change<'_>> for Change {
    fn from(change: hub_core::Change<'_>) -> Change {
        let entry = change.entry;
        let (kind, from) = match change.kind {
            hub_core::ChangeKind::Added => ("added", None),
            hub_core::ChangeKind::Modified => ("modified", None),
            hub_core::ChangeKind::Removed => ("deleted", None),
            hub_core::ChangeKind::Moved { from } => ("moved", Some(from)),
        };
        Change {
            kind,
            path: change.path.to_owned(),
            from: from.map(str::to_owned),
            blob: (entry.kind == Kind::File).then(|| entry.blob.to_string()),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<8} ", self.kind)?;
        if let Some(from) = &self.from {
            write!(f, "{} -> ", escape_control(from))?;
        }
        f.write_str(&escape_control(&self.path))
    }
}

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

    pub(crate) fn new(confirm_deletions: bool) -> Self {
        RecordOptions {
            confirm_deletions,
            ..RecordOptions::default()
        }
    }
}

/// The result of recording the working directory.
#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) changes: Vec<Change>,
    /// The number of files that `changes` delete, including those in deleted directories.
    pub(crate) deleted_files: usize,
    pub(crate) skipped: Vec<SkippedPath>,
    /// A mass deletion that was not recorded, because the user has not confirmed it.
    pub(crate) unconfirmed_deletion: Option<MassDeletion>,
    /// The paths that only a former ignore rule holds back.
    pub(crate) still_ignored: Vec<String>,
    /// The former rules, if `still_ignored` has any path.
    relaxations: Vec<Relaxation>,
    /// The tracked paths that are ignored and missing.
    ignored_deletions: Vec<String>,
    /// Which disk is full, if a file was skipped for that reason.
    disk_advice: Option<String>,
    /// The signed Minca versions that were written to the space to store `changes`.
    pub(crate) records: Vec<Version>,
}

impl Recording {
    /// Returns whether every change was recorded, apart from the kinds of files that hub never
    /// tracks.
    pub(crate) fn is_complete(&self) -> bool {
        use SkipReason::{NotUtf8, SpecialFile, Symlink};
        let mut reasons = self.skipped.iter().map(|skipped| skipped.reason);
        self.unconfirmed_deletion.is_none()
            && self.still_ignored.is_empty()
            && self.ignored_deletions.is_empty()
            && reasons.all(|reason| matches!(reason, Symlink | SpecialFile | NotUtf8))
    }

    /// Returns a sentence for each reason why changes stay unrecorded until the user acts.
    pub(crate) fn problems(&self) -> Vec<String> {
        let failed = self
            .skipped
            .iter()
            .filter(|skipped| matches!(skipped.reason, SkipReason::NoSpace | SkipReason::HeldBack));
        let failed = failed.map(|SkippedPath { path, reason }| match reason {
            SkipReason::HeldBack => format!(
                "{path:?} is not recorded: this device was ignoring its path when it arrived. In the top \
                 directory, `hub rm --cached {}` stops syncing it, and `hub unignore {}` syncs your edits",
                path_word(path),
                path_word(format!("/{path}"))
            ),
            _ => format!("{path:?} is not recorded: {reason}"),
        });

        self.unconfirmed_deletion
            .iter()
            .map(ToString::to_string)
            .chain(failed)
            .chain(self.disk_advice.clone())
            .chain(self.describe_still_ignored())
            .chain(describe_ignored_deletions(&self.ignored_deletions))
            .collect()
    }

    /// Returns a sentence about the paths that are ignored without a rule, and one about those that
    /// earlier rules match.
    fn describe_still_ignored(&self) -> Vec<String> {
        let root_of = |path: &str| self.relaxations.iter().find(|root| root.covers(path));
        let (by_path, by_rule): (Vec<_>, Vec<_>) =
            (self.still_ignored.iter()).partition(|path| root_of(path).is_some());

        let mut sentences = Vec::new();
        if let Some(root) = by_path.first().and_then(|path| root_of(path)) {
            sentences.push(format!(
                "not synced, because this device keeps ignoring these paths (see `hub status`): {}. \
                 To keep a path private, add it to .hubignore or move it out of the folder. To sync \
                 it, run a command such as `hub unignore {}`",
                list_files(&by_path),
                path_word(root.name())
            ));
        }
        if !by_rule.is_empty() {
            let has = |kind: fn(&Relaxation) -> bool| self.relaxations.iter().any(kind);
            let has_rule = has(|relaxation| matches!(relaxation, Relaxation::Rule(_)));
            let has_negation = has(|relaxation| matches!(relaxation, Relaxation::Negation(_)));
            let remedy = match (has_rule, has_negation) {
                (_, false) => "Put the rules back in .hubignore",
                (false, true) => "Remove the new `!` lines from .hubignore to keep the rules",
                (true, true) => "Put the rules back in .hubignore and remove its new `!` lines",
            };
            sentences.push(format!(
                "not synced, because earlier ignore rules stay in force on this device (see `hub status`): {}. \
                 {remedy}, or end them with `hub unignore`",
                list_files(&by_rule)
            ));
        }
        sentences
    }

    /// Returns a warning if files have appeared in excluded directories.
    pub(crate) fn describe_excluded_files(&self) -> Option<String> {
        let excluded = self
            .skipped
            .iter()
            .filter(|skipped| skipped.reason == SkipReason::Excluded);
        let paths: Vec<&str> = excluded.map(|skipped| skipped.path.as_str()).collect();
        (!paths.is_empty()).then(|| {
            format!(
                "not synced, because their directory is excluded on this device: {}. Move them elsewhere, or \
                 run `hub include` on that directory",
                list_files(&paths)
            )
        })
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

/// The modification time that a checkout gives to a file at a new path. A file that replaces
/// another always gets the current time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NewFileTime {
    /// The time that the file had on the device that recorded it.
    Recorded,
    /// The current time, so that build tools notice the file.
    Current,
}

impl Repository {
    /// Records the changes in the working directory.
    pub(crate) fn record(&mut self, options: RecordOptions<'_>) -> Result<Recording> {
        self.resume_checkout()?;
        ensure!(!self.is_removed(), REMOVED);
        ensure!(
            !self.index.is_pinned(),
            "cannot record while pinned at {}: move any edited files aside, return to head with \
             `hub checkout`, and move them back. `hub restore --at VERSION` then brings back old files",
            short_id(self.index.base())
        );

        self.leave_stopped_changes()?;
        self.check_base()?;
        let latest = self.head_if_untracking()?;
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
            let mut scan = worktree.scan(index)?;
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

        let still_ignored: Vec<_> = scan.formerly_ignored().map(str::to_owned).collect();
        let unconfirmed_deletion = scan.mass_deletion(options.recent_deletions);
        let unconfirmed_deletion = unconfirmed_deletion.filter(|_| !options.confirm_deletions);
        if unconfirmed_deletion.is_some() {
            scan.postpone_unconfirmed_deletions();
        }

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

        if let Some(warning) = describe_unread_rules(&unread_ignore_files(&changes)) {
            self.login.console.warn(format!(
                "{warning}. `hub rm --cached PATH` stops syncing a path that is already recorded"
            ));
        }

        let mut batch = self.store.begin(&mut self.replica, tree.version())?;
        batch.set_space_limit(DiskSpace::measure(&self.login.disks(), &self.index).for_packs());
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());

        let mut progress = Progress::files("Recording");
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
        drop((scan, tree, progress));

        for skipped in &recorded.skipped {
            if ops.is_empty() && skipped.reason == SkipReason::Unstable {
                self.replica.files_mut().remove_unreferenced_files()?;
                return Err(UnstablePathError(skipped.path.clone()).into());
            }
            if let SkipReason::Unreadable(_) | SkipReason::Unstable | SkipReason::NoSpace =
                skipped.reason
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
            unconfirmed_deletion,
            still_ignored,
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
        self.apply(&self.target(), LocalChanges::Keep)?;

        recording.changes = changes.into_iter().map(Change::from).collect();
        recording.deleted_files = deleted_files;
        Ok(recording)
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

    /// Updates the files on disk to `version`, or to the folder's latest version if `version` is
    /// `None`. A file whose content is not downloaded is not updated. Returns the number of files
    /// written, moved or removed.
    pub(crate) fn checkout(
        &mut self,
        version: Option<Frontier>,
        local_changes: LocalChanges,
    ) -> Result<usize> {
        let resumed = self.resume_checkout()?;
        self.check_base()?;
        // If the account was removed from the space, the latest version (head) lacks the account's
        // last changes. A checkout of head would undo those changes on disk.
        let follows_head = version.is_none() && !self.index.is_pinned();
        ensure!(!(follows_head && self.is_removed()), REMOVED);

        let history = self.store.history();
        let head = self.store.head();
        let base = self.index.base();
        let version = version.unwrap_or_else(|| head.clone());
        let pinned = version != *head;
        let is_shrinking = !pinned && !self.index.is_pinned() && !history.includes(head, base)?;
        let previous = short_id(base);

        if is_shrinking {
            // The checkout will remove withdrawn changes from the files. Add a checkpoint of the
            // current version first, because withdrawn changes survive a rebuild of the caches only
            // if a checkpoint or ref refers to them.
            add_checkpoint(self, "before changes were withdrawn")?;
        }

        let updated = self.apply(&Target { version, pinned }, local_changes)?;
        if is_shrinking {
            self.login.console.warn(format!(
                "some changes were withdrawn (see `hub warnings`), so the files no longer show \
                 them. Read them with `hub ls {previous}` and `hub cat PATH --at {previous}`. \
                 `hub reid --rescue` restores those that this device made"
            ));
        }
        Ok(resumed + updated)
    }

    /// Checks out a version that a command has just written, and returns its changes from `before`.
    pub(crate) fn show(&mut self, version: Frontier, before: &Projection) -> Result<Vec<Change>> {
        let after = self.tree(&version)?.projection();
        let target = Target {
            version,
            pinned: false,
        };
        self.apply_with_times(&target, LocalChanges::Keep, NewFileTime::Current)
            .context("the change was recorded, but not applied to the files")?;
        let describe = |change: hub_core::Change<'_>| {
            // An untracked node has no path in `after`, so the change is a removal.
            if after.is_untracked(change.entry.node) {
                return Change::new("untracked", change.path.to_owned());
            }
            Change::from(change)
        };
        Ok(before.diff(&after).into_iter().map(describe).collect())
    }

    /// Completes an interrupted adoption or checkout. Returns the number of files written, moved or
    /// removed.
    pub(crate) fn resume_checkout(&mut self) -> Result<usize> {
        self.finish_adoption()?;
        let target = self.location().worktree().interrupted_checkout()?;
        target.map_or(Ok(0), |target| self.apply(&target, LocalChanges::Keep))
    }

    /// Updates the files on disk to `target`, and returns the number of files written, moved or
    /// removed. New files get their recorded times only if the working directory follows head, as
    /// it does in a sync.
    pub(crate) fn apply(&mut self, target: &Target, local_changes: LocalChanges) -> Result<usize> {
        // `hub checkout` never passes `Keep`, but resuming an interrupted checkout does.
        let follows_head =
            local_changes == LocalChanges::Keep && !target.pinned && !self.index.is_pinned();
        let new_file_time = if follows_head {
            NewFileTime::Recorded
        } else {
            NewFileTime::Current
        };
        self.apply_with_times(target, local_changes, new_file_time)
    }

    pub(super) fn apply_with_times(
        &mut self,
        target: &Target,
        local_changes: LocalChanges,
        new_file_time: NewFileTime,
    ) -> Result<usize> {
        let tree = self.tree(&target.version)?;
        let mut exclusions = Exclusions::load(self.location())?;
        if exclusions.resolve(&tree) {
            exclusions.save(self.location())?;
        }

        let omissions = match local_changes {
            LocalChanges::Discard => self.excluded(&tree)?,
            _ => self.omissions(&tree)?,
        };
        self.set_old_files_aside(&tree, &omissions)?;
        self.hold_back_excluded_files(&exclusions, &tree)?;
        let leaving = self.omitted_files(&tree, &omissions);
        keep_omitted_files(self, &leaving)?;

        let updated = self.update_files(target, &omissions, local_changes, new_file_time)?;

        let paths = leaving.iter().map(|(path, _)| path);
        let removed: Vec<&String> = paths
            .filter(|path| self.index.node_at(path).is_none())
            .collect();
        if !removed.is_empty() {
            self.login.console.notify(&format!(
                "Removed from this device, because they are now in a directory that it leaves out: {}",
                list_files(&removed)
            ));
        }
        Ok(updated)
    }

    /// Returns the paths and contents of the files that `exclusions` would remove from the disk.
    pub(crate) fn files_leaving(
        &mut self,
        exclusions: &Exclusions,
    ) -> Result<Vec<(String, BlobId)>> {
        let tree = self.base_tree()?;
        Ok(self.omitted_files(&tree, &exclusions.locate(&tree)))
    }

    /// Applies new exclusions. The caller must have found another copy of each
    /// [leaving file](Self::files_leaving).
    pub(crate) fn remove_excluded_files(&mut self) -> Result<()> {
        let tree = self.base_tree()?;
        let omissions = self.omissions(&tree)?;
        self.update_files(
            &self.target(),
            &omissions,
            LocalChanges::Keep,
            NewFileTime::Recorded,
        )?;
        Ok(())
    }

    fn omitted_files(&self, tree: &Tree, omissions: &Omissions) -> Vec<(String, BlobId)> {
        if omissions.is_empty() {
            return Vec::new();
        }
        let files = self.index.tracked_files();
        files
            .filter(|(_, node, _)| {
                tree.path(*node)
                    .is_some_and(|path| omissions.contains(&path))
            })
            .map(|(path, _, blob)| (path.to_owned(), blob))
            .collect()
    }

    fn update_files(
        &mut self,
        target: &Target,
        omissions: &Omissions,
        local_changes: LocalChanges,
        new_file_time: NewFileTime,
    ) -> Result<usize> {
        let tree = self.tree(&target.version)?;
        let projection = tree.projection();
        if has_unfinished_prune(&self.login) {
            keep_displaced_files(&self.login, &self.index, &projection)?;
        }

        let follows_head = local_changes == LocalChanges::Keep && !target.pinned;
        let files = self.index.files();
        let mut unmerged: HashSet<_> = files
            .filter(|&(node, blob)| follows_head && tree.awaits_merge(node, blob))
            .filter_map(|(node, _)| Some(tree.node(node)?.blob))
            .collect();
        if !unmerged.is_empty() && check_writable(&mut self.replica).is_err() {
            unmerged.clear();
        }

        let mut blobs = Blobs {
            unmerged,
            tree: &tree,
            space: DiskSpace::measure(&self.login.disks(), &self.index),
            forecast: PackForecast::default(),
            store: &self.store,
            new_file_time,
            reader: self.store.reader(&mut self.replica),
            progress: Progress::files("Checking out"),
        };
        let worktree = self.login.location.worktree();
        let checkout = worktree.checkout(
            &self.index,
            target,
            &projection,
            omissions,
            local_changes,
            &mut blobs,
        )?;
        drop(blobs);

        let console = &self.login.console;
        for path in &checkout.set_aside {
            console.warn(format!("kept an unrecorded edit as {path:?}"));
        }
        match checkout.relaxations.as_slice() {
            [] => {}
            [relaxation] => console.warn(relaxation),
            _ => console.warn(
                "this device keeps ignoring some paths that the folder would now sync: see `hub status`",
            ),
        }

        let kept = checkout.index.kept_directories();
        let known = self.index.kept_directories();
        for path in kept.iter().filter(|path| !known.contains(path)) {
            if !kept.iter().any(|other| other == split(path).0) {
                console.warn(format!("kept the deleted directory {path:?}, because it has files that hub does not sync"));
            }
        }

        self.index = checkout.index;
        Ok(checkout.written + checkout.moved + checkout.removed)
    }

    /// Sets the recorded modification times of the files that were created before those times
    /// arrived.
    pub(crate) fn correct_times(&self) {
        let files = self.index.files_with_estimated_times();
        let times = self.store.file_times(&self.replica, files);
        let worktree = self.location().worktree();
        worktree.correct_times(&self.index, &times);
    }

    /// Returns whether every file on disk has been updated to the folder's latest version or, if
    /// the working directory is pinned to another version, to that version.
    pub(crate) fn is_checked_out(&self) -> bool {
        (self.index.is_pinned() || self.index.base() == self.store.head())
            && self.index.unmaterialized().next().is_none()
    }
}

struct Blobs<'a> {
    tree: &'a Tree,
    /// The contents that are not written, because this device has yet to merge them with the files
    /// on disk.
    unmerged: HashSet<BlobId>,
    space: DiskSpace,
    forecast: PackForecast,
    store: &'a Store,
    new_file_time: NewFileTime,
    reader: BlobReader<'a>,
    progress: Progress,
}

impl Blobs<'_> {
    /// Returns why `blob` is unavailable. A content that does not fit on the disk is not
    /// downloaded.
    fn explain_absence(&mut self, blob: BlobId) -> Reason {
        let size = self.store.blob_size(&blob).unwrap_or_default();
        match self.forecast.largest_completed(&mut self.reader, &blob) {
            Ok(pack_bytes) if self.space.take_in_turn(size, pack_bytes) => Reason::NotDownloaded,
            Ok(_) => Reason::NoSpace,
            Err(error) => error.into(),
        }
    }
}

impl BlobSource for Blobs<'_> {
    fn write_blob(&mut self, blob: BlobId, file: &mut File) -> Result<(), Reason> {
        if self.unmerged.contains(&blob) {
            return Err(self.explain_absence(blob));
        }
        match self.reader.read(&blob, file) {
            Ok(_) => Ok(()),
            Err(SpaceError::NotDownloaded) => Err(self.explain_absence(blob)),
            Err(SpaceError::Io(error)) => Err(error.into()),
            Err(_) => Err(Reason::InvalidContent),
        }
    }

    fn modification_times(&self, files: Vec<(NodeId, BlobId)>) -> HashMap<NodeId, FileTime> {
        match self.new_file_time {
            NewFileTime::Recorded => self.store.file_times(self.reader.replica(), files),
            NewFileTime::Current => HashMap::new(),
        }
    }

    fn sibling_originals(&self) -> HashMap<NodeId, NodeId> {
        let mut originals = HashMap::new();
        for conflict in self.tree.conflicts() {
            if let ConflictKind::Sibling { sibling, .. } = conflict.kind {
                originals.insert(sibling, self.tree.merged_nodes(conflict.node)[0]);
            }
        }
        originals
    }

    fn progress(&mut self, done: usize, total: usize) {
        self.progress.set(done as u64, total as u64);
    }
}
