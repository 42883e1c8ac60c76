//! Compares and merges texts line by line. The results depend only on the texts, so all devices
//! agree.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::ops::Range;

use gix_imara_diff::{
    Algorithm, Diff, Hunk, Interner, NoSliderHeuristic, Token, UnifiedDiffConfig,
    UnifiedDiffPrinter,
};

/// The number of lines, in both texts together, above which only [similar](are_similar) texts get a
/// full comparison. The library's cost limit still lets the time for other texts grow faster than
/// their length.
const LONG_COMPARISON_LINES: usize = 100_000;
/// The steps that [`are_similar`] may take, besides one for each line. They cover 2,000 to 3,000
/// changed lines in most texts.
const MAX_SIMILARITY_STEPS: usize = 5_000_000;

/// Returns whether a content is text, which means that it has no NUL byte.
pub(crate) fn is_text(content: &[u8]) -> bool {
    !content.contains(&0)
}

/// Returns the hunks from `old` to `new` in the unified format, or `None` if a content is binary.
pub(crate) fn unified_hunks(old: &[u8], new: &[u8]) -> Option<String> {
    if !is_text(old) || !is_text(new) {
        return None;
    }
    let mut table = LineTable::default();
    let old = table.add(old);
    let new = table.add(new);
    let diff = table.diff(&old, &new);
    let hunks = diff.unified_diff_with(&table, UnifiedDiffConfig::default(), &old, &new);
    Some(hunks.to_string())
}

/// The result of a three-way merge.
pub(crate) struct Merged<T> {
    pub(crate) content: T,
    /// Whether `content` lacks some of their changes, because those overlap ours.
    pub(crate) has_overlap: bool,
}

/// Applies the changes from `base` to `theirs` to `ours`, except those that overlap our changes.
pub(crate) fn merge(base: &[u8], ours: &[u8], theirs: &[u8]) -> Merged<Vec<u8>> {
    let mut table = LineTable::default();
    let base = table.add(base);
    let ours = table.add(ours);
    let theirs = table.add(theirs);
    let our_changes = table.changes(&base, &ours);
    let their_changes = table.changes(&base, &theirs);
    let missing = missing_changes(&base, &our_changes, &their_changes);
    let mut overlapping = Vec::new();
    for (position, change) in missing.iter().enumerate() {
        let first = our_changes.partition_point(|own| own.base.end < change.base.start);
        let mut touching = our_changes[first..]
            .iter()
            .take_while(|own| own.base.start <= change.base.end);
        if touching.any(|own| table.overlap(own, change)) {
            overlapping.push(position);
        }
    }
    let has_overlap = !overlapping.is_empty();
    let omitted = table.with_moves(&base, &theirs, &missing, overlapping);
    let mut changes = our_changes;
    for (position, change) in missing.into_iter().enumerate() {
        if !omitted.contains(&position) {
            changes.push(change);
        }
    }
    changes.sort_by_key(|change| (change.base.start, change.base.end));
    let merged = apply(&base, 0..base.len(), &changes);
    let merged: Vec<_> = merged.iter().map(|&line| table.lines[line]).collect();
    Merged {
        content: merged.concat(),
        has_overlap,
    }
}

/// Merges two ignore files by appending to `ours` the lines that only `theirs` has. The merge keeps
/// every line, because losing an ignore rule could publish private files.
pub(super) fn union_of_lines(ours: &[u8], theirs: &[u8]) -> Vec<u8> {
    let known: HashSet<_> = lines(ours).map(<[u8]>::trim_ascii_end).collect();
    let added = lines(theirs).filter(|line| !known.contains(line.trim_ascii_end()));
    let ended = lines(ours)
        .chain(added)
        .flat_map(|line| [line, if line.ends_with(b"\n") { b"" } else { b"\n" }]);
    ended.collect::<Vec<_>>().concat()
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|&byte| byte == b'\n')
}

/// Replaces a range of the base's lines. An unchanged line separates any two changes of one side.
#[derive(Clone, PartialEq, Eq)]
struct Change<'a> {
    base: Range<usize>,
    added: &'a [Token],
}

