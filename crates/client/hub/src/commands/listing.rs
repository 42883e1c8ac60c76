//! Writes the sections of `hub status`, and shortens those that would not fit on a screen.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fmt::{self, Display};

use terminal::escape_control;
use units::{format_grouped, plural};

use crate::repository::{Change, ConflictReport, UnsentFile};
use crate::worktree::{ancestors, split};

/// The length up to which a list of paths is complete.
const MAX_PATHS: usize = 20;
/// The number of lines that the kinds of rows in a summary share. Each kind gets at least two.
const SUMMARY_LINES: usize = 10;
/// The number of warnings of one kind, and of conflicts, up to which all are printed in full.
const MAX_MESSAGES: usize = 5;
/// The number of those that are printed in full if there are more.
const SAMPLE_MESSAGES: usize = 2;

/// A line about one path.
pub(super) trait Row: Display {
    fn path(&self) -> &str;

    /// Returns the line with `subject` in place of the path. Rows with equal results are of one
    /// kind.
    fn describe(&self, subject: &str) -> String {
        subject.to_owned()
    }
}

impl Row for String {
    fn path(&self) -> &str {
        self
    }
}

impl Row for UnsentFile {
    fn path(&self) -> &str {
        &self.path
    }
}

impl Row for Change {
    fn path(&self) -> &str {
        Change::path(self)
    }

    fn describe(&self, subject: &str) -> String {
        Change::new(self.kind(), subject.to_owned()).to_string()
    }
}

/// How much of a long list is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Summary,
    Everything,
}

/// Writes sections, and omits the empty ones.
pub(super) struct Sections<'a, 'b> {
    out: &'a mut fmt::Formatter<'b>,
    detail: Detail,
    is_shortened: bool,
}

impl<'a, 'b> Sections<'a, 'b> {
    pub(super) fn new(out: &'a mut fmt::Formatter<'b>, detail: Detail) -> Self {
        Sections {
            out,
            detail,
            is_shortened: false,
        }
    }

    /// Writes all of `lines`.
    pub(super) fn lines(&mut self, title: &str, lines: &[impl Display]) -> fmt::Result {
        if !lines.is_empty() {
            writeln!(self.out, "\n{title}:")?;
        }
        for line in lines {
            writeln!(self.out, "  {}", escape_control(&line.to_string()))?;
        }
        Ok(())
    }

    pub(super) fn sentence(&mut self, sentence: &str) -> fmt::Result {
        writeln!(self.out, "\n{sentence}")
    }

    pub(super) fn paths(&mut self, title: &str, rows: &[impl Row]) -> fmt::Result {
        if self.shortens(rows.len(), MAX_PATHS) {
            self.lines(title, &summarize(rows))
        } else {
            self.lines(title, rows)
        }
    }

    /// Shortens each kind of warning separately, so that a frequent kind cannot hide another.
    pub(super) fn warnings(&mut self, kinds: &[Vec<String>]) -> fmt::Result {
        let mut lines = Vec::new();
        for warnings in kinds {
            if self.shortens(warnings.len(), MAX_MESSAGES) {
                lines.extend_from_slice(&warnings[..SAMPLE_MESSAGES]);
                lines.push(format!("and {} more", warnings.len() - SAMPLE_MESSAGES));
            } else {
                lines.extend_from_slice(warnings);
            }
        }
        self.lines("Warnings", &lines)
    }

    pub(super) fn conflicts(&mut self, conflicts: &[ConflictReport]) -> fmt::Result {
        let (listed, others) = if self.shortens(conflicts.len(), MAX_MESSAGES) {
            conflicts.split_at(SAMPLE_MESSAGES)
        } else {
            (conflicts, &[][..])
        };
        if !listed.is_empty() {
            self.sentence("Conflicts (run the commands in the top directory):")?;
        }
        for conflict in listed {
            write!(self.out, "  {conflict}")?;
        }
        let mut paths: Vec<String> = others.iter().map(|other| other.path().into()).collect();
        paths.dedup();
        let title = plural(others.len(), "more conflict");
        self.lines(&title, &summarize(&paths))
    }

