//! Helpers that run `holdfast member` commands in-process and parse their output.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser;
use member::commands::{MemberArgs, run};
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use tempfile::TempDir;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    member: MemberArgs,
}

/// Runs a command and returns its output and result.
pub(crate) async fn run_with_output(
    folder: &Path,
    arguments: &[&str],
) -> (String, anyhow::Result<()>) {
    let folder = folder.to_str().unwrap();
    let argv = ["member", "--folder", folder]
        .into_iter()
        .chain(arguments.iter().copied());
    let mut out = Vec::new();
    let result = match Cli::try_parse_from(argv) {
        Ok(cli) => run(cli.member, &mut out).await,
        Err(error) => Err(error.into()),
    };
    (String::from_utf8(out).unwrap(), result)
}

async fn try_run(folder: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let (output, result) = run_with_output(folder, arguments).await;
    result.map(|()| output)
}

pub(crate) async fn run_ok(folder: &Path, arguments: &[&str]) -> String {
    let result = try_run(folder, arguments).await;
    result.unwrap_or_else(|error| panic!("{arguments:?}: {error:#}"))
}

pub(crate) async fn run_err(folder: &Path, arguments: &[&str]) -> String {
    let result = try_run(folder, arguments).await;
    format!(
        "{:#}",
        result
            .err()
            .unwrap_or_else(|| panic!("{arguments:?} unexpectedly succeeded"))
    )
}

pub(crate) fn json_lines(json: &str) -> Vec<Object> {
    let parse_line = |line: &str| {
        from_slice(line.as_bytes(), MAX_MESSAGE_DEPTH)
            .unwrap()
            .into_object()
            .unwrap()
    };
    json.lines().map(parse_line).collect()
}

pub(crate) fn str_field<'a>(object: &'a Object, name: &str) -> &'a str {
    object.get(name).and_then(Value::as_str).unwrap()
}

/// Creates a folder with an account and a space that contains one note.
pub(crate) async fn device_with_notes() -> (TempDir, PathBuf) {
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("first");
    run_ok(&folder, &["init"]).await;
    run_ok(&folder, &["found", "Notes"]).await;
    run_ok(&folder, &["write", "app.note", "\"from the first\""]).await;
    (temp_dir, folder)
}

/// Copies a member folder recursively.
pub(crate) fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_folder(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

#[test]
fn clap_definition_is_valid() {
    <Cli as clap::CommandFactory>::command().debug_assert();
}
