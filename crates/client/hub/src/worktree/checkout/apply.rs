//! Applies a checkout plan to the working tree. If a step fails, its path stays as it was, and the
//! checkout continues with the other paths.
//!
//! A checkout is crash-safe because it works in this order. It writes all new contents to a staging
//! directory and syncs them to disk. It writes the marker file, which shows that a checkout is in
//! progress. It changes the tree by atomic renames and syncs those to disk. Finally it saves the
//! index and removes the marker file.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use durable_fs::SyncBatch;
use hub_core::{BlobId, NodeId};
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags, openat, renameat, renameat_with, unlinkat};
use rustix::io::Errno;
use terminal::progress::Progress;

use super::modes::Modes;
use super::permissions::{disinherit, inherit_permissions, with_executable};
use super::plan::{Plan, Step};
use super::replaced::{OldFile, OldFiles, list_old_files};
use super::times::created_files;
use super::{BlobSource, Checkout};
use crate::file_time::FileTime;
use crate::worktree::directory::Cursor;
use crate::worktree::files::{CREATE, is_absent, rename_new};
use crate::worktree::index::Entry;
use crate::worktree::names::{COPY_NAME, ancestors, join, split, unrecorded_name};
use crate::worktree::occupant::Occupant;
use crate::worktree::privacy::Privacy;
use crate::worktree::stat::Stat;
use crate::worktree::usage::Usage;
use crate::worktree::{Error, Index, Reason, Worktree};

const STAGING: &str = "tmp/checkout";

/// Applies `plan` to a tree whose saved index is `saved`. `before_change` runs before each change
/// of the tree.
pub(super) fn apply(
    worktree: &Worktree,
    rules: &mut Privacy<'_>,
    saved: &Index,
    plan: Plan,
    mut modes: Modes,
    blobs: &mut impl BlobSource,
    before_change: &mut dyn FnMut() -> Result<(), Error>,
) -> Result<Checkout, Error> {
    let Plan {
        index,
        mut steps,
        resumed,
        old,
        mut outdated,
    } = plan;
    let mut checkout = Checkout {
        index,
        ..Checkout::default()
    };

    if resumed || !steps.is_empty() {
        let staging = Staging::new(worktree).map_err(Error::io(".hub/tmp"))?;
        let times = blobs.modification_times(created_files(&steps, saved, &checkout.index));
        let mut applier = Applier {
            cursor: Cursor::guarded(worktree).map_err(Error::io("."))?,
            staging: &staging.directory,
            staging_path: &staging.path,
            usage: Usage::new(worktree),
            checkout: &mut checkout,
            rules,
            modes: &mut modes,
            originals: HashMap::new(),
            times,
            failed: HashMap::new(),
            batch: if resumed {
                SyncBatch::FILE_SYSTEM
            } else {
                SyncBatch::for_paths(steps.len())
            },
        };

        applier.find_originals(&old, blobs.sibling_originals());
        applier.stage(&mut steps, blobs)?;
        applier.save_restrictions(&steps)?;
        // On a full disk, removing files matters more than keeping them.
        list_old_files(&staging.path, &applier.old_files(&steps)).ok();

        let progress = Progress::files("Updating");
        for (position, step) in steps.iter().enumerate() {
            progress.set(position as u64, steps.len() as u64);
            before_change()?;
            if let Err(reason) = applier.run(step, position) {
                let path = step.path(&applier.checkout.index).to_owned();
                let reason = match step {
                    Step::Write { replaces: None, .. } => applier.cursor.explain(&path, reason),
                    _ => reason,
                };
                applier.failed.entry(path).or_insert(reason);
            }
        }

        applier.flush(&steps).map_err(Error::io("."))?;
        outdated.extend(applier.remove_failed_entries());
    }

    keep_old_entries(&mut checkout, &old, &outdated);
    modes.follow(worktree, &mut checkout, blobs, saved, before_change)?;
    Ok(checkout)
}

/// The name that a file gets when the step at `position` removes it by moving it into the staging
/// directory.
fn removed_name(position: usize) -> String {
    format!("removed-{position}")
}

