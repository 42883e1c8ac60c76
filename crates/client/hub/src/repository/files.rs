//! Selects the current files of a tree by their contents, and names them in messages.

use std::collections::HashSet;
use std::path::Path;

use hub_core::{BlobId, Tree};
use serde::{Deserialize, Serialize};
use units::describe_size;

use crate::space::Store;
use crate::text::{list_some, path_word};
use crate::worktree::{Change, ChangeKind, IGNORE_FILE, split};

/// The maximum number of files that a message names. `hub status --all` lists all files.
const MAX_NAMED_FILES: usize = 20;

/// A file in the folder's latest version whose content may be missing on a host. Either a host has
/// reported the content as missing, or no host has confirmed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnsentFile {
    pub(crate) path: String,
    /// The file's size in bytes.
    size: u64,
}

impl std::fmt::Display for UnsentFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.path, describe_size(self.size))
    }
}

/// Returns the files in `tree` for whose content hash `is_selected` returns `true`, largest first.
pub(crate) fn files_where(
    tree: &Tree,
    store: &Store,
    is_selected: impl Fn(&BlobId) -> bool,
) -> Vec<UnsentFile> {
    let nodes = tree
        .nodes()
        .filter(|node| node.live && is_selected(&node.blob));
    let files = nodes.filter_map(|node| {
        Some(UnsentFile {
            path: tree.path(node.id)?,
            size: store.blob_size(&node.blob)?,
        })
    });
    let mut files: Vec<_> = files.collect();
    files.sort_by(|a, b| (b.size, &a.path).cmp(&(a.size, &b.path)));
    files
}

/// Formats a list of files for a message: up to [`MAX_NAMED_FILES`] by name, and then the number of
/// the rest.
pub(crate) fn list_files(files: &[impl ToString]) -> String {
    list_some(files, MAX_NAMED_FILES)
}

/// Returns those of `paths` whose directory is not among them.
pub(super) fn outermost(paths: &[String]) -> Vec<&str> {
    let all: HashSet<&str> = paths.iter().map(String::as_str).collect();
    let paths = paths.iter().map(String::as_str);
    paths.filter(|path| !all.contains(split(path).0)).collect()
}

/// Explains what to do about the tracked `paths` that the user deleted while they were ignored, if
/// there are any.
pub(crate) fn describe_ignored_deletions(paths: &[String]) -> Option<String> {
    let roots = outermost(paths);
    let first = *roots.first()?;
    let word = path_word(first);
    let is_directory = paths.iter().any(|path| split(path).0 == first);
    let directory = match split(first).0 {
        _ if is_directory => word.clone(),
        "" => "DIR".to_owned(),
        parent => path_word(parent),
    };
    let several = match (roots.len(), Path::new(first).extension()) {
        (1, _) => String::new(),
        (_, Some(extension)) if !is_directory => format!(
            ". `hub rm` takes several paths and quoted wildcards: `hub rm {}` deletes every such file of the folder",
            path_word(format!("**/*.{}", extension.display()))
        ),
        _ => ". `hub rm` takes several paths and quoted wildcards".to_owned(),
    };
    Some(format!(
        "no deletion is recorded for these ignored paths, so the other devices keep them: {}. In the top \
         directory, `hub exclude {directory}` leaves a directory off this device, `hub rm {word}` deletes the path \
         on every device, and `hub restore {word}` brings it back{several}. A rule in .hubignore affects every device",
        list_files(&roots)
    ))
}

/// Returns the new files among `changes` whose ignore rules hub does not read.
pub(crate) fn unread_ignore_files(changes: &[Change]) -> Vec<String> {
    let unread = changes.iter().filter(|change| {
        let (directory, name) = split(&change.path);
        change.kind == ChangeKind::Added
            && !change.is_directory
            && name == IGNORE_FILE
            && !directory.is_empty()
    });
    unread.map(|change| change.path.clone()).collect()
}

/// Warns that the rules in `files` have no effect, if there are any such files.
pub(crate) fn describe_unread_rules(files: &[String]) -> Option<String> {
    (!files.is_empty()).then(|| {
        format!(
            "hub does not read the ignore rules in {}, so every member gets the files that they match. \
             To keep files on this device and without a backup, list them in {IGNORE_FILE} in the top \
             directory, or in a .gitignore",
            list_files(files)
        )
    })
}

/// Returns the content hashes of the files in `tree`, except deleted files.
pub(crate) fn contents_of(tree: &Tree) -> HashSet<BlobId> {
    let live = tree.nodes().filter(|node| node.live);
    live.map(|node| node.blob).collect()
}
