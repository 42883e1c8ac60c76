//! Names each ignore rule when it first leaves files out, so that a backup never stops silently.

use std::collections::HashMap;

use hub_core::{BlobId, NodeId, Op, Tree};
use minca_client::advanced::replica::Replica;

use super::members::MemberNames;
use super::notices::Notices;
use crate::space::Store;
use crate::text::list_some;
use crate::worktree::{MAX_GIT_RULES, RuleName, Scan, fold_case, is_local_ignore_file};

/// The number of paths that are named for each rule.
const MAX_NAMED_PATHS: usize = 3;
/// The number of an ignore file's edits that are searched for the author of a line.
const MAX_EDITS: usize = 100;

/// Names the [new rules](Scan::new_rules) of `scan`. `base` is the version that is checked out.
pub(crate) fn announce_new_rules(
    scan: &Scan<'_>,
    base: &Tree,
    store: &Store,
    replica: &mut Replica,
    notices: &Notices,
) {
    let rules = scan.new_rules();
    if rules.is_empty() {
        return;
    }

    let projection = base.projection();
    let files = rules.keys().filter_map(|rule| projection.get(&rule.file));
    let mut edits: HashMap<NodeId, Vec<&Op>> = files.map(|file| (file.node, Vec::new())).collect();
    for op in store.history().closure(base.version()).unwrap_or_default() {
        if let Some(edits) = edits.get_mut(&op.node()).filter(|_| op.content().is_some()) {
            edits.push(op);
        }
    }
    for edits in edits.values_mut() {
        edits.sort_by_key(|op| std::cmp::Reverse(op.id));
        edits.truncate(MAX_EDITS);
    }

    for (rule, paths) in &rules {
        let RuleName { file, line } = rule;
        let source = if is_local_ignore_file(file) {
            let file = scan.source(rule);
            format!("in {file} (only on this device: a rule in .hubignore covers the others too)")
        } else {
            let edits = projection.get(file).and_then(|file| edits.get(&file.node));
            let author = author(line, edits.map_or(&[], Vec::as_slice), store, replica);
            format!("in {file} (added {author})")
        };
        let paths = list_some(paths, MAX_NAMED_PATHS);
        notices.notify(&format!("The rule {line:?} {source} leaves out {paths}."));
    }
    notices
        .notify("hub neither shares nor backs up those paths. `hub unignore PATH` includes one.");
}

/// Says who added `line` to a file that has these `edits`, newest first.
fn author(line: &str, edits: &[&Op], store: &Store, replica: &mut Replica) -> String {
    let mut first: Option<&Op> = None;
    let mut is_certain = edits.len() < MAX_EDITS;
    for &edit in edits {
        let has_line = edit
            .content()
            .and_then(|blob| has_line(blob, line, store, replica));
        if has_line == Some(true) {
            first = Some(edit);
        } else if first.is_none_or(|first| store.history().precedes(edit.id, first.id)) {
            // A concurrent edit without the line says nothing about the line's author.
            is_certain = has_line.is_some();
            break;
        }
    }

    let batch = first.and_then(|edit| store.batch(edit.id.replica));
    let author = match batch.filter(|batch| !batch.is_from_device(replica)) {
        Some(batch) => format!("by {}", MemberNames::new(replica).describe(batch.author())),
        None => "on this device".to_owned(),
    };
    if is_certain {
        author
    } else {
        format!("{author}, or before that edit")
    }
}

/// Returns `None` if this device lacks the content.
fn has_line(blob: BlobId, line: &str, store: &Store, replica: &mut Replica) -> Option<bool> {
    let mut content = Vec::new();
    if blob != BlobId::EMPTY {
        store
            .blob_size(&blob)
            .filter(|size| *size <= MAX_GIT_RULES)?;
        store.reader(replica).read(&blob, &mut content).ok()?;
    }
    // The matcher reports a line in the form in which it compares it.
    let key = |line: &str| {
        let line = line.trim_end().trim_start_matches("./").replace('\\', "");
        fold_case(line.trim_start_matches(['\u{feff}', '/']))
    };
    let wanted = key(line);
    let text = String::from_utf8_lossy(&content);
    Some(text.lines().any(|other| key(other) == wanted))
}
