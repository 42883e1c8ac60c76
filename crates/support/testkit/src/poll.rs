//! Assertions on state that a background task updates.
//!
//! Observing one effect of a task (a message, a row, a log line) does not mean that its other
//! effects (a metric, a bucket object) are visible yet. These macros retry until they are.

use std::time::Duration;

/// Delay between attempts.
pub const INTERVAL: Duration = Duration::from_millis(5);

/// Time after which the assertion fails. Only a failing test waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Like `assert!`, but retries until [`TIMEOUT`](crate::poll::TIMEOUT). The condition may `.await`.
#[macro_export]
macro_rules! eventually {
    ($condition:expr $(,)?) => {
        $crate::eventually_eq!($condition, true)
    };
}

/// Like `assert_eq!`, but retries until [`TIMEOUT`](crate::poll::TIMEOUT). Both sides may `.await`.
#[macro_export]
macro_rules! eventually_eq {
    ($left:expr, $right:expr $(,)?) => {{
        let started = ::std::time::Instant::now();
        loop {
            match (&$left, &$right) {
                (left, right) if *left == *right => break,
                (left, right) => assert!(
                    started.elapsed() < $crate::poll::TIMEOUT,
                    "timed out: `{}` is {left:?}, expected {right:?}",
                    stringify!($left),
                ),
            }
            ::tokio::time::sleep($crate::poll::INTERVAL).await;
        }
    }};
}

/// Blocks the thread between attempts to reach a server that is starting.
#[allow(
    clippy::disallowed_methods,
    reason = "blocking is harmless during test setup"
)]
pub(crate) fn sleep_briefly() {
    std::thread::sleep(Duration::from_millis(10));
}