/// Copies the entries of the `outdated` paths, which the checkout did not update, from the `old`
/// index to the new one. Also copies the entries of their parent directories, if the new index
/// lacks them.
fn keep_old_entries(checkout: &mut Checkout, old: &Index, outdated: &[String]) {
    let index = &mut checkout.index;
    let mut kept = BTreeMap::new();
    for path in outdated.iter().filter(|path| old.node_at(path).is_some()) {
        for path in ancestors(path).take_while(|path| index.node_at(path).is_none()) {
            kept.extend(old.entry_at(path).map(|entry| (path, entry.clone())));
        }
    }
    index.kept.retain(|path| !kept.contains_key(path.as_str()));
    index.kept.sort();
    index.entries.extend(kept.into_values());
    index.sort();
}

/// A private directory for files that will be renamed into the tree. Each file's name is the
/// position of its entry in the new index. The file that it replaces takes that name.
struct Staging<'a> {
    worktree: &'a Worktree,
    path: PathBuf,
    directory: File,
}

impl<'a> Staging<'a> {
    fn new(worktree: &'a Worktree) -> io::Result<Self> {
        let path = worktree.state_path(STAGING);
        worktree.retire_staging(&path)?;
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        let directory = File::open(&path)?;
        disinherit(&directory);
        Ok(Self {
            worktree,
            path,
            directory,
        })
    }
}

impl Drop for Staging<'_> {
    fn drop(&mut self) {
        // If this fails, the next checkout tries again.
        self.worktree.retire_staging(&self.path).ok();
    }
}

struct Applier<'a, 'w> {
    cursor: Cursor,
    staging: &'a File,
    staging_path: &'a Path,
    usage: Usage<'a>,
    checkout: &'a mut Checkout,
    rules: &'a mut Privacy<'w>,
    modes: &'a mut Modes,
    /// For each conflict sibling, the path of the file whose other side it holds.
    originals: HashMap<NodeId, String>,
    /// The modification times of the files that do not get the current time.
    times: HashMap<NodeId, FileTime>,
    /// The paths whose steps failed.
    failed: HashMap<String, Reason>,
    /// Syncs the changes to disk. It also covers those of an interrupted checkout that this one
    /// resumes.
    batch: SyncBatch,
}

impl Applier<'_, '_> {
    /// Looks up the permissions that conflict siblings inherit, so that the other side of a private
    /// file is private too. `originals` maps each sibling to that file, and `old` describes the
    /// disk.
    fn find_originals(&mut self, old: &Index, originals: HashMap<NodeId, NodeId>) {
        if originals.is_empty() {
            return;
        }
        let paths: HashMap<NodeId, &str> = old
            .entries
            .iter()
            .map(|entry| (entry.node, entry.path.as_str()))
            .collect();
        for (sibling, original) in originals {
            if paths.contains_key(&sibling) || self.modes.remembered.contains_key(&sibling) {
                // The sibling has, or had, permissions of its own.
                continue;
            }
            if let Some(path) = paths.get(&original)
                && self
                    .cursor
                    .metadata(path)
                    .is_ok_and(|found| found.is_file())
            {
                self.originals.insert(sibling, (*path).to_owned());
            } else if let Some(&mode) = self.modes.remembered.get(&original) {
                self.modes.remembered.insert(sibling, mode);
            }
        }
    }

    /// Writes the new content of each `Step::Write` to the staging directory. If a content cannot
    /// be written, its step is removed from `steps`, and its path is recorded as failed.
    fn stage(&mut self, steps: &mut Vec<Step>, blobs: &mut impl BlobSource) -> Result<(), Error> {
        let total = steps
            .iter()
            .filter(|step| matches!(step, Step::Write { .. }))
            .count();
        let progress = Progress::files("Checking out");
        progress.set(0, total as u64);
        steps.retain(|step| {
            let &Step::Write {
                entry,
                ref replaces,
            } = step
            else {
                return true;
            };
            let result = self.stage_file(entry, replaces.as_ref(), blobs);
            progress.advance(1);
            if let Err(reason) = result {
                // Remove the partial file, because the other files may need the disk space.
                unlinkat(self.staging, entry.to_string(), AtFlags::empty()).ok();
                self.failed
                    .insert(step.path(&self.checkout.index).to_owned(), reason);
            }
            result.is_ok()
        });

        if !steps.is_empty() {
            self.flush(&[]).map_err(Error::io(".hub/tmp"))?;
        }
        Ok(())
    }

