//! `holdfast member file`: uploads and downloads files attached to records.

mod progress;
mod transfer;

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, Subcommand};
use clock::UnixTime;
use indicatif::HumanBytes;
use minca_record::files::{CHUNK_SIZE, MAX_FILE_SIZE, sealed_size};
use minca_record::json::{Object, Value};

use crate::member::args::{CommonArgs, find_key};
use crate::member::output::{NOT_IN_FOLDER, Output, display_error, escape_control, print_json};
use minca_client::Client;
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::nodes_to_dial;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::chunks_for_range;
use minca_client::files::{SealedFile, content_length};
use progress::FileProgress;
use transfer::{Transfer, TransferOutcome, TransferTarget};

/// `holdfast member file …`
#[derive(Clone, Debug, Subcommand)]
pub(super) enum FileCommand {
    /// Create a record with an attached file, and wait until every host has stored the file.
    Put(PutArgs),
    /// Download and verify a record's file, and save it to disk.
    Get(GetArgs),
}

/// `holdfast member file put`
#[derive(Clone, Debug, Args)]
pub(super) struct PutArgs {
    /// The file to upload. It is encrypted with a key that is stored in its record.
    path: PathBuf,
    /// The collection of the record.
    #[arg(long, default_value = "app.file")]
    collection: String,
    /// Give up on a host after this long without progress.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds_with_optional_unit(0..=u64::MAX))]
    timeout: Duration,
    #[command(flatten)]
    common: CommonArgs,
}

/// `holdfast member file get`
#[derive(Clone, Debug, Args)]
pub(super) struct GetArgs {
    /// The record's key, or a unique suffix of it.
    key: String,
    /// Output path. Repeat the command to resume an interrupted download.
    out: PathBuf,
    /// Download only this inclusive, zero-based byte range, such as 0-999 or 1000-.
    #[arg(long, value_parser = parse_range)]
    range: Option<ByteRange>,
    /// File id or id prefix, if the record has several files.
    #[arg(long)]
    file: Option<String>,
    /// Give up on a host after this long without progress.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds_with_optional_unit(0..=u64::MAX))]
    timeout: Duration,
    #[command(flatten)]
    common: CommonArgs,
}

/// An inclusive byte range. Without `last` it extends to the end of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByteRange {
    first: u64,
    last: Option<u64>,
}

pub(super) async fn run(client: &Client, command: &FileCommand, out: Output<'_>) -> Result<()> {
    match command {
        FileCommand::Put(args) => put(client, args, out).await,
        FileCommand::Get(args) => get(client, args, out).await,
    }
}

async fn put(client: &Client, args: &PutArgs, out: Output<'_>) -> Result<()> {
    let entry = args.common.selector.find(client.folder())?;
    let mut replica = client.manual().replica(entry.space.id())?;
    let nodes = nodes_to_dial(&entry, &replica);
    let content = File::open(&args.path).with_context(|| args.path.display().to_string())?;
    if sealed_size(content.metadata()?.len()) > MAX_FILE_SIZE {
        bail!(
            "{} exceeds the maximum file size of 2 GiB",
            args.path.display()
        );
    }
    let name = args.path.file_name().unwrap_or_default().to_string_lossy();
    let mut content = BufReader::new(content);
    let now = UnixTime::now();
    let (version, file) =
        replica
            .files_mut()
            .write_file(&args.collection, &name, &mut content, now)?;
    replica.sync_mirrors().context(NOT_IN_FOLDER)?;
    if !args.common.json {
        writeln!(out, "Wrote {}", version.key())?;
        writeln!(out, "  version  {}", version.id())?;
        writeln!(out, "  file     {}", file.reference.id)?;
    }
    let timeout = args.timeout;
    let mut stored_on = Vec::new();
    let mut failed = Vec::new();
    for node in &nodes {
        let mut progress = FileProgress::new(file.reference.size, args.common.json, &mut *out);
        let target = TransferTarget {
            client,
            nodes: std::slice::from_ref(node),
        };
        let upload = Transfer::Upload.run(target, &mut replica, &file, timeout, &mut progress);
        match upload.await? {
            TransferOutcome::Complete => stored_on.push(node),
            TransferOutcome::Failed(failures) => failed.push(format_failures(&failures)),
        }
        drop(progress);
        if !args.common.json && stored_on.last() == Some(&node) {
            writeln!(out, "Stored on {}", escape_control(node))?;
        }
    }
    if args.common.json {
        let stored_on: Vec<Value> = stored_on.iter().map(|node| node.as_str().into()).collect();
        let summary = Object::from([
            ("key", Value::from(version.key())),
            ("id", Value::from(version.id().to_string())),
            ("file", Value::from(file.reference.id.to_string())),
            ("size", Value::from(file.reference.size)),
            ("storedOn", stored_on.into()),
        ]);
        print_json(out, &summary)?;
    }
    if failed.is_empty() {
        return Ok(());
    }
    bail!(
        "{} of {} hosts do not have the file yet; run `holdfast member sync` to retry. {}",
        failed.len(),
        nodes.len(),
        failed.join(". ")
    )
}

