//! Record commands: `write`, `edit`, `delete` and `list`.

use anyhow::Result;
use clap::Args;
use minca_client::{Client, MemberFolder, OpenedBody, Record, SpaceHandle};
use minca_record::json::{Object, Value};
use minca_record::version::Version;
use terminal::escape_control;

use super::args::{CommonArgs, SpaceSelector, find_key, inspect, parse_body};
use super::hints::print_notices;
use super::output::{Output, SAVED_LOCALLY, app_records, print_json, print_line, save_to_folder};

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
    pub(super) selector: SpaceSelector,
    /// Print one line of JSON per record.
    #[arg(long)]
    json: bool,
}

pub(super) fn write(client: &Client, args: &WriteArgs, out: Output<'_>) -> Result<()> {
    let body = parse_body(&args.body)?;
    let space = args.common.selector.open(client)?;
    let version = space.create(&args.collection, body)?;
    report(client, &space, "Wrote", &version, args.common.json, out)
}

pub(super) fn edit(client: &Client, args: &EditArgs, out: Output<'_>) -> Result<()> {
    let body = parse_body(&args.body)?;
    let space = args.common.selector.open(client)?;
    let key = space.inspect(|replica| find_key(replica, &args.key))??;
    let version = space.edit(&key, body)?;
    report(client, &space, "Edited", &version, args.common.json, out)
}

pub(super) fn delete(client: &Client, args: &DeleteArgs, out: Output<'_>) -> Result<()> {
    let space = args.common.selector.open(client)?;
    let key = space.inspect(|replica| find_key(replica, &args.key))??;
    let version = space.delete(&key)?;
    report(client, &space, "Deleted", &version, args.common.json, out)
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
            let details = [
                ("seq", record.seq.into()),
                ("confirmed", is_confirmed.into()),
            ];
            print_record_json(out, &record, details)?
        } else {
            print_record(out, &record)?
        }
    }
    Ok(())
}

fn print_record(out: Output<'_>, record: &Record) -> Result<()> {
    print_line(out, &format!("{}  {}", record.key, record.collection))?;
    let body = match &record.body {
        OpenedBody::Stub | OpenedBody::Deleted => "(content not synced yet)".to_owned(),
        body => describe_body(body),
    };
    Ok(writeln!(out, "  {body}")?)
}

pub(super) fn describe_body(body: &OpenedBody) -> String {
    match body {
        // The ordered form is valid UTF-8 but leaves the control characters U+007F to U+009F
        // unescaped.
        OpenedBody::Body(body) => escape_control(&String::from_utf8_lossy(&body.ordered())),
        OpenedBody::Unreadable => "(unreadable: encrypted with another key)".to_owned(),
        OpenedBody::Deleted => "(deleted)".to_owned(),
        OpenedBody::Stub => "(no content)".to_owned(),
    }
}

/// Prints a version of a record, and `details` about it, as one line of JSON.
pub(super) fn print_record_json(
    out: Output<'_>,
    record: &Record,
    details: impl IntoIterator<Item = (&'static str, Value)>,
) -> Result<()> {
    let mut object = Object::from([
        ("key", record.key.clone()),
        ("collection", record.collection.clone()),
        ("id", record.id.to_string()),
        ("createdAt", record.updated_at.to_string()),
    ]);
    for (name, value) in details {
        object.insert(name, value);
    }
    if let OpenedBody::Body(body) = &record.body {
        object.insert("body", body.clone());
    }
    // `print_json` would sort the body's members.
    out.write_all(&object.ordered())?;
    Ok(writeln!(out)?)
}

/// Saves a new version in the data folder, and prints it.
fn report(
    client: &Client,
    space: &SpaceHandle,
    verb: &str,
    version: &Version,
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    save_to_folder(space)?;
    print_notices(client, json, out)?;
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
