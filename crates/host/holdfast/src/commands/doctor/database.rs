//! Checks the data folder, the database and the clock.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use server::config::Config;
use server::storage::data_folder;
use server::storage::database::Database;
use server::storage::volume::Volume;
use store::{DatabaseSize, IntegrityCheck, LongTransaction, TransactionAges};

use super::{Finding, Storage};
use crate::commands::storage_checks::check_sqlite_file;

/// Longest time for reading the SQLite file, which is part of the database's check.
const FILE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest time for measuring the database, which waits while a command locks a table.
const SIZE_TIMEOUT: Duration = Duration::from_secs(5);

/// A larger partition is a warning. Postgres limits a partition to 32 TB.
pub const PARTITION_WARNING_BYTES: u64 = 24_000_000_000_000;

/// An older snapshot is a warning, by either measure. `HoldfastLongSnapshot` has the same limits.
const SNAPSHOT_WARNING: Duration = Duration::from_secs(60 * 60);
const SNAPSHOT_WARNING_TRANSACTIONS: u64 = 100_000;

/// An older transaction id is a warning, as in `HoldfastTransactionIdsOld`.
const TRANSACTION_ID_WARNING: u64 = 1_000_000_000;

/// A deletion without progress for longer is a warning, as in `HoldfastDeletionStalled`. A worker
/// can take an hour to notice a new deletion.
const DELETION_WARNING: Duration = Duration::from_secs(2 * 60 * 60);

pub(super) async fn check_data_folder(config: Arc<Config>) -> Result<Finding> {
    if config.is_stateless() {
        return Ok(Finding::Ok(
            "not used: this process writes no files".to_owned(),
        ));
    }

    data_folder::check(&config)?;
    let state = if config.data.exists() {
        "is writable"
    } else {
        "can be created"
    };
    check_volume(&config.data, format!("{} {state}", config.data.display()))
}

/// Appends the free space on the volume of `folder` to `text`.
pub(super) fn check_volume(folder: &Path, text: String) -> Result<Finding> {
    let Some(volume) = Volume::of(folder)? else {
        return Ok(Finding::Ok(text));
    };
    ensure!(
        volume.free > 0,
        "the volume of {} is full: free some space, or enlarge it",
        folder.display()
    );

    let text = format!("{text}, {} MiB free", volume.free >> 20);
    Ok(if volume.is_nearly_full() {
        Finding::Warn(format!(
            "{text}: the disk is {}% full, so free some space, or enlarge the volume",
            volume.percent_used()
        ))
    } else {
        Finding::Ok(text)
    })
}

pub(super) async fn check_database(config: Arc<Config>) -> Result<(Finding, Option<Database>)> {
    if !config.uses_postgres() && !store::has_sqlite_database(&config.data)? {
        return Ok((
            Finding::Ok("SQLite; the first start creates it".to_owned()),
            None,
        ));
    }

    let file_check = check_sqlite_file(&config, IntegrityCheck::Pages);
    let file_check = tokio::time::timeout(FILE_CHECK_TIMEOUT, file_check).await;
    let is_file_checked = file_check.ok().transpose()?.is_some();

    let database = Database::open_unlocked(&config).await?;
    database.store().hosted_spaces(None, 1).await?;
    if let Some(names) = database.store().stuck_standby().await? {
        bail!(
            "commits are waiting for a synchronous standby, so no device can sync: repair or replace \
             the standby (synchronous_standby_names = '{names}'). The host then resumes by itself"
        );
    }

    let text = format!(
        "{} is reachable and its schema is supported",
        config.store_kind()
    );
    let size = tokio::time::timeout(SIZE_TIMEOUT, database.store().database_size()).await;
    let long_transaction = if config.uses_postgres() {
        None
    } else {
        store::find_long_transaction(&config.data).await
    };
    let finding = if let Some(LongTransaction { process, is_write }) = long_transaction {
        ensure!(
            !is_write,
            "{process} keeps a write open, so no device can sync: end it"
        );
        Finding::Warn(format!(
            "{text}, but {process} keeps a read open: end it, because the WAL grows meanwhile until \
             writes stop"
        ))
    } else if !is_file_checked {
        Finding::Warn(format!(
            "{text}, but the file is too large or slow to check here: `holdfast verify` reads all of it while the host is stopped"
        ))
    } else if let Ok(Ok(size)) = size {
        check_size(&text, &size, PARTITION_WARNING_BYTES)
    } else {
        Finding::Warn(format!(
            "{text}, but its size cannot be read: check whether a command locks one of its tables"
        ))
    };
    Ok((finding, Some(database)))
}

