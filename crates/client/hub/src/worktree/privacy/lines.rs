//! Works on the lines of ignore files, in git's syntax.

use std::collections::BTreeSet;
use std::path::Path;

use super::patterns::{ignores_directory, normalize};

/// Returns the sign, which is `!` or empty, and the pattern of each rule in `text`.
pub(super) fn rules_in(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(trim_line);
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| line.split_at(usize::from(line.starts_with('!'))))
}

/// Returns the patterns of the rules in `text` that are no negations.
pub(super) fn patterns_in(text: &str) -> impl Iterator<Item = &str> {
    rules_in(text).filter_map(|(sign, pattern)| sign.is_empty().then_some(pattern))
}

/// Returns the negations of `text`, and those other rules whose patterns `stays` accepts.
pub(super) fn retain_rules(text: &str, stays: impl Fn(&str) -> bool) -> String {
    let rules = rules_in(text).filter(|(sign, pattern)| !sign.is_empty() || stays(pattern));
    rules.flat_map(|(sign, line)| [sign, line, "\n"]).collect()
}

/// Returns whether `pattern` is relative to its file's directory, instead of matching at any depth.
pub(super) fn is_anchored(pattern: &str) -> bool {
    pattern.trim_end_matches('/').contains('/')
}

/// Returns the form of `pattern` that starts with a slash.
pub(super) fn anchored(pattern: &str) -> String {
    if is_anchored(pattern) {
        format!("/{}", pattern.trim_start_matches('/'))
    } else {
        format!("/**/{pattern}")
    }
}

/// Returns a pattern of `directory` as a pattern of the directory to which that path is relative.
pub(super) fn from_above(pattern: &str, directory: &str) -> String {
    match directory {
        "" => pattern.to_owned(),
        _ => rule_for(directory) + &anchored(pattern),
    }
}

/// Returns the line of `.hubignore` that matches `path`, without its line break.
pub fn rule_for(path: &str) -> String {
    let escape = |c: char| match c {
        '\n' | '\r' => "?".to_owned(),
        '\\' | '*' | '?' | '[' | ']' | '{' | '}' | ' ' => format!("\\{c}"),
        _ => c.to_string(),
    };
    let rule: String = path.chars().map(escape).collect();
    format!("/{rule}")
}

/// Returns lines, relative to `directory`, that have the effect of the `text` of `base` below it.
pub(super) fn lines_below(text: &str, base: &str, directory: &str, folds_case: bool) -> String {
    let mut lines = String::new();
    let Some(below) = relative_to(directory, base) else {
        return lines;
    };
    for (sign, pattern) in rules_in(text) {
        if is_anchored(pattern) {
            for rest in remainders(pattern, below, folds_case) {
                lines.extend([sign, &rest, "\n"]);
            }
        } else {
            lines.extend([sign, pattern, "\n"]);
        }
    }
    lines
}

/// Returns `path` relative to `directory`, if it is at or below it.
pub(super) fn relative_to<'p>(path: &'p str, directory: &str) -> Option<&'p str> {
    Path::new(path).strip_prefix(directory).ok()?.to_str()
}

/// Returns whether `pattern` ignores every name in `directory`.
pub(super) fn ignores_all_in(pattern: &str, directory: &str, folds_case: bool) -> bool {
    let rests = remainders(pattern, directory, folds_case);
    rests
        .iter()
        .any(|rest| rest.chars().all(|c| matches!(c, '*' | '/')))
}

/// Returns whether `pattern` matches every name in the directories that it reaches.
pub(super) fn is_catch_all(pattern: &str) -> bool {
    let name = pattern.trim_end_matches('/').rsplit('/').next();
    name.is_some_and(|name| name.chars().all(|c| c == '*'))
}

/// Returns whether `pattern` has no wildcard, apart from a `**/` at its start.
pub(super) fn is_literal(pattern: &str) -> bool {
    let name = pattern.trim_start_matches('/').trim_start_matches("**/");
    let mut characters = name.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '*' | '?' | '[' | '{' => return false,
            _ => {}
        }
    }
    true
}

/// Drops trailing spaces unless they are escaped, and no other whitespace, as the matcher does.
fn trim_line(line: &str) -> &str {
    if line.contains('\\') {
        line
    } else {
        line.trim_end_matches(' ')
    }
}

/// Returns the patterns, relative to `directory`, that match below it what `pattern` matches there.
pub(super) fn remainders(pattern: &str, directory: &str, folds_case: bool) -> Vec<String> {
    let suffix = if pattern.ends_with('/') { "/" } else { "" };
    let pattern = anchored(pattern.strip_suffix('/').unwrap_or(pattern));
    let components: Vec<&str> = pattern[1..].split('/').collect();
    // The positions in `components` at which a match can continue.
    let mut positions = BTreeSet::from([0]);
    for name in directory.split_terminator('/') {
        let mut next = BTreeSet::new();
        for mut position in positions {
            while components.get(position) == Some(&"**") {
                next.insert(position);
                position += 1;
            }
            if position + 1 < components.len()
                && matches_name(components[position], name, folds_case)
            {
                next.insert(position + 1);
            }
        }
        positions = next;
    }
    let rest = |position| format!("/{}{suffix}", components[position..].join("/"));
    positions.into_iter().map(rest).collect()
}

fn matches_name(component: &str, name: &str, folds_case: bool) -> bool {
    if component.contains(['*', '?', '[', ']', '{', '}', '\\']) {
        ignores_directory(&format!("/{component}"), name, folds_case)
    } else {
        normalize(component, folds_case) == normalize(name, folds_case)
    }
}
