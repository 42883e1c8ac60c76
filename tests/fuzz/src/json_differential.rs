//! Differential test of canonical JSON against an independent pipeline: `serde_json` parses and
//! `naive_json` serializes.

use minca_record::json::{JsonErrorKind, MAX_MESSAGE_DEPTH, from_slice};

use crate::naive_json::canonical;

/// Checks one input.
pub fn run(data: &[u8]) {
    let ours = from_slice(data, MAX_MESSAGE_DEPTH);
    let theirs = serde_json::from_slice::<serde_json::Value>(data);
    match (ours, theirs) {
        (Ok(ours), Ok(theirs)) => {
            let ours = String::from_utf8(ours.canonical()).expect("always UTF-8");
            assert_eq!(ours, canonical(&theirs));
        }
        (Ok(_), Err(error)) => {
            let message = error.to_string();
            // `serde_json` rejects lone surrogates and allows one less level of nesting.
            let known = message.contains("surrogate")
                || message.contains("unexpected end of hex escape")
                || message.contains("recursion limit");
            assert!(known, "only our parser accepts the input: {message}");
        }
        (Err(error), Ok(_)) => panic!("only our parser rejects the input: {error}"),
        (Err(error), Err(_)) => {
            assert!(!matches!(error.kind, JsonErrorKind::Trailing) || !data.is_empty());
        }
    }
}
