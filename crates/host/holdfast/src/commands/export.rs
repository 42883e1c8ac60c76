//! `holdfast export`: writes spaces to an archive that another host can import.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use backup::{ArchiveWriter, ExportGaps, ExportStats, FileExportStats};
use clock::unix_seconds;
use minca_record::content_id::ContentId;
use terminal::progress::Progress;

use super::output::{eprint_line, print_line};
use server::config::{Config, ConfigArgs};
use server::random::random;
use server::storage::bucket::CommandBucket;
use server::storage::database::{Database, open_reader};
use units::plural;

/// Only the owner may read or write the archive.
const FILE_MODE: u32 = 0o600;

/// An export must also work while the bucket hangs.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `holdfast export`.
#[derive(Clone, Debug, clap::Args)]
pub struct ExportArgs {
    /// Ids of the hosted or retained spaces to export. For a whole account, use
    /// `holdfast admin export`
    #[arg(value_name = "SPACE", required = true)]
    spaces: Vec<String>,

    /// Archive to create, which must not exist, or `-` for standard output
    #[arg(long, value_name = "FILE")]
    to: PathBuf,

    #[command(flatten)]
    config: ConfigArgs,
}

impl ExportArgs {
    /// Whether the archive goes to standard output, which must then carry nothing else.
    fn is_to_stdout(&self) -> bool {
        self.to.as_os_str() == "-"
    }
}

struct Exported {
    space: ContentId,
    versions: ExportStats,
    files: FileExportStats,
    lost_segments: u64,
}

/// Exports the spaces and prints a summary of each. Returns false if a version or a file is
/// damaged, if a file is lost, or if the database is older than the bucket.
///
/// # Errors
/// A space is not hosted or still needs a restore, or the database, the bucket or the output
/// failed. A partly written archive is recognizably incomplete.
pub async fn run(args: &ExportArgs, config: &Config) -> Result<bool> {
    let mut is_intact = true;
    for exported in export(args, config).await? {
        let versions = exported.versions;
        let files = exported.files;
        let mut summary = format!(
            "{}  {} in {}, {} bytes",
            exported.space,
            plural(versions.versions, "version"),
            plural(versions.segments, "segment"),
            versions.bytes
        );
        if files.files > 0 {
            summary += &format!("; {}, {} bytes", plural(files.files, "file"), files.bytes);
        }
        let gaps = ExportGaps::new(&versions, &files, exported.lost_segments);
        if !gaps.is_empty() {
            summary += &format!("; {gaps}");
        }
        is_intact &= gaps.is_complete();
        if args.is_to_stdout() {
            eprint_line(summary)
        } else {
            print_line(summary)?
        }
    }

    match tokio::time::timeout(BUCKET_TIMEOUT, is_rolled_back(config)).await {
        Ok(Ok(false)) => {}
        Ok(Ok(true)) => {
            eprint_line(
                "The archive may lack recent versions, because the database is older than the \
                 bucket. Start the host, which recovers from the bucket, and export again.",
            );
            is_intact = false;
        }
        Ok(Err(_)) | Err(_) => eprint_line(
            "The bucket cannot be read, so it is unknown whether the database has lost recent \
             versions. Run `holdfast doctor`.",
        ),
    }
    Ok(is_intact)
}

async fn is_rolled_back(config: &Config) -> Result<bool> {
    // A snapshot could be older than a running host's latest checkpoint.
    let database = match config.postgres()? {
        Some(_) => Database::open_unlocked(config).await?,
        None => Database::observe_sqlite(config).await?,
    };
    let opened = CommandBucket::open(config).await?;
    let status = opened.bucket.checkpoint_status(database.store()).await;
    opened.close().await;
    database.close().await;
    Ok(status?.needs_recovery())
}

async fn export(args: &ExportArgs, config: &Config) -> Result<Vec<Exported>> {
    let spaces = args.spaces.iter().map(|space| ContentId::parse(space));
    let mut spaces: Vec<ContentId> = spaces
        .collect::<Result<_, _>>()
        .context("invalid space id")?;
    spaces.sort_unstable();
    spaces.dedup();
    // Validate first, so that most mistakes leave no file behind.
    for space in &spaces {
        let hosted = open_reader(config).await?.space_status(space).await?;
        match hosted {
            None => bail!("space {space} is not hosted here"),
            Some(hosted) if hosted.needs_restore => {
                bail!(
                    "space {space} has not been restored from the bucket yet; run the host and \
                     retry when the restore has finished"
                )
            }
            Some(_) => {}
        }
    }
    let written = Progress::bytes("Exporting");
    if args.is_to_stdout() {
        let (exported, _) = write_archive(
            &spaces,
            config,
            BufWriter::new(written.counting(std::io::stdout())),
        )
        .await?;
        return Ok(exported);
    }
    let file = create_archive(&args.to)?;
    let out = BufWriter::new(written.counting(&file));
    let (exported, mut out) = write_archive(&spaces, config, out).await?;
    out.flush()?;
    durable_fs::sync_file(&file)?;
    Ok(exported)
}

/// Creates a file that must not exist, and that only its owner can read.
pub(super) fn create_archive(path: &Path) -> Result<File> {
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(path);
    file.with_context(|| path.display().to_string())
}

async fn write_archive<W: Write>(
    spaces: &[ContentId],
    config: &Config,
    out: W,
) -> Result<(Vec<Exported>, W)> {
    let mut archive = ArchiveWriter::new(out, unix_seconds());
    let mut exported = Vec::with_capacity(spaces.len());
    for (space, lost_segments) in spaces
        .iter()
        .zip(count_lost_segments(spaces, config).await?)
    {
        // Reopened for each space, so that no database snapshot is held for the whole export.
        let readers = [open_reader(config).await?, open_reader(config).await?];
        let writer = random()?;
        let versions = archive.add_stored_space(readers, space, writer).await?;
        let versions =
            versions.with_context(|| format!("space {space} was removed during the export"))?;
        // The bucket is opened only if the space has files.
        let mut files = if archive.has_file_references() {
            let opened = CommandBucket::open(config).await?;
            let bucket = opened.bucket.for_bulk_jobs();
            let added = archive.add_files(&bucket, space, writer).await;
            opened.close().await;
            added?
        } else {
            FileExportStats::default()
        };
        if files.missing > 0 {
            let database = Database::open_unlocked(config).await?;
            let classified = archive
                .classify_missing(database.store(), space, &mut files)
                .await;
            database.close().await;
            classified?;
        }
        exported.push(Exported {
            space: *space,
            versions,
            files,
            lost_segments,
        });
    }
    Ok((exported, archive.finish()?))
}

async fn count_lost_segments(spaces: &[ContentId], config: &Config) -> Result<Vec<u64>> {
    let database = Database::open_unlocked(config).await?;
    let mut counts = Vec::new();
    for space in spaces {
        counts.push(ExportGaps::count_lost_segments(database.store(), *space).await?);
    }
    database.close().await;
    Ok(counts)
}
