//! Runs `holdfast member` commands in this process.

use std::path::{Path, PathBuf};

use clap::Parser;
use client_cli::member::{MemberArgs, run};
use minca_client::MemberFolder;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::replica::Replica;
use minca_record::content_id::ContentId;

use super::BINARY;
use super::kit::Kit;
use super::settings::WAIT;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    member: MemberArgs,
}

/// Returns the state directory of the device that uses `folder`.
pub fn state_dir(folder: &Path) -> PathBuf {
    folder.with_added_extension("state")
}

/// Returns the flags for a device without a passphrase. They keep tests out of the home directory.
pub fn folder_flags(folder: &Path) -> [String; 3] {
    [
        format!("--folder={}", folder.display()),
        format!("--state={}", state_dir(folder).display()),
        "--passphrase-file=/dev/null".to_owned(),
    ]
}

/// Opens the account that the commands created in `folder`.
pub fn open_folder(folder: &Path) -> MemberFolder {
    MemberFolder::open(folder, &state_dir(folder), None).unwrap()
}

/// Runs a command and writes its output to `out`, also if it fails.
pub async fn run_member(folder: &Path, line: &[&str], out: &mut Vec<u8>) -> anyhow::Result<()> {
    let flags = folder_flags(folder);
    let start = ["member"]
        .into_iter()
        .chain(flags.iter().map(String::as_str));
    let line = start.chain(line.iter().copied());
    run(Cli::try_parse_from(line)?.member, out).await
}

pub async fn try_member(folder: &Path, line: &[&str]) -> anyhow::Result<String> {
    let mut out = Vec::new();
    run_member(folder, line, &mut out).await?;
    Ok(String::from_utf8(out)?)
}

pub async fn member(folder: &Path, line: &[&str]) -> String {
    let mut out = Vec::new();
    let result = run_member(folder, line, &mut out).await;
    let out = String::from_utf8(out).unwrap();
    result.unwrap_or_else(|error| panic!("{line:?}: {error:#}\n{out}"));
    out
}

/// Runs `recover` in a separate process, because it reads the recovery code from standard input.
pub async fn recover(folder: &Path, url: &str, code: &str) -> anyhow::Result<()> {
    let input = tempfile::NamedTempFile::new()?;
    std::fs::write(&input, code)?;
    let mut command = tokio::process::Command::new(BINARY);
    command
        .arg("member")
        .args(folder_flags(folder))
        .args(["recover", url]);
    let output = command.stdin(input.reopen()?).output().await?;
    let text = [output.stdout, output.stderr].concat();
    anyhow::ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&text)
    );
    Ok(())
}

/// Runs `invite` with these arguments and returns the short link.
pub async fn create_link(folder: &Path, line: &[&str]) -> String {
    let output = member(folder, &[&["invite"], line, &["--link"]].concat()).await;
    output.lines().last().unwrap().to_owned()
}

/// Registers the device's DIDs, space ids and read keys as strings that must not be logged.
pub fn register_secrets(kit: &mut Kit, folder: &Path) {
    let folder = open_folder(folder);
    kit.register_secret(folder.account().did().to_string());
    kit.register_secret(folder.device().did().to_string());
    for entry in folder.spaces().unwrap() {
        kit.register_secret(entry.space.id().to_string());
        let read_key = entry.space.read_key().unwrap();
        kit.register_secret(read_key.did().to_string());
    }
}

/// Changes the device's first carry space and sends the result to the host.
pub async fn edit_carry_space(kit: &Kit, device: &Path, edit: impl FnOnce(&mut Replica)) {
    let folder = open_folder(device);
    let carry = account_spaces::carry_space(folder.account(), &kit.host().did(), 0).unwrap();
    edit_space(kit, &folder, carry.id(), edit).await;
}

/// Changes a space and sends the result to the host, without the other steps of a sync.
pub async fn edit_space(
    kit: &Kit,
    folder: &MemberFolder,
    space: ContentId,
    edit: impl FnOnce(&mut Replica),
) {
    let mut replica = folder.replica(&folder.space(space).unwrap()).unwrap();
    edit(&mut replica);
    let mut connection = Connection::open(&kit.url(), &mut replica, Options::default())
        .await
        .unwrap();
    let is_stored = |replica: &Replica| replica.store().confirmations().unconfirmed().is_empty();
    connection
        .drive(&mut replica, WAIT, is_stored)
        .await
        .unwrap();
    connection.close(&mut replica).await;
}
