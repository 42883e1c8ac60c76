//! A development build identifies itself, and a release does not claim to be one.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use crate::support::{BINARY, expect_failure, expect_success, holdfast};

/// The tests and the binary are compiled with the same profile.
fn assert_names_the_build(output: &str) {
    let lines = output.lines();
    let notices = lines.filter(|line| line.contains("development build"));
    let expected = usize::from(cfg!(debug_assertions));
    assert_eq!(notices.count(), expected, "{output}");
}

#[test]
fn the_version_names_the_build() {
    let output = expect_success(Command::new(BINARY).arg("--version"));
    assert_names_the_build(&output);
}

#[test]
fn the_host_names_the_build_at_start_up() {
    let folder = tempfile::tempdir().unwrap();
    let command = "serve --listen=127.0.0.1:0 --metrics-listen=127.0.0.1:0";
    let mut serve = holdfast(folder.path(), command);
    let mut host = serve.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(host.stdout.take().unwrap()).lines();
    let banner: Vec<String> = lines
        .map(Result::unwrap)
        .take_while(|line| !line.starts_with("Metrics on"))
        .collect();
    host.kill().unwrap();
    host.wait().unwrap();
    assert_names_the_build(&banner.join("\n"));
}

#[test]
fn the_load_generator_warns_before_it_connects() {
    let arguments = ["load", "--url=ws://127.0.0.1:1/peer", "--rate=1"];
    let output = expect_failure(Command::new(BINARY).args(arguments));
    assert_names_the_build(&output);
}
