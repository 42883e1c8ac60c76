//! The rules that stay in force although another account has removed, overridden or escaped them.
//! They are texts in git's syntax, each relative to a directory.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Deserialize, Serialize};

use super::lines::{from_above, lines_below, patterns_in, retain_rules, rules_in};
use crate::worktree::names::{is_at_or_below, relocate};

/// The most bytes of all texts together.
const MAX_BYTES: usize = 4 << 20;
/// The most texts of one directory.
const MAX_TEXTS: usize = 256;
/// The pattern that stands in for the texts beyond those limits. It matches every name. Unlike `*`,
/// it also applies in an included directory.
pub(super) const EVERY_NAME: &str = "?*";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptText {
    pub(super) rules: String,
    /// The patterns of the negations that have overridden `rules`, one on each line. If there are
    /// any, `rules` apply only to the paths that they match.
    pub(super) overrides: String,
}

impl KeptText {
    /// Returns the sign and the lines by which the user knows this text.
    pub(super) fn named(&self) -> (&'static str, &str) {
        match &*self.overrides {
            "" => ("", &self.rules),
            overrides => ("!", overrides),
        }
    }

    /// Whether the order of its lines means nothing.
    fn is_plain(&self) -> bool {
        self.overrides.is_empty() && rules_in(&self.rules).all(|(sign, _)| sign.is_empty())
    }
}

/// The kept texts by directory, which is empty for the root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kept(pub(super) BTreeMap<String, Vec<KeptText>>);

impl Kept {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &KeptText)> {
        self.0
            .iter()
            .flat_map(|(directory, texts)| texts.iter().map(|text| (directory.as_str(), text)))
    }

    /// Keeps `rules` in force below `directory`. See [`KeptText`].
    pub(super) fn add(&mut self, directory: &str, rules: String, overrides: String) {
        let mut new = KeptText { rules, overrides };
        if patterns_in(&new.rules).next().is_none() {
            return;
        }
        let size = |text: &KeptText| text.rules.len() + text.overrides.len();
        let bytes: usize = self.iter().map(|(_, text)| size(text)).sum();
        let texts = self.0.entry(directory.to_owned()).or_default();
        if texts.contains(&new) {
            return;
        }
        if bytes + size(&new) > MAX_BYTES || texts.len() >= MAX_TEXTS {
            new.rules = format!("{EVERY_NAME}\n");
            new.overrides.clear();
        }

        let is_plain = new.is_plain();
        for text in texts.iter_mut() {
            if is_plain && text.is_plain() {
                return add_lines(&mut text.rules, &new.rules);
            }
            if text.rules == new.rules && !text.overrides.is_empty() && !new.overrides.is_empty() {
                return add_lines(&mut text.overrides, &new.overrides);
            }
        }
        texts.push(new);
    }

    /// Keeps in force below `directory` what the rules `before` ignore and the rules `after` may
    /// not.
    pub(super) fn add_difference(&mut self, directory: &str, before: &str, after: &str) {
        self.add_removed(directory, before, after);
        let overrides = new_negations(before, after);
        if !overrides.is_empty() {
            self.add(directory, before.to_owned(), overrides);
        }
    }

    /// Keeps the rules of `before` that `after` lacks, with the negations that limit them.
    pub(super) fn add_removed(&mut self, directory: &str, before: &str, after: &str) {
        let remaining: HashSet<_> = rules_in(after).collect();
        let rules = rules_in(before)
            .filter(|line| !line.0.is_empty() || !remaining.contains(line))
            .skip_while(|(sign, _)| !sign.is_empty())
            .flat_map(|(sign, pattern)| [sign, pattern, "\n"]);
        self.add(directory, rules.collect(), String::new());
    }

    /// Keeps below `to` what is kept below `from`, for a directory's rename.
    pub(super) fn copy(&mut self, from: &str, to: &str, folds_case: bool) {
        let is_relevant = |at: &str| is_at_or_below(at, from) || is_at_or_below(from, at);
        let texts = self.iter().filter(|(directory, _)| is_relevant(directory));
        let texts: Vec<(String, KeptText)> = texts
            .map(|(directory, text)| (directory.to_owned(), text.clone()))
            .collect();

        for (directory, KeptText { rules, overrides }) in texts {
            let below = |text: &str, path| lines_below(text, &directory, path, folds_case);
            if let Some(moved) = relocate(&directory, from, to) {
                self.add(&moved, rules, overrides);
            } else if overrides.is_empty() {
                self.add_difference(to, &below(&rules, from), &below(&rules, to));
            } else {
                let [old, new] = [from, to].map(|at| (below(&rules, at), below(&overrides, at)));
                if old != new && !old.1.is_empty() {
                    self.add(to, old.0, old.1);
                }
            }
        }
    }

    /// Ends the lines whose [`name`] `is_ended` accepts.
    pub(super) fn end(&mut self, is_ended: impl Fn(&str) -> bool) {
        self.0.retain(|directory, texts| {
            texts.retain_mut(|text| {
                let (sign, lines) = text.named();
                let rest = retain_rules(lines, |line| !is_ended(&name(directory, sign, line)));
                let stays = patterns_in(&rest).next().is_some();
                match sign {
                    "" => text.rules = rest,
                    _ => text.overrides = rest,
                }
                stays
            });
            !texts.is_empty()
        });
    }
}