    /// Saves the restrictions of the staged files, and of the directories that `steps` create.
    fn save_restrictions(&mut self, steps: &[Step]) -> Result<(), Error> {
        for step in steps {
            if let &Step::MakeDirectory(position) = step {
                let entry = &self.checkout.index.entries[position];
                self.modes.for_new(&mut self.cursor, entry);
            }
        }
        self.modes.save(self.usage.worktree)
    }

    /// Returns the regular files that `steps` move into the staging directory.
    fn old_files(&self, steps: &[Step]) -> OldFiles {
        let excluded: HashSet<&str> = self.checkout.index.excluded().collect();
        let files = steps.iter().enumerate().filter_map(|(position, step)| {
            let (name, old) = match step {
                Step::RemoveFile(old) => (removed_name(position), old),
                Step::Write { entry, replaces } => (entry.to_string(), replaces.as_ref()?),
                _ => return None,
            };
            let file = OldFile {
                path: old.path.clone(),
                stat: old.stat,
                blob: old.blob.filter(|_| !old.is_link())?,
                is_private: self.rules.holds_edits(&old.path),
                is_excluded: ancestors(&old.path).any(|at| excluded.contains(at)),
            };
            Some((name, file))
        });
        files.collect()
    }

    fn stage_file(
        &mut self,
        position: usize,
        replaces: Option<&Entry>,
        blobs: &mut impl BlobSource,
    ) -> Result<(), Reason> {
        let entry = &mut self.checkout.index.entries[position];
        let mode = self.modes.for_new(&mut self.cursor, entry).unwrap_or(0o666);
        let mode = with_executable(mode, entry.is_executable());
        let name = position.to_string();
        let mut file = File::from(openat(
            self.staging,
            name,
            CREATE,
            Mode::from_raw_mode(mode as _),
        )?);
        if replaces.is_none_or(Entry::is_link) {
            let inheritance = self.modes.inheritance(&mut self.cursor, &entry.path);
            inheritance.apply(&file, mode);
        }
        if let Some(blob) = entry.blob.filter(|&blob| blob != BlobId::EMPTY) {
            blobs.write_blob(blob, &mut file)?;
        }
        if let Some(time) = self.times.get(&entry.node) {
            // Ignore a failure: the file system may not support setting times.
            time.set_on(&file).ok();
        }
        if let Some(original) = self.originals.get(&entry.node) {
            self.modes.disown(entry.node);
            inherit_permissions(
                &file,
                &self.cursor.open(original)?,
                Some(entry.is_executable()),
            )?;
        }
        self.batch.add_file(&file)?;
        entry.stat = Stat::of(&file.metadata()?);
        Ok(())
    }

    /// Runs `step`, which is at `position` in the plan.
    fn run(&mut self, step: &Step, position: usize) -> Result<(), Reason> {
        // Another directory may answer to the name of one that could not be created.
        let parent = split(step.path(&self.checkout.index)).0;
        if matches!(step, Step::MakeDirectory(_) | Step::Write { .. })
            && let Some(&reason) = self.failed.get(parent)
        {
            return Err(reason);
        }

        match step {
            Step::RemoveFile(old) => {
                if let Some(stat) = self.verify(old)? {
                    self.remove_file(&old.path, stat, &removed_name(position))?;
                    self.cursor.forget(&old.path);
                    self.checkout.removed += 1;
                }
            }
            Step::RemoveDirectory(path) => match self.unlink(path, AtFlags::REMOVEDIR) {
                Err(Errno::NOTEMPTY | Errno::EXIST | Errno::BUSY) => {
                    self.checkout.index.kept.push(path.clone())
                }
                result => {
                    result?;
                    self.cursor.forget(path);
                }
            },
            Step::SetAside(path) => self.set_aside(path)?,
            Step::MakeDirectory(position) => {
                let entry = &mut self.checkout.index.entries[*position];
                let mode = self.modes.for_new(&mut self.cursor, entry);
                let is_ignored = || self.rules.ignores(&entry.path, true);
                entry.stat = self.cursor.make_directory(&entry.path, mode, is_ignored)?;
            }
            Step::SetMode(position) => {
                let entry = &mut self.checkout.index.entries[*position];
                let file = self.cursor.open(&entry.path)?;
                let mode = with_executable(file.metadata()?.mode(), entry.is_executable());
                // Ignore a failure: the file system may not support permissions, or another user
                // may own the file.
                file.set_permissions(Permissions::from_mode(mode)).ok();
                entry.stat = Stat::of(&file.metadata()?).untrusted();
                self.checkout.written += 1;
            }
            Step::Write { entry, replaces } => {
                self.write(*entry, replaces.as_ref())?;
                self.cursor.note_created(step.path(&self.checkout.index));
                self.cache_stat(*entry);
                self.checkout.written += 1;
            }
        }
        Ok(())
    }

