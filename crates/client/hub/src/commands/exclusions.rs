//! `exclude` and `include`, and the `--exclude` of `clone`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fmt, io};

use anyhow::{Context, Result, bail, ensure};
use hub_core::{BlobId, Kind, Projection, Tree};
use serde::Serialize;
use units::{describe_size, plural};

use crate::fs::files_below;
use crate::repository::{
    ArgumentError, DiskSpace, Exclusions, ProblemReport, Repository, added_paths, is_within,
    list_files, refuse_new,
};
use crate::sync::{Hosts, KeepReason, complete_checkout, evict_excluded, exchange_records};
use crate::text::path_word;
use crate::worktree::{
    ChangeKind, Omissions, Scan, ancestors, is_at_or_below, open_if_equal, read_link,
};

const WHOLE_FOLDER: &str = "the whole folder cannot be excluded: name directories in it";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExcludeReport {
    excluded: Vec<String>,
    /// The number of changes that were recorded first.
    recorded: usize,
    removed: usize,
    /// The size of the removed files and of the deleted packs.
    freed_bytes: u64,
    /// The bytes of the packs that have excluded contents and stay on this device.
    kept_bytes: BTreeMap<KeepReason, u64>,
    /// The room that the stored contents and records of the whole folder take on this device.
    encrypted_copy_bytes: u64,
    /// The files that remain in the excluded directories.
    kept: Vec<String>,
    #[serde(flatten)]
    pub(super) problems: ProblemReport,
}

impl fmt::Display for ExcludeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        describe_recorded(f, self.recorded)?;
        writeln!(
            f,
            "Excluded {} on this device: removed {}, and freed {}.",
            list_files(&self.excluded),
            plural(self.removed, "file"),
            describe_size(self.freed_bytes)
        )?;
        write!(f, "{}", self.problems)?;
        if !self.kept.is_empty() {
            writeln!(
                f,
                "Kept the files that are ignored, unrecorded or in use: {}",
                list_files(&self.kept)
            )?;
        }
        for (reason, bytes) in &self.kept_bytes {
            let size = describe_size(*bytes);
            writeln!(
                f,
                "Kept {size} with the encrypted copies of excluded files, because {reason}."
            )?;
        }
        let size = describe_size(self.encrypted_copy_bytes);
        write!(
            f,
            "This device's encrypted copy of the folder takes {size}."
        )?;
        if !self.kept_bytes.is_empty() {
            write!(
                f,
                " See \"Free the room of excluded directories\" in hub's guide."
            )?;
        }
        writeln!(f)
    }
}

fn describe_recorded(f: &mut fmt::Formatter<'_>, changes: usize) -> fmt::Result {
    if changes == 0 {
        return Ok(());
    }
    writeln!(
        f,
        "Recorded {} for the next sync.",
        plural(changes, "change")
    )
}

/// Receives the latest history if this device does not know one of the directories. Otherwise the
/// user would have to sync first, which downloads that directory.
pub(super) async fn receive_unknown(
    mut repository: Repository,
    arguments: &[PathBuf],
) -> Result<Repository> {
    let paths = relative_paths(&repository, arguments)?;
    let head = repository.head_tree()?.projection();
    let root = repository.location().root();
    let is_known = |path: &String| head.directory(path).is_some() || root.join(path).exists();
    if paths.iter().all(is_known) {
        return Ok(repository);
    }
    receive_directories(repository).await
}

/// Receives the latest history if one of the directories is unknown or inside an excluded one.
/// `include` can keep only the siblings excluded that this device knows.
pub(super) async fn receive_siblings(
    mut repository: Repository,
    arguments: &[PathBuf],
) -> Result<Repository> {
    let paths = relative_paths(&repository, arguments)?;
    let tree = repository.base_tree()?;
    let projection = tree.projection();
    let excluded = repository.excluded(&tree)?;
    let needs_no_history = |path: &String| {
        projection.directory(path).is_some()
            && excluded.excluded_root(path).is_none_or(|root| root == path)
    };
    if paths.iter().all(needs_no_history) {
        return Ok(repository);
    }
    receive_directories(repository).await
}

/// Exchanges records with the hosts. An unreachable host causes only a warning.
async fn receive_directories(repository: Repository) -> Result<Repository> {
    let (repository, failure) = exchange_records(repository, None).await?;
    if let Some(failure) = failure {
        let failure = failure.context("this device may not know the newest directories");
        repository.notices().warn_of(failure);
    }
    Ok(repository)
}

