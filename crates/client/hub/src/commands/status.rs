//! `status` and `warnings`.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use anyhow::Result;
use serde::{Serialize, Serializer};
use terminal::escape_control;
use units::{describe_size, plural};

use super::Session;
use super::listing::{Detail, Row, Sections};
use super::mirrors::list_mirrors;
use super::prune::describe_sizes;
use crate::repository::{
    Adoption, Change, ConflictReport, DiskSpace, EVERYTHING_IGNORED, Location, Lock, MirrorReport,
    Repository, Summary, UnsentFile, describe_ignored_deletions, describe_set_aside,
};
use crate::space::Sizes;
use crate::sync::describe_withdrawn;
use crate::text::{list_some, short, short_id};
use crate::watch::watch_problems;
use crate::worktree::{Index, Reason, Rule, Scan, SkipReason, is_local_ignore_file, split};

const MAX_WITHDRAWN_LISTED: usize = 10;
const MAX_LEFT_OUT_LISTED: usize = 3;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    space: String,
    version: String,
    head: String,
    behind: bool,
    pinned: bool,
    has_host: bool,
    /// Whether `hub watch` runs in this working directory.
    watching: bool,
    mirrors: Vec<MirrorReport>,
    changes: Vec<Change>,
    unsynced: usize,
    /// The files that may not be uploaded yet. Either a host has reported a file's content as
    /// missing, or no host has confirmed that it stores the content.
    unsent: Vec<UnsentFile>,
    removed: bool,
    kept_directories: Vec<String>,
    waiting: usize,
    unmaterialized: Vec<PathProblem>,
    /// The directories that this device leaves out.
    excluded: Vec<String>,
    skipped: Vec<PathProblem>,
    /// The paths that the ignore rules match. The list is empty unless `--ignored` is given.
    ignored: Vec<String>,
    /// The line and the file of each rule that leaves paths out. Like `ignored`, it needs the flag.
    ignore_rules: Vec<String>,
    /// The paths that wait for `hub unignore`, although no ignore file says so.
    still_ignored: Vec<String>,
    /// The private paths of deleted directories.
    left_over: Vec<String>,
    left_out: LeftOut,
    /// The paths that `hub unignore` has included on this device.
    included: Vec<String>,
    /// The tracked files whose edits stay on this device.
    held_files: Vec<String>,
    /// The number of editor and system files that the default rules match.
    hidden_by_defaults: usize,
    /// The paths named `.git`, unless a rule in `.hubignore` matches them.
    git_repositories: Vec<String>,
    tracked_but_ignored: Vec<String>,
    conflicts: Vec<ConflictReport>,
    /// The warnings, grouped by kind.
    #[serde(serialize_with = "flatten")]
    warnings: Vec<Vec<String>>,
    sizes: Sizes,
    /// Whether a change stays on this device without a visible rule, or a path is outdated.
    #[serde(skip)]
    is_held_back: bool,
    #[serde(skip)]
    detail: Detail,
}

fn flatten<S: Serializer>(groups: &[Vec<String>], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(groups.iter().flatten())
}

/// What the rules leave out, apart from the default rules. A directory's contents are not counted,
/// because listing them could take longer than the rest of the command.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct LeftOut {
    files: usize,
    file_bytes: u64,
    directories: usize,
    #[serde(skip)]
    paths: Vec<String>,
    /// The ignore files that leave paths out, and that the other devices do not get.
    #[serde(skip)]
    local_files: BTreeSet<String>,
}

impl LeftOut {
    fn new(scan: &Scan<'_>) -> LeftOut {
        let rules = scan.effective_rules().into_keys();
        let local = rules.filter(|rule| is_local_ignore_file(&rule.file));
        let mut left_out = LeftOut {
            local_files: local.map(|rule| scan.source(&rule)).collect(),
            ..LeftOut::default()
        };
        for ignored in scan
            .ignored()
            .iter()
            .filter(|path| path.rule != Rule::Default)
        {
            if ignored.is_directory {
                left_out.directories += 1;
            } else {
                left_out.files += 1;
                left_out.file_bytes = left_out.file_bytes.saturating_add(ignored.size);
            }
            left_out
                .paths
                .push(escape_control(&ignored.path).to_string());
        }
        left_out
    }
}

