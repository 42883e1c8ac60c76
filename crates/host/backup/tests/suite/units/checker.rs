//! Tests of `src/scrub/checker.rs`.

use std::assert_matches;

use backup::internals::join_check;
use bucket::BucketError;

#[tokio::test]
async fn a_panic_is_not_reported_as_damage() {
    let check = tokio::task::spawn_blocking(|| panic!("a bug"));
    assert_matches!(
        join_check::<()>(check).await,
        Err(BucketError::CheckInterrupted)
    );
}
