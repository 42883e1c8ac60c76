//! The `hub diff` command, which compares two versions of the folder, or one version with the files
//! on disk.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use hub_core::{BlobId, Frontier, NodeId};
use serde::Serialize;
use terminal::progress::Progress;
use terminal::{escape_control, escape_control_except};

use crate::merge::MAX_TEXT_BYTES;
use crate::merge::text::{is_text, unified_hunks};
use crate::repository::{Repository, parse_date, resolve_version};
use crate::sync::require_contents;
use crate::worktree::{open_regular, read_link};

#[derive(Serialize)]
pub(super) struct Diff {
    files: Vec<FileDiff>,
    /// Whether the text goes to a terminal, which would not show a line's final CR.
    #[serde(skip)]
    is_for_terminal: bool,
}

#[derive(Serialize)]
struct FileDiff {
    /// The file's path before the change, or `None` for a new file.
    from: Option<String>,
    /// The file's path after the change, or `None` for a deleted file.
    to: Option<String>,
    /// The hunks in the unified format. `None` if a content is binary, or too large to compare.
    hunks: Option<String>,
}

impl fmt::Display for Diff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = |side, path: &Option<String>| match path {
            Some(path) => format!("{side}/{}", escape_control(path)),
            None => "/dev/null".to_owned(),
        };

        for file in &self.files {
            writeln!(
                f,
                "--- {}\n+++ {}",
                label("a", &file.from),
                label("b", &file.to)
            )?;
            let hunks = file
                .hunks
                .as_deref()
                .unwrap_or("The contents differ, and are binary or too large to compare.");
            for line in hunks.split_terminator('\n') {
                let (text, end) = match line.strip_suffix('\r') {
                    Some(text) if !self.is_for_terminal => (text, "\r"),
                    _ => (line, ""),
                };
                // Escape control characters, because another member may have written this text to
                // manipulate the terminal. A pipe gets those that belong in a text file, such as a
                // byte order mark, so that the patch applies.
                let is_kept = |character: char| {
                    character == '\t' || !(self.is_for_terminal || character.is_control())
                };
                writeln!(f, "{}{end}", escape_control_except(text, is_kept))?;
            }
        }
        Ok(())
    }
}

/// A file on one side of the comparison.
struct Side {
    path: String,
    node: Option<NodeId>,
    /// The hash of the file's content, or `None` if the content is on disk and not recorded.
    blob: Option<BlobId>,
}

/// Returns the versions with which `arguments` begin. A path that is named like a date is a path.
fn leading_versions(repository: &Repository, arguments: &[String]) -> Result<Vec<Frontier>> {
    let mut versions = Vec::new();
    for argument in arguments.iter().take(2) {
        let is_date = parse_date(argument).is_some();
        let path = Path::new(argument);
        let is_tracked = |path: String| repository.index().node_at(&path).is_some();
        if is_date && (path.exists() || repository.location().relative(path).is_ok_and(is_tracked))
        {
            break;
        }
        match resolve_version(repository, argument) {
            Ok(version) => versions.push(version),
            Err(error) if is_date => return Err(error),
            Err(_) => break,
        }
    }
    Ok(versions)
}

pub(super) async fn diff(
    repository: &mut Repository,
    arguments: &[String],
    paths: &[PathBuf],
) -> Result<Diff> {
    let versions = leading_versions(repository, arguments)?;
    let old = files_of(
        repository,
        versions
            .first()
            .unwrap_or(&repository.index().base().clone()),
    )?;
    let new = match versions.get(1) {
        Some(version) => files_of(repository, version)?,
        None => {
            // An omitted or unwritten file is not deleted, so it counts with its recorded content.
            let tree = repository.base_tree()?;
            let omissions = repository.omissions(&tree)?;
            let mut omitted = files_of(repository, tree.version())?;
            let unwritten: HashSet<_> = repository
                .index()
                .unmaterialized()
                .filter(|(_, reason)| !reason.is_temporary())
                .map(|(path, _)| path)
                .collect();
            omitted.retain(|side| {
                (omissions.contains(&side.path) || unwritten.contains(&*side.path))
                    && repository.index().node_at(&side.path).is_none()
            });
            let scan = repository.worktree().scan(repository.index())?;
            let side = |(path, node, blob): (&str, _, _)| Side {
                path: path.to_owned(),
                node,
                blob,
            };
            scan.files().map(side).chain(omitted).collect()
        }
    };

    let mut scopes = Vec::new();
    for argument in arguments[versions.len()..]
        .iter()
        .map(Path::new)
        .chain(paths.iter().map(PathBuf::as_path))
    {
        let scope = repository.location().relative(argument)?;
        ensure!(
            argument.exists()
                || old
                    .iter()
                    .chain(&new)
                    .any(|side| Path::new(&side.path).starts_with(&scope)),
            "{argument:?} is neither a version nor a path: see `hub log` and `hub ls`"
        );
        scopes.push(scope);
    }

    let is_selected = |side: &Side| {
        scopes.is_empty()
            || scopes
                .iter()
                .any(|scope| Path::new(&side.path).starts_with(scope))
    };
    let mut pairs = pair(old, new);
    pairs.retain(|sides| sides.iter().flatten().any(is_selected));

    let is_changed = |sides: &&[Option<Side>; 2]| !matches!(sides, [Some(old), Some(new)] if old.blob == new.blob);
    let blobs = pairs
        .iter()
        .filter(is_changed)
        .flatten()
        .flatten()
        .filter_map(|side| side.blob);
    let blobs = blobs
        .filter(|blob| repository.store.blob_size(blob) <= Some(MAX_TEXT_BYTES))
        .collect();
    require_contents(repository, blobs).await?;

    // One reader for all files, because many small ones share a chunk that it has decrypted.
    let root = repository.location().root().to_owned();
    let store = &repository.store;
    let mut reader = store.reader(&mut repository.replica);
    let mut read = |side: &Option<Side>| match side {
        None => Ok(Some(Vec::new())),
        Some(Side {
            blob: Some(blob), ..
        }) => {
            let mut text = TextBuffer::default();
            Ok(reader.read(blob, &mut text).is_ok().then_some(text.0))
        }
        Some(Side { path, .. }) => read_from_disk(&root, path),
    };
    let is_too_large = |side: &Side| {
        let size = match side.blob {
            Some(blob) => store.blob_size(&blob),
            None => root
                .join(&side.path)
                .symlink_metadata()
                .ok()
                .map(|file| file.len()),
        };
        size > Some(MAX_TEXT_BYTES)
    };

    let progress = Progress::files("Comparing");
    let mut files = Vec::new();
    for (done, sides) in pairs.iter().enumerate() {
        progress.set(done as u64, pairs.len() as u64);
        let hunks = if !is_changed(&sides) {
            Some(String::new())
        } else if sides.iter().flatten().any(is_too_large) {
            None
        } else if let Some(new) = read(&sides[1])? {
            read(&sides[0])?.and_then(|old| unified_hunks(&old, &new))
        } else {
            None
        };
        let [from, to] = sides
            .each_ref()
            .map(|side| side.as_ref().map(|file| file.path.clone()));
        if from != to || hunks.as_ref().is_none_or(|text| !text.is_empty()) {
            files.push(FileDiff { from, to, hunks });
        }
    }

    Ok(Diff {
        files,
        is_for_terminal: io::stdout().is_terminal(),
    })
}

