//! Matches most paths without the lines that need a regular expression. Compiling one for each of
//! a tree's `.gitignore` files would take longer than the rest of a scan.

use super::lines::{is_literal, rules_in};
use super::patterns::Patterns;

/// The simple lines of an ignore file, and a test for whether its other lines can match.
pub(super) struct Shortcut {
    simple: Patterns,
    /// For each other line, a text that every matching path contains.
    needles: Vec<String>,
}

impl Shortcut {
    /// Returns `None` if no path could use the shortcut.
    pub(super) fn compile(text: &str, folds_case: bool) -> Option<Shortcut> {
        if folds_case {
            return None;
        }
        let mut simple = String::new();
        let mut needles = Vec::new();
        for (sign, pattern) in rules_in(text) {
            let extension = pattern.strip_prefix("*.");
            if is_literal(pattern)
                || extension.is_some_and(|text| text.bytes().all(|c| c.is_ascii_alphanumeric()))
            {
                simple.extend([sign, pattern, "\n"]);
            } else {
                needles.push(needle(pattern)?.to_owned());
            }
        }
        Some(Shortcut {
            simple: Patterns::compile(&simple, folds_case)?,
            needles,
        })
    }

    /// Returns patterns that decide about `path` as the whole file does, if the simple ones do.
    pub(super) fn patterns_for(&self, path: &str) -> Option<&Patterns> {
        let may_match = |needle: &String| path.contains(needle);
        (path.is_ascii() && !self.needles.iter().any(may_match)).then_some(&self.simple)
    }
}

/// Returns the longest text that every path contains which `pattern` matches.
fn needle(pattern: &str) -> Option<&str> {
    if !pattern.is_ascii() || pattern.contains(['{', '}', '\\']) {
        return None;
    }
    let before_classes = pattern.split('[').next()?;
    let after_classes = pattern.rsplit(']').next()?;
    [before_classes, after_classes]
        .into_iter()
        .flat_map(|part| part.split(['*', '?', '/', '[', ']']))
        .filter(|run| !run.is_empty())
        .max_by_key(|run| run.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 200,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_shortcut_decides_as_the_whole_file_does(
            text in r"(!?(a|b|\.|/|\*|\*\*|\?|\[ab\]|\[!a\]|\[|\]| ){1,4}\n){1,4}",
            paths in prop::collection::vec(r"(a|b|a\.b|ab)(/(a|b|a\.b|ab)){0,2}", 20),
            is_directory: bool,
        ) {
            let whole = Patterns::compile(&text, false).unwrap();
            let shortcut = Shortcut::compile(&text, false);
            for path in &paths {
                let decide = |patterns: &Patterns| {
                    patterns.matched(path, is_directory).inner().map(ToString::to_string)
                };
                if let Some(simple) = shortcut.as_ref().and_then(|known| known.patterns_for(path)) {
                    prop_assert_eq!(decide(simple), decide(&whole));
                }
            }
        }
    }
}
