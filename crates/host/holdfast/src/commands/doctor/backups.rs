//! Checks the bucket, the host key, and that the bucket matches the database.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bucket::remote::Lifecycle;
use server::config::Config;
use server::storage::bucket::CommandBucket;
use server::storage::ownership::{self, OpenMode, Ownership};
use server::storage::{StorageError, data_folder, host_key};
use store::{BucketHealth, Doubt, Store};

use super::database::check_volume;
use super::{Finding, Storage};
use crate::commands::failed_objects::describe_deferred;

/// The count of the spaces that await a restore stops here, so that it ends within the timeout.
const MAX_COUNTED_SPACES: u64 = 1_000_000;

/// The most failing objects that a finding names.
const MAX_LISTED_OBJECTS: usize = 5;

pub(super) async fn check_bucket(config: Arc<Config>) -> Result<(Finding, Option<CommandBucket>)> {
    if config.remote_bucket()?.is_none() {
        let folder = config.bucket_folder();
        data_folder::check_writable(&folder)?;
        if !folder.exists() {
            return Ok((
                Finding::Ok(format!(
                    "the first start creates the folder {}",
                    folder.display()
                )),
                None,
            ));
        }
    }

    let opened = CommandBucket::open(&config).await?;
    if let Err(error) = opened.bucket.objects().probe().await {
        opened.close().await;
        return Err(error.into());
    }

    let text = "put, get, list, multipart upload and delete work";
    let lifecycle = match config.remote_bucket()? {
        Some(remote) => remote.lifecycle().await,
        None => {
            return Ok((
                check_volume(&config.bucket_folder(), text.to_owned())?,
                Some(opened),
            ));
        }
    };
    let finding = match lifecycle {
        Lifecycle::Safe => Finding::Ok(text.to_owned()),
        Lifecycle::Unknown(advice) => Finding::Ok(format!("{text}; {advice}")),
        Lifecycle::KeepsVersions(warning) => Finding::Warn(warning),
        Lifecycle::Harmful(harm) => Finding::Fail(harm),
    };
    Ok((finding, Some(opened)))
}

/// Whether one disk holds both the SQLite database and the bucket's folder.
fn shares_the_database_disk(config: &Config) -> bool {
    let device = |folder: &Path| {
        let metadata = data_folder::nearest_existing(folder).metadata();
        metadata.ok().map(|metadata| metadata.dev())
    };
    !config.uses_postgres()
        && matches!(config.remote_bucket(), Ok(None))
        && device(&config.data) == device(&config.bucket_folder())
}

impl Storage {
    pub(super) async fn ownership(&self) -> Result<Ownership, StorageError> {
        let bucket = self.bucket.as_ref().map(|opened| &opened.bucket);
        Ownership::read(self.database.as_ref(), bucket).await
    }

    /// Describes a recovery that has yet to merge the bucket into the database, if there is one.
    pub(super) async fn unfinished_merge(self: Arc<Self>) -> Result<Option<Finding>> {
        let Some(database) = &self.database else {
            return Ok(None);
        };
        let store = database.store();
        if !store.watermark().await?.is_recovering {
            return Ok(None);
        }

        // The process that merges holds the shards' leases.
        let is_running = if database.is_shared() {
            let shards = store.cluster_snapshot().await?.shards;
            shards.iter().any(Option::is_some)
        } else {
            store::is_folder_locked(&self.config.data)?
        };
        let text = if is_running {
            "a recovery is merging the bucket into the database, and no device is served until it \
             ends: wait, and follow its progress in the log"
        } else {
            "a recovery has begun, but no process is running it: start the host, which resumes it. \
             If the host is running, its log has the cause"
        };
        Ok(Some(Finding::Fail(text.to_owned())))
    }

    /// Describes the work of a recovery that continues while the host serves, if any remains.
    async fn background_restore(&self, store: &Store) -> Result<Option<String>> {
        let remaining = store.count_spaces_to_restore(MAX_COUNTED_SPACES).await?;
        if remaining > 0 {
            let bound = if remaining == MAX_COUNTED_SPACES {
                "at least "
            } else {
                ""
            };
            return Ok(Some(format!(
                "a recovery is in progress, with {bound}{} left to restore from the bucket. Running \
                 workers restore in the background, and serve devices meanwhile",
                units::plural(remaining, "space")
            )));
        }

        // Only a host with subscriptions uses the flag, and clears it.
        let phases = store.restore_phases().await?;
        let is_comparing = phases.contains(&Doubt::Backstop)
            || (self.config.hosting.enabled && phases.contains(&Doubt::Restoring));
        Ok(is_comparing.then(|| {
            "a recovery is in its last phase, with no spaces left to restore. The leader compares the \
             administrative records with the bucket while devices are served. Deletions and notices wait for it"
                .to_owned()
        }))
    }

