//! Parses and formats JSON numbers (02 §1): binary64, rounded to nearest even, and formatted like
//! ECMAScript's `Number::toString`.

use super::parser::JsonErrorKind;

/// Integers with at most this many digits are exact in binary64.
const EXACT_DIGITS: usize = 15;

/// Parses the number at the start of `rest` and returns its value and length in bytes. An error
/// includes its byte offset.
pub(super) fn parse_number(rest: &str) -> Result<(f64, usize), (usize, JsonErrorKind)> {
    let bytes = rest.as_bytes();
    let digits_from = |start: usize| {
        let run = &bytes[start..];
        start
            + run
                .iter()
                .position(|byte| !byte.is_ascii_digit())
                .unwrap_or(run.len())
    };
    let required_digits_from = |start: usize| match digits_from(start) {
        end if end == start => Err((start, expected_digit(bytes.get(start)))),
        end => Ok(end),
    };

    let negative = bytes.first() == Some(&b'-');
    let start = usize::from(negative);
    let mut end = match bytes.get(start) {
        Some(b'0') => start + 1,
        _ => required_digits_from(start)?,
    };
    let whole = &bytes[start..end];
    let mut is_whole = true;
    if bytes.get(end) == Some(&b'.') {
        is_whole = false;
        end = required_digits_from(end + 1)?;
    }
    if let Some(b'e' | b'E') = bytes.get(end) {
        is_whole = false;
        let signed = matches!(bytes.get(end + 1), Some(b'+' | b'-'));
        end = required_digits_from(end + 1 + usize::from(signed))?;
    }

    if is_whole && whole.len() <= EXACT_DIGITS {
        let value = whole
            .iter()
            .fold(0u64, |value, digit| value * 10 + u64::from(digit - b'0'))
            as f64;
        return Ok((if negative { -value } else { value }, end));
    }
    // The syntax was checked above, so `parse` cannot fail. An overflow yields infinity.
    let value: f64 = rest[..end]
        .parse()
        .map_err(|_| (0, JsonErrorKind::NumberOverflow))?;
    if !value.is_finite() {
        return Err((0, JsonErrorKind::NumberOverflow));
    }
    Ok((value, end))
}

/// Formats the number like ECMAScript. Non-finite numbers become `null`.
pub(super) fn write_number(number: f64, out: &mut Vec<u8>) {
    if !number.is_finite() {
        out.extend_from_slice(b"null");
        return;
    }
    out.extend_from_slice(ryu_js::Buffer::new().format_finite(number).as_bytes());
}

fn expected_digit(found: Option<&u8>) -> JsonErrorKind {
    match found {
        Some(&found) => JsonErrorKind::Unexpected {
            expected: "a digit",
            found,
        },
        None => JsonErrorKind::UnexpectedEnd,
    }
}
