//! Differential test of `like` patterns against a naive matcher.

use arbitrary::{Arbitrary, Unstructured};
use minca_record::json::Text;
use minca_record::policy::Pattern;

#[derive(Debug, Arbitrary)]
struct Input {
    pattern: Vec<Unit>,
    text: Vec<Unit>,
}

/// A tiny alphabet, so that patterns often match. It includes both halves of a surrogate pair.
#[derive(Debug, Clone, Copy, Arbitrary)]
enum Unit {
    Star,
    Backslash,
    A,
    B,
    Accented,
    High,
    Low,
}

/// Maximum pattern and text length, because the naive matcher is slow.
const MAX_LEN: usize = 64;

/// Checks one input.
pub fn run(data: &[u8]) {
    let Ok(mut input) = Input::arbitrary_take_rest(Unstructured::new(data)) else {
        return;
    };
    input.pattern.truncate(MAX_LEN);
    input.text.truncate(MAX_LEN);
    let pattern = to_text(&input.pattern);
    let text = to_text(&input.text);
    assert_eq!(
        Pattern::new(&pattern).matches(&text),
        matches(&symbols(&pattern), &characters(&text)),
        "{pattern:?} on {text:?}"
    );
}

fn to_text(units: &[Unit]) -> Text {
    let units: Vec<u16> = units
        .iter()
        .map(|unit| match unit {
            Unit::Star => u16::from(b'*'),
            Unit::Backslash => u16::from(b'\\'),
            Unit::A => u16::from(b'a'),
            Unit::B => u16::from(b'b'),
            Unit::Accented => 0xE9,
            Unit::High => 0xD83D,
            Unit::Low => 0xDE00,
        })
        .collect();
    Text::from_utf16(&units)
}

/// Decodes code points. A lone surrogate counts as one.
fn characters(text: &Text) -> Vec<u32> {
    let units: Vec<u16> = text.utf16_units().collect();
    char::decode_utf16(units)
        .map(|decoded| match decoded {
            Ok(character) => u32::from(character),
            Err(lone) => u32::from(lone.unpaired_surrogate()),
        })
        .collect()
}

/// Tokenizes a pattern into literal characters and wildcards (`None`).
fn symbols(pattern: &Text) -> Vec<Option<u32>> {
    let characters = characters(pattern);
    let mut symbols = Vec::new();
    let mut index = 0;
    while let Some(&character) = characters.get(index) {
        let star = u32::from(b'*');
        if character == u32::from(b'\\') && characters.get(index + 1) == Some(&star) {
            symbols.push(Some(star));
            index += 2;
            continue;
        }
        symbols.push((character != star).then_some(character));
        index += 1;
    }
    symbols
}

/// Matches by dynamic programming over all prefixes of the pattern and the text.
fn matches(pattern: &[Option<u32>], text: &[u32]) -> bool {
    let mut row = vec![false; text.len() + 1];
    row[0] = true;
    for symbol in pattern {
        let previous = row.clone();
        for end in 0..=text.len() {
            row[end] = match symbol {
                None => previous[..=end].contains(&true),
                Some(symbol) => end > 0 && previous[end - 1] && text[end - 1] == *symbol,
            };
        }
    }
    row[text.len()]
}