impl Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.files > 0 {
            let size = describe_size(self.file_bytes);
            parts.push(format!("{} ({size})", plural(self.files, "file")));
        }
        match self.directories {
            0 => {}
            1 => parts.push("1 whole directory".to_owned()),
            count => parts.push(format!("{count} whole directories")),
        }
        write!(
            f,
            "Ignore rules leave out {}: {}. `hub status --ignored` lists them, and `hub unignore PATH` \
             includes one.",
            parts.join(" and "),
            list_some(&self.paths, MAX_LEFT_OUT_LISTED)
        )?;
        let files: Vec<&String> = self.local_files.iter().collect();
        if !files.is_empty() {
            let files = list_some(&files, MAX_LEFT_OUT_LISTED);
            write!(f, " Only this device has the rules in {files}.")?;
        }
        Ok(())
    }
}

#[derive(Debug, Serialize, thiserror::Error)]
#[error("{path}: {reason}")]
struct PathProblem {
    path: String,
    reason: String,
}

impl PathProblem {
    fn new(path: &str, reason: impl Display) -> PathProblem {
        PathProblem {
            path: path.to_owned(),
            reason: reason.to_string(),
        }
    }
}

impl Row for PathProblem {
    fn path(&self) -> &str {
        &self.path
    }

    fn describe(&self, subject: &str) -> String {
        PathProblem::new(subject, &self.reason).to_string()
    }
}

impl Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = short(&self.version);
        let head = short(&self.head);
        match (self.pinned, self.behind) {
            _ if self.removed => writeln!(f, "At {version}.")?,
            (true, _) => writeln!(
                f,
                "Pinned at {version}: `hub checkout` returns to head ({head})."
            )?,
            (_, true) => writeln!(f, "At {version}, but head is {head}: run `hub sync`.")?,
            _ if self.waiting > 0 || self.is_held_back || !self.unsent.is_empty() => {
                writeln!(f, "Partly synced at {version}.")?;
            }
            _ => writeln!(f, "At head ({version}).")?,
        }

        list_mirrors(f, &self.mirrors)?;
        if !self.has_host && self.mirrors.iter().all(|mirror| mirror.is_account_mirror) {
            writeln!(
                f,
                "There is no host: add one with `hub sync --host URL`, or use `hub sync --mirror DIR`."
            )?;
        } else if self.unsynced > 0 && !self.removed {
            writeln!(
                f,
                "{} not on the host yet: run `hub sync`.",
                plural(self.unsynced, "record")
            )?;
        }

        if self.watching {
            writeln!(f, "`hub watch` is running.")?;
        } else {
            writeln!(
                f,
                "`hub watch` is not running, so changes wait for `hub sync`."
            )?;
        }

        writeln!(f, "{}", describe_sizes(self.sizes))?;
        if self.changes.is_empty() {
            writeln!(f, "Nothing to record.")?;
        }

        let mut sections = Sections::new(f, self.detail);
        sections.paths("Unrecorded changes", &self.changes)?;
        sections.paths("Contents not on the host yet", &self.unsent)?;
        for mirror in &self.mirrors {
            let title = format!("Contents not on the mirror {:?} yet", mirror.path);
            sections.paths(&title, &mirror.missing_files)?;
        }
        sections.paths(
            "Excluded, so this device lacks their files (`hub include DIR` downloads them)",
            &self.excluded,
        )?;
        sections.paths("Not written to disk", &self.unmaterialized)?;
        sections.paths(
            "Deleted elsewhere, but kept for the files that hub does not sync",
            &self.kept_directories,
        )?;
        sections.paths("Not tracked", &self.skipped)?;
        sections.paths(
            "Git repositories, which hub never syncs (it syncs their checked-out files)",
            &self.git_repositories,
        )?;
        sections.paths(
            "Tracked although ignored (`hub rm --cached PATH` stops that)",
            &self.tracked_but_ignored,
        )?;
        sections.paths(
            "Held, so edits stay on this device (`hub unignore PATH` syncs them)",
            &self.held_files,
        )?;
        sections.paths("Included on this device by `hub unignore`", &self.included)?;
        sections.paths(
            "Still ignored on this device (see the warnings)",
            &self.still_ignored,
        )?;
        sections.paths("Left over, without a backup", &self.left_over)?;

        let ignored: Vec<_> = self
            .ignored
            .iter()
            .filter(|path| !self.git_repositories.contains(path))
            .collect();
        sections.lines("Ignored", &ignored)?;
        sections.lines("Rules that leave them out", &self.ignore_rules)?;
        if !self.left_out.paths.is_empty() {
            sections.sentence(&self.left_out.to_string())?;
        }
        if self.hidden_by_defaults > 0 && self.ignored.is_empty() {
            let files = plural(self.hidden_by_defaults, "editor or system file");
            sections.sentence(&format!(
                "{files} ignored by default: see `hub status --ignored`."
            ))?;
        }

        sections.warnings(&self.warnings)?;
        sections.conflicts(&self.conflicts)?;
        sections.finish()
    }
}

