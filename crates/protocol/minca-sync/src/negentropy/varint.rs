//! Varints: base 128, most significant group first (05 §3.1).

use super::NegentropyError;

/// The largest value that a decoder accepts (05 §3.1).
pub const MAX: u64 = (1 << 53) - 1;

/// Appends `value`. Any `u64` can be encoded, but peers reject values above [`MAX`].
pub fn write(out: &mut Vec<u8>, value: u64) {
    let groups = (64 - (value | 1).leading_zeros()).div_ceil(7);
    for group in (1..groups).rev() {
        out.push(0x80 | ((value >> (7 * group)) & 0x7f) as u8);
    }
    out.push((value & 0x7f) as u8);
}

/// Reads a varint at `offset` and advances `offset` past it. Leading zero groups are accepted.
///
/// # Errors
/// Returns [`NegentropyError::Truncated`] at the end of input, or
/// [`NegentropyError::VarintTooLarge`] above [`MAX`].
pub fn read(bytes: &[u8], offset: &mut usize) -> Result<u64, NegentropyError> {
    let mut value: u64 = 0;
    loop {
        let byte = *bytes.get(*offset).ok_or(NegentropyError::Truncated)?;
        *offset += 1;
        value = (value << 7) | u64::from(byte & 0x7f);
        if value > MAX {
            return Err(NegentropyError::VarintTooLarge);
        }
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
}
