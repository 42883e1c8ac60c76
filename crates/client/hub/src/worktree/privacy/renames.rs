//! Makes the lines of `.hubignore` follow a renamed directory.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;

use super::Privacy;
use super::files::{MAX_RULES, without_leading_dots};
use super::lines::{remainders, rule_for, rules_in};
use super::patterns::Patterns;
use crate::worktree::IGNORE_FILE;
use crate::worktree::files::read_regular;

/// The state file in which a new `.hubignore` is written before it replaces the old one.
const NEXT_RULES: &str = "hubignore.next";

impl Privacy<'_> {
    /// Adds lines to `.hubignore`, so that its rules also apply below the new paths of the `renamed`
    /// directories. Returns whether the file has changed. If a rule does not fit, the paths that it
    /// has matched are held.
    pub(crate) fn copy_rules(&self, renamed: &[(String, String)]) -> bool {
        let file = self.worktree.root().join(IGNORE_FILE);
        let Ok(Ok(mut text)) = read_regular(&file, MAX_RULES).map(String::from_utf8) else {
            return false;
        };

        let old_length = text.len();
        for (from, to) in renamed {
            let copied = copy_rules(&text, from, to, self.folds_case);
            if let Some(copied) = copied.filter(|copied| copied.len() as u64 <= MAX_RULES) {
                text = copied;
            }
        }
        if text.len() == old_length
            || self.flaws.contains_key(IGNORE_FILE)
            || Patterns::compile(&text, self.folds_case).is_none()
        {
            return false;
        }

        let next = self.worktree.state_path(NEXT_RULES);
        let replace = || {
            durable_fs::write_atomic(&next, text.as_bytes(), file.metadata()?.mode() & 0o777)?;
            durable_fs::rename_durably(&next, &file)
        };
        replace().is_ok()
    }
}

/// Returns `text` with further lines that ignore below `to` what it ignores below `from`. Returns
/// `None` if it needs none. The old lines stay, because a device may still have the old path.
fn copy_rules(text: &str, from: &str, to: &str, folds_case: bool) -> Option<String> {
    let body = text.trim_start_matches('\u{feff}');
    let below = |directory| {
        rules_in(body).flat_map(move |(sign, pattern)| {
            let rests = remainders(&without_leading_dots(pattern), directory, folds_case);
            rests.into_iter().map(move |rest| (sign, rest))
        })
    };
    let mut present: HashSet<_> = below(to).collect();
    // A negation is needed only to limit a copied pattern.
    let copies: Vec<_> = below(from)
        .filter(|rule| present.insert(rule.clone()))
        .skip_while(|(sign, _)| !sign.is_empty())
        .collect();
    // Even an empty sign is a slice of `text`, at the start of its line.
    let first = text.substr_range(copies.first()?.0)?.start;

    // The last matching line decides. The existing negations must apply to the copies too, and a
    // copied negation must not relax the patterns from which it was copied.
    let has_negation = rules_in(body).any(|(sign, _)| !sign.is_empty());
    let (before, after) = text.split_at(if has_negation { first } else { text.len() });
    let mut result = before.to_owned();
    if !has_negation && !before.ends_with('\n') {
        result.push('\n');
    }
    for (sign, rest) in copies {
        result.extend([sign, &rule_for(to), &rest, "\n"]);
    }
    Some(result + after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_that_depend_on_the_old_name_are_copied() {
        for (text, expected) in [
            ("*.o\n/*/.env\n# /app/x\n/apple/x\n!/app/a.o\n", None),
            ("/app/.env\n/my\\ shop/.env\n", None),
            ("./app/x\n", Some("./app/x\n/my\\ shop/x\n")),
            ("/app/.env", Some("/app/.env\n/my\\ shop/.env\n")),
            (
                "app/out/\r\n*.o\r\n",
                Some("app/out/\r\n*.o\r\n/my\\ shop/out/\n"),
            ),
            (
                "\u{feff}/app/*.env\n!/app/a.env\n",
                Some("\u{feff}/my\\ shop/*.env\n!/my\\ shop/a.env\n/app/*.env\n!/app/a.env\n"),
            ),
        ] {
            let copied = copy_rules(text, "app", "my shop", false);
            assert_eq!(copied.as_deref(), expected, "{text}");
        }
    }
}
