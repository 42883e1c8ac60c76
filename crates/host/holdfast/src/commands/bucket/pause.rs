//! `holdfast bucket pause` and `resume`, through the admin API or directly in the database.

use std::sync::Arc;

use anyhow::Result;
use hyper::Method;
use store::Control;

use crate::admin_client::{AdminClient, CallError};
use crate::commands::offline::open_existing_database;
use server::config::Config;

/// Pauses or resumes bucket maintenance on all current and future workers. Returns whether a host
/// is running.
///
/// # Errors
/// The admin API or the database failed, or a worker did not confirm the change in time.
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
    let control = Control::new(Arc::clone(database.store()));
    if is_paused {
        control.pause().await?
    } else {
        control.resume().await?
    }
    let cluster = database.store().cluster_snapshot().await?;
    database.close().await;
    Ok(!cluster.workers.is_empty())
}
