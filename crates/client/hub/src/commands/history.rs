//! `ls`, `cat`, `log` and `show`.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use hub_core::{BlobId, Frontier, Kind, NodeId, Payload, ReplicaId, Tree};
use rustix::fs::{OFlags, fcntl_getfl};
use serde::Serialize;
use terminal::escape_control;

use super::args::CatArgs;
use crate::console::Console;
use crate::repository::{Change, Repository, label_names, resolve_version};
use crate::sync::require_contents;
use crate::text::short;

/// The size up to which `cat` buffers a content in memory. A larger one goes to the output file, or
/// through a temporary file, so that a slow reader does not keep the working directory locked.
const MAX_BUFFERED_BYTES: u64 = 4 << 20;
/// The size up to which the JSON output of `cat` includes a content.
const MAX_JSON_TEXT_BYTES: u64 = 32 << 20;

/// The maximum number of changes that `log` prints per entry. The JSON output lists all changes.
const MAX_LOGGED_CHANGES: usize = 10;

/// Returns the file tree of the folder version that the argument `version` names. `None` selects
/// the version that is checked out.
fn tree_at(repository: &mut Repository, version: Option<&str>) -> Result<Arc<Tree>> {
    match version {
        Some(name) => {
            let version = resolve_version(repository, name)?;
            repository.tree(&version)
        }
        None => repository.base_tree(),
    }
}

#[derive(Serialize)]
pub(super) struct Listing {
    version: String,
    entries: Vec<ListedPath>,
}

#[derive(Serialize)]
struct ListedPath {
    path: String,
    kind: &'static str,
    blob: Option<String>,
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for entry in &self.entries {
            let suffix = if entry.blob.is_none() { "/" } else { "" };
            writeln!(f, "{}{suffix}", escape_control(&entry.path))?;
        }
        Ok(())
    }
}

pub(super) fn list(repository: &mut Repository, version: Option<&str>) -> Result<Listing> {
    let tree = tree_at(repository, version)?;
    let projection = tree.projection();
    let entries = projection.iter().map(|(path, entry)| {
        let (kind, blob) = match entry.kind {
            Kind::File => ("file", Some(entry.blob.to_string())),
            Kind::Symlink => ("symlink", Some(entry.blob.to_string())),
            Kind::Directory => ("directory", None),
        };
        let path = path.to_owned();
        ListedPath { path, kind, blob }
    });
    Ok(Listing {
        version: tree.version().id().to_string(),
        entries: entries.collect(),
    })
}

/// A file's content whose hash has been verified. It is buffered, so it can be printed after the
/// repository is closed.
pub(super) struct Content {
    blob: BlobId,
    size: u64,
    buffer: Buffer,
}

enum Buffer {
    Memory(Vec<u8>),
    File(File),
    /// The output is a file, and already has the content.
    Printed,
}

impl Content {
    /// Prints the content. The JSON output includes the content only if it is UTF-8 and was
    /// buffered in memory.
    pub(super) fn print(self, console: &Console) -> io::Result<()> {
        let mut out = io::stdout().lock();
        match self.buffer {
            buffer if console.is_json() => {
                let text = match buffer {
                    Buffer::Memory(bytes) => String::from_utf8(bytes).ok(),
                    Buffer::File(_) | Buffer::Printed => None,
                };
                let blob = self.blob.to_string();
                let size = self.size;
                let json = serde_json::json!({ "blob": blob, "size": size, "text": text });
                writeln!(out, "{json}")?;
            }
            Buffer::Memory(bytes) => out.write_all(&bytes)?,
            Buffer::File(mut file) => {
                file.rewind()?;
                io::copy(&mut file, &mut out)?;
            }
            Buffer::Printed => {}
        }
        out.flush()
    }
}

