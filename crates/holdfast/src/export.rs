//! `holdfast export`: spaces in a file, to take them elsewhere.

use std::fs::OpenOptions;
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use bucket::{ArchiveWriter, Archived, ArchivedFiles};
use minca_record::content_id::ContentId;
use store::{PostgresReader, SpaceReader, SqliteReader};

use crate::clock::seconds_since_1970;
use crate::config::{Config, ConfigArgs};
use crate::open_bucket::BesideHost;

/// Read and write for the owner, nothing for anyone else.
const FILE_MODE: u32 = 0o600;

/// Arguments of `holdfast export`.
#[derive(Clone, Debug, clap::Args)]
pub struct ExportArgs {
    /// Ids of the hosted spaces to export
    #[arg(value_name = "SPACE", required = true)]
    pub spaces: Vec<String>,

    /// Archive to create, which must not exist, or `-` for standard output
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,

    /// The settings.
    #[command(flatten)]
    pub config: ConfigArgs,
}

impl ExportArgs {
    /// Whether the spaces go to standard output, which then is for nothing else.
    pub fn is_to_stdout(&self) -> bool {
        self.to.as_os_str() == "-"
    }
}

/// What was written of a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exported {
    /// Its id.
    pub space: ContentId,
    /// Its versions.
    pub versions: Archived,
    /// Its files.
    pub files: ArchivedFiles,
}

/// Writes spaces into a file, or to `stdout`; says what of each.
///
/// # Errors
/// What stands in the way, in words for the operator. What was written by then is known not to
/// be whole.
pub async fn run(args: &ExportArgs, config: &Config, stdout: impl Write) -> Result<Vec<Exported>> {
    let spaces = args.spaces.iter().map(|space| ContentId::parse(space));
    let mut spaces: Vec<ContentId> = spaces
        .collect::<Result<_, _>>()
        .context("invalid space id")?;
    spaces.sort_unstable();
    spaces.dedup();
    // Before there is a file: most mistakes are found here.
    for space in &spaces {
        let held = open(config).await?.held(space).await?;
        match held {
            None => bail!("space {space} is not hosted here"),
            Some(held) if held.is_lost => {
                bail!(
                    "space {space} has not been restored from the bucket yet; run the host and \
                     retry when the restore has finished"
                )
            }
            Some(_) => {}
        }
    }
    if args.is_to_stdout() {
        let (written, _) = write(&spaces, config, BufWriter::new(stdout)).await?;
        return Ok(written);
    }
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(&args.to)
        .with_context(|| args.to.display().to_string())?;
    let (written, out) = write(&spaces, config, BufWriter::new(file)).await?;
    let file = out.into_inner()?;
    file.sync_all()?;
    Ok(written)
}

async fn write<W: Write>(
    spaces: &[ContentId],
    config: &Config,
    out: W,
) -> Result<(Vec<Exported>, W)> {
    let mut archive = ArchiveWriter::new(out, seconds_since_1970());
    let mut written = Vec::with_capacity(spaces.len());
    for space in spaces {
        // Anew for each: what one holds up at the database lasts as long as one space.
        let mut reader = open(config).await?;
        let held = reader.held(space).await?;
        let held = held.with_context(|| format!("space {space} was removed during the export"))?;
        let mut writer = [0; 16];
        getrandom::fill(&mut writer)?;
        let versions = reader.all_versions(space).await?;
        let versions = archive.add(&held.row, writer, versions).await?;
        // Else the bucket isn't asked.
        let files = match archive.names_files() {
            true => {
                let beside = BesideHost::open(config).await?;
                let added = archive.add_files(&beside.bucket, space, writer).await;
                beside.close().await;
                added?
            }
            false => ArchivedFiles::default(),
        };
        written.push(Exported {
            space: *space,
            versions,
            files,
        });
    }
    Ok((written, archive.finish()?))
}

/// The database that the settings name, beside whoever has it open.
async fn open(config: &Config) -> Result<Box<dyn SpaceReader>> {
    Ok(match config.postgres()? {
        Some(options) => Box::new(PostgresReader::open(&options).await?),
        None => {
            let reader = SqliteReader::open(&config.data).await;
            Box::new(reader.with_context(|| config.data.display().to_string())?)
        }
    })
}