/// Returns the lines in `range` of `base` after `changes`, which must be sorted and within that
/// range.
fn apply(base: &[Token], range: Range<usize>, changes: &[Change<'_>]) -> Vec<Token> {
    let mut result = Vec::new();
    let mut position = range.start;
    for change in changes {
        result.extend_from_slice(&base[position..change.base.start]);
        result.extend_from_slice(change.added);
        position = change.base.end;
    }
    result.extend_from_slice(&base[position..range.end]);
    result
}

/// Returns their changes that we have not made too. Two diffs can divide one edit differently, so
/// this function also compares the results of each run of changes that touch each other.
fn missing_changes<'a>(
    base: &[Token],
    mut ours: &[Change<'a>],
    mut theirs: &[Change<'a>],
) -> Vec<Change<'a>> {
    let mut missing = Vec::new();
    while let Some(first) = theirs.first() {
        ours = &ours[ours.partition_point(|own| own.base.end < first.base.start)..];
        let mut range = first.base.clone();
        let mut our_count = 0;
        let mut their_count = 1;
        loop {
            let touches = |change: &&Change<'a>| change.base.start <= range.end;
            let next = if let Some(change) = ours.get(our_count).filter(touches) {
                our_count += 1;
                change
            } else if let Some(change) = theirs.get(their_count).filter(touches) {
                their_count += 1;
                change
            } else {
                break;
            };
            range = range.start.min(next.base.start)..range.end.max(next.base.end);
        }
        let our_run = &ours[..our_count];
        let their_run = &theirs[..their_count];
        if apply(base, range.clone(), our_run) != apply(base, range, their_run) {
            for change in their_run {
                let found = our_run.binary_search_by_key(&change.base.start, |own| own.base.start);
                if !found.is_ok_and(|position| our_run[position] == *change) {
                    missing.push(change.clone());
                }
            }
        }
        ours = &ours[our_count..];
        theirs = &theirs[their_count..];
    }
    missing
}

/// Returns the number of lines with which both sequences start.
fn common_length<'a>(
    old: impl Iterator<Item = &'a Token>,
    new: impl Iterator<Item = &'a Token>,
) -> usize {
    old.zip(new).take_while(|(old, new)| old == new).count()
}

/// Returns whether Myers' search gets from `old` to `new` within [`MAX_SIMILARITY_STEPS`].
fn are_similar(old: &[Token], new: &[Token]) -> bool {
    let mut steps = 0;
    // For each number of deletions among the edits so far, the furthest position in `old` that they
    // reach.
    let mut furthest = vec![0_usize];
    loop {
        let edits = furthest.len() - 1;
        for (deletions, position) in furthest.iter_mut().enumerate() {
            let new_position = *position - deletions + (edits - deletions);
            let old_rest = old.get(*position..).unwrap_or_default();
            let new_rest = new.get(new_position..).unwrap_or_default();
            let length = common_length(old_rest.iter(), new_rest.iter());
            if length == old_rest.len() && length == new_rest.len() {
                return true;
            }
            *position += length;
            steps += length + 1;
            if steps > MAX_SIMILARITY_STEPS + old.len() {
                return false;
            }
        }
        furthest.push(0);
        for deletions in (1..furthest.len()).rev() {
            furthest[deletions] = furthest[deletions].max(furthest[deletions - 1] + 1);
        }
    }
}

/// Gives each distinct line of several texts a number, its token.
#[derive(Default)]
struct LineTable<'a> {
    lines: Interner<&'a [u8]>,
}

impl<'a> LineTable<'a> {
    /// Returns the tokens of a text's lines.
    fn add(&mut self, text: &'a [u8]) -> Vec<Token> {
        lines(text).map(|line| self.lines.intern(line)).collect()
    }

    /// Compares two texts with git's default algorithm, whose cost limit counts steps and not time.
    /// At that limit, or if long texts differ widely, the diff is still correct, but may be longer
    /// than necessary.
    fn diff(&self, old: &[Token], new: &[Token]) -> Diff {
        let mut diff = Diff::default();
        let token_count = self.lines.num_tokens() + 2;
        if old.len() + new.len() > LONG_COMPARISON_LINES && !are_similar(old, new) {
            let (masked_old, masked_new) = self.mask_differences(old, new);
            diff.compute_with(Algorithm::Myers, &masked_old, &masked_new, token_count);
        } else {
            diff.compute_with(Algorithm::Myers, old, new, token_count);
        }
        diff.postprocess_with(old, new, NoSliderHeuristic);
        diff
    }

