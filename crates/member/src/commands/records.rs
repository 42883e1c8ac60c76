//! Record commands: `write`, `edit`, `delete` and `list`.

use std::io::{Read, Write};

use anyhow::{Context, bail};
use clap::Args;
use clock::UnixTime;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::version::Version;

use super::access_change::with_hint;
use super::{SpaceSelector, app_records, escape_control, print_json};
use crate::folder::MemberFolder;
use crate::replica::{Record, Replica};
use crate::space::OpenedBody;

/// `holdfast member write`
#[derive(Clone, Debug, Args)]
pub struct WriteArgs {
    /// The collection, such as `app.note`.
    pub collection: String,
    /// The content as JSON, or `-` to read it from standard input.
    pub body: String,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member edit`
#[derive(Clone, Debug, Args)]
pub struct EditArgs {
    /// The record's key, or a unique suffix of it.
    pub key: String,
    /// The content as JSON, or `-` to read it from standard input.
    pub body: String,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member delete`
#[derive(Clone, Debug, Args)]
pub struct DeleteArgs {
    /// The record's key, or a unique suffix of it.
    pub key: String,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// `holdfast member list`
#[derive(Clone, Debug, Args)]
pub struct ListArgs {
    /// List only this collection. Defaults to all collections except `sys.*`.
    pub collection: Option<String>,
    /// The space to use.
    #[command(flatten)]
    pub selector: SpaceSelector,
    /// Print one line of JSON per record.
    #[arg(long)]
    pub json: bool,
}

pub(super) fn write(
    folder: &MemberFolder,
    args: WriteArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let body = parse_body(&args.body)?;
    let mut replica = folder.replica(&args.selector.find(folder)?)?;
    let version = replica.create(&args.collection, body, UnixTime::now());
    print_version("Wrote", &with_hint(version)?, args.json, out)
}

pub(super) fn edit(
    folder: &MemberFolder,
    args: EditArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let body = parse_body(&args.body)?;
    let mut replica = folder.replica(&args.selector.find(folder)?)?;
    let key = find_key(&replica, &args.key)?;
    let version = replica.edit(&key, body, UnixTime::now());
    print_version("Edited", &with_hint(version)?, args.json, out)
}

pub(super) fn delete(
    folder: &MemberFolder,
    args: &DeleteArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut replica = folder.replica(&args.selector.find(folder)?)?;
    let key = find_key(&replica, &args.key)?;
    let version = replica.delete(&key, UnixTime::now());
    print_version("Deleted", &with_hint(version)?, args.json, out)
}

pub(super) fn list(
    folder: &MemberFolder,
    args: &ListArgs,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let replica = folder.replica(&args.selector.find(folder)?)?;
    let records = match &args.collection {
        Some(collection) => replica.records(Some(collection)),
        None => app_records(&replica),
    };
    if records.is_empty() && !args.json {
        writeln!(out, "No records.")?;
    }
    for record in records {
        let is_stored = replica.store().stored_by(&record.id).next().is_some();
        match args.json {
            true => print_json(out, &to_json(record, is_stored))?,
            false => print_record(out, &record)?,
        }
    }
    Ok(())
}

fn print_record(out: &mut (dyn Write + Send), record: &Record) -> anyhow::Result<()> {
    let body = match &record.body {
        // The canonical form is valid UTF-8 but leaves the control characters U+007F to U+009F
        // unescaped.
        OpenedBody::Body(body) => escape_control(&String::from_utf8_lossy(&body.canonical())),
        OpenedBody::Unreadable => "(unreadable: encrypted with another key)".to_owned(),
        OpenedBody::Stub | OpenedBody::Deleted => "(content not synced yet)".to_owned(),
    };
    writeln!(
        out,
        "{}  {}",
        record.key,
        escape_control(&record.collection)
    )?;
    writeln!(out, "  {body}")?;
    Ok(())
}

fn to_json(record: Record, is_stored: bool) -> Object {
    let mut object = Object::from([
        ("key", Value::from(record.key)),
        ("collection", Value::from(record.collection)),
        ("id", Value::from(record.id.to_string())),
        ("seq", Value::from(record.seq)),
        ("createdAt", Value::from(record.created_at)),
        ("confirmed", Value::from(is_stored)),
    ]);
    if let OpenedBody::Body(body) = record.body {
        object.insert("body", body);
    }
    object
}

fn print_version(
    verb: &str,
    version: &Version,
    json: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    if json {
        let summary = Object::from([
            ("key", Value::from(version.key())),
            ("id", Value::from(version.id().to_string())),
            ("seq", Value::from(version.seq())),
        ]);
        return print_json(out, &summary);
    }
    writeln!(out, "{verb} {}", version.key())?;
    writeln!(out, "  version  {}", version.id())?;
    writeln!(
        out,
        "Saved locally. Run `holdfast member sync` to upload it."
    )?;
    Ok(())
}

/// Finds a record by its full key or a unique suffix. Deleted records match too, since they can be
/// rewritten.
pub(super) fn find_key(replica: &Replica, input: &str) -> anyhow::Result<String> {
    if replica.store().current(input).is_some() {
        return Ok(input.to_owned());
    }
    let mut keys = replica
        .store()
        .current_versions()
        .map(|version| version.key())
        .filter(|key| key.ends_with(input));
    match (keys.next(), keys.next()) {
        (Some(key), None) => Ok(key.to_owned()),
        (None, _) => bail!("no record has a key that equals or ends with {input:?}"),
        _ => bail!("several record keys end with {input:?}: use a longer suffix"),
    }
}

pub(super) fn parse_body(input: &str) -> anyhow::Result<Value> {
    let mut text = input.to_owned();
    if input == "-" {
        text.clear();
        std::io::stdin()
            .read_to_string(&mut text)
            .context("reading standard input")?;
    }
    from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH)
        .with_context(|| "the content must be JSON, such as '{\"text\":\"hello\"}' or '\"hello\"'")
}
