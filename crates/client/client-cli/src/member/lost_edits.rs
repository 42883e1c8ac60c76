//! `holdfast member lost`: lists, shows, restores, dismisses and imports this device's lost edits.

use std::collections::HashSet;
use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use clap::{Args, Subcommand};
use minca_client::{Client, LossCause, LostEdit, OpenedBody, Record, RestoreRisk, SpaceHandle};
use minca_record::json::{Object, Value};
use terminal::progress;
use units::plural;

use super::args::CommonArgs;
use super::hints::{explain, print_notices};
use super::output::{Output, SAVED_LOCALLY, print_json, print_line, save_to_folder};
use super::program::MEMBER;
use super::records::{describe_body, print_record_json};

/// `holdfast member lost`
#[derive(Clone, Debug, Subcommand)]
pub(super) enum LostCommand {
    /// List the lost edits, oldest first.
    List(ListArgs),
    /// Print the content of lost edits, and what their records contain now.
    Show(Selection),
    /// Write lost edits again, with this account as their author. That replaces the records'
    /// content, which `list --replaced` then shows.
    ///
    /// After a conflict, --all restores an edit only if it and the winner replace the same version.
    /// It restores an imported edit only if the record is deleted, and this account wrote or
    /// deleted it. It restores at most one edit of each record, and no other device's withdrawn
    /// write. It names and keeps the other edits.
    Restore(Selection),
    /// Erase lost edits and their files.
    Dismiss(Selection),
    /// Keep the deleted and overwritten records of an earlier copy as lost edits, with their files.
    ///
    /// This changes neither the space nor the copy. Opening a space erases earlier contents from
    /// its mirrors, so stop any watch, and copy a mirror before you run any command.
    Import(ImportArgs),
    /// Keep the writes that no host accepts from failing `sync`. They stay on this device.
    Acknowledge(CommonArgs),
}

