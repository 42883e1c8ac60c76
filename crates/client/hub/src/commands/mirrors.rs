//! `hub member mirror` in a working directory, where it manages that directory's own list of
//! mirrors.

use std::fmt;

use anyhow::Result;
use client_cli::member::MirrorCommand;
use serde::Serialize;
use units::plural;

use super::{Session, fail_for};
use crate::repository::{Login, MirrorReport, Repository};
use crate::sync::{add_mirror, remove_mirror};

#[derive(Serialize)]
struct MirrorList {
    mirrors: Vec<MirrorReport>,
}

impl fmt::Display for MirrorList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.mirrors.is_empty() {
            writeln!(f, "This working directory has no mirror.")?;
        }
        list_mirrors(f, &self.mirrors)
    }
}

/// Writes a line for each mirror, which says what the mirror lacks.
pub(super) fn list_mirrors(f: &mut fmt::Formatter<'_>, mirrors: &[MirrorReport]) -> fmt::Result {
    for mirror in mirrors {
        let owner = if mirror.is_account_mirror {
            "account's "
        } else {
            ""
        };
        write!(f, "The {owner}mirror {:?} ", mirror.path)?;
        if !mirror.connected {
            write!(f, "is not connected, and ")?;
        }
        let counts = [
            (mirror.missing_records, "record"),
            (mirror.missing_files.len(), "current file"),
        ];
        let missing: Vec<String> = counts
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, noun)| plural(count, noun))
            .collect();
        if missing.is_empty() {
            writeln!(f, "had every recorded change when it was last used.")?;
        } else {
            writeln!(f, "lacks {}.", missing.join(" and "))?;
        }
    }
    Ok(())
}

/// Runs the command, and then lists the working directory's mirrors.
pub(super) async fn run(
    session: &Session<'_>,
    login: &Login,
    command: &MirrorCommand,
) -> Result<()> {
    let mut repository = Repository::open(login).await?;
    match command {
        MirrorCommand::Add { directory } => repository = add_mirror(repository, directory).await?,
        MirrorCommand::Remove { directory } => {
            repository = remove_mirror(repository, directory).await?;
        }
        MirrorCommand::List => _ = repository.save_caches()?,
    }
    let mirrors = repository.mirrors().to_vec();
    drop(repository);
    let mut problems = Vec::new();
    if matches!(command, MirrorCommand::Add { .. }) {
        let own = mirrors.iter().filter(|mirror| !mirror.is_account_mirror);
        problems.extend(own.filter_map(|mirror| mirror.failure.clone()));
    }
    session.console.print(&MirrorList { mirrors })?;
    fail_for(&problems)
}
