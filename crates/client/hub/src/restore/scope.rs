//! The paths that the arguments of `restore` select.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context, Result};
use ignore::gitignore::GitignoreBuilder;

use crate::worktree;

/// A set of paths, each with everything below it. The empty path means the whole folder.
#[derive(Default)]
pub(super) struct Scope {
    /// The arguments that are not patterns.
    named: BTreeSet<String>,
    /// The named paths, and the paths that a pattern matches.
    roots: HashSet<String>,
}

impl Scope {
    /// Interprets `arguments`. A shell passes a wildcard on if no existing file matches it, so an
    /// argument with a wildcard is matched against `known_paths`, unless it is one of them.
    pub(super) fn new(
        arguments: &[String],
        known_paths: impl Fn() -> Vec<String>,
    ) -> Result<Scope> {
        let mut scope = Scope::default();
        for argument in arguments {
            let matches = if argument.contains(['*', '?', '[']) {
                expand(argument, known_paths())?
            } else {
                Vec::new()
            };
            if matches.is_empty() {
                scope.named.insert(argument.clone());
                scope.roots.insert(argument.clone());
            }
            scope.roots.extend(matches);
        }
        Ok(scope)
    }

    /// Returns the paths that the user has named, parents first.
    pub(super) fn named(&self) -> impl Iterator<Item = &str> {
        self.named.iter().map(String::as_str)
    }

    pub(super) fn roots(&self) -> impl Iterator<Item = &str> {
        self.roots.iter().map(String::as_str)
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        ancestors(path).any(|ancestor| self.roots.contains(ancestor))
    }
}

/// Returns `path` and the directories above it, ending with the empty path.
pub(super) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    worktree::ancestors(path).chain([""])
}

/// Returns the `paths` that match `pattern`, or none if `pattern` is itself one of the `paths`.
fn expand(pattern: &str, mut paths: Vec<String>) -> Result<Vec<String>> {
    if paths.iter().any(|path| path == pattern) {
        return Ok(Vec::new());
    }
    let mut builder = GitignoreBuilder::new(".");
    let added = builder.add_line(None, &format!("/{pattern}"));
    let matcher = added.and_then(|builder| builder.build());
    let matcher = matcher.with_context(|| format!("{pattern:?} is not a valid pattern"))?;
    paths.retain(|path| !path.is_empty() && matcher.matched(path, false).is_ignore());
    Ok(paths)
}
