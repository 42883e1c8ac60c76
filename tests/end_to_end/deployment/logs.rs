//! With `log.format = json`, everything that a host prints is JSON.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::Value;

use crate::support::{expect_failure, holdfast};

fn message(line: &str) -> String {
    let event: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {line}"));
    event["message"].as_str().unwrap().to_owned()
}

#[test]
fn the_addresses_and_a_fatal_error_are_printed_as_json() {
    let folder = tempfile::tempdir().unwrap();
    let serve = || {
        let mut command = holdfast(folder.path(), "serve --log-format=json");
        command.args(["--listen=127.0.0.1:0", "--metrics-listen=127.0.0.1:0"]);
        command
    };
    let mut host = serve().stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(host.stdout.take().unwrap()).lines();
    let first = lines.next().unwrap().unwrap();
    // The first host has locked the folder.
    let failure = expect_failure(&mut serve());
    host.kill().unwrap();
    host.wait().unwrap();

    let printed = [first].into_iter().chain(lines.map(Result::unwrap));
    let printed: Vec<_> = printed.map(|line| message(&line)).collect();
    assert!(printed.iter().any(|line| line.starts_with("Admin API on")));
    let logged: Vec<_> = failure.lines().map(message).collect();
    assert_eq!(logged.last().unwrap(), "the host cannot run");
}