/// Runs `hub status`. The command normally reads the cached `Summary`. It locks the working
/// directory and unlocks the account only if that cache must be rebuilt.
pub(super) async fn status(
    session: &Session<'_>,
    list_ignored: bool,
    detail: Detail,
) -> Result<Status> {
    let location = Location::discover()?;
    location.config()?;
    let worktree = location.worktree();
    let (summary, index) = current_summary(session, &location).await?;
    let scan = worktree.scan(&index)?;
    let mut ignored_deletions = worktree.ignored_deletions(&index)?;
    ignored_deletions.extend(scan.spared(Reason::IgnoredAndDeleted));
    let mirrors = MirrorReport::load(&location);

    let mut kinds = grouped_warnings(&summary, &scan);
    let mut warnings: Vec<String> = summary.sibling_warning.iter().cloned().collect();
    warnings.extend(other_warnings(&location, &index, &scan)?);
    warnings.extend(describe_ignored_deletions(&ignored_deletions));
    warnings.extend(mirrors.iter().filter_map(|mirror| mirror.failure.clone()));
    kinds.extend(warnings.into_iter().map(|warning| vec![warning]));

    let unmaterialized = index.unmaterialized();
    let skipped = scan.skipped().iter();
    let ignored = scan.ignored().iter();
    let (git_repositories, hidden_by_defaults): (Vec<_>, Vec<_>) = ignored
        .clone()
        .filter(|ignored| ignored.rule == Rule::Default)
        .map(|ignored| ignored.path.clone())
        .partition(|path| split(path).1 == ".git");
    let has_held_back_edit = skipped.clone().any(|skipped| {
        matches!(
            skipped.reason,
            SkipReason::HeldBack
                | SkipReason::Excluded
                | SkipReason::UnusableRules(_)
                | SkipReason::UnreadableDirectory(_)
                | SkipReason::Marked
        )
    });

    Ok(Status {
        is_held_back: has_held_back_edit
            || scan.ignores_everything()
            || !ignored_deletions.is_empty()
            || index.outdated().next().is_some()
            || scan.waiting().next().is_some(),
        version: index.base().id().to_string(),
        head: summary.head.id().to_string(),
        behind: summary.head != *index.base(),
        pinned: index.is_pinned(),
        has_host: summary.has_host,
        watching: Lock::is_watching(&location),
        mirrors,
        changes: scan.changes().into_iter().map(Change::from).collect(),
        unsynced: summary.unsynced,
        waiting: summary.waiting.len(),
        unmaterialized: unmaterialized
            .map(|(path, why)| match (why == Reason::Locked).then(|| worktree.marker_of(path)) {
                Some(Some(marker)) => PathProblem::new(path, format!("a program has marked it with {marker:?}; close the document, or wait for a minute after a crash")),
                _ => PathProblem::new(path, why),
            })
            .collect::<Vec<_>>(),
        excluded: index.excluded().map(str::to_owned).collect(),
        skipped: skipped
            .map(|skipped| PathProblem::new(&skipped.path, skipped.reason))
            .collect::<Vec<_>>(),
        still_ignored: scan.waiting().map(|(path, _)| path.to_owned()).collect(),
        left_over: scan.left_over().map(str::to_owned).collect(),
        left_out: LeftOut::new(&scan),
        included: scan
            .included()
            .map(|path| if path.is_empty() { "." } else { path }.to_owned())
            .collect(),
        held_files: scan.held_files(),
        hidden_by_defaults: hidden_by_defaults.len(),
        git_repositories,
        ignore_rules: if list_ignored {
            describe_rules(&scan)
        } else {
            Vec::new()
        },
        ignored: ignored
            .filter(|_| list_ignored)
            .map(|ignored| ignored.path.clone())
            .collect::<Vec<_>>(),
        tracked_but_ignored: scan.tracked_but_ignored(),
        conflicts: summary.conflicts().cloned().collect(),
        warnings: kinds,
        detail,
        sizes: summary.sizes,
        removed: summary.is_shut_out,
        kept_directories: index.kept_directories(),
        unsent: summary.unsent_files,
        space: summary.space,
    })
}