/// Returns a line of `directory` as a line of `.hubignore`, which is how `hub unignore` names it.
pub(super) fn name(directory: &str, sign: &str, pattern: &str) -> String {
    [sign, &from_above(pattern, directory)].concat()
}

/// Appends those of the `new` lines that `text` lacks.
fn add_lines(text: &mut String, new: &str) {
    let known: HashSet<&str> = text.lines().collect();
    let lines = new.lines().filter(|line| !known.contains(line));
    let lines: String = lines.flat_map(|line| [line, "\n"]).collect();
    text.push_str(&lines);
}

/// Returns the patterns of the negations in `after` that follow a rule which they did not follow in
/// `before`. The last matching line decides, so only those can override a remaining rule.
fn new_negations(before: &str, after: &str) -> String {
    let positions: HashMap<_, usize> = rules_in(before).zip(1..).collect();
    let mut latest_rule = 0;
    let mut negations = String::new();
    for line in rules_in(after) {
        let position = positions.get(&line).copied().unwrap_or(0);
        match line {
            ("", _) => latest_rule = latest_rule.max(position),
            (_, pattern) if position < latest_rule => {
                // As a line of its own, the pattern must not turn into a comment or a negation.
                negations.extend(pattern.starts_with(['#', '!']).then_some('\\'));
                negations.extend([pattern, "\n"]);
            }
            _ => {}
        }
    }
    negations
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::worktree::privacy::files::Texts;
    use crate::worktree::privacy::matcher::Matcher;

    fn ignores(text: &str, kept: &Kept, path: &str) -> bool {
        let texts = Texts::from([(".gitignore".to_owned(), text.to_owned())]);
        let mut matcher = Matcher::default();
        matcher.set(&texts, kept);
        matcher.decide(path, false, None, || false).is_some()
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 60,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_path_is_ignored_exactly_if_either_text_ignores_it(
            before in r"(!?(a|b|\*\.x|a\.x|/d/b)\n){0,5}",
            after in r"(!?(a|b|\*\.x|a\.x|/d/b)\n){0,5}",
        ) {
            let mut kept = Kept::default();
            kept.add_difference("", &before, &after);
            for path in ["a", "d/b", "a.x", "b.x"] {
                let none = Kept::default();
                let expected = ignores(&before, &none, path) || ignores(&after, &none, path);
                prop_assert_eq!(ignores(&after, &kept, path), expected, "{}", path);
            }
        }
    }

    #[test]
    fn beyond_the_limit_every_new_path_of_the_directory_waits() {
        let mut kept = Kept::default();
        for count in 0..2 * MAX_TEXTS {
            kept.add("app", format!("{count}\n!x\n"), String::new());
        }
        assert_eq!(kept.iter().count(), MAX_TEXTS + 1);
        assert!(ignores("", &kept, "app/new") && !ignores("", &kept, "new"));

        kept.end(|_| true);
        assert_eq!(kept, Kept::default());
    }
}