pub(super) async fn exclude(
    repository: &mut Repository,
    arguments: &[PathBuf],
) -> Result<ExcludeReport> {
    let paths = relative_paths(repository, arguments)?;
    ensure!(!paths.iter().any(String::is_empty), WHOLE_FOLDER);
    let recorded = record_before_excluding(repository, &paths)?;
    let mut exclusions = Exclusions::load(repository.location())?;
    exclusions.add(&paths);
    exclusions.resolve(&*repository.base_tree()?);
    exclusions.resolve(&*repository.head_tree()?);
    if let Some(path) = exclusions.take_unresolved(&paths).first() {
        bail!(ArgumentError::NotADirectory(path.clone()));
    }
    let root = repository.location().root().to_owned();
    let size_of =
        |(path, _): &(String, BlobId)| Some(root.join(path).symlink_metadata().ok()?.len());
    let mut leaving = repository.files_leaving(&exclusions)?;
    let deleted = leaving.extract_if(.., |file| size_of(file).is_none());
    let deleted: Vec<String> = deleted.map(|(path, _)| path).collect();
    ensure_other_copies(repository, &leaving).await?;
    let before: Vec<u64> = leaving.iter().filter_map(size_of).collect();
    exclusions.save(repository.location())?;
    repository.remove_excluded_files()?;
    if !deleted.is_empty() {
        repository.notices().warn(format!(
            "the folder keeps the files that you had deleted there: {}. `hub rm PATH` deletes one on every device",
            list_files(&deleted)
        ));
    }

    let after: Vec<u64> = leaving.iter().filter_map(size_of).collect();
    let kept = paths.iter().flat_map(|path| files_below(&root.join(path)));
    let mut kept: Vec<String> = kept
        .filter_map(|file| Some(file.strip_prefix(&root).ok()?.display().to_string()))
        .collect();
    kept.sort();
    kept.dedup();
    repository.flush_mirrors();

    let eviction = Box::pin(evict_excluded(repository)).await?;
    let [size_before, size_after] = [&before, &after].map(|sizes| sizes.iter().sum::<u64>());
    let packs: u64 = repository
        .replica
        .files()
        .complete_files()
        .iter()
        .map(|pack| pack.size)
        .sum();
    Ok(ExcludeReport {
        recorded,
        removed: before.len().saturating_sub(after.len()),
        freed_bytes: size_before.saturating_sub(size_after) + eviction.freed,
        kept_bytes: eviction.kept,
        encrypted_copy_bytes: packs + allocated_bytes(&repository.location().state_path("state")),
        kept,
        problems: report_problems(repository, &paths),
        excluded: paths,
    })
}

/// Records the edits, and returns their number. Records nothing and fails if one of `paths` is no
/// directory of the folder, or has a new path at or below it.
fn record_before_excluding(repository: &mut Repository, paths: &[String]) -> Result<usize> {
    let roots: BTreeSet<String> = paths.iter().cloned().collect();
    let head = repository.head_tree()?;
    let room = DiskSpace::measure(&repository.login().disks(), repository.index()).for_packs();
    repository.record_edits(&mut |scan: &mut Scan<'_>, base: &Tree| -> Result<()> {
        let known = scan.paths(base);
        // Another device may have renamed a directory in a version that is not checked out yet.
        let path_at_head = |path: &str| {
            ancestors(path)
                .find_map(|at| Some(head.path(known.get(at)?.node?)? + &path[at.len()..]))
        };
        let is_leaving = |path: &str| {
            is_within(path, &roots)
                || path_at_head(path).is_some_and(|path| is_within(&path, &roots))
        };
        // A sync could not record the new files either, so they stay on the disk, and the exclusion
        // frees room.
        if scan.changed_bytes() > room {
            let new = added_paths(scan, is_leaving);
            scan.postpone_contents(|path| new.contains(path));
        }
        refuse_new(&added_paths(scan, is_leaving))?;

        let checked_out = base.projection();
        let latest = head.projection();
        let is_directory = |path: &str| {
            known
                .get(path)
                .is_some_and(|found| found.is_directory && found.node.is_some())
                || (latest.directory(path).is_some() && checked_out.directory(path).is_none())
        };
        match paths.iter().find(|path| !is_directory(path)) {
            Some(path) => bail!(ArgumentError::NotADirectory(path.clone())),
            None => Ok(()),
        }
    })
}

/// Returns the room that the files below `directory` take. A partly downloaded pack is a sparse
/// file, so its length would overstate that.
fn allocated_bytes(directory: &Path) -> u64 {
    let files = files_below(directory).into_iter();
    files
        .filter_map(|file| file.symlink_metadata().ok())
        .map(|metadata| metadata.blocks().saturating_mul(512))
        .fold(0, u64::saturating_add)
}

