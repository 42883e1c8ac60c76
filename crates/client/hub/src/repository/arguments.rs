//! Matches the path arguments of `rm` and `exclude` with a scan, before anything is recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::files::list_files;
use crate::worktree::{ChangeKind, Scan, ScannedPath, ancestors, has_rules, split};

/// Why a command refuses its arguments.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArgumentError {
    #[error(
        "recording these new paths would share them with every member, so nothing was removed: {}. To keep \
         them private, add them to .hubignore or move them out of the folder. To share them, run `hub sync` first",
        list_files(.0)
    )]
    NewPaths(Vec<String>),
    #[error("{0:?} is not a directory of the folder: `hub ls` lists its paths")]
    NotADirectory(String),
    #[error(
        "nothing was removed, because {0:?} is not a tracked file or directory: `hub ls` lists those"
    )]
    NotTracked(String),
    #[error(
        "nothing was removed, because {0:?} matches no file. `*` matches within one name, and `**/` matches at \
         any depth. Give a directory, an excluded file or .hubignore by its path"
    )]
    NoMatch(String),
}

/// Returns whether `path` is at or below one of `roots`.
pub(crate) fn is_within(path: &str, roots: &BTreeSet<String>) -> bool {
    ancestors(path).any(|at| roots.contains(at))
}

/// Returns the paths that a recording of `scan` would add to the folder, if `is_selected` accepts
/// them. A rename adds no path.
pub(crate) fn added_paths(scan: &Scan<'_>, is_selected: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let changes = scan.changes().into_iter();
    changes
        .filter(|change| change.kind == ChangeKind::Added && is_selected(&change.path))
        .map(|change| change.path)
        .collect()
}

/// Fails with the outermost of the new `paths`, if there are any.
pub(crate) fn refuse_new(paths: &BTreeSet<String>) -> Result<(), ArgumentError> {
    if paths.is_empty() {
        return Ok(());
    }
    let outermost = paths.iter().filter(|path| !is_within(split(path).0, paths));
    Err(ArgumentError::NewPaths(outermost.cloned().collect()))
}

/// Returns the entries of `known` that the arguments of `rm` select. Fails if an argument selects
/// none.
///
/// The leading names of an argument are literal as far as they are in `known` or exist below
/// `root`. If the rest has a `*`, it is a pattern. A pattern matches no directory, no file with
/// ignore rules, and no file that `is_excluded` accepts. If it fits the name of a directory, a new
/// path at or below that directory is an error, unless that path is selected.
pub(super) fn select(
    arguments: &[String],
    root: &Path,
    known: &BTreeMap<String, ScannedPath>,
    is_excluded: impl Fn(&ScannedPath) -> bool,
) -> Result<BTreeMap<String, ScannedPath>, ArgumentError> {
    let exists =
        |path: &&str| known.contains_key(*path) || root.join(path).symlink_metadata().is_ok();
    let mut selected = BTreeMap::new();
    let mut covered = BTreeSet::new();
    for argument in arguments {
        let literal = argument.trim_end_matches('/');
        let prefix = ancestors(literal).find(exists).unwrap_or_default();
        if !literal[prefix.len()..].contains('*') {
            let found = known.get(literal);
            let found = found.ok_or_else(|| ArgumentError::NotTracked(literal.to_owned()))?;
            selected.insert(literal.to_owned(), *found);
            continue;
        }

        let (directory, pattern) = match prefix {
            "" => ("", argument.as_str()),
            _ => argument.split_at(prefix.len() + 1),
        };
        let (directories, files): (BTreeMap<_, _>, BTreeMap<_, _>) = known
            .iter()
            .filter(|(path, found)| {
                let rest = path.strip_prefix(directory);
                rest.is_some_and(|rest| matches_path(pattern, rest))
                    && !(has_rules(path) || is_excluded(found))
            })
            .map(|(path, found)| (path.clone(), *found))
            .partition(|(_, found)| found.is_directory);
        if files.is_empty() {
            return Err(ArgumentError::NoMatch(argument.clone()));
        }
        selected.extend(files);
        covered.extend(directories.into_keys());
    }

    let roots: BTreeSet<String> = selected.keys().cloned().collect();
    let new = known.iter().filter(|(path, found)| {
        found.node.is_none() && is_within(path, &covered) && !is_within(path, &roots)
    });
    refuse_new(&new.map(|(path, _)| path.clone()).collect())?;
    Ok(selected)
}

/// Returns whether `pattern` matches all of `path`. The component `**` matches any number of
/// directories, or everything below a directory if it is the last one.
fn matches_path(pattern: &str, path: &str) -> bool {
    let names: Vec<&str> = path.split('/').collect();
    let last = (split(pattern).1 == "**").then_some("*");
    // The numbers of names that the components so far can match, in ascending order.
    let mut counts = vec![0];
    for component in pattern.split('/').chain(last) {
        counts = match (component, counts.first()) {
            ("**", Some(&fewest)) => (fewest..=names.len()).collect(),
            _ => counts
                .iter()
                .filter(|&&at| {
                    names
                        .get(at)
                        .is_some_and(|name| matches_name(component, name))
                })
                .map(|at| at + 1)
                .collect(),
        };
    }
    counts.contains(&names.len())
}

/// Returns whether `pattern` matches all of `name`. Only `*` is special.
fn matches_name(pattern: &str, name: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name
        .strip_prefix(start)
        .and_then(|name| name.strip_suffix(end));
    let mut parts = middle.split('*');
    let unmatched =
        inner.and_then(|inner| parts.try_fold(inner, |text, part| Some(text.split_once(part)?.1)));
    unmatched.is_some()
}

#[cfg(test)]
mod tests {
    use super::matches_path;

    #[test]
    fn only_the_asterisk_is_special_in_a_pattern() {
        for (pattern, matching, other) in [
            ("*.pyc", ".a.pyc", "d/a.pyc"),
            ("*/*.pyc", "d/a.pyc", "d/e/a.pyc"),
            ("**/*.pyc", "a.pyc", "a.py"),
            ("**/e/*", "d/e/e/a", "e/d/a"),
            ("a*/**", "ab/c/d", "ab"),
            ("a*a", "aa", "a"),
            ("*b*é*", "abcéd", "éb"),
            ("r[1]*", "r[1].txt", "r1.txt"),
            ("?{a,b}\\* ", "?{a,b}\\c ", "xa* "),
        ] {
            assert!(matches_path(pattern, matching), "{pattern}");
            assert!(!matches_path(pattern, other), "{pattern}");
        }
    }
}