    /// Returns both texts with only the [anchors](Self::anchors), and the equal lines next to an
    /// anchor or at either end. All other lines become tokens that the other text lacks, so a diff
    /// does not search for them.
    fn mask_differences(&self, old: &[Token], new: &[Token]) -> (Vec<Token>, Vec<Token>) {
        let mut masked_old = old.to_vec();
        let mut masked_new = new.to_vec();
        let mut anchors = self.anchors(old, new);
        anchors.push((old.len(), new.len()));
        let mut old_start = 0;
        let mut new_start = 0;
        for (old_end, new_end) in anchors {
            let prefix = common_length(
                old[old_start..old_end].iter(),
                new[new_start..new_end].iter(),
            );
            let old_gap = &mut masked_old[old_start + prefix..old_end];
            let new_gap = &mut masked_new[new_start + prefix..new_end];
            let suffix = common_length(old_gap.iter().rev(), new_gap.iter().rev());
            for (gap, offset) in [(old_gap, 0), (new_gap, 1)] {
                let length = gap.len() - suffix;
                gap[..length].fill(Token(self.lines.num_tokens() + offset));
            }
            old_start = old_end + 1;
            new_start = new_end + 1;
        }
        (masked_old, masked_new)
    }

    /// Returns the old and the new positions of the longest sequence of lines that occur once in
    /// each text, and have the same order in both.
    fn anchors(&self, old: &[Token], new: &[Token]) -> Vec<(usize, usize)> {
        let old_positions = self.unique_positions(old);
        let new_positions = self.unique_positions(new);
        // For each length, the old and the new position of the last line of the best sequence so
        // far.
        let mut ends: Vec<(usize, usize)> = Vec::new();
        let mut predecessors = vec![None; new.len()];
        for line in new {
            let index = line.0 as usize;
            if let Some(old_position) = old_positions[index]
                && let Some(position) = new_positions[index]
            {
                let length = ends.partition_point(|end| end.0 < old_position);
                predecessors[position] = ends[..length].last().copied();
                match ends.get_mut(length) {
                    Some(end) => *end = (old_position, position),
                    None => ends.push((old_position, position)),
                }
            }
        }
        let last = ends.last().copied();
        let mut anchors: Vec<_> =
            std::iter::successors(last, |anchor| predecessors[anchor.1]).collect();
        anchors.reverse();
        anchors
    }

    /// Returns, for each token, its position in `text` if it occurs there exactly once.
    fn unique_positions(&self, text: &[Token]) -> Vec<Option<usize>> {
        let mut positions = vec![None; self.lines.num_tokens() as usize];
        let mut is_seen = vec![false; positions.len()];
        for (position, line) in text.iter().enumerate() {
            let index = line.0 as usize;
            positions[index] = (!is_seen[index]).then_some(position);
            is_seen[index] = true;
        }
        positions
    }

    /// Returns the changes from `base` to `side`, in order.
    fn changes<'s>(&self, base: &[Token], side: &'s [Token]) -> Vec<Change<'s>> {
        let diff = self.diff(base, side);
        let to_change = |hunk: Hunk| Change {
            base: hunk.before.start as usize..hunk.before.end as usize,
            added: &side[hunk.after.start as usize..hunk.after.end as usize],
        };
        diff.hunks().map(to_change).collect()
    }

    /// Returns whether two changes that touch each other cannot both apply. Unlike in git, changes
    /// of adjacent lines can, unless that would repeat a line that both add, or join two lines.
    fn overlap(&self, ours: &Change<'_>, theirs: &Change<'_>) -> bool {
        let intersect = ours.base.start < theirs.base.end && theirs.base.start < ours.base.end;
        if intersect || ours.base == theirs.base {
            return true;
        }
        let last_of_first = if ours.base.end <= theirs.base.start {
            ours.added.last()
        } else {
            theirs.added.last()
        };
        let our_lines: HashSet<_> = ours.added.iter().collect();
        last_of_first.is_some_and(|&line| !self.lines[line].ends_with(b"\n"))
            || theirs.added.iter().any(|line| our_lines.contains(line))
    }

    /// Returns the positions `selected` in `changes`, and the positions of all changes that are
    /// linked to those by a line that `side` has moved. Applying only half of a move would drop or
    /// repeat the line.
    fn with_moves(
        &self,
        base: &[Token],
        side: &[Token],
        changes: &[Change<'_>],
        mut selected: Vec<usize>,
    ) -> HashSet<usize> {
        let base_positions = self.unique_positions(base);
        let side_positions = self.unique_positions(side);
        let mut links: HashMap<usize, Vec<usize>> = HashMap::new();
        for (target, change) in changes.iter().enumerate() {
            for line in change.added {
                let index = line.0 as usize;
                let Some(origin) = side_positions[index].and(base_positions[index]) else {
                    continue;
                };
                let source = changes.partition_point(|other| other.base.end <= origin);
                if changes
                    .get(source)
                    .is_some_and(|other| other.base.contains(&origin))
                {
                    links.entry(source).or_default().push(target);
                    links.entry(target).or_default().push(source);
                }
            }
        }
        let mut found = HashSet::new();
        while let Some(position) = selected.pop() {
            found.insert(position);
            selected.extend(links.remove(&position).unwrap_or_default());
        }
        found
    }

    fn write_line(&self, f: &mut impl fmt::Write, prefix: char, line: Token) -> fmt::Result {
        let text = String::from_utf8_lossy(self.lines[line]);
        write!(f, "{prefix}{text}")?;
        if !text.ends_with('\n') {
            f.write_str("\n\\ No newline at end of file\n")?;
        }
        Ok(())
    }
}