/// Fails unless each file's content is intact in a local pack, or a host confirms now that it has
/// the content.
async fn ensure_other_copies(
    repository: &mut Repository,
    files: &[(String, BlobId)],
) -> Result<()> {
    let mut blobs: HashSet<BlobId> = HashSet::new();
    let mut reader = repository.store.reader(&mut repository.replica);
    blobs.extend(
        files
            .iter()
            .map(|(_, blob)| *blob)
            .filter(|blob| reader.read(blob, &mut io::sink()).is_err()),
    );
    drop(reader);

    let failure = Hosts::of(repository).remove_stored(&mut blobs).await.err();
    let unconfirmed: Vec<&String> = files
        .iter()
        .filter(|(_, blob)| blobs.contains(blob))
        .map(|(path, _)| path)
        .collect();
    if unconfirmed.is_empty() {
        return Ok(());
    }

    if let Some(failure) = failure {
        repository.notices().warn_of(failure);
    }
    bail!(
        "nothing was removed, because these files may be the last copies: {}. This device has no other intact \
         copy, and no host confirms one. Run `hub sync --repair`, and repeat the command",
        list_files(&unconfirmed)
    )
}

#[derive(Serialize)]
pub(super) struct IncludeReport {
    included: Vec<String>,
    /// The formerly excluded directories above `included`, whose other subdirectories stay
    /// excluded.
    parents: Vec<String>,
    /// Those of `included` that the checked-out version does not have yet.
    pending: Vec<String>,
    /// The number of renames that were recorded first.
    recorded: usize,
    updated: usize,
    #[serde(flatten)]
    pub(super) problems: ProblemReport,
}

impl fmt::Display for IncludeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        describe_recorded(f, self.recorded)?;
        if self.included.is_empty() {
            writeln!(f, "Nothing is excluded there.")?;
        } else {
            let included = list_files(&self.included);
            let files = plural(self.updated, "file");
            writeln!(f, "Included {included}: wrote {files}.")?;
        }
        if !self.pending.is_empty() {
            writeln!(
                f,
                "The checked-out version does not have {} yet: run `hub sync`.",
                list_files(&self.pending)
            )?;
        }
        if !self.parents.is_empty() {
            writeln!(
                f,
                "The other directories in {} stay excluded. This device now gets the files beside them, and any \
                 directory that is added there later.",
                list_files(&self.parents)
            )?;
        }
        write!(f, "{}", self.problems)
    }
}

pub(super) async fn include(
    repository: &mut Repository,
    arguments: &[PathBuf],
) -> Result<IncludeReport> {
    let paths = relative_paths(repository, arguments)?;
    // The user may have renamed a parent directory.
    let recorded = repository.record_edits(&mut |scan: &mut Scan<'_>, _: &Tree| {
        scan.postpone_contents(|_| true);
        Ok(())
    })?;

    let head = repository.head_tree()?;
    let tree = repository.base_tree()?;
    let projection = tree.projection();
    let latest = head.projection();
    let is_pending =
        |path: &str| projection.directory(path).is_none() && latest.directory(path).is_some();
    // The first tree is the one to which the path refers.
    let trees_for = |path: &str| -> [&Tree; 2] {
        if is_pending(path) {
            [&head, &tree]
        } else {
            [&tree, &head]
        }
    };

    let mut exclusions = Exclusions::load(repository.location())?;
    let mut included = BTreeSet::new();
    for path in &paths {
        let was_listed = exclusions.remove(&trees_for(path)[..1], path);
        ensure!(
            was_listed || is_pending(path) || projection.directory(path).is_some(),
            "{path:?} is not a directory of the folder: `hub status` lists the excluded ones"
        );
        if was_listed && is_pending(path) {
            included.insert(path.clone());
        }
    }

    let outer = exclusions.locate(&tree);
    let latest_outer = exclusions.locate(&head);
    let mut parents = BTreeSet::new();
    for path in &paths {
        let root = if is_pending(path) {
            // Another device may have renamed the excluded directory.
            let path_on_disk = |root: &str| tree.path(latest.directory(root)?);
            let root = latest_outer.excluded_root(path);
            root.map(|root| path_on_disk(root).unwrap_or_else(|| root.to_owned()))
        } else {
            let root = projection.directory(path).and(outer.excluded_root(path));
            root.map(str::to_owned)
        };
        if let Some(root) = root {
            let [named, other] = trees_for(path);
            exclusions.narrow(named, other, path);
            included.insert(path.clone());
            parents.insert(root);
        }
    }

    // One argument can be inside another, whose subdirectories `narrow` has then listed.
    for path in &paths {
        exclusions.remove(&trees_for(path), path);
    }
    let remaining = exclusions.locate(&tree);
    if !parents.is_empty() {
        ensure_nothing_released(repository, &projection, &paths, &remaining)?;
    }

    let ended = repository.index().excluded();
    let ended = ended.filter(|path| !remaining.contains(path) && !parents.contains(*path));
    included.extend(ended.map(str::to_owned));
    let included: Vec<String> = included.into_iter().collect();
    let pending = included.iter().filter(|path| is_pending(path));
    let pending: Vec<String> = pending.cloned().collect();
    let parents: Vec<String> = parents.into_iter().collect();
    let requested: HashSet<BlobId> = projection
        .iter()
        .filter(|(path, _)| paths.iter().any(|root| is_at_or_below(path, root)))
        .map(|(_, entry)| entry.blob)
        .collect();
    let paths = [paths, included.clone(), parents.clone()].concat();

    exclusions.save(repository.location())?;
    let updated = complete_checkout(repository, &requested).await?;
    Ok(IncludeReport {
        included,
        parents,
        pending,
        recorded,
        updated,
        problems: report_problems(repository, &paths),
    })
}

