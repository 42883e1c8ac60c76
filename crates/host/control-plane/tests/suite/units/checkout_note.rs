//! Tests of `src/billing/checkout_note.rs`.

use control_plane::internals::{MAX_CHARACTERS, join_within_limit};

#[test]
fn a_part_that_would_make_stripe_refuse_the_checkout_is_left_out() {
    let parts = ["a".repeat(1_000), "b".repeat(200), "c".repeat(199)];
    let text = join_within_limit(parts.into_iter()).unwrap();
    assert!(text.len() == MAX_CHARACTERS && !text.contains('b'));
}
