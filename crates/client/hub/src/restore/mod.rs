//! `restore`: brings back deleted files and earlier contents, as a new change. It never deletes
//! anything.

mod links;
mod placement;
mod scope;
mod undelete;

use std::collections::{HashMap, HashSet};
use std::path::Path;

use anyhow::{Result, ensure};
use hub_core::{BlobId, Draft, DraftError, Entry, Frontier, Kind, Projection};
use units::plural;

use crate::repository::{Change, DiskSpace, ProblemReport, RecordOptions, Repository};
use crate::space::BatchWriter;
use crate::sync::{complete_checkout, download_and_write, download_available};
use crate::text::{path_word, short_id};
use crate::worktree::{LocalChanges, Privacy, has_rules, is_at_or_below, split};
use links::{RestoredLinks, restore_own_links};
use placement::Placement;
use scope::{Scope, ancestors};
use undelete::{Outcome, Selection, undelete};

/// The most files whose path is taken that get a sentence of their own.
const MAX_LISTED_TAKEN: usize = 10;

/// What `restore` brings back.
pub(crate) enum RestoreSource {
    /// The files of the last series of deletions.
    LatestDeletion,
    AllDeletions,
    /// The files of an earlier version.
    Version(Frontier),
}

/// The result of [`restore`].
pub(crate) struct Restoration {
    pub(crate) changes: Vec<Change>,
    /// Sentences about files that were left because the user probably did not mean them.
    pub(crate) notes: Vec<String>,
    /// The files that could not be restored or written.
    pub(crate) problems: ProblemReport,
}

impl Restoration {
    fn add_links(&mut self, links: RestoredLinks) {
        self.notes.extend(links.notes);
        self.problems.add_errors(links.errors);
    }

    /// Reports the untracked `paths` that were left out. That is an error if `scope` names one.
    fn add_untracked(&mut self, paths: &[&str], scope: &Scope) {
        const REMEDY: &str = "To sync a path again, run `hub unignore PATH`. \
            `hub cat PATH --at VERSION` prints an earlier content";

        let named: Vec<&str> = scope.named().filter(|path| paths.contains(path)).collect();
        if let Some(named) = describe_paths(&named) {
            let problem =
                format!("cannot restore {named}: untracked with `hub rm --cached`. {REMEDY}");
            self.problems.add_errors([problem]);
        } else if let Some(paths) = describe_paths(paths) {
            let note = format!("Left out {paths}: untracked with `hub rm --cached`. {REMEDY}.");
            self.notes.push(note);
        }
    }
}

/// Restores what `source` has at or below `paths`, which may have wildcards. The empty path means
/// the whole folder. Unrecorded deletions there are undone first.
pub(crate) async fn restore(
    repository: &mut Repository,
    paths: &[String],
    source: RestoreSource,
) -> Result<Restoration> {
    repository.resume_checkout()?;
    let (scope, mut restoration) = match source {
        RestoreSource::LatestDeletion => {
            restore_deleted(repository, paths, Selection::Latest).await?
        }
        RestoreSource::AllDeletions => restore_deleted(repository, paths, Selection::All).await?,
        RestoreSource::Version(version) => restore_version(repository, paths, &version).await?,
    };

    for root in repository.index().excluded() {
        let changed = restoration.changes.iter().map(Change::path);
        if changed
            .chain(scope.named())
            .any(|path| is_at_or_below(path, root))
        {
            restoration.notes.push(format!(
                "{root:?} is excluded on this device. `hub include {}` writes its files here.",
                argument(repository, root)
            ));
        }
    }
    Ok(restoration)
}