/// Fails if the next sync would record a change outside `included` that an exclusion holds back
/// now. `remaining` are the exclusions that stay.
fn ensure_nothing_released(
    repository: &Repository,
    projection: &Projection,
    included: &[String],
    remaining: &Omissions,
) -> Result<()> {
    let worktree = repository.worktree();
    let pending: BTreeSet<_> = worktree
        .scan(repository.index())?
        .changes()
        .into_iter()
        .collect();
    let unrestricted = repository.index().without_exclusions();
    let changes = worktree.scan(&unrestricted)?.changes();

    // An old copy of the folder has paths that a checkout adopts.
    let is_in_folder = |path: &str, is_directory: bool| {
        projection.get(path).is_some_and(|entry| match entry.kind {
            Kind::Directory => is_directory,
            Kind::Symlink => read_link(&worktree.root().join(path))
                .is_ok_and(|target| BlobId::of(&target) == entry.blob),
            Kind::File => open_if_equal(&worktree.root().join(path), &entry.blob).is_some(),
        })
    };
    let released: Vec<&str> = changes
        .iter()
        .filter(|change| {
            !pending.contains(*change)
                && !remaining.contains(&change.path)
                && !included
                    .iter()
                    .any(|root| is_at_or_below(&change.path, root))
        })
        .filter(|change| match change.kind {
            ChangeKind::Added => !is_in_folder(&change.path, change.is_directory),
            ChangeKind::Modified | ChangeKind::Renamed { .. } => true,
            ChangeKind::Deleted => false,
        })
        .map(|change| change.path.as_str())
        .collect();
    ensure!(
        released.is_empty(),
        "nothing was included, because these unrecorded paths would lose their exclusion, and every member would \
         get them: {}. Move them elsewhere, or add them to .hubignore",
        list_files(&released)
    );
    Ok(())
}

/// Reports the paths that the checkout could not update. Only those at or below `roots` are errors.
fn report_problems(repository: &Repository, roots: &[String]) -> ProblemReport {
    ProblemReport::for_paths(repository, |path| {
        roots.iter().any(|root| is_at_or_below(path, root))
    })
}

fn relative_paths(repository: &Repository, arguments: &[PathBuf]) -> Result<Vec<String>> {
    arguments
        .iter()
        .map(|argument| repository.location().relative(argument))
        .collect()
}

/// Converts the arguments of `clone --exclude`, which are relative to the top of the folder.
pub(super) fn folder_paths(arguments: &[PathBuf]) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    for argument in arguments {
        let components = argument
            .components()
            .filter(|component| *component != Component::CurDir);
        let names: Option<Vec<&str>> = components
            .map(|component| match component {
                Component::Normal(name) => name.to_str(),
                _ => None,
            })
            .collect();
        let names = names.with_context(|| {
            format!("cannot exclude {argument:?}: give its path from the top of the folder")
        })?;
        ensure!(!names.is_empty(), WHOLE_FOLDER);
        paths.push(names.join("/"));
    }
    Ok(paths)
}

/// Receives the history, and fails unless it has the directories that `clone` has excluded. A
/// misspelt name would otherwise fill the disk.
pub(super) async fn check_clone(repository: Repository, paths: &[String]) -> Result<Repository> {
    if paths.is_empty() {
        return Ok(repository);
    }

    let (mut repository, failure) = exchange_records(repository, None).await?;
    if !repository.replica.mirror_statuses().is_empty() {
        repository.notices().warn(
            "a device with a mirror still stores the encrypted contents of excluded directories",
        );
    }
    // The clone's sync reports an incomplete history, and the paths apply once it has arrived.
    if failure.is_some()
        || repository.store.head().is_empty()
        || !repository.store.waiting().is_empty()
    {
        return Ok(repository);
    }

    let mut exclusions = Exclusions::load(repository.location())?;
    exclusions.resolve(&*repository.head_tree()?);
    let unknown = exclusions.take_unresolved(paths);
    exclusions.save(repository.location())?;
    repository.save_caches()?;

    if let Some(path) = unknown.first() {
        bail!(
            "no file was written, because {path:?} is not a directory of the folder. `hub -C {} ls head` lists \
             its paths. Repeat the clone with the right name",
            path_word(repository.location().root())
        );
    }
    Ok(repository)
}
