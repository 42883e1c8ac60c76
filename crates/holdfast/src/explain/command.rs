//! The command: what it is told, and what it prints.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use member::clock::UnixTime;
use minca_record::content_id::ContentId;

use super::files::FileFacts;
use super::held::{Held, named_by};
use super::source::{Bundle, HostSource, Source};
use crate::config::{Config, ConfigArgs};
use crate::plural::count;
use crate::pretty_json::pretty;

/// Files that wait of which it tells.
const MOST_FILES: usize = 100;

/// Arguments of `holdfast explain`.
#[derive(Clone, Debug, clap::Args)]
pub struct ExplainArgs {
    /// Id of a hosted space. The host may be running
    #[arg(long, value_name = "ID", conflicts_with = "constitution")]
    pub space: Option<String>,

    /// JSON file with a space's id and constitution. Versions are then read from SEGMENTS instead of
    /// the database
    #[arg(long, value_name = "FILE")]
    pub constitution: Option<PathBuf>,

    /// Segment files, or folders that contain them
    #[arg(value_name = "SEGMENTS", requires = "constitution")]
    pub segments: Vec<PathBuf>,

    /// Id of the version or access change to explain [default: the space's access history]
    #[arg(long, value_name = "ID")]
    pub id: Option<String>,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// The settings.
    #[command(flatten)]
    pub config: ConfigArgs,
}

/// What a run prints: on standard output, and beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Said {
    /// What was asked for.
    pub told: String,
    /// What whoever asked should know of where it comes from.
    pub note: Option<String>,
}

/// Explains a space, or a version of it.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn run(args: &ExplainArgs, config: &Config) -> Result<Said> {
    let id = args.id.as_deref().map(ContentId::parse).transpose();
    let id = id.context("--id")?;
    let (source, note) = source(args, config).await?;
    let (constitution, access) = source.access().await?;
    let mut held = Held::new(constitution, access);
    let Some(id) = id else {
        let mut overview = held.overview();
        overview.stall = source.stall().await?;
        let now = UnixTime::now().milliseconds() / 1_000;
        let files = source.files(MOST_FILES + 1).await?;
        let most = config.files.quota_per_space;
        overview.files = files.map(|files| FileFacts::of(files, MOST_FILES, most, now));
        let told = match args.json {
            true => pretty(&overview.as_json()),
            false => overview.as_text(),
        };
        return Ok(Said { told, note });
    };
    let (mut copies, mut around) = (Vec::new(), Vec::new());
    if !held.holds_access(&id) {
        copies = source.versions(&[id]).await?;
        let mut named: Vec<ContentId> = copies.iter().flat_map(named_by).collect();
        named.sort_unstable();
        named.dedup();
        around = source.versions(&named).await?;
    }
    let Some(told) = held.tell(&id, copies, around) else {
        if let Some(reason) = source.stall().await?.describe(&id) {
            bail!("the version is not stored: {reason}");
        }
        bail!("the space has no version with this id here");
    };
    let told = match args.json {
        true => pretty(&told.as_json()),
        false => told.as_text(),
    };
    Ok(Said { told, note })
}

async fn source(args: &ExplainArgs, config: &Config) -> Result<(Source, Option<String>)> {
    match (&args.space, &args.constitution) {
        (_, Some(constitution)) => {
            if args.segments.is_empty() {
                bail!("--constitution needs segment files or folders as arguments");
            }
            let bundle = Bundle::open(constitution, &args.segments)?;
            let note = match bundle.passed_over() {
                0 => None,
                skipped => Some(format!(
                    "skipped {}: the content does not match the hash in the file name",
                    count(skipped as u64, "segment")
                )),
            };
            Ok((Source::Bundle(Box::new(bundle)), note))
        }
        (Some(space), None) => {
            let space = ContentId::parse(space).context("--space")?;
            let host = HostSource::open(config, space).await?;
            Ok((Source::Host(host), None))
        }
        (None, None) => bail!("specify --space ID or --constitution FILE"),
    }
}