    /// Moves a staged file into the tree. If the file replaces another, it inherits the old file's
    /// permissions.
    fn write(&mut self, position: usize, replaces: Option<&Entry>) -> Result<(), Reason> {
        let entry = &self.checkout.index.entries[position];
        let path = entry.path.clone();
        let name = position.to_string();

        let old = replaces.and_then(|old| self.cursor.open(&old.path).ok());
        let old = old.filter(|file| file.metadata().is_ok_and(|found| found.is_file()));
        let executable = replaces
            .is_some_and(|old| old.is_executable() != entry.is_executable())
            .then_some(entry.is_executable());
        let staging = self.staging;
        let open_staged = || {
            openat(
                staging,
                &name,
                OFlags::RDONLY | OFlags::CLOEXEC,
                Mode::empty(),
            )
            .map(File::from)
        };
        let mut staged = old.as_ref().map(|_| open_staged()).transpose()?;
        if let Some((staged, old)) = staged.as_ref().zip(old.as_ref()) {
            inherit_permissions(staged, old, executable)?;
            self.checkout.index.entries[position].stat = Stat::of(&staged.metadata()?);
        }

        let replaced = replaces.map_or(Ok(None), |old| self.verify(old))?;
        if replaced.is_none() {
            self.cursor.check_new(&path)?;
            // A program may remove its document before it writes the new one. The marker of a new
            // file can also have come with it from another device.
            let marker = self.usage.worktree.marker_of(&path);
            if marker.is_some_and(|marker| self.checkout.index.node_at(&marker).is_none())
                && self.usage.is_marked(&mut self.cursor, &path)
            {
                return Err(Reason::Locked);
            }
        }

        let (directory, final_name) = self.cursor.parent(&path)?;
        // In this order, a watcher sees the name leave and then arrive. Some discard the reverse.
        let exchange =
            || renameat_with(directory, final_name, staging, &name, RenameFlags::EXCHANGE);
        let renamed = match replaced {
            Some(_) => exchange(),
            None => rename_new(staging.as_fd(), &name, directory, final_name),
        };
        match renamed {
            Ok(())
                if replaced.is_some_and(|stat| !is_staged_as(self.staging_path, &name, stat)) =>
            {
                exchange()?;
                return Err(Reason::Unrecorded);
            }
            // Some file systems cannot exchange files.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) if replaced.is_some() => {
                return Ok(renameat(staging, &name, directory, final_name)?);
            }
            Err(Errno::XDEV) => {}
            result => return Ok(result?),
        }

        // The destination is on another file system than the staging directory, so the staged file
        // cannot be renamed there. Copy it to the destination directory under a temporary name, and
        // rename the copy.
        let mut staged = staged.take().map_or_else(open_staged, Ok)?;
        let directory = rustix::io::fcntl_dupfd_cloexec(directory, 0)?;
        unlinkat(&directory, COPY_NAME, AtFlags::empty()).ok();

