//! `holdfast import`: hosts the spaces of an archive that `holdfast export` wrote.
//!
//! The versions are uploaded to the bucket and restored from there, so each one is validated.

use std::fs::File;
use std::io::{BufReader, IsTerminal, Read, stdin};
use std::path::{Path, PathBuf};

use admin::{CarriedView, CarryRequest, SpaceView};
use anyhow::{Context, Result, bail, ensure};
use backup::{ArchiveReader, HostBucket, ImportStats};
use clock::unix_seconds;
use hyper::{Method, StatusCode};
use minca_record::content_id::ContentId;
use terminal::progress::{self, Counted, Progress};

use super::offline::{has_owner, open_for_change, wait_for_owner};
use super::output::print_line;
use crate::admin_client::{AdminClient, CallError};
use server::config::{Config, ConfigArgs};
use server::random::random;
use server::storage::bucket::{CommandBucket, open_bucket};
use server::storage::database::Database;
use store::SuspensionTarget;
use units::plural;

/// The arguments of `holdfast import`.
#[derive(Clone, Debug, clap::Args)]
pub struct ImportArgs {
    /// Archive created by `holdfast export` or `holdfast admin export`, or `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    #[command(flatten)]
    config: ConfigArgs,
}

struct Imported {
    /// The amount uploaded for each space.
    spaces: Vec<(ContentId, ImportStats)>,
    /// Whether a running host is restoring the spaces now.
    is_running: bool,
}

/// An archive that passed its integrity check.
type CheckedArchive = ArchiveReader<BufReader<Counted<File>>>;

/// Hosts the archive's spaces and merges their versions with any that are already stored.
/// An interrupted import can be repeated.
///
/// # Errors
/// The input is invalid, a space is taken down, or the admin API, the database or the bucket
/// failed. Also fails after the import if it skipped a version or a file.
pub async fn run(args: &ImportArgs, config: &Config) -> Result<()> {
    let imported = import(config, &args.file).await?;
    for (space, uploaded) in &imported.spaces {
        let refused = match uploaded.refused {
            0 => String::new(),
            refused => format!(", {refused} skipped (damaged or from another space)"),
        };
        let files = match (uploaded.files, uploaded.refused_files) {
            (0, 0) => String::new(),
            (files, 0) => format!("; {}", plural(files, "file")),
            (files, damaged) => format!("; {}, {damaged} skipped (damaged)", plural(files, "file")),
        };
        print_line(format!(
            "{space}  {}{refused}{files}",
            plural(uploaded.versions, "version")
        ))?;
    }

    print_line(if imported.is_running {
        "The host is importing the spaces; `holdfast carry list` shows its progress."
    } else {
        "Start the host (`holdfast serve`) to finish the import."
    })?;

    let skipped = imported
        .spaces
        .iter()
        .map(|(_, uploaded)| uploaded.refused + uploaded.refused_files);
    let skipped: u64 = skipped.sum();
    ensure!(
        skipped == 0,
        "the import is incomplete, because it skipped {}. Keep the spaces on the old host, run \
         `holdfast verify --repair` there, and export them again",
        plural(skipped, "item")
    );
    Ok(())
}

async fn import(config: &Config, file: &Path) -> Result<Imported> {
    let in_file = || file.display().to_string();
    let opened = open_seekable(file).with_context(in_file)?;
    let size = opened.metadata().with_context(in_file)?.len();
    let read = Progress::bytes("Checking the archive").of(size);
    let reader = BufReader::new(read.counting(opened));
    let mut archive = ArchiveReader::open(reader).with_context(in_file)?;
    progress::show("Importing");

    let client = AdminClient::from_config(config);
    match client.get::<Vec<CarriedView>>("/admin/spaces").await {
        Ok(_) => {
            for archived in archive.spaces() {
                let space = archived.constitution.id();
                match client
                    .get::<SpaceView>(&format!("/admin/spaces/{space}"))
                    .await
                {
                    Err(CallError::Refused(StatusCode::NOT_FOUND, _)) => {}
                    view => refuse_if_taken_down(&space, view?.is_suspended)?,
                }
            }

            let command_bucket = CommandBucket::open(config).await?;
            let uploaded = upload(&mut archive, &command_bucket.bucket).await;
            command_bucket.close().await;
            let spaces = uploaded?;

            for (index, archived) in archive.spaces().enumerate() {
                show_scheduling(index, spaces.len());
                let space = archived.constitution.to_object_with_id().canonical();
                let request = CarryRequest {
                    space: String::from_utf8(space)?,
                    read_key: None,
                };
                let body = serde_json::to_vec(&request)?;
                client.send(Method::POST, "/admin/import", body).await?;
            }

            let is_running = true;
            Ok(Imported { spaces, is_running })
        }
        Err(CallError::NoHost(_)) => {
            let database = open_for_change(config).await?;
            let imported = import_directly(config, &database, &mut archive).await;
            database.close().await;
            imported
        }
        Err(error) => Err(error.into()),
    }
}

/// Opens `path` as a regular file, because the archive is read twice. Standard input or a pipe is
/// first copied to a temporary file.
fn open_seekable(path: &Path) -> Result<File> {
    let input: Box<dyn Read> = if path.as_os_str() == "-" {
        ensure!(
            !stdin().is_terminal(),
            "expected an archive on standard input"
        );
        Box::new(stdin())
    } else {
        let file = File::open(path)?;
        if file.metadata()?.is_file() {
            return Ok(file);
        }
        Box::new(file)
    };
    let read = Progress::bytes("Reading the archive");
    let copy = tempfile::tempfile().and_then(|mut copy| {
        std::io::copy(&mut read.counting(input), &mut copy)?;
        Ok(copy)
    });
    copy.context(
        "cannot copy the input to a temporary file; TMPDIR must name a folder with room for it",
    )
}

/// Imports without the admin API. Each space's current or next owner restores it.
async fn import_directly(
    config: &Config,
    database: &Database,
    archive: &mut CheckedArchive,
) -> Result<Imported> {
    let store = database.store();
    let mut is_running = false;
    for archived in archive.spaces() {
        let space = archived.constitution.id();
        let target = SuspensionTarget::Space(space);
        refuse_if_taken_down(&space, store.is_suspended(&target).await?)?;
    }
    let spaces = upload(archive, &open_bucket(config).await?).await?;
    for (index, archived) in archive.spaces().enumerate() {
        show_scheduling(index, spaces.len());
        let space = archived.to_new_space();
        let is_scheduled = store.import_space(&space, unix_seconds()).await?;
        if !is_scheduled && has_owner(database, space.space).await? {
            bail!(store::ControlError::Restoring);
        }
        is_running |= wait_for_owner(database, space.space).await?;
    }
    Ok(Imported { spaces, is_running })
}

fn show_scheduling(done: usize, total: usize) {
    progress::show(format!("Added {done} of {}", plural(total, "space")));
}

fn refuse_if_taken_down(space: &ContentId, is_taken_down: bool) -> Result<()> {
    ensure!(
        !is_taken_down,
        "nothing was imported, because the space {space} is taken down. Import an archive without \
         it, or lift the takedown with `holdfast admin resume {space}`"
    );
    Ok(())
}

async fn upload(
    archive: &mut CheckedArchive,
    bucket: &HostBucket,
) -> Result<Vec<(ContentId, ImportStats)>> {
    let uploaded = archive
        .import(&bucket.for_bulk_jobs(), random()?, unix_seconds())
        .await?;
    Ok(uploaded.into_iter().collect())
}
