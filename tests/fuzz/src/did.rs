//! Checks that DIDs round-trip and that each key has exactly one encoding.

use minca_record::did::{DID_LENGTH, Did};
use minca_record::signature::PublicKey;

/// Checks one input, both as text and as the bytes encoded in a DID's base58 part.
pub fn run(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data) {
        check(text);
    }
    let Some((point, rest)) = data.split_first_chunk::<33>() else {
        return;
    };
    // Bytes after the point override the multicodec prefix, to exercise other codecs.
    let codec: [u8; 2] = match rest {
        [first, second, ..] => [*first, *second],
        _ => [0x80, 0x24],
    };
    let text = format!("did:key:z{}", base58(&[&codec[..], point].concat()));
    if let Some(did) = check(&text) {
        assert_eq!(did.point(), point);
        assert_eq!(codec, [0x80, 0x24]);
    }
}

fn check(text: &str) -> Option<Did> {
    let parsed = Did::parse(text);
    assert_eq!(parsed, PublicKey::parse(text).map(|key| key.did()));
    let did = parsed.ok()?;
    assert_eq!(text.len(), DID_LENGTH);
    assert_eq!(did.to_string(), text, "the encoding is not unique");
    assert_eq!(did.public_key().did(), did);
    Some(did)
}

/// base58btc by long division.
fn base58(bytes: &[u8]) -> String {
    const ALPHABET: &[u8] = b"123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";
    let mut number = bytes.to_vec();
    let mut out = Vec::new();
    while number.iter().any(|&byte| byte != 0) {
        let mut remainder = 0;
        for byte in &mut number {
            let dividend = remainder * 256 + usize::from(*byte);
            *byte = (dividend / 58) as u8;
            remainder = dividend % 58;
        }
        out.push(char::from(ALPHABET[remainder]));
    }
    out.extend(bytes.iter().take_while(|&&byte| byte == 0).map(|_| '1'));
    out.iter().rev().collect()
}
