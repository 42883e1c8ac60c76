//! External programs that tests need, as declared in `tests/services`.

const TABLE: &str = include_str!("../../../../tests/services");

/// Whether `./test` runs without this service. Tests that cover several backends use this to skip
/// one.
pub fn is_skipped(service: &str) -> bool {
    std::env::var("HOLDFAST_TEST_SKIP")
        .is_ok_and(|services| services.split(' ').any(|name| name == service))
}

/// Checks that `./test` would skip the running test on a machine without this service.
///
/// # Panics
/// If the test is not declared in `tests/services`.
pub fn assert_declared(service: &str) {
    // Benchmarks have no test name.
    let Ok(test) = std::env::var("NEXTEST_TEST_NAME") else {
        return;
    };
    let is_declared = TABLE.lines().any(|line| {
        let mut words = line.split_whitespace();
        words.next() == Some(service) && words.any(|part| test.contains(part))
    });
    assert!(
        is_declared,
        "this test needs {service}: put that word in its name, or add it to tests/services"
    );
}
