//! `unignore`.

use std::fmt;
use std::path::Path;

use anyhow::{Result, bail};
use serde::Serialize;
use terminal::escape_control;

use crate::repository::Repository;
use crate::worktree::{Error, Scan, ancestors};

/// What the user releases.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    All,
    /// Paths, and the rules whose names no file has.
    Named(&'a [String]),
    Rules(&'a [String]),
}

#[derive(Serialize)]
pub(super) struct UnignoreReport {
    /// The paths that the next recording includes as a result.
    released: Vec<String>,
}

impl fmt::Display for UnignoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.released.is_empty() {
            return writeln!(f, "Accepted. No existing file is affected.");
        }
        writeln!(f, "Accepted. The next sync uploads these paths:")?;
        for path in &self.released {
            writeln!(f, "  {}", escape_control(path))?;
        }
        Ok(())
    }
}

pub(super) fn unignore(
    repository: &Repository,
    selection: Selection<'_>,
) -> Result<UnignoreReport> {
    let worktree = repository.worktree();
    let index = repository.index();
    let mut scan = worktree.scan(index);
    let before = scan.as_ref().map(Scan::changes).unwrap_or_default();
    if let (Err(Error::DamagedIgnoreRules), Selection::All) = (&scan, selection) {
        worktree.discard_kept_rules()?;
        scan = worktree.scan(index);
    }

    let scan = scan?;
    let rules = scan.settled_rules();
    match selection {
        Selection::All => rules.unignore_all(index)?,
        Selection::Named(names) | Selection::Rules(names) => {
            let are_rules = matches!(selection, Selection::Rules(_));
            let mut lines = Vec::new();
            let mut paths = Vec::new();
            for name in names {
                let path = ignored_path(repository, &scan, name).filter(|_| !are_rules);
                let exists = |path: &str| worktree.root().join(path).symlink_metadata().is_ok();
                let is_pattern = are_rules || name.contains(['*', '?', '[', '!']);
                match path {
                    Some(path) if exists(&path) => paths.push(path),
                    _ if rules.kept_rules().contains(name) => lines.push(name.clone()),
                    Some(path) if !is_pattern => paths.push(path),
                    _ if is_pattern && !rules.shows_rule(name) => lines.push(name.clone()),
                    _ => bail!(
                        "{name:?} is not an ignored path, and not a rule that `hub status` lists. To end a \
                         rule, first remove it from its file, or negate it in .hubignore"
                    ),
                }
            }
            rules.unignore(&lines, &paths)?;
        }
    }

    let mut changes = worktree.scan(index)?.changes();
    changes.retain(|change| before.binary_search(change).is_err());
    let released = changes.into_iter().map(|change| change.path).collect();
    Ok(UnignoreReport { released })
}

/// Returns the path that `name` means, if that path is ignored. `hub status` prints paths with a
/// slash for the root.
fn ignored_path(repository: &Repository, scan: &Scan<'_>, name: &str) -> Option<String> {
    let location = repository.location();
    let path = location.relative(Path::new(name)).ok().or_else(|| {
        let from_root = location.root().join(name.strip_prefix('/')?);
        location.relative(&from_root).ok()
    })?;
    let is_usable = ancestors(&path).all(|at| repository.worktree().unusable(at).is_none());
    (is_usable && scan.can_unignore(&path)).then_some(path)
}
