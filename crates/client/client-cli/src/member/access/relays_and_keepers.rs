//! `holdfast member relays` and `keepers`: sets a space's relays and keepers (03 §10).

use anyhow::{Context, Result};
use clap::Args;
use minca_access::check_relays;
use minca_record::json::Text;

use super::change::AccessChange;
use crate::member::args::{CommonArgs, parse_did};
use crate::member::output::Output;
use minca_client::{Client, access};

/// `holdfast member relays`
#[derive(Clone, Debug, Args)]
pub(crate) struct RelaysArgs {
    /// Up to 8 relay URLs, such as wss://relay.example. Replaces the current list.
    #[arg(required_unless_present = "none")]
    relay: Vec<String>,
    /// Clear the list.
    #[arg(long, conflicts_with = "relay")]
    none: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// `holdfast member keepers`
#[derive(Clone, Debug, Args)]
pub(crate) struct KeepersArgs {
    /// Up to 16 node DIDs, each with an optional name, such as did:key:zDn…=attic. Replaces the
    /// current list.
    #[arg(required_unless_present = "none")]
    keeper: Vec<String>,
    /// Number of keepers that a write should reach, 1 to 16.
    #[arg(long)]
    copies: Option<u8>,
    /// Clear the list.
    #[arg(long, conflicts_with = "keeper")]
    none: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

pub(crate) fn relays(client: &Client, args: &RelaysArgs, out: Output<'_>) -> Result<()> {
    let texts: Vec<Text> = args.relay.iter().map(|url| url.as_str().into()).collect();
    for (url, text) in args.relay.iter().zip(&texts) {
        check_relays(std::slice::from_ref(text))
            .with_context(|| format!("cannot use the relay {url:?}"))?;
    }
    check_relays(&texts).context("invalid relay list")?;
    let urls: Vec<&str> = args.relay.iter().map(String::as_str).collect();
    let object = format!("{} relays", urls.len());
    let change = AccessChange::open(client, &args.common, ("Set", "setting"), object)?;
    change.write(access::relays(&urls), out)
}

pub(crate) fn keepers(client: &Client, args: &KeepersArgs, out: Output<'_>) -> Result<()> {
    let mut keepers = Vec::with_capacity(args.keeper.len());
    for arg in &args.keeper {
        let (node, name) = arg.split_once('=').unwrap_or((arg, ""));
        parse_did(node)?;
        keepers.push((node, name));
    }
    let object = format!("{} keepers", keepers.len());
    let change = AccessChange::open(client, &args.common, ("Set", "setting"), object)?;
    change.write(access::keepers(&keepers, args.copies.map(u64::from)), out)
}
