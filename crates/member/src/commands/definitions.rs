//! `holdfast member define`: defines a collection (02 §6).

use std::io::Write;

use anyhow::Context;
use clap::Args;
use minca_record::definition::{DEFINITION_KEY_PREFIX, parse_definition};

use super::SpaceSelector;
use super::access_change::{Action, SpaceEditor};
use super::records::parse_body;
use crate::folder::MemberFolder;
use crate::replica::access;

/// `holdfast member define`
#[derive(Clone, Debug, Args)]
pub struct DefineCollectionArgs {
    /// The definition as JSON with `name`, `version` and `schema`, or `-` to read standard input.
    /// Replaces any earlier definition.
    pub definition: String,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

pub(super) fn define(
    folder: &MemberFolder,
    args: &DefineCollectionArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let body = parse_body(&args.definition)?;
    let name = body
        .as_object()
        .and_then(|object| object.get("name")?.as_str());
    let name = name.unwrap_or_default().to_owned();
    parse_definition(&format!("{DEFINITION_KEY_PREFIX}{name}"), &body)
        .context("invalid collection definition")?;
    let definition = body.into_object().unwrap_or_default();
    let mut editor = SpaceEditor::open(folder, &args.selector)?;
    let action = Action("Defined", "defining", name);
    editor.apply(
        &action,
        access::define_collection(definition),
        args.json,
        out,
    )
}
