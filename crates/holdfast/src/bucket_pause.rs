//! `holdfast bucket pause` and `resume`: whether the host leaves the bucket as it is.
//!
//! A running host is told, and a file in its data folder tells the next one to start: whoever
//! paused deletions must not see them go on because the host was started again.

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Context, Result, bail};
use hyper::Method;
use store::{Shard, sync_folder};

use crate::admin_client::CallError;
use crate::carry::{client, close, new_holder, take_lease};
use crate::config::Config;
use crate::database::Database;
use crate::private_file;

/// It is in the data folder while the bucket is left as it is.
const PAUSED_FILE: &str = "bucket-paused";

/// The call that pauses by POST, and goes on by DELETE.
const ROUTE: &str = "/admin/bucket/pause";

/// Whether the host of a data folder leaves the bucket as it is.
///
/// # Errors
/// The system's.
pub(crate) fn is_paused(data: &Path) -> io::Result<bool> {
    data.join(PAUSED_FILE).try_exists()
}

/// Pauses bucket maintenance after the current step. Returns whether a host was running.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn begin(config: &Config) -> Result<bool> {
    let is_running = tell(config, Method::POST).await?;
    let file = config.data.join(PAUSED_FILE);
    let why = b"`holdfast bucket resume` takes this file away, and has the host go on.\n";
    private_file::write(&file, why).with_context(|| {
        format!(
            "paused until the host is started again, and not after that: {} can't be written",
            file.display()
        )
    })?;
    Ok(is_running)
}

/// Resumes bucket maintenance. Returns whether a host was running.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn end(config: &Config) -> Result<bool> {
    let is_running = tell(config, Method::DELETE).await?;
    let file = config.data.join(PAUSED_FILE);
    match std::fs::remove_file(&file) {
        Ok(()) => sync_folder(&config.data)?,
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => {
            return Err(error).with_context(|| format!("{} can't be removed", file.display()));
        }
    }
    Ok(is_running)
}

/// Sends the request to the host. Returns false if it is stopped.
async fn tell(config: &Config, method: Method) -> Result<bool> {
    match client(config).send(method, ROUTE, Vec::new()).await {
        Ok(_) => Ok(true),
        Err(CallError::NoHost(_)) if config.data.try_exists()? => {
            ensure_stopped(config).await.map(|()| false)
        }
        Err(CallError::NoHost(data)) => bail!(
            "no host answers, and there is no data folder {}",
            data.display()
        ),
        Err(error) => Err(error.into()),
    }
}

/// Fails if a host with another data folder is serving the same Postgres database.
async fn ensure_stopped(config: &Config) -> Result<()> {
    if config.postgres()?.is_none() {
        return Ok(());
    }
    let database = Database::open(config).await?;
    let lease = take_lease(config, &database, Shard(0), new_holder()?).await;
    let lease =
        lease.context("nothing was changed: run this command with the running host's --data")?;
    close(database, lease).await
}
