//! Compares base64url, which uses SIMD instructions for long inputs, with two scalar codecs.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use data_encoding::BASE64URL_NOPAD;
use minca_record::base64url::{self, Base64UrlError};
use proptest::prelude::*;

/// Asserts that all decoders agree on `text`, and that accepted text is the only encoding.
fn check_decoding(text: &str) {
    let decoded = base64url::decode(text).ok();
    assert_eq!(decoded, URL_SAFE_NO_PAD.decode(text).ok(), "{text:?}");
    let independent = BASE64URL_NOPAD.decode(text.as_bytes()).ok();
    assert_eq!(decoded, independent, "{text:?}");
    if let Some(bytes) = decoded {
        assert_eq!(base64url::encode(&bytes), text);
    }
}

fn check_exact_decoding<const LENGTH: usize>(text: &str) {
    let expected = match BASE64URL_NOPAD.decode_len(text.len()) {
        Ok(found) if found != LENGTH => Err(Base64UrlError::Length {
            expected: LENGTH,
            found,
        }),
        _ => BASE64URL_NOPAD
            .decode(text.as_bytes())
            .map_err(|_| Base64UrlError::Malformed),
    };
    let decoded = base64url::decode_exact::<LENGTH>(text);
    assert_eq!(decoded.map(Vec::from), expected, "{text:?}");
}

proptest! {
    #[test]
    fn encodings_equal_the_scalar_ones(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        let text = base64url::encode(&bytes);
        prop_assert_eq!(&text, &URL_SAFE_NO_PAD.encode(&bytes));
        prop_assert_eq!(&text, &BASE64URL_NOPAD.encode(&bytes));

        let mut appended = b"prefix".to_vec();
        base64url::append(&bytes, &mut appended);
        prop_assert_eq!(appended, format!("prefix{text}").into_bytes());
        prop_assert_eq!(base64url::decode(&text), Ok(bytes));
    }

    #[test]
    fn altered_text_is_judged_as_by_the_scalar_decoders(
        text in "[A-Za-z0-9_-]{0,400}",
        position in any::<prop::sample::Index>(),
        inserted in prop_oneof!["", "[=+/ \n]{1,2}", any::<char>().prop_map(String::from)],
        padding in "={0,2}",
    ) {
        let (head, tail) = text.split_at(position.index(text.len() + 1));
        check_decoding(&format!("{head}{inserted}{tail}"));
        check_decoding(&format!("{text}{padding}"));
    }
}

/// The lengths cover several SIMD blocks, and each size of the last group.
#[test]
fn every_character_at_every_position_is_judged_as_by_the_scalar_decoders() {
    for length in 128..132 {
        for position in 0..length {
            for character in (0..=u8::MAX).map(char::from) {
                let mut text = "A".repeat(length);
                let end = length.min(position + character.len_utf8());
                text.replace_range(position..end, &character.to_string());

                check_decoding(&text);
                check_exact_decoding::<96>(&text);
                check_exact_decoding::<97>(&text);
                check_exact_decoding::<98>(&text);
            }
        }
    }
}
