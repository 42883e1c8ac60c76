//! `rm` and `rm --cached`. Both record other changes first, but never a new path at or below an
//! argument, because every member could then restore it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs;
use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use hub_core::{ConflictKind, Draft, DraftError, NodeId, Tree, sibling_original};
use units::{describe_size, plural};

use super::arguments::{added_paths, is_within, refuse_new, select};
use super::changes::Change;
use super::exclusions::Exclusions;
use super::files::list_files;
use super::open::Repository;
use super::record::RecordOptions;
use crate::worktree::{
    ChangeKind, IGNORE_FILE, MAX_RULES, Privacy, Scan, ScannedPath, SkipReason, SkippedPath,
    has_rules, join, rule_for, split,
};

/// The paths that a command's arguments select.
type Selection = BTreeMap<String, ScannedPath>;

/// Records the changes, and then deletes what `arguments` [select] on every device.
pub(super) fn remove(repository: &mut Repository, arguments: &[String]) -> Result<Vec<Change>> {
    let select_in = selector(repository, arguments)?;
    let mut selection = Selection::new();
    let mut review = |scan: &mut Scan<'_>, base: &Tree| -> Result<()> {
        selection = select_in(scan, base)?;
        let roots: BTreeSet<String> = selection.keys().cloned().collect();
        let mut new = added_paths(scan, |path| is_within(path, &roots));
        let untracked = selection.iter().filter(|(_, found)| found.node.is_none());
        new.extend(untracked.map(|(path, _)| path.clone()));
        Ok(refuse_new(&new)?)
    };
    let mut changes = repository.record_with_warnings(RecordOptions::reviewed(&mut review))?;

    let tree = repository.base_tree()?;
    let unseen = excluded_files(repository, &tree, &current_paths(&selection, &tree))?;
    changes.extend(commit(repository, &selection, |draft, node| {
        draft.delete(node)
    })?);
    if !unseen.is_empty() {
        repository.notices().warn(format!(
            "this deletes {} on every device: {}. `hub restore` undoes that",
            plural(unseen.len(), "excluded file"),
            list_files(&unseen)
        ));
    }
    Ok(changes)
}

/// Stops syncing what `arguments` [select], and leaves its files on every device. A new path only
/// gets a rule.
pub(super) fn untrack(repository: &mut Repository, arguments: &[String]) -> Result<Vec<Change>> {
    let select_in = selector(repository, arguments)?;
    let mut selection = Selection::new();
    let mut old_paths = Vec::new();
    // Renames must precede the rules, because a move to an ignored name counts as a deletion.
    let mut review = |scan: &mut Scan<'_>, base: &Tree| -> Result<()> {
        selection = select_in(scan, base)?;
        if let Some(path) = selection.keys().find(|path| has_rules(path)) {
            bail!("{path} cannot be untracked");
        }
        let mut skipped = scan.skipped().iter();
        let is_unusable = |skipped: &&SkippedPath| {
            has_rules(&skipped.path) && matches!(skipped.reason, SkipReason::UnusableRules(_))
        };
        if let Some(SkippedPath { path, reason }) = skipped.find(is_unusable) {
            bail!("nothing was untracked, because of {path}: {reason}");
        }
        add_siblings(&mut selection, scan, base);
        let roots: BTreeSet<String> = selection.keys().cloned().collect();
        old_paths = renamed_from(scan, &roots);
        scan.postpone_deletions();
        scan.postpone_contents(|_| true);
        Ok(refuse_new(&added_paths(scan, |path| {
            is_within(path, &roots)
        }))?)
    };
    let mut changes = repository
        .record(RecordOptions::reviewed(&mut review))?
        .changes;

    let tree = repository.base_tree()?;
    let roots = current_paths(&selection, &tree);
    // No device might have the files, which the next prune would then delete.
    let excluded = excluded_files(repository, &tree, &roots)?;
    ensure!(
        excluded.is_empty(),
        "this device cannot keep the files that it excludes: {}. Run `hub include` first",
        list_files(&excluded)
    );

    // A checkout does not rename an untracked file, so the other devices keep it at its old path.
    let root = repository.location().root();
    old_paths.retain(|path| !has_rules(path) && root.join(path).symlink_metadata().is_err());
    let ignored: BTreeSet<String> = roots.iter().cloned().chain(old_paths).collect();
    add_rules(repository, &tree, &ignored)?;

    changes.extend(repository.record_with_warnings(RecordOptions::untracking(&roots))?);
    changes.extend(commit(repository, &selection, |draft, node| {
        draft.untrack(node)
    })?);
    let mut rules = Privacy::load(repository.worktree(), &repository.index)?;
    rules.hold_untracked(roots.iter().map(String::as_str))?;
    Ok(changes)
}

