//! `holdfast member define`: defines a collection (02 §6).

use anyhow::{Context, Result};
use clap::Args;
use minca_record::definition::{DEFINITION_KEY_PREFIX, parse_definition};

use super::change::AccessChange;
use crate::member::args::{CommonArgs, parse_body};
use crate::member::output::Output;
use minca_client::{Client, access};

/// `holdfast member define`
#[derive(Clone, Debug, Args)]
pub(crate) struct DefineCollectionArgs {
    /// The definition as JSON with `name`, `version` and `schema`, or `-` to read standard input.
    /// Replaces any earlier definition.
    pub(crate) definition: String,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

pub(crate) fn define(client: &Client, args: &DefineCollectionArgs, out: Output<'_>) -> Result<()> {
    let body = parse_body(&args.definition)?;
    let name = body
        .as_object()
        .and_then(|object| object.get("name")?.as_str());
    let name = name.unwrap_or_default().to_owned();
    parse_definition(&format!("{DEFINITION_KEY_PREFIX}{name}"), &body)
        .context("invalid collection definition")?;
    let definition = body.into_object().unwrap_or_default();
    let change = AccessChange::open(client, &args.common, ("Defined", "defining"), name)?;
    change.write(access::define_collection(definition), out)
}
