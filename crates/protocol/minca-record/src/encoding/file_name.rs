//! Percent-encoding for file names and store keys (05 §10, §14.2).

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode_byte, utf8_percent_encode};

/// The bytes that `encodeURIComponent` escapes.
const URI_COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'!')
    .remove(b'~')
    .remove(b'*')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')');

/// Encodes a key or path segment as a file name: every byte of its UTF-8 not in
/// `a-z 0-9 . _ -` becomes `%` and two upper-case hex digits (05 §14.2).
pub fn encode_file_name(key: &str) -> String {
    let mut name = String::with_capacity(key.len());
    for byte in key.bytes() {
        match byte {
            b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-' => name.push(char::from(byte)),
            _ => name.push_str(percent_encode_byte(byte)),
        }
    }
    name
}

/// The inverse of [`encode_file_name`]. Returns `None` for an invalid escape or invalid UTF-8.
///
/// Non-canonical encodings are accepted (05 §14.2). The result is a key and must not be used as a
/// path, because it may contain `/` or be `..`.
pub fn decode_file_name(name: &str) -> Option<String> {
    let mut bytes = name.bytes();
    let mut out = Vec::with_capacity(name.len());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        let high = hex_digit(bytes.next()?)?;
        let low = hex_digit(bytes.next()?)?;
        out.push(high << 4 | low);
    }
    String::from_utf8(out).ok()
}

/// Encodes like ECMAScript's `encodeURIComponent`, which leaves `A-Z a-z 0-9 - _ . ! ~ * ' ( )`
/// unescaped (05 §10, `i/` entries; 08 §14.1).
pub fn encode_uri_component(text: &str) -> String {
    utf8_percent_encode(text, URI_COMPONENT).to_string()
}

fn hex_digit(byte: u8) -> Option<u8> {
    char::from(byte)
        .to_digit(16)
        .and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn invalid_encodings_are_rejected() {
        for name in ["%", "%4", "%4g", "%FF", "a%"] {
            assert_eq!(decode_file_name(name), None, "{name}");
        }
        assert_eq!(decode_file_name("%41%2f").as_deref(), Some("A/"));
    }

    proptest! {
        #[test]
        fn any_key_round_trips_through_its_file_name(key in ".*") {
            let name = encode_file_name(&key);
            prop_assert_eq!(decode_file_name(&name), Some(key));
            prop_assert!(name.bytes().all(|byte| byte == b'%' || byte.is_ascii_uppercase()
                || matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-')));
        }
    }
}