    /// Says how to see what was left out.
    pub(super) fn finish(mut self) -> fmt::Result {
        if self.is_shortened {
            self.sentence("Long lists are summarized: `hub status --all` shows everything.")?;
        }
        Ok(())
    }

    fn shortens(&mut self, length: usize, limit: usize) -> bool {
        let shortens = self.detail == Detail::Summary && length > limit;
        self.is_shortened |= shortens;
        shortens
    }
}

/// Summarizes each kind of row separately, so that a thousand additions cannot hide one deletion.
fn summarize<R: Row>(rows: &[R]) -> Vec<String> {
    let mut kinds: BTreeMap<String, Vec<&R>> = BTreeMap::new();
    for row in rows {
        kinds.entry(row.describe("")).or_default().push(row);
    }
    let limit = (SUMMARY_LINES / kinds.len().max(1)).max(2);
    kinds
        .values()
        .flat_map(|rows| summarize_kind(rows, limit))
        .collect()
}

/// Returns at most `limit` lines that account for all `rows`, by the deepest directories that fit.
fn summarize_kind<R: Row>(rows: &[&R], limit: usize) -> Vec<String> {
    if rows.len() <= limit {
        return rows.iter().map(ToString::to_string).collect();
    }

    let parents: HashSet<&str> = rows.iter().map(|row| split(row.path()).0).collect();
    let directories: HashSet<&str> = parents.into_iter().flat_map(ancestors).collect();

    let group_at = |depth: usize| {
        let mut groups: BTreeMap<&str, Vec<&R>> = BTreeMap::new();
        for &row in rows {
            // A new directory is counted together with its contents.
            let directory = match row.path() {
                path if directories.contains(path) => path,
                path => split(path).0,
            };
            let end = directory.match_indices('/').nth(depth);
            let top = end.map_or(directory, |(end, _)| &directory[..end]);
            groups.entry(top).or_default().push(row);
        }
        groups
    };

    let depths = directories.iter().map(|path| path.matches('/').count());
    let deeper = (1..=depths.max().unwrap_or(0)).map(group_at);
    let fitting = deeper.take_while(|groups| groups.len() <= limit).last();
    let mut groups: Vec<_> = fitting.unwrap_or_else(|| group_at(0)).into_iter().collect();

    groups.sort_by_key(|(_, rows)| Reverse(rows.len()));
    let others = if groups.len() > limit {
        groups.split_off(limit - 1)
    } else {
        Vec::new()
    };

    let describe = |count: usize, place: &str| {
        let count = format_grouped(count as u64);
        rows[0].describe(&format!("{count} paths in {place}"))
    };
    let mut lines = Vec::new();
    for (directory, rows) in groups {
        lines.push(match (directory, &rows[..]) {
            (_, [row]) => row.to_string(),
            ("", _) => describe(rows.len(), "the top directory"),
            _ => describe(rows.len(), &format!("{directory}/")),
        });
    }

    if !others.is_empty() {
        let count = others.iter().map(|(_, rows)| rows.len()).sum();
        let place = format!("{} other directories", others.len());
        lines.push(describe(count, &place));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_names_the_deepest_directories_that_fit() {
        let mut paths: Vec<String> = (0..30).map(|n| format!("a/b/{}/{n}/f", n % 2)).collect();
        paths.extend(["a/b/0", "a/single"].map(str::to_owned));
        assert_eq!(
            summarize(&paths),
            ["16 paths in a/b/0/", "15 paths in a/b/1/", "a/single"]
        );
    }

    #[test]
    fn a_summary_counts_the_directories_that_do_not_fit() {
        let mut paths: Vec<String> = (0..30).map(|n| format!("{n}/f")).collect();
        paths.extend(["x", "y"].map(str::to_owned));
        let lines = summarize(&paths);
        assert_eq!(lines.len(), SUMMARY_LINES);
        assert_eq!(lines[0], "2 paths in the top directory");
        assert_eq!(lines[9], "22 paths in 22 other directories");
    }
}