pub(super) async fn cat(
    repository: &mut Repository,
    args: &CatArgs,
    is_json: bool,
) -> Result<Content> {
    let blob = match (&args.blob, args.path.as_deref()) {
        (Some(blob), _) => blob.parse().context("invalid content id")?,
        (None, path) => {
            let path = repository
                .location()
                .relative(path.unwrap_or(Path::new(".")))?;
            match tree_at(repository, args.at.as_deref())?
                .projection()
                .get(&path)
            {
                Some(entry) if entry.kind.has_content() => entry.blob,
                _ => bail!("this version has no file {path:?}: `hub ls` lists its paths"),
            }
        }
    };

    require_contents(repository, vec![blob]).await?;
    let limit = if is_json {
        MAX_JSON_TEXT_BYTES
    } else {
        MAX_BUFFERED_BYTES
    };
    let (size, buffer) = if repository.store.blob_size(&blob) <= Some(limit) {
        let mut bytes = Vec::new();
        (
            repository.read_blob(&blob, &mut bytes)?,
            Buffer::Memory(bytes),
        )
    } else if let Some(mut file) = empty_output_file().filter(|_| !is_json) {
        let size = repository.read_blob(&blob, &mut file);
        if size.is_err() {
            // The partial content is unverified. The read's error is the one to report.
            file.set_len(0).and_then(|()| file.rewind()).ok();
        }
        (size?, Buffer::Printed)
    } else {
        let mut file = repository.location().temporary_file()?;
        (repository.read_blob(&blob, &mut file)?, Buffer::File(file))
    };
    Ok(Content { blob, size, buffer })
}

/// Returns the standard output if it is an empty regular file, which can be emptied again. A file
/// that is open for appending may have other writers.
fn empty_output_file() -> Option<File> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned().ok()?);
    let metadata = file.metadata().ok()?;
    let appends = fcntl_getfl(&file).ok()?.contains(OFlags::APPEND);
    (metadata.is_file() && metadata.len() == 0 && !appends).then_some(file)
}

#[derive(Serialize)]
pub(super) struct Log {
    entries: Vec<LogEntry>,
}

/// One entry of `hub log`. It is usually a batch: the file operations that a device recorded
/// together. A folder version that no single batch produced, such as a merge, gets an entry if it
/// has a ref or a checkpoint.
#[derive(Default, Serialize)]
struct LogEntry {
    version: String,
    author: Option<String>,
    /// The name that the author has set with `hub member profile`.
    name: Option<String>,
    time: Option<String>,
    ops: usize,
    withdrawn: bool,
    /// Whether a change in this entry is the losing side of an open conflict.
    conflicted: bool,
    /// The entry's changes. Each change shows the most recent path of its file or directory, not
    /// the path at the time of the change.
    changes: Vec<Change>,
    labels: Vec<String>,
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for entry in &self.entries {
            write!(f, "{}", short(&entry.version))?;
            if let Some((time, author)) = entry.time.as_ref().zip(entry.author.as_ref()) {
                // Show the end of the DID, because all DIDs start with the same characters.
                let author = author
                    .get(author.len().saturating_sub(8)..)
                    .unwrap_or(author);
                let name = entry
                    .name
                    .as_ref()
                    .map(|name| format!("{:.40} ", escape_control(name)));
                write!(f, "  {time:.19}Z  {}…{author}", name.unwrap_or_default())?;
            }

            if entry.withdrawn {
                write!(f, "  withdrawn")?;
            }
            if entry.conflicted {
                write!(f, "  lost an open conflict")?;
            }
            writeln!(f, "{}", format_labels(&entry.labels))?;

            entry
                .changes
                .iter()
                .take(MAX_LOGGED_CHANGES)
                .try_for_each(|change| writeln!(f, "    {change}"))?;
            if let more @ 1.. = entry.changes.len().saturating_sub(MAX_LOGGED_CHANGES) {
                writeln!(
                    f,
                    "    and {more} more: `hub show {}`",
                    short(&entry.version)
                )?;
            }
        }
        Ok(())
    }
}

fn format_labels(labels: &[String]) -> String {
    match labels {
        [] => String::new(),
        _ => format!("  [{}]", escape_control(&labels.join(", "))),
    }
}

pub(super) fn log(repository: &mut Repository, path: Option<&Path>) -> Result<Log> {
    let tree = repository.tree(&repository.store.history().frontier())?;
    let selected = path
        .map(|path| nodes_at(repository, &tree, path))
        .transpose()?;
    let mut changes = changes_by_batch(repository, &tree, selected.as_ref());

    let losers: HashSet<_> = tree
        .open_conflicts()
        .filter_map(|conflict| Some(conflict.kind.ops().get(1)?.replica))
        .collect();
    let mut labels = label_names(repository)?;
    let members = repository.member_names();
    let mut names = HashMap::new();

    let mut entries = Vec::new();
    for batch in repository.store.batches() {
        let Some(changes) = changes.remove(&batch.replica()) else {
            continue;
        };
        let version = batch.frontier();
        let name = names.entry(batch.author());
        let entry = LogEntry {
            version: version.id().to_string(),
            author: Some(batch.author().to_owned()),
            time: Some(batch.time().to_string()),
            ops: batch.op_count(),
            name: name
                .or_insert_with_key(|author| members.get(author))
                .clone(),
            conflicted: losers.contains(&batch.replica()),
            changes,
            withdrawn: !batch.is_in_head(),
            labels: labels.remove(&version).unwrap_or_default(),
        };
        entries.push((version, entry));
    }

    for (version, labels) in labels.into_iter().filter(|_| selected.is_none()) {
        let entry = LogEntry {
            version: version.id().to_string(),
            labels,
            ..LogEntry::default()
        };
        entries.push((version, entry));
    }

    entries.sort_by_key(|(version, _)| Reverse((version.last().copied(), version.len())));
    let entries = entries.into_iter().map(|(_, entry)| entry).collect();
    Ok(Log { entries })
}

