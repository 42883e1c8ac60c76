//! Keeps external programs and root out of the fast test tier.

/// Called by a fixture before it uses `what`, which a contributor's machine may lack.
///
/// # Panics
/// In the fast tier of `./test`, even if `what` is available.
pub fn require(what: &str) {
    assert!(
        std::env::var_os("HOLDFAST_FAST_TESTS").is_none(),
        "this test belongs in the full tier: mark it #[ignore = \"needs {what}\"]"
    );
}
