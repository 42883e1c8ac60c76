//! Runs commands of the `holdfast` binary.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use minca_client::Space;

pub const BINARY: &str = env!("CARGO_BIN_EXE_holdfast");

/// Builds a command of the binary with `folder` as its data folder.
pub fn holdfast(folder: &Path, command: &str) -> Command {
    let mut program = Command::new(BINARY);
    program.args(command.split(' ')).arg("--data").arg(folder);
    program.stderr(Stdio::null());
    program
}

/// Runs a command, asserts whether it succeeds, and returns its stdout and stderr.
#[track_caller]
pub fn run_command(command: &mut Command, succeeds: bool) -> String {
    let output = command.stderr(Stdio::piped()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), succeeds, "{text}");
    text
}

/// Asserts that a command succeeds, and returns its stdout and stderr.
#[track_caller]
pub fn expect_success(command: &mut Command) -> String {
    run_command(command, true)
}

/// Asserts that a command fails, and returns its stdout and stderr.
#[track_caller]
pub fn expect_failure(command: &mut Command) -> String {
    run_command(command, false)
}

/// Hosts `space` with a prepared `carry add` command.
pub fn add_space(mut carry_add: Command, space: &Space) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, space.constitution_json().canonical()).unwrap();
    expect_success(carry_add.arg(file.path()));
}

/// Runs the binary with `folder` as its data folder, without blocking an in-process host.
pub async fn run_holdfast(folder: &Path, command: &[&str]) -> Output {
    let mut program = tokio::process::Command::new(BINARY);
    program.args(command).arg("--data").arg(folder);
    program.output().await.unwrap()
}

/// A command's stdout, followed by its stderr.
pub fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}
