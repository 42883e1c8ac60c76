//! `holdfast member file`: uploads and downloads files attached to records.

pub(crate) mod progress;

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, Subcommand};
use minca_record::files::{CHUNK_SIZE, MAX_FILE_SIZE, sealed_size};
use minca_record::json::{Object, Value};
use terminal::escape_control;
use units::describe_size;

use crate::member::args::{CommonArgs, find_key};
use crate::member::hints::{explain, print_notices};
use crate::member::output::{Output, print_json, print_line, save_to_folder};
use minca_client::advanced::replica::Replica;
use minca_client::error::{ConnectionError, SyncStatus, TransferError};
use minca_client::files::{SealedFile, content_length};
use minca_client::{Client, ClientError, SpaceHandle};
use progress::FileProgress;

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
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds(0..=u64::MAX))]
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
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds(0..=u64::MAX))]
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
    client.set_timeout(args.timeout);
    let space = args.common.selector.open(client)?;
    let nodes = space.hosts()?;

    let content = File::open(&args.path).with_context(|| args.path.display().to_string())?;
    if sealed_size(content.metadata()?.len()) > MAX_FILE_SIZE {
        bail!(
            "{} exceeds the maximum file size of 2 GiB",
            args.path.display()
        );
    }

    let name = args.path.file_name().unwrap_or_default().to_string_lossy();
    let (version, file) =
        space.write_file(&args.collection, &name, &mut BufReader::new(content))?;
    save_to_folder(&space)?;

    if !args.common.json {
        writeln!(out, "Wrote {}", version.key())?;
        writeln!(out, "  version  {}", version.id())?;
        writeln!(out, "  file     {}", file.reference.id)?;
    }

    let mut stored_on = Vec::new();
    let mut failed = Vec::new();
    for node in &nodes {
        let mut progress = FileProgress::new(file.reference.size, args.common.json, &mut *out);
        let upload = space.upload_file(file.reference, node, |chunks| progress.update(chunks));
        let uploaded = Box::pin(upload).await;
        drop(progress);

        if let Err(error) = uploaded {
            failed.push(describe_failure(node, &error));
            continue;
        }
        stored_on.push(node.as_str());
        if !args.common.json {
            print_line(out, &format!("Stored on {node}"))?;
        }
    }

    print_notices(client, args.common.json, out)?;
    if args.common.json {
        let summary = Object::from([
            ("key", Value::from(version.key())),
            ("id", Value::from(version.id().to_string())),
            ("file", Value::from(file.reference.id.to_string())),
            ("size", Value::from(file.reference.size)),
            ("storedOn", Value::array(stored_on)),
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

    client.set_timeout(args.timeout);
    let space = args.common.selector.open(client)?;
    let file = space.inspect(|replica| find_file(replica, &args.key, args.file.as_deref()))??;
    let content = match args.range {
        None => 0..content_length(file.reference.size),
        Some(range) => range.resolve(content_length(file.reference.size))?,
    };

    let missing = space.missing_chunks(file.reference, &content)?;
    if missing > 0 {
        let size = file.reference.size.min(missing * CHUNK_SIZE);
        let mut progress = FileProgress::new(size, args.common.json, &mut *out);
        let download =
            space.download_range(file.reference, &content, |chunks| progress.update(chunks));
        download.await.map_err(explain_download)?;
    }

    save_to_path(&space, &file, &content, &args.out)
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
    writeln!(
        out,
        "Wrote {}, {}",
        args.out.display(),
        describe_size(length)
    )?;
    Ok(())
}

fn explain_download(error: ClientError) -> anyhow::Error {
    match error {
        ClientError::NoHost => anyhow!(
            "the data folder lacks part of the file, and this space has no host: add one with `holdfast member sync --node`"
        ),
        ClientError::FileUnavailable(failures) => {
            let failures = failures
                .iter()
                .map(|(node, error)| describe_failure(node, error));
            anyhow!(
                "no host provided the complete file; run the same command again to resume. {}",
                failures.collect::<Vec<_>>().join(". ")
            )
        }
        error => error.into(),
    }
}

/// Describes a failed transfer with the host `node`. A timeout is replaced by its likely cause.
pub fn describe_failure(node: &str, error: &ClientError) -> String {
    let cause = match error {
        ClientError::Transfer(TransferError::Unreferenced) => {
            "the file's record was deleted or withdrawn: see `holdfast member lost list`".to_owned()
        }
        ClientError::Sync {
            source: ConnectionError::TimedOut { elapsed, status },
            ..
        } => match (status, elapsed.as_secs()) {
            (SyncStatus::Unacknowledged(_), seconds) => {
                format!("the host did not store the record within {seconds} s")
            }
            (_, seconds) => format!(
                "the host fetched no data for {seconds} s; the host may have a fault, or the \
                 subscription may be over its quota or its upload allowance. If `holdfast member host \
                 status` shows no such limit, try again later or contact the host's operator"
            ),
        },
        error => explain(error),
    };
    format!("{}: {cause}", escape_control(node))
}

/// Finds a record's file by the record's key or key suffix, and an optional file id prefix.
fn find_file(replica: &Replica, key: &str, id: Option<&str>) -> Result<SealedFile> {
    let record = replica.record(&find_key(replica, key)?);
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
    space: &SpaceHandle,
    file: &SealedFile,
    content: &Range<u64>,
    path: &Path,
) -> Result<()> {
    let mut part_path = path.as_os_str().to_owned();
    part_path.push(".part");
    let write = || {
        let mut writer = BufWriter::new(File::create(&part_path)?);
        space.read_file(file, content, &mut writer)?;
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