/// Appends the database's size to `text`. Warns if a partition has more than `warning_bytes`.
pub fn check_size(text: &str, size: &DatabaseSize, warning_bytes: u64) -> Finding {
    let text = format!("{text}; it takes {}", units::describe_size(size.bytes));
    let Some(partition) = &size.largest_partition else {
        return Finding::Ok(text);
    };
    let text = format!(
        "{text}, and its largest partition, {}, takes {} of at most 32 TB",
        partition.name,
        units::describe_size(partition.bytes)
    );
    if partition.bytes > warning_bytes {
        Finding::Warn(format!(
            "{text}: writes fail when it is full, so see \"Grow beyond one database\" in \
             docs/operations/postgres.md"
        ))
    } else {
        Finding::Ok(text)
    }
}

/// Describes the oldest snapshot and transaction id. Warns if one of them is too old.
pub fn check_ages(ages: &TransactionAges) -> Finding {
    let mut text = "no other session holds a snapshot".to_owned();
    let mut is_snapshot_old = false;
    if let Some(snapshot) = &ages.oldest_snapshot {
        let transactions = units::format_grouped(snapshot.transactions);
        let time = snapshot.duration.map(units::describe_duration_roughly);
        let time = time.map(|time| format!(" and {time}")).unwrap_or_default();
        text = format!(
            "the oldest snapshot is {transactions} transactions{time} old, and belongs to {}",
            snapshot.holder
        );
        is_snapshot_old = snapshot.transactions > SNAPSHOT_WARNING_TRANSACTIONS
            || snapshot.duration > Some(SNAPSHOT_WARNING);
    }
    let text = format!(
        "{text}; the oldest transaction id is {} transactions old",
        units::format_grouped(ages.oldest_id)
    );

    if ages.oldest_id > TRANSACTION_ID_WARNING {
        Finding::Warn(format!(
            "{text}. Postgres refuses writes at 2.1 billion: see HoldfastTransactionIdsOld in \
             docs/operations/runbooks.md"
        ))
    } else if is_snapshot_old {
        Finding::Warn(format!(
            "{text}. Every write gets slower until that snapshot ends: see HoldfastLongSnapshot in \
             docs/operations/runbooks.md"
        ))
    } else {
        Finding::Ok(text)
    }
}

impl Storage {
    pub(super) async fn clock(self: Arc<Self>) -> Result<Finding> {
        let now = clock::unix_seconds();
        let Some(database) = &self.database else {
            return Ok(Finding::Ok("no database to compare with".to_owned()));
        };
        match store::check_clock(database.store(), now).await?.problem() {
            None if database.is_shared() => Ok(Finding::Ok("agrees with the database".to_owned())),
            // SQLite reads this machine's clock.
            None => Ok(Finding::Ok(format!(
                "has not jumped. It shows {}, and there is no other clock to compare with",
                units::format_time(now)
            ))),
            Some(skew @ store::ClockProblem::Skew(_)) => bail!(skew),
            Some(problem) => Ok(Finding::Warn(problem.to_string())),
        }
    }

    /// Returns `None` unless the database is Postgres.
    pub(super) async fn vacuum(self: Arc<Self>) -> Result<Option<Finding>> {
        let Some(database) = &self.database else {
            return Ok(None);
        };
        let ages = database.store().transaction_ages().await?;
        Ok(ages.as_ref().map(check_ages))
    }

    /// Returns `None` unless deletions are paused, or a space is being erased or deleted.
    pub(super) async fn deletions(self: Arc<Self>) -> Result<Option<Finding>> {
        let Some(database) = &self.database else {
            return Ok(None);
        };
        if database.store().pause_state().await?.is_paused {
            return Ok(Some(Finding::Warn(
                "the bucket is paused, so nothing is erased, deleted or scrubbed: unless you are \
                 copying it, run `holdfast bucket resume`"
                    .to_owned(),
            )));
        }
        let Some(stall) = database.store().longest_deletion_stall().await? else {
            return Ok(None);
        };

        for (_, report) in database.store().cluster_snapshot().await?.processes {
            if let Some(cause) = report.deletion_failure {
                bail!(
                    "the worker on {} cannot erase or delete a space, and keeps trying: {cause}",
                    report.name
                );
            }
        }

        let time = units::describe_duration_roughly(stall);
        Ok(Some(if stall > DELETION_WARNING {
            Finding::Warn(format!(
                "the erasure or deletion of a space has made no progress for {time}: see \
                 HoldfastDeletionStalled in docs/operations/runbooks.md"
            ))
        } else {
            Finding::Ok(format!(
                "spaces are being erased or deleted; the longest wait for progress is {time}"
            ))
        }))
    }
}
