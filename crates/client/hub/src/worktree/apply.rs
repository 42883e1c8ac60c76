//! Applies a checkout plan to the working tree. If a step fails, its path stays as it was, and the
//! checkout continues with the other paths.
//!
//! A checkout is crash-safe because it works in this order. It writes all new contents to a staging
//! directory and syncs them to disk. It writes the marker file, which shows that a checkout is in
//! progress. It changes the tree by atomic renames and syncs those to disk. Finally it saves the
//! index and removes the marker file.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap};
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use durable_fs::SyncBatch;
use hub_core::{BlobId, NodeId};
use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, RenameFlags, openat, renameat, renameat_with, unlinkat,
};
use rustix::io::Errno;

use super::directory::Cursor;
use super::files::{CREATE, is_absent, rename_new};
use super::ignore_rules::IgnoreRules;
use super::index::Entry;
use super::links::LinkPlan;
use super::names::{COPY_NAME, MAX_NAME, ancestors, join, split};
use super::occupant::Occupant;
use super::plan::{Plan, Step};
use super::stat::Stat;
use super::times::created_files;
use super::writers::OpenWriters;
use super::{BlobSource, Checkout, Error, INDEX, Index, MARKER, Reason, Worktree};
use crate::file_time::FileTime;
use crate::progress::Progress;

const STAGING: &str = "tmp/checkout";
/// The name that a file gets when a checkout removes it by moving it into the staging directory.
const REMOVED: &str = "removed";

/// What a checkout is about to change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NextChange {
    /// One of the user's files or directories.
    Tree,
    /// The index or the checkout marker.
    StateFile,
}

