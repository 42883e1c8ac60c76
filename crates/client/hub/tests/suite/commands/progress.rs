//! The progress line, on the pseudo-terminal of util-linux's `script`.

use std::fs::{self, File};
use std::process::{Child, Stdio};

use testkit::eventually;

use super::fixture::Directory;

/// A command line that runs on a terminal. Dropping it ends the command.
struct Terminal<'a> {
    directory: &'a Directory,
    script: Child,
}

impl Terminal<'_> {
    fn run<'a>(directory: &'a Directory, line: &str) -> Terminal<'a> {
        let screen = File::create(directory.root.with_extension("screen")).unwrap();
        let script = directory
            .program("script")
            .args(["-qefc", &format!("exec {line}"), "/dev/null"])
            .env("TERM", "xterm")
            .stdin(Stdio::piped())
            .stdout(screen)
            .spawn()
            .unwrap();
        Terminal { directory, script }
    }

    fn output(&self) -> String {
        let bytes = fs::read(self.directory.root.with_extension("screen")).unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn has_shown(&self, label: &str, counts: &str) -> bool {
        let output = self.output();
        let mut lines = output.split('\r');
        lines.any(|line| line.contains(label) && line.contains(counts))
    }
}

impl Drop for Terminal<'_> {
    fn drop(&mut self) {
        // The terminal closes, so the command gets SIGHUP.
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}

#[tokio::test]
async fn a_slow_command_shows_a_line_and_removes_it_without_changing_piped_output() {
    let directory = Directory::with_files(&["file"]);
    directory.write("file", "edited");
    let expected = directory.run(&["diff"]);

    let lock = File::open(directory.root.join(".hub/lock")).unwrap();
    lock.lock().unwrap();
    let mut terminal = Terminal::run(&directory, "hub diff > ../patch");
    let mut piped = directory.program("hub");
    let piped = piped
        .arg("diff")
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let piped = piped.spawn().unwrap();
    eventually!(terminal.has_shown("Working", " s"));
    drop(lock);

    let _input = terminal.script.stdin.take();
    assert!(terminal.script.wait().unwrap().success());
    assert_eq!(directory.read("../patch").unwrap(), expected);
    let output = terminal.output();
    assert!(output.ends_with("\x1b[2K"), "{output:?}");
    let errors = piped.wait_with_output().unwrap().stderr;
    assert!(!String::from_utf8(errors).unwrap().contains("Working"));
}

#[tokio::test]
async fn the_recording_of_a_large_file_counts_bytes() {
    let directory = Directory::with_files(&[]);
    let sparse = File::create(directory.root.join("large")).unwrap();
    sparse.set_len(20_000_000_000).unwrap();
    let terminal = Terminal::run(&directory, "hub record");
    eventually!(terminal.has_shown("Recording", "of 20"));
}