    pub(super) async fn consistency(self: Arc<Self>) -> Result<Finding> {
        self.ownership()
            .await?
            .check(&self.config, OpenMode::Serve)?;
        if let (Some(database), Some(opened)) = (&self.database, &self.bucket) {
            let guard =
                ownership::guard(&self.config, database, &opened.bucket, Default::default())?;
            Box::pin(guard.verify(Duration::ZERO)).await?;
            let status = opened.bucket.checkpoint_status(database.store()).await?;
            if status.needs_recovery() {
                bail!(
                    "the database is older than the bucket: start the host, which recovers from the bucket"
                );
            }
            let deferred = database
                .store()
                .deferred_objects(MAX_LISTED_OBJECTS)
                .await?;
            if !deferred.is_empty() {
                bail!("{}", describe_deferred(&deferred));
            }
            if let Some(text) = self.background_restore(database.store()).await? {
                return Ok(Finding::Warn(text));
            }
        }
        // Only a repair shares a SQLite database with the running host.
        let is_locked = !self.config.uses_postgres() && store::is_folder_locked(&self.config.data)?;
        let command = if is_locked {
            "verify --repair"
        } else {
            "verify"
        };
        Ok(Finding::Ok(format!(
            "the database and the bucket belong together; `holdfast {command}` compares their contents"
        )))
    }

    pub(super) async fn key(self: Arc<Self>, storage_works: bool) -> Result<Finding> {
        // The consistency check reports this error.
        let existing = self.ownership().await.unwrap_or_default().existing_data();
        let file = self.config.host_key_file();
        if self.config.is_stateless() {
            host_key::read_did(&file)?;
        }
        let key = host_key::open(&file, &existing)?;
        let path = file.display();
        Ok(match (key, host_key::exposure_warning(&file)) {
            (_, Some(warning)) => Finding::Warn(warning),
            (Some(_), None) => Finding::Ok(format!("{path} is valid")),
            (None, None) if storage_works => {
                Finding::Ok(format!("new host; the first start creates {path}"))
            }
            (None, None) => Finding::Warn(format!(
                "{path} is missing: unless this is a new host, restore it from your backup"
            )),
        })
    }

    /// The probe cannot show this: a running process may have other access, and it writes other
    /// keys.
    pub(super) async fn backups(self: Arc<Self>) -> Result<Finding> {
        let not_running = Finding::Ok("no running worker to check".to_owned());
        let Some(database) = &self.database else {
            return Ok(not_running);
        };

        let store = database.store();
        let mut shards = Vec::new();
        if !database.is_shared() && !store::is_folder_locked(&self.config.data)? {
            return Ok(not_running);
        }

        let snapshot = store.cluster_snapshot().await?;
        for (id, report) in &snapshot.processes {
            let owned: Vec<_> = snapshot.shards_of(*id).collect();
            if let (BucketHealth::Failing(cause), false) = (&report.bucket, owned.is_empty()) {
                bail!("the worker on {} cannot write them: {cause}", report.name);
            }
            shards.extend(owned);
        }

        let lag = store.backup_lag(&shards, 0).await?.flush;
        ensure!(
            lag <= self.config.worker().max_flush_lag(),
            "a change has waited {} s for its backup; the host's log has the cause",
            lag.as_secs()
        );
        Ok(if shards.is_empty() {
            not_running
        } else if shares_the_database_disk(&self.config) {
            Finding::Warn(
                "current, but on the same disk as the database, so one failure loses both: set \
                 `bucket.url`, or put `bucket.folder` on another disk"
                    .to_owned(),
            )
        } else {
            Finding::Ok("current".to_owned())
        })
    }

    /// Returns `None` unless an erasure has left objects in the bucket.
    pub(super) async fn erasures(self: Arc<Self>) -> Result<Option<Finding>> {
        let Some(opened) = &self.bucket else {
            return Ok(None);
        };
        let folders = opened.bucket.leftover_folders(MAX_LISTED_OBJECTS).await?;
        Ok((!folders.is_empty()).then(|| {
            Finding::Warn(format!(
                "an erasure has left objects of writers that this host does not know, and no restore \
                 reads them. Unless they are a user's own copy, delete these folders of the bucket: {}",
                folders.join(", ")
            ))
        }))
    }
}