/// `holdfast member lost list`
#[derive(Clone, Debug, Args)]
pub(super) struct ListArgs {
    /// Instead list this device's writes that others have replaced in the last 30 days, and the
    /// contents that `restore` has replaced. The other commands take these only by name.
    #[arg(long)]
    replaced: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member lost import`
#[derive(Clone, Debug, Args)]
pub(super) struct ImportArgs {
    /// A copy of a mirror, of a data folder or of a host's bucket.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    common: CommonArgs,
}

/// Selects lost edits.
#[derive(Clone, Debug, Args)]
pub(super) struct Selection {
    /// The lost edit's id or a prefix of it, or its record's key or a suffix of that.
    #[arg(required_unless_present = "all", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    edit: Option<String>,
    /// Select all lost edits of the space.
    #[arg(long, conflicts_with = "edit")]
    all: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Returns the lost edit that `input` names, or else the replaced edit. Returns all lost edits for
/// `None`.
fn select(space: &SpaceHandle, input: Option<&str>) -> Result<Vec<LostEdit>> {
    let mut edits = space.lost_edits()?;
    let Some(input) = input else {
        return Ok(edits);
    };
    let is_named = |edit: &LostEdit| {
        edit.record().id.to_string().starts_with(input) || edit.key().ends_with(input)
    };
    edits.retain(is_named);
    if edits.is_empty() {
        edits = space.replaced_edits()?;
        edits.retain(is_named);
    }
    match edits.len() {
        0 => bail!("no lost edit matches {input:?}: run `holdfast member lost list`"),
        1 => Ok(edits),
        count => {
            bail!("{count} lost edits match {input:?}: use an id from `holdfast member lost list`")
        }
    }
}

pub(super) fn run(client: &Client, command: &LostCommand, out: Output<'_>) -> Result<()> {
    let (common, input) = match command {
        // An import must check the directory before it opens the space.
        LostCommand::Import(args) => return import(client, args, out),
        LostCommand::Acknowledge(common) => return acknowledge(client, common, out),
        LostCommand::List(args) => (&args.common, None),
        LostCommand::Show(selection)
        | LostCommand::Restore(selection)
        | LostCommand::Dismiss(selection) => (&selection.common, selection.edit.as_deref()),
    };
    let space = common.selector.open(client)?;
    let (edits, kind) = match command {
        LostCommand::List(args) if args.replaced => (space.replaced_edits()?, "replaced"),
        _ => (select(&space, input)?, "lost"),
    };
    if edits.is_empty() && !common.json {
        return Ok(writeln!(out, "No {kind} edits.")?);
    }

    match command {
        LostCommand::List(_) | LostCommand::Show(_) if common.json => {
            edits.iter().try_for_each(|edit| print_as_json(edit, out))
        }
        LostCommand::List(_) => edits.iter().try_for_each(|edit| print_summary(edit, out)),
        LostCommand::Show(_) => edits.iter().try_for_each(|edit| show(&space, edit, out)),
        LostCommand::Restore(selection) if selection.all => {
            let edits = skip_risky(edits, common.json, out)?;
            restore(client, &space, edits, common.json, out)
        }
        LostCommand::Restore(_) => restore(client, &space, edits, common.json, out),
        LostCommand::Dismiss(_) => edits.into_iter().try_for_each(|edit| {
            let record = edit.record().clone();
            edit.dismiss()?;
            print_outcome("Dismissed", &record, common.json, out)
        }),
        LostCommand::Import(_) | LostCommand::Acknowledge(_) => Ok(()),
    }
}

fn acknowledge(client: &Client, args: &CommonArgs, out: Output<'_>) -> Result<()> {
    let count = args
        .selector
        .open(client)?
        .acknowledge_undelivered_writes()?;
    if args.json {
        return print_json(out, &Object::from([("acknowledged", count as u64)]));
    }
    let writes = plural(count, "undelivered write");
    Ok(writeln!(
        out,
        "Acknowledged {writes}. Nothing was deleted."
    )?)
}

fn import(client: &Client, args: &ImportArgs, out: Output<'_>) -> Result<()> {
    let json = args.common.json;
    let space = args.common.selector.find(client.folder())?.space.id();
    let report = client.import_lost_edits(space, &args.directory)?;
    let problems: Vec<String> = report.problems.iter().map(ToString::to_string).collect();

    if json {
        let count = |count: usize| Value::from(count as u64);
        let summary = Object::from([
            ("imported", count(report.imported)),
            ("alreadyKept", count(report.already_kept)),
            ("unknown", count(report.unknown)),
            ("problems", Value::array(problems.clone())),
        ]);
        print_json(out, &summary)?;
    } else {
        writeln!(out, "Imported {}.", plural(report.imported, "lost edit"))?;
        if report.already_kept > 0 {
            let kept = plural(report.already_kept, "lost edit");
            writeln!(out, "This device already had {kept} from that copy.")?;
        }
        if report.imported + report.already_kept > 0 {
            writeln!(
                out,
                "See `{MEMBER} lost list`. `{MEMBER} lost restore --all` brings back the records that this account wrote or deleted, if they are deleted now."
            )?;
        }
        for problem in &problems {
            print_line(out, &format!("Incomplete: {problem}"))?;
        }
    }

    if report.unknown > 0 {
        let line = format!(
            "Skipped {} whose version in the copy has not reached this device. Run `{MEMBER} sync`, and import again.",
            plural(report.unknown, "record")
        );
        warn(&line, json, out)?;
    }
    if report.has_hub_records {
        let line = "Skipped hub's records. To bring back a folder's files, run `hub restore --at` in its working directory.";
        warn(line, json, out)?;
    }
    print_notices(client, json, out)?;

    ensure!(
        problems.is_empty(),
        "the copy is damaged or incomplete, and the rest was imported: to add what is missing, import another copy"
    );
    Ok(())
}

/// Names the edits that the user must select singly, and returns the others, latest first.
fn skip_risky(edits: Vec<LostEdit>, json: bool, out: Output<'_>) -> Result<Vec<LostEdit>> {
    let mut selected = Vec::new();
    let mut keys = HashSet::new();
    for edit in edits.into_iter().rev() {
        let reason = match edit.risk() {
            Some(RestoreRisk::OtherDevice) => format!(
                "another device signed it, with the key {}",
                edit.device_key()
            ),
            Some(RestoreRisk::OtherAccount) => {
                "this account has neither written nor deleted it".to_owned()
            }
            Some(_) => "it would erase other changes to the record".to_owned(),
            None if keys.insert(edit.key().to_owned()) => {
                selected.push(edit);
                continue;
            }
            None => "it would erase a later lost edit of the record".to_owned(),
        };

        let line = format!(
            "Skipped the lost edit of {}, because {reason}. To restore it anyway, run `{MEMBER} lost restore {}`.",
            edit.key(),
            edit.record().id
        );
        warn(&line, json, out)?;
    }
    Ok(selected)
}

/// Prints a line, to standard error if the output is JSON.
fn warn(line: &str, json: bool, out: Output<'_>) -> Result<()> {
    let mut stderr = progress::stderr();
    print_line(if json { &mut stderr } else { out }, line)
}

fn missing_files(edit: &LostEdit) -> Vec<String> {
    let files = edit.missing_files().iter();
    files.map(|file| file.id.to_string()).collect()
}

fn restore(
    client: &Client,
    space: &SpaceHandle,
    edits: Vec<LostEdit>,
    json: bool,
    out: Output<'_>,
) -> Result<()> {
    let count = edits.len();
    let mut failed = 0;

    for edit in edits {
        let record = edit.record().clone();
        let missing = missing_files(&edit);
        match edit.restore() {
            Ok(()) => {
                print_outcome("Restored", &record, json, out)?;
                if record.body == OpenedBody::Deleted {
                    warn("That edit deletes the record", json, out)?;
                }
                for file in missing {
                    warn(
                        &format!("Its file {file} is missing on this device"),
                        json,
                        out,
                    )?;
                }
            }
            Err(error) => {
                failed += 1;
                let line = format!("Could not restore {}: {}", record.key, explain(&error));
                warn(&line, json, out)?;
            }
        }
    }

    save_to_folder(space)?;
    print_notices(client, json, out)?;
    if !json && failed < count {
        writeln!(out, "{SAVED_LOCALLY}")?;
    }

    ensure!(
        failed == 0,
        "{failed} of {count} lost edits were not restored, and are still kept"
    );
    Ok(())
}

/// Returns the cause's name in JSON, and its description.
fn describe_cause(cause: LossCause) -> (&'static str, &'static str) {
    match cause {
        LossCause::Conflict => ("conflict", "lost to a concurrent edit"),
        LossCause::Withdrawn => ("withdrawn", "withdrawn by an access change or a fork"),
        LossCause::Imported => ("imported", "imported from an earlier copy"),
        LossCause::Replaced => ("replaced", "replaced by a later edit or delete"),
        _ => ("hidden", "replaced by an edit that is withdrawn"),
    }
}

fn print_summary(edit: &LostEdit, out: Output<'_>) -> Result<()> {
    let record = edit.record();
    let kind = if record.body == OpenedBody::Deleted {
        "delete"
    } else {
        "write"
    };
    print_line(out, &format!("{}  {}", record.key, record.collection))?;
    writeln!(out, "  id       {}", record.id)?;
    writeln!(
        out,
        "  {kind:<8} by {} at {}",
        record.author, record.updated_at
    )?;
    writeln!(out, "  device   {}", edit.device_key())?;
    for file in missing_files(edit) {
        writeln!(out, "  missing  file {file}")?;
    }
    Ok(writeln!(
        out,
        "  cause    {}",
        describe_cause(edit.cause()).1
    )?)
}

fn show(space: &SpaceHandle, edit: &LostEdit, out: Output<'_>) -> Result<()> {
    print_summary(edit, out)?;
    writeln!(out, "  lost     {}", describe_body(&edit.record().body))?;
    for file in &edit.record().files {
        writeln!(out, "  file     {}", file.reference.id)?;
    }
    let current = space.record(edit.key())?;
    let current = current.map_or("(no record)".to_owned(), |record| {
        describe_body(&record.body)
    });
    Ok(writeln!(out, "  now      {current}")?)
}

fn print_as_json(edit: &LostEdit, out: Output<'_>) -> Result<()> {
    let record = edit.record();
    let details = [
        ("author", record.author.to_string().into()),
        ("cause", describe_cause(edit.cause()).0.into()),
        ("deleted", (record.body == OpenedBody::Deleted).into()),
        ("device", edit.device_key().into()),
        ("missingFiles", Value::array(missing_files(edit))),
    ];
    print_record_json(out, record, details)
}

fn print_outcome(verb: &str, record: &Record, json: bool, out: Output<'_>) -> Result<()> {
    if json {
        let summary = Object::from([("key", record.key.clone()), ("id", record.id.to_string())]);
        return print_json(out, &summary);
    }
    Ok(writeln!(out, "{verb} the lost edit of {}", record.key)?)
}
