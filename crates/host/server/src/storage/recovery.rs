//! Runs a [`Restore`] on the database, bucket and host key that the settings name.

use std::path::Path;

use anyhow::{Result, bail};
use backup::{
    HostBucket, LedgerScope, ReferenceDatabase, RehearsalReport, Restore, RestoreProgress,
    RestoreStatus, RestoreSummary,
};
use billing::policy::Policy;
use futures::future::BoxFuture;
use store::{Holder, Shard};

use super::bucket::{CommandBucket, open_bucket};
use super::database::Database;
use super::host_key::{self, HostKeyError, read_bucket_secret, read_did};
use super::leases::{acquire_lease, ensure_no_workers};
use super::ownership::{self, OpenMode, Ownership};
use crate::config::Config;
use crate::random::random;

/// The name of the key file in a reference host's data folder.
const REFERENCE_KEY_FILE: &str = "host-key";

/// All steps of `holdfast restore`. See [`Restore::merge`] for `all`.
///
/// # Errors
/// Workers are running, or the database, bucket or host key cannot be used.
pub fn restore(config: &Config, all: bool) -> BoxFuture<'_, Result<RestoreSummary>> {
    restore_with_progress(config, all, None, RestoreProgress::default())
}

/// Like [`restore`], and keeps `progress` current. First imports the key and the database of the
/// reference host whose data folder is `reference`, if given.
pub fn restore_with_progress<'a>(
    config: &'a Config,
    all: bool,
    reference: Option<&'a Path>,
    progress: RestoreProgress,
) -> BoxFuture<'a, Result<RestoreSummary>> {
    Box::pin(async move {
        let database = Database::open(config).await?;
        let restored = restore_into(config, &database, all, reference, progress).await;
        database.close().await;
        restored
    })
}

async fn restore_into(
    config: &Config,
    database: &Database,
    all: bool,
    reference: Option<&Path>,
    progress: RestoreProgress,
) -> Result<RestoreSummary> {
    ensure_no_workers(database).await?;
    let bucket = open_bucket(config).await?.for_bulk_jobs();
    let reference = match reference {
        Some(folder) => Some(open_reference(config, database, &bucket, folder).await?),
        None if bucket.is_empty().await? => {
            bail!("the bucket is empty, so there is nothing to restore; check the bucket settings");
        }
        None => None,
    };
    ownership::open(config, database, &bucket, OpenMode::Restore).await?;
    let restore = prepare(config, database, &bucket, LedgerScope::All, progress)?;
    let copy = match &reference {
        Some(reference) => Some(restore.copy(reference).await?),
        None => None,
    };

    let migration = restore.migrate().await?;
    let restored = match &migration {
        Some(found) if !found.unreadable.is_empty() => RestoreSummary::default(),
        _ => match restore.recover(Holder(random()?)).await? {
            Some(restored) => restored,
            None => {
                let first = acquire_lease(config, database, Shard(0)).await?;
                // Only the restore of a space finds the files that the copy has added.
                restore.merge(first, all || copy.is_some()).await?
            }
        },
    };
    let unadmitted = if migration.is_some() || copy.is_some() {
        restore.count_unadmitted().await?
    } else {
        0
    };
    Ok(RestoreSummary {
        migration,
        copy,
        unadmitted,
        ..restored
    })
}

/// Opens the database in a reference host's data `folder`, and installs that host's key.
async fn open_reference(
    config: &Config,
    database: &Database,
    bucket: &HostBucket,
    folder: &Path,
) -> Result<ReferenceDatabase> {
    let reference = ReferenceDatabase::open(folder).await?;
    let key_file = config.host_key_file();
    if config.is_stateless() {
        // A key installed here would be lost with the container.
        read_did(&key_file)?;
    }
    let found = Ownership::read(Some(database), Some(bucket)).await?;
    let old_key = folder.join(REFERENCE_KEY_FILE);
    host_key::adopt(
        &old_key,
        &key_file,
        &found.existing_data(),
        found.did_source(),
    )?;
    Ok(reference)
}

/// `holdfast restore --dry-run`: reads the bucket with the host key, and opens no database.
///
/// # Errors
/// The bucket cannot be read or is empty, or the host key is another host's.
pub async fn rehearse(config: &Config, progress: &RestoreProgress) -> Result<RehearsalReport> {
    let key_file = config.host_key_file();
    let did = read_did(&key_file)?;
    let secret = read_bucket_secret(&key_file)?;
    if config.remote_bucket()?.is_none() && !config.bucket_folder().try_exists()? {
        bail!("the bucket's folder does not exist; check the bucket settings");
    }
    let opened = CommandBucket::open(config).await?;
    let rehearsal = async {
        let bucket = &opened.bucket.for_bulk_jobs();
        let found = Ownership::read(None, Some(bucket)).await?;
        let owner = found.existing_data();
        if !owner.has_data {
            bail!("the bucket is empty, so there is nothing to restore; check the bucket settings");
        } else if owner.did.is_some_and(|owner| owner != did.to_string()) {
            bail!(HostKeyError::OtherHost { path: key_file });
        } else if found.needs_migration() {
            bail!("the bucket has a reference host's data; `holdfast verify` reports its contents");
        }
        Ok(bucket.rehearse_restore(&secret, progress).await?)
    };
    let rehearsal = Box::pin(rehearsal).await;
    opened.close().await;
    rehearsal
}

/// Runs [`Restore::recover`], and logs its progress.
pub fn recover<'a>(
    config: &'a Config,
    database: &'a Database,
    bucket: &'a HostBucket,
) -> BoxFuture<'a, Result<Option<RestoreSummary>>> {
    Box::pin(async move {
        let bucket = &bucket.for_bulk_jobs();
        let ledgers = LedgerScope::OfChangedSubscriptions;
        let restore = prepare(
            config,
            database,
            bucket,
            ledgers,
            RestoreProgress::default(),
        )?;
        let recovery = restore.recover(Holder(random()?));
        let log = |status: RestoreStatus| tracing::info!("recovering the database: {status}");
        Ok(restore.progress.report_during(recovery, log).await?)
    })
}

fn prepare<'a>(
    config: &'a Config,
    database: &'a Database,
    bucket: &'a HostBucket,
    ledgers: LedgerScope,
    progress: RestoreProgress,
) -> Result<Restore<'a>> {
    Ok(Restore {
        store: database.store(),
        bucket,
        lease_ttl: config.lease_ttl,
        policy: config.hosting()?.unwrap_or_else(Policy::paid),
        ledgers,
        read_secret: Box::new(|| Ok(read_bucket_secret(&config.host_key_file())?)),
        clock: clock::unix_seconds,
        progress,
    })
}