async fn restore_deleted(
    repository: &mut Repository,
    paths: &[String],
    mut selection: Selection,
) -> Result<(Scope, Restoration)> {
    let tree = repository.base_tree()?;
    let scope = Scope::new(paths, || {
        let nodes = tree.nodes();
        nodes.filter_map(|node| tree.last_path(node.id)).collect()
    })?;

    let undone = undo_unrecorded_deletions(repository, &scope).await?;
    if selection == Selection::Latest && !undone.is_empty() {
        selection = Selection::Ongoing;
    }
    let mut changes = restored_changes(&undone);
    changes.extend(repository.record_with_warnings(RecordOptions::default())?);

    let tree = repository.base_tree()?;
    let before = tree.projection();
    let untracked = repository.untracked(&tree, &before)?;
    let (batch, mut draft) = repository.begin(&tree)?;
    let store = &repository.store;
    let mut outcome = undelete(&mut draft, &before, store, &untracked, &scope, selection)?;
    changes.extend(commit(repository, batch, draft, &before).await?);
    outcome.restored.extend(undone);
    let links = restore_own_links(repository, &scope)?;
    outcome.restored.extend(links.paths.iter().cloned());

    let mut problems = ProblemReport::for_paths(repository, |path| scope.contains(path));
    problems.add_errors(describe_taken(repository, &outcome));
    problems.add_errors(describe_unaffected(repository, paths, &scope, &outcome));
    let mut restoration = Restoration {
        changes,
        notes: describe_left(repository, paths, &outcome),
        problems,
    };
    let left: Vec<&str> = outcome.untracked.iter().map(String::as_str).collect();
    restoration.add_untracked(&left, &scope);
    restoration.add_links(links);
    Ok((scope, restoration))
}

async fn restore_version(
    repository: &mut Repository,
    paths: &[String],
    version: &Frontier,
) -> Result<(Scope, Restoration)> {
    let source = repository.tree(version)?.projection();
    let scope = Scope::new(paths, || {
        source.iter().map(|(path, _)| path.to_owned()).collect()
    })?;
    for path in scope.named() {
        ensure!(
            path.is_empty() || source.get(path).is_some(),
            "that version has no {path:?}: `hub ls VERSION` lists its paths"
        );
    }

    let mut changes = restored_changes(&undo_unrecorded_deletions(repository, &scope).await?);
    changes.extend(repository.record_with_warnings(RecordOptions::default())?);

    let tree = repository.base_tree()?;
    let before = tree.projection();
    let mut entries: Vec<_> = source
        .iter()
        .filter(|(path, _)| scope.contains(path))
        .collect();

    let mut untracked = repository.untracked(&tree, &before)?;
    untracked.add_earlier_paths(&source, &before);
    let stay_untracked: Vec<_> = entries
        .extract_if(.., |(path, entry)| {
            untracked.stays_untracked(Some(entry.node), path)
        })
        .map(|(path, _)| path)
        .collect();

    // The earlier rules may lack those of the untracked paths, which a later member would then share.
    let mut notes = Vec::new();
    entries.retain(|(path, entry)| {
        let stays = !untracked.is_empty()
            && has_rules(path)
            && before.get(path).is_some_and(|now| now.blob != entry.blob)
            && !scope.named().any(|named| named == *path);
        if stays {
            notes.push(format!(
                "Left out {path:?}, which has the rules of untracked paths. To restore it, name it."
            ));
        }
        !stays
    });

    let present: HashSet<_> = before.iter().map(|(_, entry)| entry.blob).collect();
    let blobs = entries.iter().map(|(_, entry)| entry.blob);
    let needed = blobs.filter(|blob| !present.contains(blob)).collect();
    let unavailable = download_available(repository, needed).await?;

    let mut space = DiskSpace::measure(&repository.login().disks(), repository.index());
    let mut sizes = unavailable
        .iter()
        .filter_map(|blob| repository.store.blob_size(blob));
    let lacks_space = sizes.any(|size| !space.take_in_turn(size, 0));
    let left: Vec<_> = entries
        .extract_if(.., |(_, entry)| unavailable.contains(&entry.blob))
        .map(|(path, _)| path)
        .collect();

    let (batch, mut draft) = repository.begin(&tree)?;
    restore_entries(&mut draft, &before, &entries, &scope)?;
    changes.extend(commit(repository, batch, draft, &before).await?);
    let links = restore_own_links(repository, &scope)?;

    let problem = describe_paths(&left).map(|left| {
        let cause = if lacks_space {
            format!("{}. Then", repository.login().disks().advice())
        } else {
            "this device lacks the content, and cannot download it. Once a host has it,".to_owned()
        };
        format!(
            "cannot restore {left}: {cause} run `hub restore {} --at {}` again",
            arguments(repository, paths),
            short_id(version)
        )
    });
    let mut problems = ProblemReport::for_paths(repository, |path| scope.contains(path));
    problems.add_errors(problem);
    let mut restoration = Restoration {
        changes,
        notes,
        problems,
    };
    restoration.add_untracked(&stay_untracked, &scope);
    restoration.add_links(links);
    Ok((scope, restoration))
}

