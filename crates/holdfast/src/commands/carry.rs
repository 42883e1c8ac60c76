//! `holdfast carry`: the spaces that the operator hosts directly, without a subscription.
//!
//! Uses the admin API, or the database if no local process is running.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use api::admin::{CarriedView, CarryRequest};
use api::space_file;
use hyper::Method;
use minca_record::content_id::ContentId;
use store::{AcquireOutcome, Control, ControlError, Holder, Lease, Scope, Shard};

use crate::admin::client::{AdminClient, CallError};
use crate::config::Config;
use crate::storage::bucket::open_bucket;
use crate::storage::database::Database;
use crate::storage::ownership::{self, Purpose};

/// Spaces read per query.
const PAGE_SIZE: usize = 500;

/// Hosts a space, or changes its read key.
///
/// # Errors
/// The input is invalid, or the admin API, the database or the bucket failed.
pub async fn add(config: &Config, file: &Path, read_key: Option<&str>) -> Result<CarriedView> {
    let (space, text) =
        space_file::read_file(file, read_key).with_context(|| format!("{}", file.display()))?;
    let request = CarryRequest {
        space: text,
        read_key: read_key.map(str::to_owned),
    };
    let body = serde_json::to_vec(&request)?;
    match admin_client(config)
        .call::<CarriedView>(Method::POST, "/admin/spaces", body)
        .await
    {
        Ok(hosted) => Ok(hosted),
        Err(CallError::NoHost(_)) => {
            let database = open_for_change(config).await?;
            let store = database.store().control();
            let mut hosted = store.add_space(&space).await?;
            if read_key.is_some() && hosted.read_key != space.read_key {
                // The first call keeps the key of a space that was hosted for subscriptions only.
                hosted = store.add_space(&space).await?;
            }
            wait_for_owner(&database, space.space).await?;
            database.close().await;
            Ok(CarriedView::from(&hosted))
        }
        Err(error) => Err(error.into()),
    }
}

/// Lists the hosted spaces.
///
/// # Errors
/// The input is invalid, or the admin API, the database or the bucket failed.
pub async fn list(config: &Config) -> Result<Vec<CarriedView>> {
    let mut hosted: Vec<CarriedView> = Vec::new();
    loop {
        let path = match hosted.last() {
            Some(last) => format!("/admin/spaces?after={}", last.space),
            None => "/admin/spaces".to_owned(),
        };
        match admin_client(config)
            .call::<Vec<CarriedView>>(Method::GET, &path, Vec::new())
            .await
        {
            Ok(page) if page.is_empty() => return Ok(hosted),
            Ok(page) => hosted.extend(page),
            Err(CallError::NoHost(_)) => return list_from_database(config).await,
            Err(error) => return Err(error.into()),
        }
    }
}

async fn list_from_database(config: &Config) -> Result<Vec<CarriedView>> {
    let database = open_existing_database(config).await?;
    let mut hosted = Vec::new();
    let mut after = None;
    loop {
        let page = database.store().hosted_spaces(after, PAGE_SIZE).await?;
        after = page.last().map(|space| space.space);
        hosted.extend(page.iter().map(CarriedView::from));
        if page.len() < PAGE_SIZE {
            database.close().await;
            return Ok(hosted);
        }
    }
}

/// Stops hosting a space. With `delete`, its current or next owner deletes its data.
///
/// # Errors
/// The input is invalid, or the admin API, the database or the bucket failed.
pub async fn remove(config: &Config, space: &str, delete: bool) -> Result<()> {
    let id = ContentId::parse(space).context("invalid space id")?;
    match admin_client(config)
        .send(
            Method::DELETE,
            &format!("/admin/spaces/{id}?delete={delete}"),
            Vec::new(),
        )
        .await
    {
        Ok(_) => Ok(()),
        Err(CallError::NoHost(_)) => {
            let database = open_for_change(config).await?;
            let store = database.store().control();
            let mut was_hosted = store.remove_space(&id).await?;
            if delete {
                was_hosted |= store.delete_space(&id).await?;
            }
            let has_owner = wait_for_owner(&database, id).await?;
            if !has_owner
                && database
                    .store()
                    .pending_metadata_backup(&id)
                    .await?
                    .is_some_and(|pending| !pending.is_referenced)
            {
                // Otherwise a restore before the next start would host the space again.
                open_bucket(config).await?.delete_metadata(&id).await?;
            }
            database.close().await;
            if !was_hosted {
                bail!("the space is not hosted here");
            }
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn admin_client(config: &Config) -> AdminClient {
    AdminClient::from_config(config)
}

pub(crate) async fn open_database(config: &Config) -> Result<Database> {
    let opened = Database::open(config).await;
    opened.context("no running host was found, and the database cannot be opened")
}

/// Like [`open_database`], but a mistyped `--data` does not create a folder.
pub(crate) async fn open_existing_database(config: &Config) -> Result<Database> {
    if !config.uses_postgres() && !config.data.try_exists()? {
        bail!(
            "no running host was found, and the data folder {} does not exist; check --data",
            config.data.display()
        );
    }
    open_database(config).await
}

/// Opens the database. Creates the host key if necessary, because it must predate the first space.
pub(crate) async fn open_for_change(config: &Config) -> Result<Database> {
    let database = open_database(config).await?;
    let bucket = open_bucket(config).await?;
    ownership::claim(config, &database, &bucket, Purpose::Serve).await?;
    Ok(database)
}

/// Whether a live worker, possibly on another machine, owns the space's shard.
pub(crate) async fn has_owner(database: &Database, space: ContentId) -> Result<bool> {
    let store = database.store();
    Ok(store
        .cluster_snapshot()
        .await?
        .owner(store.shard_of(&space))
        .is_some())
}

/// Waits until the space's owner has applied a change. Returns false if there is no live owner.
pub(crate) async fn wait_for_owner(database: &Database, space: ContentId) -> Result<bool> {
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

/// Generates a random lease holder id for this process.
pub(crate) fn new_holder() -> Result<Holder> {
    let mut holder = [0; 16];
    getrandom::fill(&mut holder)?;
    Ok(Holder(holder))
}

/// Acquires a shard's lease. Fails if a running process keeps renewing it.
pub(crate) async fn acquire_lease(
    config: &Config,
    database: &Database,
    shard: Shard,
    holder: Holder,
) -> Result<Lease> {
    let ttl = config.lease_ttl;
    // A killed process's lease expires before the second attempt. A running process renews it.
    for _ in 0..2 {
        let outcome = database.store().acquire_lease(shard, holder, ttl).await?;
        match outcome {
            AcquireOutcome::Acquired(lease) => return Ok(lease),
            AcquireOutcome::HeldByOther { expires_in } => tokio::time::sleep(expires_in).await,
        }
    }
    bail!("another process holds the lease of the shard; stop it and retry")
}
