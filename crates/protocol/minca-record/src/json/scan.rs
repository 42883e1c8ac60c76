//! Finds the next byte of a JSON string that needs escaping, eight bytes at a time.

const LOW_BITS: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// The length of the prefix of `bytes` before the first `"`, `\` or byte below 0x20.
///
/// The same bytes end a run when parsing and must be escaped when serializing.
pub(super) fn plain_run(bytes: &[u8]) -> usize {
    let mut offset = 0;
    while let Some(chunk) = bytes.get(offset..).and_then(|rest| rest.first_chunk::<8>()) {
        let special = special_bytes(u64::from_le_bytes(*chunk));
        if special != 0 {
            return offset + (special.trailing_zeros() / 8) as usize;
        }
        offset += 8;
    }
    let rest = &bytes[offset..];
    offset
        + rest
            .iter()
            .position(|&byte| is_special(byte))
            .unwrap_or(rest.len())
}

fn is_special(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

/// Sets the high bit of each special byte in `word`. Only the lowest set bit is reliable: a borrow
/// can set bits above it, but never below. Bytes from 0x80 up are masked out.
fn special_bytes(word: u64) -> u64 {
    let quote = word ^ (LOW_BITS * b'"' as u64);
    let backslash = word ^ (LOW_BITS * b'\\' as u64);
    let found = quote.wrapping_sub(LOW_BITS)
        | backslash.wrapping_sub(LOW_BITS)
        | word.wrapping_sub(LOW_BITS * 0x20);
    found & !word & HIGH_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn scan_matches_naive_search_for_every_byte_and_position() {
        for byte in 0..=255u8 {
            for position in 0..200 {
                let mut bytes = vec![b'a'; 200];
                bytes[position] = byte;
                let expected = if is_special(byte) { position } else { 200 };
                assert_eq!(
                    plain_run(&bytes),
                    expected,
                    "byte {byte:#04x} at {position}"
                );
            }
        }
    }

    proptest! {
        #[test]
        fn run_ends_at_the_first_special_byte(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let expected = bytes.iter().position(|&b| is_special(b)).unwrap_or(bytes.len());
            prop_assert_eq!(plain_run(&bytes), expected);
        }
    }
}