        let mut copy_file = || {
            let mut copy = File::from(openat(&directory, COPY_NAME, CREATE, Mode::from(0o600))?);
            io::copy(&mut staged, &mut copy)?;
            inherit_permissions(&copy, &staged, None).ok();
            FileTime::of(&staged.metadata()?).set_on(&copy).ok();
            durable_fs::sync_file(&copy)?;

            // The user may have edited the destination file during the copy, so check it again
            // before replacing it.
            match replaces.map_or(Ok(None), |old| self.verify(old))? {
                Some(_) => renameat(&directory, COPY_NAME, &directory, final_name)?,
                None => rename_new(directory.as_fd(), COPY_NAME, directory.as_fd(), final_name)?,
            }
            Ok(durable_fs::sync_file(&directory)?)
        };
        copy_file().inspect_err(|_| _ = unlinkat(&directory, COPY_NAME, AtFlags::empty()))
    }

    /// Checks that the file at `old.path` still has the content that the index entry `old` records,
    /// and returns the file's stat. Returns `None` if something of another type is at the
    /// path. Fails with `Reason::Unrecorded` if the file has changed or is missing, and with
    /// `Reason::Locked` if it is in use.
    fn verify(&mut self, old: &Entry) -> Result<Option<Stat>, Reason> {
        match Occupant::of(&mut self.cursor, &old.path, Some(old))? {
            Occupant::File { stat, .. } if stat.is_link() && !old.is_link() => Ok(None),
            Occupant::File { .. } if self.usage.is_in_use(&mut self.cursor, &old.path) => {
                Err(Reason::Locked)
            }
            Occupant::File { stat, blob } if old.describes(&stat, blob) => Ok(Some(stat)),
            // The user has changed or moved the file since the plan was made.
            Occupant::File { .. } | Occupant::Missing => Err(Reason::Unrecorded),
            _ => Ok(None),
        }
    }

    /// Removes the file at `path`, provided that its metadata still matches `stat`. The file is
    /// first moved out of the working tree and compared with `stat` afterwards. If another process
    /// wrote to the file just before the move, the comparison fails, and the file is moved back.
    fn remove_file(&mut self, path: &str, stat: Stat, staged: &str) -> Result<(), Reason> {
        let (directory, name) = self.cursor.parent(path)?;
        match renameat(directory, name, self.staging, staged) {
            Ok(()) if is_staged_as(self.staging_path, staged, stat) => Ok(()),
            Ok(()) => {
                rename_new(self.staging.as_fd(), staged, directory, name)?;
                Err(Reason::Unrecorded)
            }
            Err(Errno::XDEV | Errno::NOSPC | Errno::DQUOT) => {
                Ok(self.unlink(path, AtFlags::empty())?)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn set_aside(&mut self, path: &str) -> Result<(), Reason> {
        if self.usage.is_in_use(&mut self.cursor, path) {
            return Err(Reason::Locked);
        }
        let (parent, name) = split(path);
        for attempt in 1u64.. {
            let aside = join(parent, &unrecorded_name(name, attempt));
            if self.cursor.file_type(&aside)?.is_some() {
                continue;
            }
            self.rules
                .hold_renamed(path, &aside)
                .map_err(|_| Errno::IO)?;
            match self.cursor.rename(path, &aside) {
                Err(Errno::EXIST) => continue,
                Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
                Ok(()) => self.checkout.set_aside.push(aside),
            }
            break;
        }
        Ok(())
    }

    fn unlink(&mut self, path: &str, flags: AtFlags) -> Result<(), Errno> {
        match self.cursor.unlink(path, flags) {
            Err(error) if is_absent(error) => Ok(()),
            result => result,
        }
    }

    /// Stores the current stat of a newly written file in its entry, which is at `position` in
    /// the new index.
    fn cache_stat(&mut self, position: usize) {
        let entry = &mut self.checkout.index.entries[position];
        let time = SystemTime::now();
        entry.stat = match self.cursor.metadata(&entry.path) {
            Ok(metadata) => entry.stat.renamed(Stat::of(&metadata), time),
            Err(_) => entry.stat.untrusted(),
        };
    }

    /// Removes the entries at and below the failed paths from the new index, and lists their paths
    /// as unmaterialized (not up to date on disk). Returns those paths.
    fn remove_failed_entries(&mut self) -> Vec<String> {
        let index = &mut self.checkout.index;
        let failed = &mut self.failed;
        index.entries.retain(|entry| {
            let failure = failed
                .get(split(&entry.path).0)
                .or_else(|| failed.get(&entry.path))
                .copied();
            failed.extend(failure.map(|reason| (entry.path.clone(), reason)));
            failure.is_none()
        });
        index.unmaterialized.extend(failed.clone());
        failed.keys().cloned().collect()
    }

    /// Syncs the paths that `steps` changed, and their parent directories, to disk.
    fn flush(&mut self, steps: &[Step]) -> io::Result<()> {
        let paths: Vec<_> = steps
            .iter()
            .map(|step| step.path(&self.checkout.index))
            .collect();
        self.cursor.add_to_batch(self.batch, &paths)?;
        self.batch.finish(self.staging)
    }
}

/// Whether the file `name`, which was just moved from the tree to the `staging` directory, still
/// matches `stat`. The comparison ignores the ctime, which the move itself changes.
fn is_staged_as(staging: &Path, name: &str, stat: Stat) -> bool {
    let metadata = staging.join(name).symlink_metadata();
    metadata.is_ok_and(|metadata| Stat::of(&metadata).untrusted() == stat.untrusted())
}