/// Returns the changes of each batch (the operations that were recorded together), keyed by the
/// batch's replica id. If `selected` is given, only the files and directories in it are included.
/// Several operations of the same kind on one file count as one change.
fn changes_by_batch(
    repository: &Repository,
    tree: &Tree,
    selected: Option<&HashSet<NodeId>>,
) -> HashMap<ReplicaId, Vec<Change>> {
    let mut changes = HashMap::<_, Vec<_>>::new();
    let mut listed = HashSet::new();
    let ops = repository.store.history().ops().iter();
    for op in ops.filter(|op| selected.is_none_or(|nodes| nodes.contains(&op.node()))) {
        let kind = match &op.payload {
            _ if op.node().replica == op.id.replica => "added",
            Payload::Move { .. } => "moved",
            Payload::Delete { .. } => "deleted",
            Payload::Untrack { .. } => "untracked",
            Payload::Resolve { .. } => "resolved",
            Payload::SetContent { replaces, .. } if replaces.len() > 1 => "merged",
            _ => "modified",
        };
        if listed.insert((op.id.replica, op.node(), kind)) {
            let change = Change::new(kind, tree.last_path(op.node()).unwrap_or_default());
            changes.entry(op.id.replica).or_default().push(change);
        }
    }
    changes
}

/// Returns the ids of the files and directories at or below `path`, including deleted ones.
fn nodes_at(repository: &Repository, tree: &Tree, path: &Path) -> Result<HashSet<NodeId>> {
    let path = repository.location().relative(path)?;
    let is_inside = |other: String| Path::new(&other).starts_with(&path);
    let nodes = tree.nodes().map(|node| node.id);
    let nodes: HashSet<_> = nodes
        .filter(|&node| tree.last_path(node).is_some_and(is_inside))
        .chain(repository.index().node_at(&path))
        .collect();
    ensure!(!nodes.is_empty(), "{path:?} has never been recorded");
    Ok(nodes)
}

#[derive(Serialize)]
pub(super) struct VersionReport {
    version: String,
    /// The id of the earlier folder version with which `version` was compared to compute `changes`.
    parent: String,
    author: Option<String>,
    time: Option<String>,
    labels: Vec<String>,
    changes: Vec<Change>,
}

impl fmt::Display for VersionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "version  {}{}",
            self.version,
            format_labels(&self.labels)
        )?;
        writeln!(f, "parent   {}", self.parent)?;
        if let Some((author, time)) = self.author.as_ref().zip(self.time.as_ref()) {
            writeln!(f, "author   {author}\ntime     {time}")?;
        }
        self.changes
            .iter()
            .try_for_each(|change| writeln!(f, "  {change}"))
    }
}

pub(super) fn show(repository: &mut Repository, name: &str) -> Result<VersionReport> {
    let version = resolve_version(repository, name)?;
    let store = &repository.store;
    let batch = match &version[..] {
        [op] => store.batch(op.replica),
        _ => None,
    };

    // Choose the version to compare with. For a single recording, that is the version on which it
    // was made. For a merge, it is the common ancestor of the merged versions.
    let mut heads = version.iter().map(|&op| Frontier::from(op));
    let parent = match batch {
        Some(batch) => batch.base().clone(),
        None => heads.try_fold(version.clone(), |a, b| store.history().meet(&a, &b))?,
    };
    let author = batch.map(|batch| batch.author().to_owned());
    let time = batch.map(|batch| batch.time().to_string());

    let before = repository.tree(&parent)?.projection();
    let after = repository.tree(&version)?.projection();
    Ok(VersionReport {
        version: version.id().to_string(),
        parent: parent.id().to_string(),
        author,
        time,
        labels: label_names(repository)?
            .remove(&version)
            .unwrap_or_default(),
        changes: before.diff(&after).into_iter().map(Change::from).collect(),
    })
}