/// Applies `plan` to a tree whose saved index is `saved`. `before_change` runs before each change
/// of the tree or of the state files, and must write the checkout marker before the first change of
/// the tree.
pub(super) fn apply(
    worktree: &Worktree,
    rules: &mut IgnoreRules<'_>,
    saved: &Index,
    plan: Plan,
    links: &LinkPlan,
    blobs: &mut impl BlobSource,
    before_change: &mut dyn FnMut(NextChange) -> Result<(), Error>,
) -> Result<Checkout, Error> {
    let Plan {
        index,
        mut steps,
        resumed,
        old,
        mut outdated,
        modes,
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
            writers: OnceCell::new(),
            checkout: &mut checkout,
            rules,
            modes,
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

        let progress = Progress::files("Updating");
        for (done, step) in steps.iter().enumerate() {
            progress.set(done as u64, steps.len() as u64);
            before_change(NextChange::Tree)?;
            if let Err(reason) = applier.run(step) {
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
    links.finish(worktree, rules, &mut checkout, &mut || {
        before_change(NextChange::Tree)
    })?;
    checkout.index.remember_modes(&old);

    before_change(NextChange::StateFile)?;
    rules.finish_checkout(&checkout.index, blobs)?;
    if checkout.index != *saved || !worktree.state_path(INDEX).exists() {
        worktree.save_index(&checkout.index)?;
    }

    before_change(NextChange::StateFile)?;
    crate::fs::remove(&worktree.state_path(MARKER))?;
    Ok(checkout)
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
    if !kept.is_empty() {
        index.entries.extend(kept.into_values());
        index.entries.sort_by(|a, b| a.path.cmp(&b.path));
    }
    index.unmaterialized.sort_by(|a, b| a.0.cmp(&b.0));
    index.unmaterialized.dedup_by(|a, b| a.0 == b.0);
}

/// A private directory for files that will be renamed into the tree. Each file's name is the
/// position of its entry in the new index.
struct Staging {
    path: PathBuf,
    directory: File,
}

impl Staging {
    fn new(worktree: &Worktree) -> io::Result<Self> {
        let path = worktree.state_path(STAGING);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        Ok(Self {
            directory: File::open(&path)?,
            path,
        })
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Delete any staged files that are left, to free their disk space. If the deletion fails,
        // the next checkout tries again.
        fs::remove_dir_all(&self.path).ok();
    }
}

struct Applier<'a, 'w> {
    cursor: Cursor,
    staging: &'a File,
    staging_path: &'a Path,
    /// Read when the first file is about to be replaced or removed.
    writers: OnceCell<OpenWriters>,
    checkout: &'a mut Checkout,
    rules: &'a mut IgnoreRules<'w>,
    modes: HashMap<NodeId, u32>,
    /// For each conflict sibling, the metadata of the file whose other side it holds.
    originals: HashMap<NodeId, Metadata>,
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
            if paths.contains_key(&sibling) || self.modes.contains_key(&sibling) {
                // The sibling has, or had, permissions of its own.
                continue;
            }
            if let Some(path) = paths.get(&original)
                && let Ok(metadata) = self.cursor.metadata(path)
                && metadata.is_file()
            {
                self.originals.insert(sibling, metadata);
            } else if let Some(&mode) = self.modes.get(&original) {
                self.modes.insert(sibling, mode);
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
            let &Step::Write { entry, .. } = step else {
                return true;
            };
            let result = self.stage_file(entry, blobs);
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

    fn stage_file(&mut self, position: usize, blobs: &mut impl BlobSource) -> Result<(), Reason> {
        let entry = &mut self.checkout.index.entries[position];
        let mode = self.modes.get(&entry.node).copied().unwrap_or(0o666);
        let mode = Mode::from_raw_mode(with_executable(mode, entry.is_executable()) as _);
        let mut file = File::from(openat(self.staging, position.to_string(), CREATE, mode)?);
        if let Some(blob) = entry.blob.filter(|&blob| blob != BlobId::EMPTY) {
            blobs.write_blob(blob, &mut file)?;
        }
        if let Some(time) = self.times.get(&entry.node) {
            // Ignore a failure: the file system may not support setting times.
            time.set_on(&file).ok();
        }
        if let Some(original) = self.originals.get(&entry.node) {
            inherit_permissions(&file, original, Some(entry.is_executable()))?;
        }
        self.batch.add_file(&file)?;
        entry.stat = Stat::of(&file.metadata()?);
        Ok(())
    }

    fn run(&mut self, step: &Step) -> Result<(), Reason> {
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
                    self.remove_file(&old.path, stat)?;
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
                let mode = self.modes.get(&entry.node).copied();
                entry.stat = self.cursor.make_directory(&entry.path, mode, self.rules)?;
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

        let old = replaces.and_then(|old| {
            self.cursor
                .metadata(&old.path)
                .ok()
                .filter(Metadata::is_file)
        });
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
        }

        let (directory, final_name) = self.cursor.parent(&path)?;
        let renamed = match replaced {
            Some(_) => renameat_with(staging, &name, directory, final_name, RenameFlags::EXCHANGE),
            None => rename_new(staging.as_fd(), &name, directory, final_name),
        };
        match renamed {
            Ok(())
                if replaced.is_some_and(|stat| !is_staged_as(self.staging_path, &name, stat)) =>
            {
                renameat_with(staging, &name, directory, final_name, RenameFlags::EXCHANGE)?;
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
            let metadata = staged.metadata()?;
            inherit_permissions(&copy, &metadata, None).ok();
            FileTime::of(&metadata).set_on(&copy).ok();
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
            Occupant::File { .. } if self.is_in_use(&old.path) => Err(Reason::Locked),
            Occupant::File { stat, blob } if old.describes(&stat, blob) => Ok(Some(stat)),
            // The user has changed or moved the file since the plan was made.
            Occupant::File { .. } | Occupant::Missing => Err(Reason::Unrecorded),
            _ => Ok(None),
        }
    }

    fn is_in_use(&mut self, path: &str) -> bool {
        let writers = self.writers.get_or_init(OpenWriters::read);
        self.cursor.is_locked(path)
            || self
                .cursor
                .metadata(path)
                .is_ok_and(|file| writers.contains(&file))
    }

    /// Removes the file at `path`, provided that its metadata still matches `stat`. The file is
    /// first moved out of the working tree and compared with `stat` afterwards. If another process
    /// wrote to the file just before the move, the comparison fails, and the file is moved back.
    fn remove_file(&mut self, path: &str, stat: Stat) -> Result<(), Reason> {
        let (directory, name) = self.cursor.parent(path)?;
        match renameat(directory, name, self.staging, REMOVED) {
            Ok(()) if is_staged_as(self.staging_path, REMOVED, stat) => Ok(()),
            Ok(()) => {
                rename_new(self.staging.as_fd(), REMOVED, directory, name)?;
                Err(Reason::Unrecorded)
            }
            Err(Errno::XDEV | Errno::NOSPC | Errno::DQUOT) => {
                Ok(self.unlink(path, AtFlags::empty())?)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn set_aside(&mut self, path: &str) -> Result<(), Reason> {
        let (parent, name) = split(path);
        let stem = &name[..name.floor_char_boundary(MAX_NAME - 32)];
        let is_directory = self.cursor.file_type(path)?.is_some_and(FileType::is_dir);
        for attempt in 1u64.. {
            let aside = join(parent, &format!("{stem}.unrecorded-{attempt}"));
            if self.cursor.file_type(&aside)?.is_some() {
                continue;
            }
            self.rules
                .follow_rename(path, &aside, is_directory)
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
        match self
            .cursor
            .parent(path)
            .and_then(|(directory, name)| unlinkat(directory, name, flags))
        {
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

/// Returns `mode` with the execute bit set for everyone who may read the file if `executable` is
/// true, and for nobody otherwise.
fn with_executable(mode: u32, executable: bool) -> u32 {
    mode & 0o666 | if executable { (mode & 0o444) >> 2 } else { 0 }
}

/// Gives `file` the owner, group and permissions of `old`, as far as that is allowed. If
/// `executable` is `Some`, it sets or clears the execute bits instead of copying them.
fn inherit_permissions(file: &File, old: &Metadata, executable: Option<bool>) -> io::Result<()> {
    let mut mode = executable.map_or(old.mode() & 0o777, |executable| {
        with_executable(old.mode(), executable)
    });
    let new = file.metadata()?;
    if (new.uid(), new.gid()) != (old.uid(), old.gid())
        && fchown(file, Some(old.uid()), Some(old.gid())).is_err()
        && fchown(file, None, Some(old.gid())).is_err()
    {
        // The group could not be preserved, so give the new group no more permissions than other
        // users have.
        mode &= !0o070 | (mode & 0o007) << 3;
    }
    if new.mode() & 0o777 != mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(())
}
