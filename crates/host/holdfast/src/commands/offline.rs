//! Direct database access for the commands that also work while no host is running.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use minca_record::content_id::ContentId;
use store::{Control, ControlError, Scope};

use server::config::Config;
use server::storage::bucket::open_bucket;
use server::storage::database::Database;
use server::storage::ownership::{self, OpenMode};

async fn open_database(config: &Config) -> Result<Database> {
    let opened = Database::open(config).await;
    opened.context("no running host was found, and the database cannot be opened")
}

/// Like [`open_database`], but a mistyped `--data` does not create a folder.
pub(super) async fn open_existing_database(config: &Config) -> Result<Database> {
    if !config.uses_postgres() && !config.data.try_exists()? {
        bail!(
            "no running host was found, and the data folder {} does not exist; check --data",
            config.data.display()
        );
    }
    open_database(config).await
}

/// Opens the database. Creates the host key if necessary, because it must predate the first space.
pub(super) async fn open_for_change(config: &Config) -> Result<Database> {
    let database = open_database(config).await?;
    let bucket = open_bucket(config).await?;
    ownership::open(config, &database, &bucket, OpenMode::Serve).await?;
    Ok(database)
}

/// Whether a live worker, possibly on another machine, owns the space's shard.
pub(super) async fn has_owner(database: &Database, space: ContentId) -> Result<bool> {
    let store = database.store();
    Ok(store
        .cluster_snapshot()
        .await?
        .owner(store.shard_of(&space))
        .is_some())
}

/// Waits until the space's owner has applied a change. Returns false if there is no live owner.
pub(super) async fn wait_for_owner(database: &Database, space: ContentId) -> Result<bool> {
    let control = Control::new(Arc::clone(database.store()));
    // A killed worker counts as live until its lease expires.
    for _ in 0..3 {
        if !has_owner(database, space).await? {
            return Ok(false);
        }
        if control.wait_applied(Scope::Space(space)).await.is_ok() {
            return Ok(true);
        }
    }
    Err(ControlError::Pending.into())
}
