//! Incremental UTF-8 validation.

/// Buffers at most the three bytes of a split character.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Utf8Validator {
    partial: [u8; 4],
    partial_len: usize,
}

impl Utf8Validator {
    /// Whether the input so far is a prefix of valid UTF-8.
    pub(crate) fn feed(&mut self, mut part: &[u8]) -> bool {
        while self.partial_len > 0 {
            let Some((&next, rest)) = part.split_first() else {
                return true;
            };
            self.partial[self.partial_len] = next;
            self.partial_len += 1;
            part = rest;
            match std::str::from_utf8(&self.partial[..self.partial_len]) {
                Ok(_) => self.partial_len = 0,
                // Four bytes always decode to a character or an error, so the array is never
                // overrun.
                Err(error) if error.error_len().is_none() => {}
                Err(_) => return false,
            }
        }
        let Err(error) = std::str::from_utf8(part) else {
            return true;
        };
        if error.error_len().is_some() {
            return false;
        }
        let partial = &part[error.valid_up_to()..];
        self.partial[..partial.len()].copy_from_slice(partial);
        self.partial_len = partial.len();
        true
    }

    /// Whether the input ends on a character boundary.
    pub(crate) fn is_complete(&self) -> bool {
        self.partial_len == 0
    }
}

#[cfg(test)]
mod tests {
    use super::Utf8Validator;
    use proptest::prelude::*;

    fn check(parts: &[&[u8]]) -> bool {
        let mut check = Utf8Validator::default();
        parts.iter().all(|part| check.feed(part)) && check.is_complete()
    }

    proptest! {
        #[test]
        fn incremental_validation_matches_std(
            text in "\\PC{0,20}",
            noise in prop::collection::vec(any::<u8>(), 0..3),
            cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..6),
        ) {
            let mut bytes = text.into_bytes();
            bytes.extend(noise);
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
            cuts.sort_unstable();
            let mut parts = Vec::new();
            let mut from = 0;
            for cut in cuts {
                parts.push(&bytes[from..cut]);
                from = cut;
            }
            parts.push(&bytes[from..]);
            prop_assert_eq!(check(&parts), std::str::from_utf8(&bytes).is_ok());
        }
    }
}
