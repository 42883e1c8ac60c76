//! The JSON string type. It may contain lone surrogates (02 §1) and is stored as WTF-8.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;

use compact_str::CompactString;

/// A JSON string with ECMAScript semantics: any sequence of UTF-16 code units.
///
/// It is stored as WTF-8, which extends UTF-8 with three-byte encodings of lone surrogates.
/// Surrogate pairs are always joined, so equal strings have equal bytes. Strings are ordered by
/// UTF-16 code unit, like the members of a canonical object.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Text(Repr);

/// `Surrogates` always contains a lone surrogate, so each string has one representation.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Repr {
    /// Most names and many values are short enough to need no allocation.
    Utf8(CompactString),
    Surrogates(Box<[u8]>),
}

impl Text {
    /// The string, or `None` if it contains a lone surrogate.
    pub fn as_str(&self) -> Option<&str> {
        match &self.0 {
            Repr::Utf8(text) => Some(text),
            Repr::Surrogates(_) => None,
        }
    }

    /// The string with each lone surrogate replaced by U+FFFD, as ECMAScript encodes it to UTF-8.
    pub fn to_string_lossy(&self) -> Cow<'_, str> {
        match self.as_str() {
            Some(text) => text.into(),
            None => String::from_utf16_lossy(&self.utf16_units().collect::<Vec<_>>()).into(),
        }
    }

    /// The WTF-8 bytes. They are valid UTF-8 unless the string contains a lone surrogate.
    pub fn as_wtf8(&self) -> &[u8] {
        match &self.0 {
            Repr::Utf8(text) => text.as_bytes(),
            Repr::Surrogates(bytes) => bytes,
        }
    }

    /// Length in UTF-16 code units, like ECMAScript's `length`. Most protocol limits use this unit.
    pub fn utf16_len(&self) -> usize {
        self.as_wtf8()
            .iter()
            .map(|&byte| match byte {
                0x80..=0xBF => 0,
                0xF0.. => 2,
                _ => 1,
            })
            .sum()
    }

    /// Length in Unicode code points. A lone surrogate counts as one.
    pub fn code_points(&self) -> usize {
        // Each code point has exactly one non-continuation byte.
        self.as_wtf8()
            .iter()
            .filter(|&&byte| !matches!(byte, 0x80..=0xBF))
            .count()
    }

    /// Whether the string has no characters.
    pub fn is_empty(&self) -> bool {
        self.as_wtf8().is_empty()
    }

    /// Builds a string from UTF-16 code units, joining surrogate pairs.
    pub fn from_utf16(units: &[u16]) -> Text {
        let mut builder = TextBuilder::default();
        for &unit in units {
            builder.push_unit(unit);
        }
        builder.finish()
    }

    /// The UTF-16 code units of the string, in order.
    pub fn utf16_units(&self) -> impl Iterator<Item = u16> + '_ {
        Utf16Units::new(self.as_wtf8())
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Text {
        Text(Repr::Utf8(text.into()))
    }
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        Text(Repr::Utf8(text.into_boxed_str().into()))
    }
}

impl PartialEq<str> for Text {
    fn eq(&self, other: &str) -> bool {
        self.as_wtf8() == other.as_bytes()
    }
}

impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        self == *other
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Text) -> Ordering {
        cmp_utf16(self.as_wtf8(), other.as_wtf8())
    }
}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Text) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Vec::new();
        super::canonical::write_text(self, &mut out);
        f.write_str(&String::from_utf8_lossy(&out))
    }
}

/// Compares two WTF-8 strings by UTF-16 code unit.
///
/// This equals byte order, except when a character above U+FFFF (a surrogate pair) is compared with
/// a code unit from U+D800 up.
pub(super) fn cmp_utf16(a: &[u8], b: &[u8]) -> Ordering {
    let Some(index) = a.iter().zip(b).position(|(x, y)| x != y) else {
        return a.len().cmp(&b.len());
    };
    let x = a[index];
    let y = b[index];
    // Continuation bytes are below 0xED, so if this holds, both bytes start a character.
    let needs_utf16_order = (x >= 0xF0) != (y >= 0xF0) && x.min(y) >= 0xED;
    if !needs_utf16_order {
        return x.cmp(&y);
    }
    Utf16Units::new(&a[index..]).cmp(Utf16Units::new(&b[index..]))
}

/// Builds a [`Text`] from string slices and code units, joining surrogate pairs.
#[derive(Default)]
pub(super) struct TextBuilder {
    bytes: Vec<u8>,
    /// A high surrogate that may still be followed by a low one.
    pending_high: Option<u16>,
    has_lone: bool,
}

impl TextBuilder {
    pub(super) fn push_str(&mut self, text: &str) {
        if text.is_empty() {
            return;
        }
        self.flush_pending();
        self.bytes.extend_from_slice(text.as_bytes());
    }

    pub(super) fn push_unit(&mut self, unit: u16) {
        if let Some(high) = self.pending_high
            && let 0xDC00..=0xDFFF = unit
        {
            self.pending_high = None;
            let code = 0x10000 + ((u32::from(high) - 0xD800) << 10) + (u32::from(unit) - 0xDC00);
            self.push_code(code);
            return;
        }
        self.flush_pending();
        match unit {
            0xD800..=0xDBFF => self.pending_high = Some(unit),
            0xDC00..=0xDFFF => self.push_lone(unit),
            _ => self.push_code(u32::from(unit)),
        }
    }

