//! Signals for child processes.

use std::fs;
use std::process::Command;
use std::time::Instant;

use crate::poll::{INTERVAL, TIMEOUT};

/// Sends a signal, such as `-CONT`. For `-STOP` it also waits until all threads have stopped,
/// because they keep running until the kernel has scheduled the one that receives the signal.
pub fn send(process: u32, signal: &str) {
    // The shell's own `kill`, because minimal systems lack the program.
    let sent = Command::new("sh")
        .args(["-c", &format!("kill {signal} {process}")])
        .status();
    assert!(sent.unwrap().success());
    let started = Instant::now();
    while signal == "-STOP" && has_running_thread(process) {
        assert!(started.elapsed() < TIMEOUT, "the process did not stop");
        #[expect(clippy::disallowed_methods, reason = "the callers are synchronous")]
        std::thread::sleep(INTERVAL);
    }
}

fn has_running_thread(process: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter();
    threads.flatten().flatten().any(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the parenthesized name.
        stat.rsplit_once(") ")
            .is_some_and(|(_, state)| state.starts_with(['R', 'S', 'D']))
    })
}