/// Returns the summary and the index, after rebuilding the summary if it is outdated.
async fn current_summary(session: &Session<'_>, location: &Location) -> Result<(Summary, Index)> {
    let worktree = location.worktree();
    let index = worktree.load_index()?;
    let cached = Summary::load(&location.state_directory());
    match cached.filter(|summary| !summary.is_outdated()) {
        Some(summary) if summary.target.version == *index.base() => Ok((summary, index)),
        // The cached summary is behind, but another command holds the lock and will update it.
        // Use the summary instead of waiting for that command.
        Some(mut summary) if Lock::is_held(location) => {
            if summary.head == summary.target.version && !index.is_pinned() {
                summary.head = index.base().clone();
            }
            Ok((summary, index))
        }
        _ => {
            let rebuild = |repository: &mut Repository| {
                Ok((repository.save_caches()?, repository.index().clone()))
            };
            session.with_repository(rebuild).await
        }
    }
}

fn describe_rules(scan: &Scan<'_>) -> Vec<String> {
    let rules = scan.effective_rules().into_iter();
    rules
        .map(|(rule, paths)| {
            let paths = list_some(&paths, MAX_LEFT_OUT_LISTED);
            format!("{:?} in {}: {paths}", rule.line, scan.source(&rule))
        })
        .collect()
}

/// Returns the warnings of which there can be many, by kind.
fn grouped_warnings(summary: &Summary, scan: &Scan<'_>) -> Vec<Vec<String>> {
    let collisions = scan.blocked().into_iter().map(|blocked| {
        let path = blocked.path;
        let others = blocked.unmaterialized;
        format!("{path:?} collides with {others:?}: rename or remove it before recording")
    });
    vec![
        summary.waiting.clone(),
        summary.warnings.clone(),
        scan.relaxations().iter().map(ToString::to_string).collect(),
        collisions.collect(),
    ]
}

/// Returns the warnings about the disk, the rules and unfinished commands.
fn other_warnings(location: &Location, index: &Index, scan: &Scan<'_>) -> Result<Vec<String>> {
    let disks = location.disks(&location.config()?);
    let mut warnings = Vec::new();
    warnings.extend(scan.mass_deletion(0).map(|deletion| deletion.to_string()));
    if index.lacks_disk_space() {
        warnings.push(disks.advice());
    } else if scan.changed_bytes() > DiskSpace::measure(&disks, index).for_packs() {
        let advice = disks.advice();
        warnings.push(format!(
            "the unrecorded changes may not fit, because {advice}"
        ));
    }
    warnings.extend(describe_set_aside(location));
    warnings.extend(
        scan.ignores_everything()
            .then(|| EVERYTHING_IGNORED.to_owned()),
    );
    warnings.extend(watch_problems(location));

    if Adoption::is_pending(location) {
        let warning = "a clone or repair has not finished, so old files may appear as changes: run `hub sync`";
        warnings.push(warning.to_owned());
    } else if !matches!(location.worktree().interrupted_checkout(), Ok(None)) {
        let warning =
            "a checkout has not finished, and some changes may be its own: run `hub checkout`";
        warnings.push(warning.to_owned());
    }
    Ok(warnings)
}

#[derive(Serialize)]
pub(super) struct Warnings {
    warnings: Vec<String>,
}

impl Display for Warnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.warnings.is_empty() {
            writeln!(f, "No warnings.")?;
        }
        let mut warnings = self.warnings.iter();
        warnings.try_for_each(|warning| writeln!(f, "{}", escape_control(warning)))
    }
}

pub(super) fn warnings(repository: &mut Repository) -> Result<Warnings> {
    let summary = repository.save_caches()?;
    let mut warnings = [summary.waiting, summary.warnings].concat();
    warnings.extend(summary.sibling_warning);
    let unrestored = describe_withdrawn(repository).into_iter();
    warnings.extend(unrestored.map(|(warning, _)| warning));

    // List the withdrawn folder versions here and not in the cached summary. A command loads
    // another account's withdrawn changes only while something refers to them, so a cached list
    // could name versions that `hub show` no longer finds.
    let withdrawn = repository
        .store
        .batches()
        .filter(|batch| !batch.is_in_head());
    let ids: Vec<_> = withdrawn.map(|batch| short_id(&batch.frontier())).collect();
    let mut listed = list_some(&ids, MAX_WITHDRAWN_LISTED);
    if ids.len() > MAX_WITHDRAWN_LISTED {
        listed.push_str(" in `hub log`");
    }
    if !listed.is_empty() {
        warnings.push(format!(
            "`hub show` displays the withdrawn versions on this device: {listed}"
        ));
    }

    Ok(Warnings { warnings })
}
