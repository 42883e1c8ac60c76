//! `holdfast import`: hosts the spaces of an archive that `holdfast export` wrote.
//!
//! The versions are uploaded to the bucket and restored from there, so each one is validated.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use bucket::{Archive, Bucket, Taken};
use hyper::Method;
use minca_record::content_id::ContentId;

use crate::admin::{CarriedView, CarryRequest};
use crate::admin_client::CallError;
use crate::carry::{client, has_owner, open_for_change, wait_for_owner};
use crate::clock::seconds_since_1970;
use crate::config::{Config, ConfigArgs};
use crate::database::Database;
use crate::open_bucket::{BesideHost, open_bucket};

/// The arguments of `holdfast import`.
#[derive(Clone, Debug, clap::Args)]
pub struct ImportArgs {
    /// Archive created by `holdfast export`
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// The settings.
    #[command(flatten)]
    pub config: ConfigArgs,
}

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The amount uploaded for each space.
    pub spaces: Vec<(ContentId, Taken)>,
    /// Whether a running host is restoring the spaces now.
    pub is_running: bool,
}

/// An archive that passed its integrity check.
type Opened = Archive<BufReader<File>>;

/// Hosts the archive's spaces and merges their versions with any that are already stored.
/// An interrupted import can be repeated.
///
/// # Errors
/// The input is invalid, or the admin API, the database or the bucket failed.
pub async fn run(config: &Config, file: &Path) -> Result<Imported> {
    let in_file = || file.display().to_string();
    let opened = File::open(file).with_context(in_file)?;
    if !opened.metadata().with_context(in_file)?.is_file() {
        bail!(
            "{}: expected a regular file, because the archive is read twice",
            in_file()
        );
    }
    let mut archive = Archive::check(BufReader::new(opened)).with_context(in_file)?;
    let running = client(config)
        .call::<Vec<CarriedView>>(Method::GET, "/admin/spaces", Vec::new())
        .await;
    match running {
        Ok(_) => {
            let beside = BesideHost::open(config).await?;
            let taken = put(&mut archive, &beside.bucket).await;
            beside.close().await;
            let spaces = taken?;
            for archived in archive.spaces() {
                let space = archived.constitution.as_handed_around().canonical();
                let request = CarryRequest {
                    space: String::from_utf8(space)?,
                    read_key: None,
                };
                let body = serde_json::to_vec(&request)?;
                let asked = client(config).send(Method::POST, "/admin/import", body);
                asked.await?;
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

/// Imports without the admin API. Each space's current or next owner restores it.
async fn import_directly(
    config: &Config,
    database: &Database,
    archive: &mut Opened,
) -> Result<Imported> {
    let spaces = put(archive, &open_bucket(config).await?).await?;
    let (store, mut is_running) = (database.store().control(), false);
    for archived in archive.spaces() {
        let space = archived.to_hold();
        let is_scheduled = store.import_space(&space, seconds_since_1970()).await?;
        if !is_scheduled && has_owner(database, space.space).await? {
            bail!(store::ControlError::Restoring);
        }
        is_running |= wait_for_owner(database, space.space).await?;
    }
    Ok(Imported { spaces, is_running })
}

async fn put(archive: &mut Opened, bucket: &Bucket) -> Result<Vec<(ContentId, Taken)>> {
    let mut writer = [0; 16];
    getrandom::fill(&mut writer)?;
    let taken = archive.put(bucket, writer, seconds_since_1970()).await?;
    Ok(taken.into_iter().collect())
}
