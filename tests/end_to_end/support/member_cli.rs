//! Runs `holdfast member` commands in this process.

use std::path::Path;

use clap::Parser;
use member::client::{Connection, Options};
use member::commands::{MemberArgs, run};
use member::folder::MemberFolder;
use member::hosts::account_spaces;
use member::replica::Replica;

use super::kit::Kit;
use super::settings::WAIT;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    member: MemberArgs,
}

pub async fn try_member(folder: &Path, line: &[&str]) -> anyhow::Result<String> {
    let start = ["member", "--folder", folder.to_str().unwrap()];
    let line = start.iter().chain(line);
    let mut out = Vec::new();
    run(Cli::try_parse_from(line)?.member, &mut out).await?;
    Ok(String::from_utf8(out)?)
}

pub async fn member(folder: &Path, line: &[&str]) -> String {
    let result = try_member(folder, line).await;
    result.unwrap_or_else(|error| panic!("{line:?}: {error:#}"))
}

/// Registers the device's DIDs, space ids and read keys as strings that must not be logged.
pub fn register_secrets(kit: &mut Kit, folder: &Path) {
    let folder = MemberFolder::open(folder).unwrap();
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
    let folder = MemberFolder::open(device).unwrap();
    let carry = account_spaces::carry_space(folder.account(), &kit.host().did(), 0).unwrap();
    let mut carry = folder.replica(&folder.space(carry.id()).unwrap()).unwrap();
    edit(&mut carry);
    let mut connection = Connection::open(&kit.url(), &mut carry, Options::default())
        .await
        .unwrap();
    let is_stored = |replica: &Replica| {
        replica
            .store()
            .unconfirmed(&replica.device().did())
            .is_empty()
    };
    connection.drive(&mut carry, WAIT, is_stored).await.unwrap();
    connection.close(&mut carry).await;
}
