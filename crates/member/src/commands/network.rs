//! `holdfast member relays` and `keepers`: sets a space's relays and keepers (03 §10).

use std::io::Write;

use anyhow::Context;
use clap::Args;
use minca_access::check_relays;
use minca_record::json::Text;

use super::SpaceSelector;
use super::access_change::{Action, SpaceEditor, parse_did};
use crate::folder::MemberFolder;
use crate::replica::access;

/// `holdfast member relays`
#[derive(Clone, Debug, Args)]
pub struct RelaysArgs {
    /// Up to 8 relay URLs, such as wss://relay.example. Replaces the current list.
    #[arg(required_unless_present = "none")]
    pub relay: Vec<String>,
    /// Clear the list.
    #[arg(long, conflicts_with = "relay")]
    pub none: bool,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member keepers`
#[derive(Clone, Debug, Args)]
pub struct KeepersArgs {
    /// Up to 16 node DIDs, each with an optional name, such as did:key:zDn…=attic. Replaces the
    /// current list.
    #[arg(required_unless_present = "none")]
    pub keeper: Vec<String>,
    /// Number of keepers that a write should reach, 1 to 16.
    #[arg(long)]
    pub copies: Option<u8>,
    /// Clear the list.
    #[arg(long, conflicts_with = "keeper")]
    pub none: bool,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(super) fn relays(
    folder: &MemberFolder,
    args: &RelaysArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let texts: Vec<Text> = args.relay.iter().map(|url| url.as_str().into()).collect();
    for (url, text) in args.relay.iter().zip(&texts) {
        check_relays(std::slice::from_ref(text))
            .with_context(|| format!("cannot use the relay {url:?}"))?;
    }
    check_relays(&texts).context("invalid relay list")?;
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let urls: Vec<&str> = args.relay.iter().map(String::as_str).collect();
    let action = Action("Set", "setting", format!("{} relays", urls.len()));
    editor.apply(&action, access::relays(&urls), args.json, out)
}

pub(super) fn keepers(
    folder: &MemberFolder,
    args: &KeepersArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let mut keepers = Vec::with_capacity(args.keeper.len());
    for arg in &args.keeper {
        let (node, name) = arg.split_once('=').unwrap_or((arg, ""));
        parse_did(node)?;
        keepers.push((node, name));
    }
    let action = Action("Set", "setting", format!("{} keepers", keepers.len()));
    let write = access::keepers(&keepers, args.copies.map(u64::from));
    editor.apply(&action, write, args.json, out)
}