async fn get(client: &Client, args: &GetArgs, out: Output<'_>) -> Result<()> {
    if fs::exists(&args.out)? {
        bail!("{} already exists", args.out.display());
    }
    let entry = args.common.selector.find(client.folder())?;
    let mut replica = client.manual().replica(entry.space.id())?;
    let file = find_file(&replica, &args.key, args.file.as_deref())?;
    let content = match args.range {
        None => 0..content_length(file.reference.size),
        Some(range) => range.resolve(content_length(file.reference.size))?,
    };
    let chunks = chunks_for_range(file.reference.size, &content);
    let mut missing = 0;
    for index in chunks.clone() {
        let files = replica.sync_mut().files_mut();
        missing += u64::from(!files.has_chunk(&file.reference.id, index)?);
    }
    if missing > 0 {
        let size = missing * CHUNK_SIZE;
        let mut progress =
            FileProgress::new(size.min(file.reference.size), args.common.json, &mut *out);
        let nodes = host_urls(&entry, &replica)?;
        let target = TransferTarget {
            client,
            nodes: &nodes,
        };
        let transfer = Transfer::Download(chunks);
        let download = transfer.run(target, &mut replica, &file, args.timeout, &mut progress);
        if let TransferOutcome::Failed(failures) = download.await? {
            bail!(
                "no host provided the complete file; run the same command again to resume. {}",
                format_failures(&failures)
            );
        }
    }
    save_to_path(&mut replica, &file, &content, &args.out)
        .with_context(|| args.out.display().to_string())?;
    let length = content.end - content.start;
    if args.common.json {
        let summary = Object::from([
            ("file", Value::from(file.reference.id.to_string())),
            ("bytes", Value::from(length)),
            ("fetchedChunks", Value::from(missing)),
        ]);
        return print_json(out, &summary);
    }
    writeln!(out, "Wrote {}, {}", args.out.display(), HumanBytes(length))?;
    Ok(())
}

/// Returns the space's hosts, including those from an invite.
fn host_urls(entry: &SpaceEntry, replica: &Replica) -> Result<Vec<String>> {
    let nodes = nodes_to_dial(entry, replica);
    if nodes.is_empty() {
        bail!(
            "the data folder lacks part of the file, and this space has no host: add one with `holdfast member sync --node`"
        )
    } else {
        Ok(nodes)
    }
}

fn format_failures(failures: &[(String, anyhow::Error)]) -> String {
    let sentences: Vec<String> = failures
        .iter()
        .map(|(node, error)| format!("{}: {}", escape_control(node), display_error(error)))
        .collect();
    sentences.join(". ")
}

/// Finds a record's file by the record's key or key suffix, and an optional file id prefix.
fn find_file(replica: &Replica, key: &str, id: Option<&str>) -> Result<SealedFile> {
    let key = find_key(replica, key)?;
    let mut records = replica.records(None).into_iter();
    let record = records.find(|record| record.key == key);
    let record = record.ok_or_else(|| anyhow!("the record was deleted"))?;
    let mut files = replica.files().attached_files(&record.id);
    if let Some(prefix) = id {
        files.retain(|file| file.reference.id.to_string().starts_with(prefix));
    }
    match (files.pop(), files.is_empty()) {
        (Some(file), true) => Ok(file),
        (None, _) => bail!("the record has no matching file that can be decrypted"),
        _ => bail!("the record has several files: select one with --file and an id prefix"),
    }
}

/// Decrypts a range into a `.part` file and renames it to `path` when complete.
fn save_to_path(
    replica: &mut Replica,
    file: &SealedFile,
    content: &Range<u64>,
    path: &Path,
) -> Result<()> {
    let mut part_path = path.as_os_str().to_owned();
    part_path.push(".part");
    let mut write = || {
        let mut writer = BufWriter::new(File::create(&part_path)?);
        replica.files_mut().read_file(file, content, &mut writer)?;
        writer
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        Ok(fs::rename(&part_path, path)?)
    };
    let result = write();
    if result.is_err() {
        // Report the original error, not a cleanup failure.
        let _ = fs::remove_file(&part_path);
    }
    result
}

fn parse_range(text: &str) -> Result<ByteRange, String> {
    let parse = || {
        let (first, last) = text.split_once('-')?;
        let first = first.parse().ok()?;
        let last = match last {
            "" => None,
            last => Some(last.parse().ok().filter(|last| *last >= first)?),
        };
        Some(ByteRange { first, last })
    };
    parse().ok_or_else(|| "expected a byte range such as 0-999 or 1000-".to_owned())
}

impl ByteRange {
    /// Converts to a half-open range, truncated to a file of `length` bytes.
    fn resolve(self, length: u64) -> Result<Range<u64>> {
        if self.first >= length {
            bail!(
                "the file has {length} bytes, so offset {} is out of range",
                self.first
            );
        }
        let end = self.last.map_or(length, |last| last.saturating_add(1));
        Ok(self.first..end.min(length))
    }
}
