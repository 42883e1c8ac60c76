//! `holdfast import`: has the host hold the spaces of a file that `holdfast export` wrote, here or
//! elsewhere.
//!
//! Their versions are put into the bucket, and the host takes them in from there as after a
//! restore: whatever the file says, each is judged.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use bucket::{Archive, Bucket, Taken, have_read_back};
use hyper::Method;
use minca_record::content_id::ContentId;

use crate::admin::{CarriedView, CarryRequest};
use crate::admin_client::CallError;
use crate::carry::{client, new_holder, open_database, take_lease};
use crate::clock::seconds_since_1970;
use crate::config::{Config, ConfigArgs};
use crate::database::Database;
use crate::open_bucket::{BesideHost, open_bucket};
use crate::ownership::{self, Purpose};

/// What to take in.
#[derive(Clone, Debug, clap::Args)]
pub struct ImportArgs {
    /// File that `holdfast export` wrote
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// The settings.
    #[command(flatten)]
    pub config: ConfigArgs,
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// What the host is to take in of each space.
    pub spaces: Vec<(ContentId, Taken)>,
    /// Whether a host runs, which does that now.
    pub is_running: bool,
}

/// An archive that is whole.
type Opened = Archive<BufReader<File>>;

/// Has the host hold the spaces of a file, with all that it has of them, beside what is there.
/// To be run again where it was cut short.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn run(config: &Config, file: &Path) -> Result<Imported> {
    let in_file = || file.display().to_string();
    let opened = File::open(file).with_context(in_file)?;
    if !opened.metadata().with_context(in_file)?.is_file() {
        bail!("{}: expected a file, which is read twice", in_file());
    }
    let mut archive = Archive::check(BufReader::new(opened)).with_context(in_file)?;
    let running = client(config)
        .call::<Vec<CarriedView>>(Method::GET, "/admin/carried", Vec::new())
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
                let asked = client(config).send(Method::POST, "/admin/read-back", body);
                asked.await?;
            }
            let is_running = true;
            Ok(Imported { spaces, is_running })
        }
        Err(CallError::NoHost(_)) => {
            let database = open_database(config).await?;
            let spaces = into_stopped(config, &database, &mut archive).await;
            database.close().await;
            let (spaces, is_running) = (spaces?, false);
            Ok(Imported { spaces, is_running })
        }
        Err(error) => Err(error.into()),
    }
}

/// Does it where no host runs: the next to start takes the spaces in.
async fn into_stopped(
    config: &Config,
    database: &Database,
    archive: &mut Opened,
) -> Result<Vec<(ContentId, Taken)>> {
    let store = &**database.store();
    let bucket = open_bucket(config).await?;
    // A host is a host from the first space it holds, so its key is made before that.
    ownership::claim(config, database, &bucket, Purpose::Serve).await?;
    let taken = put(archive, &bucket).await?;
    let holder = new_holder()?;
    for archived in archive.spaces() {
        let space = archived.to_hold();
        let shard = store.shard_of(&space.space);
        let lease = take_lease(config, database, shard, holder).await?;
        have_read_back(store, &lease, &space, seconds_since_1970()).await?;
        store.release_lease(&lease).await?;
    }
    Ok(taken)
}

async fn put(archive: &mut Opened, bucket: &Bucket) -> Result<Vec<(ContentId, Taken)>> {
    let mut writer = [0; 16];
    getrandom::fill(&mut writer)?;
    let taken = archive.put(bucket, writer, seconds_since_1970()).await?;
    Ok(taken.into_iter().collect())
}
