//! Keeps each test to the external programs that its group declares.

/// Called by a fixture before it uses `program`, which is `root` or a name from
/// `tests/groups.toml`.
///
/// # Panics
/// If `./test` runs the test in the fast tier, or in a group that does not list `program`. Whether
/// the program is installed makes no difference.
pub fn require(program: &str) {
    let Ok(declared) = std::env::var("TEST_PROGRAMS") else {
        return;
    };
    assert!(
        declared.split(' ').any(|name| name == program),
        "this test needs {program}: mark it #[ignore], and put it in a group of \
         tests/groups.toml that needs {program}"
    );
}