/// Adds the conflict siblings of the selected files. A sibling has a whole earlier content of its
/// file, and a prune keeps it.
fn add_siblings(selection: &mut Selection, scan: &Scan<'_>, base: &Tree) {
    let selected = selection.values().filter_map(|found| found.node);
    let nodes: HashSet<NodeId> = selected.flat_map(|node| base.merged_nodes(node)).collect();
    let conflicts = base.conflicts().iter();
    let siblings: HashSet<NodeId> = conflicts
        .filter(|conflict| nodes.contains(&conflict.node))
        .filter_map(|conflict| match conflict.kind {
            ConflictKind::Sibling { sibling, .. } => Some(sibling),
            _ => None,
        })
        .collect();

    // A sibling that the user has given another name is a file of its own. After a prune, only the
    // name tells a sibling.
    for (path, found) in scan.paths(base) {
        let (parent, name) = split(&path);
        if let Some(node) = found.node
            && name.contains('~')
            && (siblings.contains(&node)
                || sibling_original(name)
                    .is_some_and(|original| selection.contains_key(&join(parent, &original))))
        {
            selection.insert(path, found);
        }
    }
}

/// Returns the old paths of the unrecorded renames that end at or below `roots`.
fn renamed_from(scan: &Scan<'_>, roots: &BTreeSet<String>) -> Vec<String> {
    let changes = scan.changes().into_iter();
    let old_paths = changes.filter_map(|change| match change.kind {
        ChangeKind::Renamed { from, .. } if is_within(&change.path, roots) => Some(from),
        _ => None,
    });
    old_paths.collect()
}

/// Returns a function that matches `arguments` with a scan and its base.
fn selector<'a>(
    repository: &Repository,
    arguments: &'a [String],
) -> Result<impl Fn(&Scan<'_>, &Tree) -> Result<Selection> + use<'a>> {
    let location = repository.location().clone();
    let exclusions = Exclusions::load(&location)?;
    Ok(move |scan: &Scan<'_>, base: &Tree| -> Result<Selection> {
        let excluded = exclusions.locate(base);
        let is_excluded = |found: &ScannedPath| {
            let path = found.node.and_then(|node| base.path(node));
            path.is_some_and(|path| excluded.contains(&path))
        };
        Ok(select(
            arguments,
            location.root(),
            &scan.paths(base),
            is_excluded,
        )?)
    })
}

/// Returns the selected paths after a recording, which may have deleted some, or changed their
/// collision suffixes.
fn current_paths(selection: &Selection, tree: &Tree) -> BTreeSet<String> {
    let paths = selection
        .iter()
        .filter_map(|(path, found)| match found.node {
            Some(node) => tree.path(node),
            None => Some(path.clone()),
        });
    paths.collect()
}

/// Applies `operation` to the outermost selected nodes that the folder still has, all in one batch.
fn commit(
    repository: &mut Repository,
    selection: &Selection,
    operation: impl Fn(&mut Draft<'_>, NodeId) -> Result<(), DraftError>,
) -> Result<Vec<Change>> {
    repository.commit_edit(|_, tree, _, draft| {
        let roots = current_paths(selection, tree);
        let nodes: BTreeMap<String, NodeId> = selection
            .values()
            .filter_map(|found| Some((tree.path(found.node?)?, found.node?)))
            .filter(|(path, _)| !is_within(split(path).0, &roots))
            .collect();
        for node in nodes.into_values() {
            operation(draft, node)?;
        }
        Ok(())
    })
}

/// Returns the paths of the excluded files at or below `roots`.
fn excluded_files(
    repository: &Repository,
    tree: &Tree,
    roots: &BTreeSet<String>,
) -> Result<Vec<String>> {
    let excluded = repository.excluded(tree)?;
    let projection = tree.projection();
    let files = projection.iter().filter(|(path, entry)| {
        entry.kind.has_content() && excluded.contains(path) && is_within(path, roots)
    });
    Ok(files.map(|(path, _)| path.to_owned()).collect())
}

/// Adds a rule to `.hubignore` for each of `roots` that no rule matches yet. Without a rule, the
/// next recording would track the path again.
fn add_rules(repository: &Repository, tree: &Tree, roots: &BTreeSet<String>) -> Result<()> {
    let worktree = repository.worktree();
    let rules = Privacy::load(worktree, &repository.index)?;
    let projection = tree.projection();
    let is_directory = |path: &str| match worktree.root().join(path).symlink_metadata() {
        Ok(metadata) => metadata.is_dir(),
        Err(_) => projection.directory(path).is_some(),
    };
    let mut lines: String = roots
        .iter()
        .filter(|path| {
            !is_within(split(path).0, roots) && !rules.ignores_everywhere(path, is_directory(path))
        })
        .map(|path| rule_for(path) + "\n")
        .collect();
    if lines.is_empty() {
        return Ok(());
    }

    let file = worktree.root().join(IGNORE_FILE);
    let text = fs::read(&file).unwrap_or_default();
    if text.last().is_some_and(|&byte| byte != b'\n') {
        lines.insert(0, '\n');
    }
    // A larger file would make every device ignore all new files.
    ensure!(
        (text.len() + lines.len()) as u64 <= MAX_RULES,
        "nothing was untracked, because a rule for each path would make {IGNORE_FILE} larger than {}. Add a rule \
         with a wildcard to that file, and repeat the command",
        describe_size(MAX_RULES)
    );
    let opened = fs::File::options().append(true).create(true).open(&file);
    let written = opened.and_then(|mut file| file.write_all(lines.as_bytes()));
    written.with_context(|| format!("cannot add a rule to {file:?}"))
}
