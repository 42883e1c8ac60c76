//! `unignore`.

use std::fmt;

use anyhow::{Result, ensure};
use serde::Serialize;
use terminal::escape_control;

use crate::repository::Repository;
use crate::worktree::{Error, Relaxation};

/// The changes of the ignore rules that the user accepts.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    All,
    Named(&'a [String]),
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
    let before = match (worktree.scan(index), selection) {
        (Err(Error::DamagedIgnoreRules), Selection::All) => {
            worktree.discard_former_rules()?;
            Vec::new()
        }
        (scan, _) => scan?.changes(),
    };
    let mut relaxations = worktree.relaxations(index)?;
    if let Selection::Named(names) = selection {
        for name in names {
            ensure!(
                relaxations
                    .iter()
                    .any(|relaxation| is_named(relaxation, name)),
                "{name:?} is not a rule or path that `hub status` lists. To end a rule that is in .hubignore, \
                 edit that file"
            );
        }
        relaxations.retain(|relaxation| names.iter().any(|name| is_named(relaxation, name)));
    }
    worktree.accept(index, &relaxations)?;
    let after = worktree.scan(index)?.changes();
    let released = after
        .into_iter()
        .filter(|change| before.binary_search(change).is_err());
    Ok(UnignoreReport {
        released: released.map(|change| change.path).collect(),
    })
}

/// A path may be given without its leading slash.
fn is_named(relaxation: &Relaxation, name: &str) -> bool {
    match relaxation {
        Relaxation::Path(path) if path.strip_prefix('/') == Some(name) => true,
        relaxation => relaxation.name() == name,
    }
}
