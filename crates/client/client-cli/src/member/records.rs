//! Record commands: `write`, `edit`, `delete` and `list`.

use anyhow::{Context, Result};
use clap::Args;
use minca_client::{Client, ClientError, MemberFolder, OpenedBody, Record};
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use super::args::{CommonArgs, SpaceSelector, find_key, inspect, parse_body};
use super::hints::print_notices;
use super::output::{
    NOT_IN_FOLDER, Output, SAVED_LOCALLY, app_records, escape_control, print_json, with_hint,
};

/// `holdfast member write`
#[derive(Clone, Debug, Args)]
pub(super) struct WriteArgs {
    /// The collection, such as `app.note`.
    collection: String,
    /// The content as JSON, or `-` to read it from standard input.
    body: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member edit`
#[derive(Clone, Debug, Args)]
pub(super) struct EditArgs {
    /// The record's key, or a unique suffix of it.
    key: String,
    /// The content as JSON, or `-` to read it from standard input.
    body: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member delete`
#[derive(Clone, Debug, Args)]
pub(super) struct DeleteArgs {
    /// The record's key, or a unique suffix of it.
    key: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member list`
#[derive(Clone, Debug, Args)]
pub(super) struct ListArgs {
    /// List only this collection. Defaults to all collections except `sys.*`.
    collection: Option<String>,
    #[command(flatten)]
    selector: SpaceSelector,
    /// Print one line of JSON per record.
    #[arg(long)]
    json: bool,
}

pub(super) fn write(client: &Client, args: &WriteArgs, out: Output<'_>) -> Result<()> {
    let body = parse_body(&args.body)?;
    let space = client.space(args.common.selector.find(client.folder())?.space.id())?;
    let version = with_write_hint(space.create(&args.collection, body))?;
    space.sync_folder().context(NOT_IN_FOLDER)?;
    print_notices(client, args.common.json, out)?;
    print_version("Wrote", &version, args.common.json, out)
}

pub(super) fn edit(client: &Client, args: &EditArgs, out: Output<'_>) -> Result<()> {
    let body = parse_body(&args.body)?;
    let space = client.space(args.common.selector.find(client.folder())?.space.id())?;
    let key = space.inspect(|replica| find_key(replica, &args.key))??;
    let version = with_write_hint(space.edit(&key, body))?;
    space.sync_folder().context(NOT_IN_FOLDER)?;
    print_notices(client, args.common.json, out)?;
    print_version("Edited", &version, args.common.json, out)
}

pub(super) fn delete(client: &Client, args: &DeleteArgs, out: Output<'_>) -> Result<()> {
    let space = client.space(args.common.selector.find(client.folder())?.space.id())?;
    let key = space.inspect(|replica| find_key(replica, &args.key))??;
    let version = with_write_hint(space.delete(&key))?;
    space.sync_folder().context(NOT_IN_FOLDER)?;
    print_notices(client, args.common.json, out)?;
    print_version("Deleted", &version, args.common.json, out)
}

pub(super) fn list(folder: &MemberFolder, args: &ListArgs, out: Output<'_>) -> Result<()> {
    let (records, unconfirmed) = inspect(folder, &args.selector.find(folder)?, |replica| {
        let records = match &args.collection {
            Some(collection) => replica.records(Some(collection)),
            None => app_records(replica),
        };
        (records, replica.unconfirmed_writes())
    })?;
    if records.is_empty() && !args.json {
        writeln!(out, "No records.")?;
    }
    for record in records {
        let is_confirmed = unconfirmed.binary_search(&record.id).is_err();
        if args.json {
            // `print_json` would sort the body's members.
            out.write_all(&to_json(record, is_confirmed).ordered())?;
            writeln!(out)?
        } else {
            print_record(out, &record)?
        }
    }
    Ok(())
}

fn with_write_hint(result: Result<Version, ClientError>) -> Result<Version> {
    match result {
        Err(ClientError::Write(error)) => with_hint(Err(error)),
        result => Ok(result?),
    }
}

fn print_record(out: Output<'_>, record: &Record) -> Result<()> {
    let body = match &record.body {
        // The ordered form is valid UTF-8 but leaves the control characters U+007F to U+009F
        // unescaped.
        OpenedBody::Body(body) => escape_control(&String::from_utf8_lossy(&body.ordered())),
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

fn to_json(record: Record, is_confirmed: bool) -> Object {
    let mut object = Object::from([
        ("key", Value::from(record.key)),
        ("collection", Value::from(record.collection)),
        ("id", Value::from(record.id.to_string())),
        ("seq", Value::from(record.seq)),
        ("createdAt", Value::from(record.updated_at.to_string())),
        ("confirmed", Value::from(is_confirmed)),
    ]);
    if let OpenedBody::Body(body) = record.body {
        object.insert("body", body);
    }
    object
}

fn print_version(verb: &str, version: &Version, json: bool, out: Output<'_>) -> Result<()> {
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
    writeln!(out, "{SAVED_LOCALLY}")?;
    Ok(())
}
