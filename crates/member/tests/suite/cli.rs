//! Helpers that run `holdfast member` commands in-process and parse their output.

use std::path::Path;

use clap::Parser;
use member::commands::{MemberArgs, run};
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};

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
    let parse_line = |parse_line: &str| {
        from_slice(parse_line.as_bytes(), MAX_MESSAGE_DEPTH)
            .unwrap()
            .into_object()
            .unwrap()
    };
    json.lines().map(parse_line).collect()
}

pub(crate) fn str_field<'a>(object: &'a Object, name: &str) -> &'a str {
    object.get(name).and_then(Value::as_str).unwrap()
}

#[test]
fn clap_definition_is_valid() {
    <Cli as clap::CommandFactory>::command().debug_assert();
}