/// Commits `draft`, updates the files, and returns their changes from `before`.
async fn commit(
    repository: &mut Repository,
    batch: BatchWriter,
    draft: Draft<'_>,
    before: &Projection,
) -> Result<Vec<Change>> {
    let Some((version, _)) = repository.commit(batch, draft.finish())? else {
        return Ok(Vec::new());
    };
    let mut changes = Vec::new();
    let write = |repository: &mut Repository| {
        changes = repository.show(version.clone(), before)?;
        Ok(changes.len())
    };
    download_and_write(repository, &version, LocalChanges::Keep, write).await?;

    let moved: Vec<_> = changes.iter().filter_map(Change::moved_directory).collect();
    if !moved.is_empty()
        && Privacy::load(repository.worktree(), repository.index())?.copy_rules(&moved)
    {
        changes.extend(repository.record(RecordOptions::default())?.changes);
    }
    Ok(changes)
}

/// Writes the files in `scope` again whose deletion is not recorded, and returns their paths.
async fn undo_unrecorded_deletions(
    repository: &mut Repository,
    scope: &Scope,
) -> Result<Vec<String>> {
    let worktree = repository.worktree();
    for path in scope.roots() {
        let parent = split(path).0;
        if repository.index().node_at(parent).is_some() && !worktree.root().join(parent).is_dir() {
            // Recreate the parent directory in case it was deleted too, without the other files
            // that it had. If it is obstructed, the checkout below reports the path.
            worktree.make_directories(repository.index(), parent)?;
        }
    }
    let (index, gone) = worktree
        .scan(repository.index())?
        .index_without_deleted(|path| scope.contains(path));
    if !gone.is_empty() {
        repository.replace_index(index)?;
        complete_checkout(repository, &HashSet::new()).await?;
    }
    Ok(gone)
}

/// Describes the files that were deleted earlier, superseded or moved elsewhere.
fn describe_left(repository: &Repository, paths: &[String], outcome: &Outcome) -> Vec<String> {
    let mut notes = Vec::new();
    if outcome.earlier > 0 {
        notes.push(format!(
            "Left out {} deleted earlier. `hub restore --all {}` brings back every deleted file.",
            plural(outcome.earlier, "file"),
            arguments(repository, paths)
        ));
    }
    for (path, version) in outcome.superseded.iter().take(MAX_LISTED_TAKEN) {
        notes.push(format!(
            "Left out an earlier file that was also named {path:?}. `hub restore {} --at {}` brings it back, \
             and replaces a newer file's content.",
            argument(repository, path),
            short_id(version)
        ));
    }
    if outcome.superseded.len() > MAX_LISTED_TAKEN {
        notes.push(format!(
            "Left out {} for the same reason. `hub log PATH` lists the versions of a path.",
            plural(outcome.superseded.len() - MAX_LISTED_TAKEN, "more file")
        ));
    }
    let moved: Vec<_> = outcome
        .moved_out
        .iter()
        .map(|(path, _)| path.as_str())
        .collect();
    if let Some((moved, (_, version))) = describe_paths(&moved).zip(outcome.moved_out.first()) {
        notes.push(format!(
            "Left out {moved}: moved elsewhere, not deleted. `hub restore {} --at {}` returns to the version \
             before the move.",
            arguments(repository, paths),
            short_id(version)
        ));
    }
    notes
}

fn describe_taken(repository: &Repository, outcome: &Outcome) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, version) in outcome.taken.iter().take(MAX_LISTED_TAKEN) {
        problems.push(format!(
            "cannot restore {path:?}, because a newer file or directory is in the way. Rename that one and \
             repeat the command, or run `hub restore {} --at {}`, which replaces a newer file's content",
            argument(repository, path),
            short_id(version)
        ));
    }
    if outcome.taken.len() > MAX_LISTED_TAKEN {
        let more = plural(outcome.taken.len() - MAX_LISTED_TAKEN, "more file");
        problems.push(format!("cannot restore {more} for the same reason"));
    }
    problems
}

