//! `prune`.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, ensure};
use serde::Serialize;
use terminal::{confirm, escape_control};
use units::{describe_size, plural};

use super::Session;
use super::sync::list_conflicts;
use crate::prune::{PrunePlan, PruneStep, Role, begin_prune, finish_prune, plan_prune};
use crate::repository::{ConflictReport, MirrorReport, ProblemReport, Repository, list_files};
use crate::space::Sizes;

const MAX_LISTED_PATHS: usize = 50;

/// Whether the user has already agreed to give up the history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consent {
    Given,
    Ask,
}

#[derive(Serialize)]
pub(super) struct PruneReport {
    /// `false` if the folder had no history.
    pruned: bool,
    space: String,
    sizes: Sizes,
    conflicts: Vec<ConflictReport>,
    #[serde(flatten)]
    problems: ProblemReport,
}

impl fmt::Display for PruneReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.pruned {
            return writeln!(f, "Nothing to prune: the folder has no earlier versions.");
        }
        writeln!(
            f,
            "Pruned. The folder continues in the space {}.",
            self.space
        )?;
        writeln!(f, "{}", describe_sizes(self.sizes))?;
        write!(f, "{}", self.problems)?;
        list_conflicts(f, &self.conflicts)
    }
}

pub(super) fn describe_sizes(sizes: Sizes) -> String {
    format!(
        "The files take {}, and the history {}.",
        describe_size(sizes.files),
        describe_size(sizes.history)
    )
}

pub(super) async fn prune(session: &Session<'_>, consent: Consent) -> Result<PruneReport> {
    let login = session.login()?;
    MirrorReport::wait_for_all(login.location(), &session.console.notices());
    let (mut repository, mut step) = Box::pin(plan_prune(Repository::open(&login).await?)).await?;

    if let PruneStep::Confirm(plan) = &step {
        session.console.notify(&describe_plan(plan));
        if consent == Consent::Ask {
            // The answer can take long, so let `watch` and other commands run, and then look again.
            let role = plan.role;
            drop((step, repository));
            ensure!(
                confirm()?,
                "nothing was pruned: answer `yes`, or pass --yes"
            );
            (repository, step) = Box::pin(plan_prune(Repository::open(&login).await?)).await?;
            ensure!(
                role == Role::Founder
                    || !matches!(&step, PruneStep::Confirm(plan) if plan.role == Role::Founder),
                "another command has moved this directory meanwhile"
            );
        }
    }

    let pruned = !matches!(step, PruneStep::Nothing);
    if pruned {
        match step {
            PruneStep::Confirm(plan) => Box::pin(begin_prune(repository, *plan)).await?,
            _ => drop(repository),
        }
        repository = Box::pin(finish_prune(&login)).await?;
    }

    let summary = repository.save_caches()?;
    Ok(PruneReport {
        pruned,
        conflicts: summary.conflicts().cloned().collect(),
        sizes: summary.sizes,
        space: summary.space,
        // `finish_prune` has already failed for the paths that are errors.
        problems: ProblemReport::new(&repository, |_, _| false),
    })
}

/// Returns a line for each path, or for each top-level directory if there are very many paths.
fn describe_paths(paths: &[String]) -> Vec<String> {
    if paths.len() <= MAX_LISTED_PATHS {
        let lines = paths
            .iter()
            .map(|path| format!("  {}", escape_control(path)));
        return lines.collect();
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for path in paths {
        let top = path.split_inclusive('/').next().unwrap_or(path);
        *counts.entry(top).or_default() += 1;
    }
    let describe = |(top, count): (&str, usize)| {
        if top.ends_with('/') {
            format!("  {} ({})", escape_control(top), plural(count, "file"))
        } else {
            format!("  {}", escape_control(top))
        }
    };
    counts.into_iter().map(describe).collect()
}

fn describe_plan(plan: &PrunePlan) -> String {
    let mut lines = vec![match plan.role {
        Role::Founder => format!(
            "The folder will continue in a new space, with its current files ({}) and its members.",
            describe_size(plan.sizes.files)
        ),
        Role::Follower => {
            "This directory will move to the folder's new space, with its changes.".to_owned()
        }
    }];

    lines.push("These stay behind, and are deleted from this device:".to_owned());
    lines.push(format!(
        "  the history of {} ({}), including deleted files",
        plural(plan.versions, "version"),
        describe_size(plan.sizes.history)
    ));
    if plan.labels > 0 {
        lines.push(format!("  checkpoints and refs ({})", plan.labels));
    }
    if plan.conflicts > 0 {
        lines.push(format!(
            "  {} (see `hub status`). A deleted file that one of them concerns returns to the folder",
            plural(plan.conflicts, "open conflict")
        ));
    }
    if plan.withdrawn > 0 {
        lines.push(format!(
            "  {} of this device, which `hub reid --rescue` would restore",
            plural(plan.withdrawn, "withdrawn change")
        ));
    }
    if plan.withdrawn_elsewhere > 0 {
        lines.push(format!(
            "  {} of this account's other devices (see `hub warnings`)",
            plural(plan.withdrawn_elsewhere, "withdrawn change")
        ));
    }

    for (verb, paths) in [
        ("deletes", &plan.preview.deleted),
        ("replaces", &plan.preview.replaced),
    ] {
        if !paths.is_empty() {
            lines.push(format!(
                "The move {verb} {} in this directory, and keeps the present contents in .hub/set-aside:",
                plural(paths.len(), "file")
            ));
            lines.extend(describe_paths(paths));
        }
    }

    let deleted_work = plan.preview.deleted_work.iter();
    let deleted_work: Vec<String> = deleted_work.map(|(path, _)| path.clone()).collect();
    if !deleted_work.is_empty() {
        lines.push(format!(
            "Other members have recently deleted {} that you wrote. The move keeps those contents in .hub/set-aside:",
            plural(deleted_work.len(), "file")
        ));
        lines.extend(describe_paths(&deleted_work));
    }

    for path in &plan.full_mirrors {
        lines.push(format!(
            "The mirror {path:?} is too full to keep the old space, so the old contents are deleted from it."
        ));
    }
    for problem in &plan.unread_mirrors {
        lines.push(format!("warning: {problem}"));
    }
    if !plan.unavailable.is_empty() {
        lines.push(format!(
            "The latest content of these files is not available, so it arrives only when a device that has \
             it moves: {}",
            list_files(&plan.unavailable)
        ));
    }

    if plan.role == Role::Founder {
        if plan.has_host {
            lines.push("The host deletes the old space after its retention period.".to_owned());
        }
        if plan.has_mirror {
            lines.push("A mirror keeps the old space until you delete it there.".to_owned());
        }
        lines.push(
            "Every other device must run `hub prune` too. Unused invites no longer add members, but can give \
             read access until you run `hub member key change`."
                .to_owned(),
        );
    } else if plan.is_founder {
        lines.push(
            "If you have run `hub member key change` here since the prune, it changed only the old space's \
             key. Repeat it after this move."
                .to_owned(),
        );
    }

    if plan.exceeds_quota {
        lines.push(
            "warning: the current files alone exceed the quota, so the host cannot store them all. Delete \
             files first"
                .to_owned(),
        );
    }
    lines.join("\n")
}
