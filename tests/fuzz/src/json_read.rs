//! Checks that the JSON parser never panics and respects its depth limit, and that the canonical
//! form is lossless and a fixed point.

use minca_record::json::{JsonErrorKind, MAX_MESSAGE_DEPTH, MAX_PARSE_DEPTH, from_slice};

/// Depth limits to try, in increasing order.
const DEPTHS: [usize; 6] = [0, 1, 3, MAX_MESSAGE_DEPTH, MAX_PARSE_DEPTH, usize::MAX];

/// Checks one input.
pub fn run(data: &[u8]) {
    let unlimited = from_slice(data, usize::MAX);
    for max_depth in DEPTHS {
        match from_slice(data, max_depth) {
            Ok(value) => {
                assert!(value.depth() <= max_depth.min(MAX_PARSE_DEPTH));
                assert_eq!(
                    Ok(&value),
                    unlimited.as_ref(),
                    "a higher depth limit must give the same value"
                );
            }
            Err(error) => {
                assert!(error.offset <= data.len());
                match error.kind {
                    JsonErrorKind::TooDeep { allowed } => {
                        assert_eq!(allowed, max_depth.min(MAX_PARSE_DEPTH));
                        // If the input is otherwise valid, it must really exceed the limit.
                        if let Ok(value) = &unlimited {
                            assert!(value.depth() > max_depth || may_hide_depth(data));
                        }
                    }
                    _ => assert_eq!(Err(error), unlimited, "the error must not depend on depth"),
                }
            }
        }
    }
    let Ok(value) = unlimited else { return };
    let canonical = value.canonical();
    assert!(std::str::from_utf8(&canonical).is_ok());
    let reparsed = from_slice(&canonical, usize::MAX).expect("the canonical form must parse");
    assert_eq!(reparsed, value);
    assert_eq!(reparsed.canonical(), canonical, "a fixed point");
    assert_eq!(reparsed.depth(), value.depth());
}

/// With duplicate keys, the last value wins and a deeper one may be discarded. Only input that
/// contains an object key can therefore be deeper than its parsed value.
fn may_hide_depth(data: &[u8]) -> bool {
    data.contains(&b':')
}