/// Describes the arguments for which there was nothing to restore.
fn describe_unaffected(
    repository: &Repository,
    paths: &[String],
    scope: &Scope,
    outcome: &Outcome,
) -> Option<String> {
    let handled = outcome.restored.iter().chain(outcome.taken.keys());
    let handled = handled.chain(&outcome.untracked);
    let affected: HashSet<_> = handled.flat_map(|path| ancestors(path)).collect();
    let unaffected: Vec<_> = if affected.is_empty() {
        paths.iter().map(String::as_str).collect()
    } else {
        scope
            .named()
            .filter(|path| !affected.contains(path))
            .collect()
    };
    let described = describe_paths(&unaffected)?;
    Some(format!(
        "there is no deletion to undo at {described}. A shell's wildcard matches only existing files, so name \
         the directory of a deleted file, as in `hub restore {}`. For an earlier content, name a version from \
         `hub log` with --at VERSION. The files that a prune removed from this device are in .hub/set-aside",
        argument(repository, split(unaffected[0]).0)
    ))
}

fn arguments(repository: &Repository, paths: &[String]) -> String {
    let words: Vec<_> = paths
        .iter()
        .map(|path| argument(repository, path))
        .collect();
    words.join(" ")
}

/// Returns the shell word that names `path` in the current directory.
fn argument(repository: &Repository, path: &str) -> String {
    let absolute = repository.location().root().join(path);
    let current = std::env::current_dir().unwrap_or_default();
    let relative: &Path = absolute.strip_prefix(current).unwrap_or(&absolute);
    match &*relative.to_string_lossy() {
        "" => ".".to_owned(),
        text => path_word(text),
    }
}

fn restored_changes(paths: &[String]) -> Vec<Change> {
    let change = |path: &String| Change::new("restored", path.clone());
    paths.iter().map(change).collect()
}

/// Names the first of `paths` and counts the others. Returns `None` if there are no paths.
fn describe_paths(paths: &[&str]) -> Option<String> {
    let (&first, others) = paths.split_first()?;
    let first = if first.is_empty() { "." } else { first };
    Some(match others.len() {
        0 => format!("{first:?}"),
        more => format!("{first:?} and {more} more"),
    })
}

/// Adds operations to `draft` that restore `entries`, which are the files and directories of an
/// earlier version within `scope`, sorted by path. Each entry gets back its path, content and
/// executable bit.
///
/// An entry that has moved within `scope` is moved back, and an entry that has moved out of `scope`
/// is copied. A deleted directory is created anew, because undeleting the original would also bring
/// back files that the earlier version does not have.
fn restore_entries(
    draft: &mut Draft<'_>,
    current: &Projection,
    entries: &[(&str, &Entry)],
    scope: &Scope,
) -> Result<(), DraftError> {
    let tree = draft.base();
    let place = |path| {
        let (parent, name) = split(path);
        Some((current.directory(parent)?, name))
    };
    let occupants: HashMap<_, &Entry> = current
        .iter()
        .filter_map(|(path, entry)| Some((place(path)?, entry)))
        .collect();
    let movable: HashSet<_> = current
        .iter()
        .filter(|(path, _)| scope.contains(path))
        .map(|(_, entry)| entry.node)
        .collect();
    let restored: HashSet<_> = entries.iter().map(|(_, entry)| entry.node).collect();

    let mut placement = Placement::new(current);
    for &(path, entry) in entries {
        let (parent, name) = split(path);
        let parent = placement.make_directories(draft, parent)?;

        let occupant = occupants
            .get(&(parent, name))
            .filter(|occupant| occupant.kind == entry.kind)
            .map(|occupant| occupant.node);
        let is_deleted_file =
            entry.kind.has_content() && tree.node(entry.node).is_some_and(|node| !node.live);
        let node = match occupant {
            Some(node) if node == entry.node => node,
            Some(node) if !movable.contains(&entry.node) && !restored.contains(&node) => node,
            _ if movable.contains(&entry.node) || is_deleted_file => {
                draft.move_to(entry.node, parent, name)?;
                entry.node
            }
            _ => draft.create(parent, name, entry.kind)?,
        };

        let old = tree.node(node);
        if entry.kind == Kind::Directory {
            placement.add(path, node, Kind::Directory);
        } else if entry.blob != old.map_or(BlobId::EMPTY, |old| old.blob) {
            draft.set_content(node, entry.blob)?;
        }
        if entry.executable != old.is_some_and(|old| old.executable) {
            draft.set_executable(node, entry.executable)?;
        }
        // An earlier content does not make a file readable again.
        if entry.private && !old.is_some_and(|old| old.private) {
            draft.set_private(node, true)?;
        }
    }

    Ok(())
}