    pub(super) fn finish(mut self) -> Text {
        self.flush_pending();
        if self.has_lone {
            return Text(Repr::Surrogates(self.bytes.into_boxed_slice()));
        }
        match String::from_utf8(self.bytes) {
            Ok(text) => Text::from(text),
            // Unreachable: only lone surrogates produce invalid UTF-8, and they set `has_lone`.
            Err(error) => Text(Repr::Surrogates(error.into_bytes().into_boxed_slice())),
        }
    }

    fn flush_pending(&mut self) {
        if let Some(high) = self.pending_high.take() {
            self.push_lone(high);
        }
    }

    fn push_lone(&mut self, unit: u16) {
        self.has_lone = true;
        let [_, low] = unit.to_be_bytes();
        let middle = 0x80 | ((unit >> 6) & 0x3F) as u8;
        self.bytes
            .extend_from_slice(&[0xED, middle, 0x80 | (low & 0x3F)]);
    }

    fn push_code(&mut self, code: u32) {
        if let Some(character) = char::from_u32(code) {
            self.bytes
                .extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
}

/// The UTF-16 code units of a WTF-8 string.
struct Utf16Units<'a> {
    rest: &'a [u8],
    low: Option<u16>,
}

impl<'a> Utf16Units<'a> {
    fn new(wtf8: &'a [u8]) -> Utf16Units<'a> {
        Utf16Units {
            rest: wtf8,
            low: None,
        }
    }
}

impl Iterator for Utf16Units<'_> {
    type Item = u16;

    fn next(&mut self) -> Option<u16> {
        if let Some(low) = self.low.take() {
            return Some(low);
        }
        let tail = |byte: u8| u32::from(byte & 0x3F);
        let (code, rest) = match *self.rest {
            [a, b, c, d, ref rest @ ..] if a >= 0xF0 => (
                u32::from(a & 0x07) << 18 | tail(b) << 12 | tail(c) << 6 | tail(d),
                rest,
            ),
            [a, b, c, ref rest @ ..] if (0xE0..0xF0).contains(&a) => {
                (u32::from(a & 0x0F) << 12 | tail(b) << 6 | tail(c), rest)
            }
            [a, b, ref rest @ ..] if (0xC0..0xE0).contains(&a) => {
                (u32::from(a & 0x1F) << 6 | tail(b), rest)
            }
            [a, ref rest @ ..] => (u32::from(a), rest),
            [] => return None,
        };
        self.rest = rest;
        if code < 0x10000 {
            return Some(code as u16);
        }
        self.low = Some(0xDC00 + ((code - 0x10000) & 0x3FF) as u16);
        Some(0xD800 + ((code - 0x10000) >> 10) as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Code units, biased towards surrogates and the end of the BMP.
    fn units() -> impl Strategy<Value = Vec<u16>> {
        let unit = prop_oneof![
            0x00u16..0x80,
            0x80u16..0x900,
            0xD7F0u16..0xD810,
            0xD800u16..0xDC00,
            0xDBF0u16..0xDC10,
            0xDC00u16..0xE000,
            0xDFF0u16..0xE010,
            0xFFF0u16..=0xFFFF,
            any::<u16>(),
        ];
        proptest::collection::vec(unit, 0..6)
    }

    #[test]
    fn surrogate_pairs_are_joined_and_lone_surrogates_are_preserved() {
        assert_eq!(Text::from_utf16(&[0xD83D, 0xDE00]), Text::from("😀"));
        assert_eq!(Text::from("😀").utf16_len(), 2);
        let lone = Text::from_utf16(&[0xDE00, 0xD83D]);
        assert_eq!(lone.as_str(), None);
        assert_eq!(lone.as_wtf8(), [0xED, 0xB8, 0x80, 0xED, 0xA0, 0xBD]);
        assert_eq!(lone.utf16_len(), 2);
        assert_eq!(lone.code_points(), 2);
        assert_eq!(Text::from("😀é").code_points(), 2);
    }

    proptest! {
        #[test]
        fn code_units_round_trip(units in units()) {
            let text = Text::from_utf16(&units);
            prop_assert_eq!(text.utf16_units().collect::<Vec<_>>(), units.clone());
            prop_assert_eq!(text.utf16_len(), units.len());
            prop_assert_eq!(text.as_str().map(str::to_owned), String::from_utf16(&units).ok());
        }

        #[test]
        fn strings_sort_by_code_unit(a in units(), b in units()) {
            prop_assert_eq!(Text::from_utf16(&a).cmp(&Text::from_utf16(&b)), a.cmp(&b));
        }

        #[test]
        fn strings_with_a_common_prefix_sort_by_code_unit(prefix in units(), a in units(), b in units()) {
            let a = [prefix.clone(), a].concat();
            let b = [prefix, b].concat();
            prop_assert_eq!(Text::from_utf16(&a).cmp(&Text::from_utf16(&b)), a.cmp(&b));
            prop_assert_eq!(Text::from_utf16(&a) == Text::from_utf16(&b), a == b);
        }
    }
}
