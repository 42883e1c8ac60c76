//! Checks the store's compact form of envelopes, notes, bodies and record keys.

// Included by path because it is private to `store`.
#[allow(dead_code, reason = "the fallback would hide a failed round trip")]
#[path = "../../../crates/host/store/src/packing.rs"]
mod format;

use format::{Context, pack_key, pack_unchecked, unpack, unpack_key};

/// Checks one input. Its last lines are the context.
pub fn run(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut lines = text.lines().rev();
    let [id, space, collection, key] = [(); 4].map(|()| lines.next().unwrap_or_default());
    let context = Context::of_envelope(id, space, collection, key, Some(data));
    assert_eq!(unpack(&pack_unchecked(data, context), context), data);
    assert_eq!(unpack_key(&pack_key(key)), key);
    // A corrupt row must not cause a panic.
    unpack(data, context);
    unpack_key(data);
}
