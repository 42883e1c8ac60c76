//! `holdfast bucket pause` and `resume`, through the admin API or directly in the database.

use std::sync::Arc;

use anyhow::{Result, ensure};
use hyper::Method;
use store::{Control, ControlError, Store};

use crate::admin_client::{AdminClient, CallError};
use crate::commands::offline::open_existing_database;
use server::config::Config;

/// Pauses or resumes bucket maintenance on all current and future workers. After a successful
/// pause, the bucket has everything that was committed before it. Returns whether a host is
/// running.
///
/// # Errors
/// The admin API or the database failed, a worker did not confirm the change in time, or the flush
/// after a pause is incomplete. In the last case, the pause stays in effect.
pub(super) async fn set(config: &Config, is_paused: bool) -> Result<bool> {
    let method = if is_paused {
        Method::POST
    } else {
        Method::DELETE
    };
    match AdminClient::from_config(config)
        .send(method, "/admin/bucket/pause", Vec::new())
        .await
    {
        Ok(_) => return Ok(true),
        Err(CallError::NoHost(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let database = open_existing_database(config).await?;
    let result = if is_paused {
        pause_in_database(database.store()).await
    } else {
        resume_in_database(database.store()).await
    };
    database.close().await;
    result
}

async fn pause_in_database(store: &Arc<Store>) -> Result<bool> {
    let control = Control::new(Arc::clone(store));
    control.pause().await?;
    let is_running = has_workers(store).await?;
    let flushed = if is_running {
        flush_through_workers(&control).await
    } else {
        ensure_backed_up(&control).await
    };
    flushed.map_err(|error| ControlError::PausedWithoutFlush(error.to_string()))?;
    Ok(is_running)
}

async fn resume_in_database(store: &Arc<Store>) -> Result<bool> {
    Control::new(Arc::clone(store)).resume().await?;
    has_workers(store).await
}

async fn has_workers(store: &Store) -> Result<bool> {
    Ok(!store.cluster_snapshot().await?.workers.is_empty())
}

async fn flush_through_workers(control: &Control) -> Result<()> {
    control.flush().await?;
    Ok(control.wait_records_backed_up().await?)
}

/// A graceful stop leaves nothing to flush, but a crash or an offline command can.
async fn ensure_backed_up(control: &Control) -> Result<()> {
    ensure!(
        control.is_backed_up().await?,
        "no host is running that could back them up, so start the host"
    );
    Ok(())
}
