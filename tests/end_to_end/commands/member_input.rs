//! What `holdfast member` reads from standard input.

use std::fs::File;
use std::io::Seek;
use std::process::Command;

use crate::support::{BINARY, expect_failure, expect_success};

#[test]
fn a_write_stops_reading_input_that_no_record_could_hold() {
    let root = tempfile::tempdir().unwrap();
    let member = |line: &str| {
        let mut command = Command::new(BINARY);
        command.arg("member").args(line.split(' '));
        command.env("XDG_DATA_HOME", root.path().join("data"));
        command.env("XDG_STATE_HOME", root.path().join("state"));
        command.env("HOLDFAST_PASSPHRASE", "");
        command
    };
    expect_success(&mut member("init"));
    expect_success(&mut member("found notes"));

    // The command shares this sparse file's position.
    let mut input = File::create_new(root.path().join("input")).unwrap();
    input.set_len(1 << 30).unwrap();
    let error = expect_failure(member("write app.note -").stdin(input.try_clone().unwrap()));

    assert!(error.contains("attach large contents as a file"), "{error}");
    assert!(input.stream_position().unwrap() < 64 << 20);
}
