//! Helpers that run `holdfast member` commands in-process and parse their output.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser;
use client_cli::member::{MemberArgs, run};
use minca_client::MemberFolder;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use tempfile::TempDir;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    member: MemberArgs,
}

/// Returns the state directory of the device that uses `folder`.
pub(crate) fn state_dir(folder: &Path) -> PathBuf {
    folder.with_added_extension("state")
}

/// Returns the flags for a device without a passphrase. They keep tests out of the home directory.
pub(crate) fn folder_flags(folder: &Path) -> [String; 3] {
    [
        format!("--folder={}", folder.display()),
        format!("--state={}", state_dir(folder).display()),
        "--passphrase-file=/dev/null".to_owned(),
    ]
}

/// Opens the account that the commands created in `folder`.
pub(crate) fn open_folder(folder: &Path) -> MemberFolder {
    MemberFolder::open(folder, &state_dir(folder), None).unwrap()
}

/// Runs a command and returns its output and result.
pub(crate) async fn run_with_output(
    folder: &Path,
    arguments: &[&str],
) -> (String, anyhow::Result<()>) {
    run_with_flags(&folder_flags(folder), arguments).await
}

/// Like [`run_with_output`], with these global flags.
pub(crate) async fn run_with_flags(
    flags: &[String],
    arguments: &[&str],
) -> (String, anyhow::Result<()>) {
    let argv = ["member"]
        .into_iter()
        .chain(flags.iter().map(String::as_str));
    let argv = argv.chain(arguments.iter().copied());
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
    let (output, result) = run_with_output(folder, arguments).await;
    result.unwrap_or_else(|error| panic!("{arguments:?}: {error:#}\n{output}"));
    output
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

/// Clones a device by copying its data folder and its state directory.
pub(crate) fn copy_folder(from: &Path, to: &Path) {
    copy_tree(from, to);
    copy_tree(&state_dir(from), &state_dir(to));
}

pub(crate) fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn clap_definition_is_valid() {
    <Cli as clap::CommandFactory>::command().debug_assert();
}
