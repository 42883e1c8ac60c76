//! Recovery codes: an account's seed in Crockford base32 (01 §2).

use thiserror::Error;

use super::Account;

const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const SYMBOLS: usize = 26;
const GROUP: usize = 4;

/// The text is not a recovery code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "expected a recovery code of 26 letters and digits, such as XXXX-XXXX-XXXX-XXXX-XXXX-XXXX-XX"
)]
pub struct RecoveryCodeError;

impl Account {
    /// Returns the recovery code. Like the seed, it gives full control of the account.
    pub fn recovery_code(&self) -> String {
        let mut bits = u128::from_be_bytes(self.seed);
        let mut code = String::new();
        for index in 0..SYMBOLS {
            if index > 0 && index % GROUP == 0 {
                code.push('-');
            }
            code.push(char::from(ALPHABET[(bits >> 123) as usize]));
            bits <<= 5;
        }
        code
    }

    /// Parses a recovery code. Ignores case, hyphens and whitespace, and corrects `O`, `I`, `L` and
    /// `U`. The code has no checksum, so any other typo yields a different account.
    ///
    /// # Errors
    /// [`RecoveryCodeError`] if the code has the wrong length or an invalid character.
    pub fn from_recovery_code(code: &str) -> Result<Account, RecoveryCodeError> {
        let symbols = code.chars().filter(|c| *c != '-' && !c.is_whitespace());
        let values: Option<Vec<u128>> = symbols.map(symbol_value).collect();
        let values = values.filter(|values| values.len() == SYMBOLS);
        let values = values.ok_or(RecoveryCodeError)?;
        // The last symbol has three bits of the seed and two of padding.
        let head = values[..SYMBOLS - 1].iter();
        let head = head.fold(0, |bits, value| bits << 5 | value);
        let bits = head << 3 | values[SYMBOLS - 1] >> 2;
        Ok(Account::from_seed(bits.to_be_bytes()))
    }
}

fn symbol_value(symbol: char) -> Option<u128> {
    let symbol = match symbol.to_ascii_uppercase() {
        'O' => '0',
        'I' | 'L' => '1',
        'U' => 'V',
        other => other,
    };
    let index = ALPHABET.iter().position(|byte| char::from(*byte) == symbol);
    index.map(|index| index as u128)
}

#[cfg(test)]
mod tests {
    use minca_record::hex;

    use super::*;

    fn seed(code: &str) -> Result<String, RecoveryCodeError> {
        Account::from_recovery_code(code).map(|account| hex::encode(account.seed()))
    }

    #[test]
    fn codes_match_the_examples_in_part_01() {
        for (code, expected) in [
            (
                "008J-4CT4-ANK7-F24S-NAXW-SQFE-ZW",
                "00112233445566778899aabbccddeeff",
            ),
            (
                "K7N6-ERYP-68TZ-A7HN-VJW3-QWKN-CG",
                "99ea6763d63235f51e35dcb83bf27564",
            ),
        ] {
            assert_eq!(seed(code).unwrap(), expected);
            let account = Account::from_seed(hex::decode_exact(expected).unwrap());
            assert_eq!(account.recovery_code(), code);
        }
    }

    #[test]
    fn common_typos_are_corrected_and_other_input_is_rejected() {
        let expected = seed("008J-4CT4-ANK7-F24S-NAXW-SQFE-ZW");
        assert_eq!(seed(" oO8j 4ct4 ank7 f24s naxw sqfe zz\n"), expected);
        assert_eq!(seed(&"ILU".repeat(9)[1..]), seed(&"11V".repeat(9)[1..]));
        assert!(seed(&"ILU".repeat(9)[1..]).is_ok());
        for invalid in [
            "".to_owned(),
            "0".repeat(25),
            "0".repeat(27),
            "é".repeat(26),
        ] {
            assert_eq!(seed(&invalid), Err(RecoveryCodeError));
        }
    }
}
