//! Makes the lines of `.hubignore` follow a renamed directory.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;

use super::Privacy;
use super::files::{MAX_RULES, without_leading_dots};
use super::lines::{remainders, rule_for, trim_line};
use super::patterns::Patterns;
use crate::worktree::files::read_regular;
use crate::worktree::{Error, IGNORE_FILE, Index, Worktree};

/// The state file in which a new `.hubignore` is written before it replaces the old one.
const NEXT_RULES: &str = "hubignore.next";
const BYTE_ORDER_MARK: &str = "\u{feff}";

impl Worktree {
    /// Adds lines to `.hubignore`, so that its rules also apply below the new paths of the `renamed`
    /// directories. Returns whether the file has changed. If a rule does not fit, the paths that it
    /// has matched are held.
    pub fn copy_rules(&self, index: &Index, renamed: &[(String, String)]) -> Result<bool, Error> {
        if renamed.is_empty() {
            return Ok(false);
        }
        let rules = Privacy::load(self, index)?;
        let file = self.root().join(IGNORE_FILE);
        let Ok(Ok(mut text)) = read_regular(&file, MAX_RULES).map(String::from_utf8) else {
            return Ok(false);
        };

        let old_length = text.len();
        for (from, to) in renamed {
            let copied = copy_rules(&text, from, to, rules.folds_case);
            if let Some(copied) = copied.filter(|copied| copied.len() as u64 <= MAX_RULES) {
                text = copied;
            }
        }
        if text.len() == old_length
            || rules.sources.flaws.contains_key(IGNORE_FILE)
            || Patterns::compile(true, text.lines(), rules.folds_case).is_none()
        {
            return Ok(false);
        }

        let next = self.state_path(NEXT_RULES);
        let replace = || {
            durable_fs::write_atomic(&next, text.as_bytes(), file.metadata()?.mode() & 0o777)?;
            durable_fs::rename_durably(&next, &file)
        };
        Ok(replace().is_ok())
    }
}

/// Returns `text` with further lines that ignore below `to` what it ignores below `from`. Returns
/// `None` if it needs none. The old lines stay, because a device may still have the old path.
fn copy_rules(text: &str, from: &str, to: &str, folds_case: bool) -> Option<String> {
    let body = text.trim_start_matches(BYTE_ORDER_MARK);
    let mut offset = text.len() - body.len();
    let mut rules = Vec::new();
    for line in body.split_inclusive('\n') {
        let rule = trim_line(line.trim_end_matches(['\n', '\r']));
        match rule.strip_prefix('!') {
            Some(pattern) => rules.push((offset, "!", pattern)),
            None if rule.is_empty() || rule.starts_with('#') => {}
            None => rules.push((offset, "", rule)),
        }
        offset += line.len();
    }

    let below = |directory| {
        rules.iter().flat_map(move |&(offset, sign, pattern)| {
            let pattern = without_leading_dots(pattern);
            let rests: Vec<String> = remainders(&pattern, directory, folds_case).collect();
            rests.into_iter().map(move |rest| (offset, sign, rest))
        })
    };
    let mut present: HashSet<_> = below(to).map(|(_, sign, rest)| (sign, rest)).collect();
    // A negation is needed only to limit a copied pattern.
    let copies: Vec<_> = below(from)
        .filter(|(_, sign, rest)| present.insert((*sign, rest.clone())))
        .skip_while(|(_, sign, _)| !sign.is_empty())
        .collect();
    let &(first, ..) = copies.first()?;

    // The last matching line decides. The existing negations must apply to the copies too, and a
    // copied negation must not relax the patterns from which it was copied.
    let has_negation = rules.iter().any(|(_, sign, _)| !sign.is_empty());
    let (before, after) = text.split_at(if has_negation { first } else { text.len() });
    let mut result = before.to_owned();
    if !has_negation && !before.ends_with('\n') {
        result.push('\n');
    }
    for (_, sign, rest) in copies {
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