/// The library's own printer needs UTF-8, and its output for empty ranges and for a missing final
/// line break is not what `patch` expects.
impl UnifiedDiffPrinter for LineTable<'_> {
    fn display_header(
        &self,
        mut f: impl fmt::Write,
        old_start: u32,
        new_start: u32,
        old_length: u32,
        new_length: u32,
    ) -> fmt::Result {
        let range = |start: u32, length: u32| match length {
            0 => format!("{start},0"),
            1 => (start + 1).to_string(),
            _ => format!("{},{length}", start + 1),
        };
        let old = range(old_start, old_length);
        let new = range(new_start, new_length);
        writeln!(f, "@@ -{old} +{new} @@")
    }

    fn display_context_token(&self, mut f: impl fmt::Write, line: Token) -> fmt::Result {
        self.write_line(&mut f, ' ', line)
    }

    fn display_hunk(&self, mut f: impl fmt::Write, old: &[Token], new: &[Token]) -> fmt::Result {
        for &line in old {
            self.write_line(&mut f, '-', line)?;
        }
        for &line in new {
            self.write_line(&mut f, '+', line)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{Hash, Hasher};

    use super::*;

    /// Builds a text with one line for each character of `letters`. A final `!` removes the last
    /// line break.
    fn text(letters: &str) -> Vec<u8> {
        let text: String = letters.chars().flat_map(|letter| [letter, '\n']).collect();
        text.replace("\n!\n", "").into_bytes()
    }

    fn table(rows: impl Iterator<Item = usize>) -> String {
        rows.map(|row| row.to_string() + ",town\n").collect()
    }

    #[test]
    fn edits_of_different_lines_merge() {
        for (base, ours, theirs, expected) in [
            ("abcde", "Abcde", "abcdE", "AbcdE"),
            ("abc", "Abc", "aBc", "ABc"),
            ("abc", "AbC", "aBc", "ABC"),
            ("abc", "abC", "abcd", "abCd"),
            ("abc", "xabc", "Abc", "xAbc"),
            ("abc!", "aBc!", "abC!", "aBC!"),
            ("abcde", "AbCde", "abCdE", "AbCdE"),
            ("abcdef", "bcdaef", "abcdeF", "bcdaeF"),
        ] {
            for (ours, theirs) in [(ours, theirs), (theirs, ours)] {
                let merged = merge(&text(base), &text(ours), &text(theirs));
                assert_eq!(merged.content, text(expected), "{base} {ours} {theirs}");
                assert!(!merged.has_overlap, "{base} {ours} {theirs}");
            }
        }
    }

    #[test]
    fn our_side_wins_an_overlap_and_the_rest_merges() {
        for (base, first, second, if_first_wins, if_second_wins) in [
            ("abc", "aXc", "aYc", "aXc", "aYc"),
            ("abc", "ac", "aBc", "ac", "aBc"),
            ("abc", "abcx", "abcy", "abcx", "abcy"),
            ("ab", "axb", "Axb", "axb", "Axb"),
            ("a", "b!", "ac", "b!", "ac"),
            ("", "a", "b", "a", "b"),
            ("abcde", "AbXde", "abYdE", "AbXdE", "AbYdE"),
            // The first side moves `a` to the place where the second side inserts a line.
            ("abcd", "bcda", "abcdx", "bcda", "abcdx"),
        ] {
            let orders = [
                (first, second, if_first_wins),
                (second, first, if_second_wins),
            ];
            for (ours, theirs, expected) in orders {
                let merged = merge(&text(base), &text(ours), &text(theirs));
                assert_eq!(merged.content, text(expected), "{base} {ours} {theirs}");
                assert!(merged.has_overlap, "{base} {ours} {theirs}");
            }
        }
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn many_scattered_edits_merge() {
        let base = table(0..60_000);
        let ours = base.replace("0,town", "0,city").replace("2,town", "2,port");
        let edit = |text: &str| text.replace("6,town", "6,village");
        let merged = merge(base.as_bytes(), ours.as_bytes(), edit(&base).as_bytes());
        assert!(!merged.has_overlap);
        assert!(merged.content == edit(&ours).into_bytes());
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn a_reordered_table_keeps_each_row_once() {
        for rows in [2_000, LONG_COMPARISON_LINES] {
            let base = table(0..rows);
            let reordered = table((0..rows).map(|row| row * 7_919 % rows));
            let edited = base.replace("00,town", "00,city");
            for (ours, theirs) in [(&reordered, &edited), (&edited, &reordered)] {
                let merged = merge(base.as_bytes(), ours.as_bytes(), theirs.as_bytes());
                assert!(merged.has_overlap);
                let merged = String::from_utf8(merged.content).unwrap();
                let keys = merged.lines().map(|line| line.split_once(',').unwrap().0);
                let mut keys: Vec<usize> = keys.map(|key| key.parse().unwrap()).collect();
                keys.sort_unstable();
                assert!(keys.into_iter().eq(0..rows));
            }
        }
    }

    /// Builds a long text of the lines `0` and `1`, in an order that depends on `seed`.
    fn labels(seed: u8) -> Vec<u8> {
        let label = |row: usize| {
            let mut hasher = std::hash::DefaultHasher::new();
            (seed, row).hash(&mut hasher);
            [b'0' + u8::from(hasher.finish().is_multiple_of(2)), b'\n']
        };
        (0..LONG_COMPARISON_LINES).flat_map(label).collect()
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn long_texts_of_repeated_lines_in_another_order_are_not_searched() {
        let old = labels(1);
        let new = labels(2);
        let mut table = LineTable::default();
        let old = table.add(&old);
        let new = table.add(&new);
        let changes = table.changes(&old, &new);
        assert_eq!(changes.len(), 1);
        assert!(apply(&old, 0..old.len(), &changes) == new);
    }

    #[test]
    fn a_few_edits_of_a_long_text_of_repeated_lines_merge() {
        let edited = |rows: &[usize]| {
            let mut text = labels(1);
            for &row in rows {
                text[2 * row] = b'x';
            }
            text
        };
        let merged = merge(&edited(&[]), &edited(&[10, 90_000]), &edited(&[50_000]));
        assert!(!merged.has_overlap);
        assert!(merged.content == edited(&[10, 50_000, 90_000]));
    }

    #[test]
    fn a_line_that_moves_in_a_long_text_is_the_only_difference() {
        let rows = LONG_COMPARISON_LINES;
        let old = table(0..rows);
        let new = table((1..rows).chain([0]));
        let hunks = unified_hunks(old.as_bytes(), new.as_bytes()).unwrap();
        let changed = hunks.lines().filter(|line| line.starts_with(['-', '+']));
        assert_eq!(changed.collect::<Vec<_>>(), ["-0,town", "+0,town"]);
    }

    #[test]
    fn hunks_have_the_unified_format() {
        let hunks = |old, new| unified_hunks(&text(old), &text(new));
        let added = "@@ -0,0 +1 @@\n+a\n\\ No newline at end of file\n";
        assert_eq!(hunks("", "a!").unwrap(), added);
        assert_eq!(hunks("ab", "ab").unwrap(), "");
        assert_eq!(hunks("a", "\0"), None);
    }

    #[test]
    fn the_union_has_the_lines_of_both_sides_once() {
        assert_eq!(union_of_lines(&text("ab!"), &text("bca!")), text("abc"));
    }
}