fn files_of(repository: &mut Repository, version: &Frontier) -> Result<Vec<Side>> {
    let projection = repository.tree(version)?.projection();
    let files = projection
        .iter()
        .filter(|(_, entry)| entry.kind.has_content());
    Ok(files
        .map(|(path, entry)| Side {
            path: path.to_owned(),
            node: Some(entry.node),
            blob: Some(entry.blob),
        })
        .collect())
}

/// Pairs each old file with its new counterpart. Files are matched by node id, which survives a
/// rename, and the remaining files by path. An added or deleted file has `None` on one side. The
/// result is sorted by path, and has no unchanged file.
fn pair(old: Vec<Side>, new: Vec<Side>) -> Vec<[Option<Side>; 2]> {
    let mut by_node: HashMap<_, _> = old.into_iter().map(|side| (side.node, side)).collect();
    let mut by_path = BTreeMap::new();
    for side in new {
        let old = by_node.remove(&side.node);
        let is_same = |old: &Side| old.blob == side.blob && old.path == side.path;
        if !old.as_ref().is_some_and(is_same) {
            by_path.insert(side.path.clone(), [old, Some(side)]);
        }
    }
    let mut replaced = Vec::new();
    for side in by_node.into_values() {
        match by_path.entry(side.path.clone()).or_default() {
            [old @ None, _] => *old = Some(side),
            _ => replaced.push([Some(side), None]),
        }
    }
    replaced.extend(by_path.into_values());
    replaced
        .sort_by_cached_key(|sides| sides.iter().flatten().last().map(|side| side.path.clone()));
    replaced
}

/// Collects a content, but fails with [`ErrorKind::InvalidData`] as soon as it turns out to be
/// binary or to exceed `MAX_TEXT_BYTES`.
#[derive(Default)]
struct TextBuffer(Vec<u8>);

impl Write for TextBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !is_text(bytes) || (self.0.len() + bytes.len()) as u64 > MAX_TEXT_BYTES {
            return Err(ErrorKind::InvalidData.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the content of a file or the target of a symlink, or `None` if it is binary or too large.
fn read_from_disk(root: &Path, path: &str) -> Result<Option<Vec<u8>>> {
    let file = root.join(path);
    if let Ok(target) = read_link(&file) {
        return Ok(Some(target));
    }
    let mut text = TextBuffer::default();
    match open_regular(&file).and_then(|mut file| io::copy(&mut file, &mut text)) {
        Ok(_) => Ok(Some(text.0)),
        Err(error) if error.kind() == ErrorKind::InvalidData => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {path:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_final_carriage_return_and_a_byte_order_mark_are_escaped_only_on_a_terminal() {
        for (is_for_terminal, expected) in [
            (true, "-\\u{feff}a\\rb\\r\n"),
            (false, "-\u{feff}a\\rb\r\n"),
        ] {
            let files = vec![FileDiff {
                from: Some("f".to_owned()),
                to: None,
                hunks: unified_hunks("\u{feff}a\rb\r\n".as_bytes(), b""),
            }];
            let text = Diff {
                files,
                is_for_terminal,
            }
            .to_string();
            assert!(text.ends_with(expected), "{text:?}");
        }
    }
}
