//! Checks that the host key, the database and the bucket belong together.
//!
//! A database gets a random id on first use, and the bucket records that id. Backups and standbys
//! share the id; a database or bucket selected by a wrong setting does not. The [`BucketGuard`]
//! then tells a copy of the database from the original.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use backup::{BucketGuard, FolderIdentity, HostBucket, LastRun, OwnerRecord, StorageLocation};
use bucket::{BucketError, ReadOutcome};
use futures::StreamExt;
use futures::future::BoxFuture;
use minca_record::hex;
use minca_record::signing::SigningKey;
use store::{AcquireOutcome, Holder, Shard, Store};

use super::bucket::OpenBucketError;
use super::data_folder;
use super::database::{Database, DatabaseError};
use super::error::{OwnershipError, StorageError};
use super::host_key::{self, ExistingData, HOST_DID_PROPERTY, KeyOrigin};
use crate::config::Config;
use crate::random::random;
use crate::shared_settings::SharedSettings;

const DATABASE_ID_PROPERTY: &str = "database-id";

/// How often a process checks whether another one has finished the first claim.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A bucket that takes longer than this for its first answer counts as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason for opening the database and the bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    Serve,
    /// Accepts an empty database.
    Restore,
    /// Accepts an empty database as a rolled-back copy. It gets the database id recorded in the
    /// bucket, so that the original database is still accepted if it comes back.
    Restart,
    /// Accepts an empty database or an empty bucket.
    Verify,
}

/// The owner as recorded in the database and the bucket.
#[derive(Default)]
pub struct Ownership {
    database_id: Option<String>,
    /// Written last by [`claim`], so a database without it has never been used.
    did: Option<String>,
    has_spaces: bool,
    /// Whether the database has a hosted or retained space, or a subscription.
    has_tenants: bool,
    record: Option<OwnerRecord>,
    is_record_damaged: bool,
    bucket_has_data: bool,
    lists_unknown_space: bool,
    needs_migration: bool,
    missing_table: Option<&'static str>,
}

impl Ownership {
    /// Reads both sides and changes neither. `None` stands for one that does not exist yet.
    pub fn read<'a>(
        database: Option<&'a Database>,
        bucket: Option<&'a HostBucket>,
    ) -> BoxFuture<'a, Result<Self, StorageError>> {
        Box::pin(async move {
            let mut found = Self::default();
            // Reads in the opposite order of a concurrent claim's writes.
            if let Some(database) = database {
                found.did = database.store().host_property(HOST_DID_PROPERTY).await?;
            }

            if let Some(bucket) = bucket {
                match (bucket.get_owner().await?, database) {
                    (ReadOutcome::Valid(record), _) => found.record = Some(record),
                    (ReadOutcome::Missing, _) => {}
                    // `claim` writes the record again.
                    (ReadOutcome::Corrupt, Some(database))
                        if found.did.is_some()
                            && bucket.matches_database(database.store()).await? =>
                    {
                        tracing::warn!("the bucket's owner record is damaged");
                        found.is_record_damaged = true;
                    }
                    (ReadOutcome::Corrupt, _) => return Err(OwnershipError::DamagedRecord.into()),
                }
                found.bucket_has_data = !bucket.is_empty().await?;
                found.needs_migration = bucket.needs_migration().await?;
            }

            if let Some(store) = database.map(Database::store) {
                found.database_id = store.host_property(DATABASE_ID_PROPERTY).await?;
                found.missing_table = store.missing_table().await?;
                found.has_spaces = !store.hosted_spaces(None, 1).await?.is_empty();
                found.has_tenants = !store.kept_spaces(None, 1).await?.is_empty()
                    || !store.subscriptions(None, 1).await?.is_empty();
            }

            if let Some(bucket) = bucket.filter(|_| !found.has_spaces)
                && let Some(listed) = bucket.hosted_space_ids().next().await.transpose()?
            {
                // The bucket may still list a space that the database knows and no longer hosts.
                found.lists_unknown_space = match database {
                    // A database that a host has already run on was rolled back, and start-up
                    // recovers it.
                    Some(database) if database.store().watermark().await?.checkpoint > 0 => false,
                    Some(database) => database.store().references(&listed).await?.is_none(),
                    None => true,
                };
            }
            Ok(found)
        })
    }

    /// Checks that the database and the bucket may be used together for `purpose`.
    pub fn check(&self, config: &Config, purpose: OpenMode) -> Result<(), OwnershipError> {
        if self.needs_migration && matches!(purpose, OpenMode::Serve | OpenMode::Restart) {
            return Err(OwnershipError::NeedsMigration);
        }
        if let Some(table) = self.missing_table {
            return Err(OwnershipError::IncompleteDatabase(table));
        }

        let configured = config.store_kind();
        let mut needs_restore = self.lists_unknown_space;
        if let Some(record) = self.record.as_ref().filter(|_| !self.is_claimed()) {
            if record.store != configured || self.did.is_some() {
                let owner = record.store.clone();
                return Err(OwnershipError::OtherDatabase { owner, configured });
            }
            needs_restore |= self.bucket_has_data;
        }
        if needs_restore && purpose == OpenMode::Serve {
            return Err(OwnershipError::EmptyDatabase);
        }

        // Even without spaces, another process may be serving a shared database.
        let is_in_use = self.has_tenants || (config.uses_postgres() && self.did.is_some());
        let had_bucket = is_in_use && self.database_id.is_some();
        if had_bucket
            && self.record.is_none()
            && !self.is_record_damaged
            && !self.bucket_has_data
            && purpose != OpenMode::Verify
        {
            return Err(OwnershipError::EmptyBucket);
        }
        Ok(())
    }

    /// The evidence that the host key is checked against.
    pub fn existing_data(&self) -> ExistingData {
        let in_bucket = self.record.as_ref().map(|record| &record.host);
        ExistingData {
            has_data: self.has_spaces || self.bucket_has_data,
            did: self.did.as_ref().or(in_bucket).cloned(),
        }
    }

    /// Names the side from which [`Ownership::existing_data`] has the host's DID.
    pub(super) fn did_source(&self) -> &'static str {
        if self.did.is_some() {
            "database"
        } else {
            "bucket"
        }
    }

    /// Whether the bucket is a reference host's, and has not been converted completely.
    pub fn needs_migration(&self) -> bool {
        self.needs_migration
    }

    fn is_claimed(&self) -> bool {
        let both = self.record.as_ref().zip(self.database_id.as_ref());
        both.is_some_and(|(record, id)| record.database == *id)
    }
}

/// The id of the machine's current boot, in the format of the kernel's file.
///
/// A system container mounts its own id over that file. systemd gives a hardened service a new
/// `/proc` without that mount, so the unit passes the id that commands see.
fn boot_id() -> String {
    std::env::var("SERVICE_MANAGER_BOOT_ID")
        .ok()
        .and_then(|id| in_kernel_format(&id))
        .or_else(|| std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok())
        .unwrap_or_default()
}

/// Converts systemd's 32 hexadecimal digits to a UUID and a newline. `None` for any other text.
fn in_kernel_format(id: &str) -> Option<String> {
    if id.len() != 32 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let groups = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]];
    Some(format!("{}\n", groups.join("-")))
}

/// Identifies a folder bucket. Unlike its path and its device, a folder's inode is the same wherever
/// it is mounted.
fn folder_inode(config: &Config) -> String {
    let metadata = std::fs::metadata(config.bucket_folder());
    metadata.map_or(0, |metadata| metadata.ino()).to_string()
}

/// The guard for a process with these settings. Sends no request.
///
/// # Errors
/// The settings of the database or the bucket are invalid.
pub fn guard(
    config: &Config,
    database: &Database,
    bucket: &HostBucket,
    last_run: LastRun,
) -> Result<BucketGuard, StorageError> {
    let name = match config.remote_bucket().map_err(OpenBucketError::from)? {
        Some(remote) => format!("{}/{}", remote.name, remote.prefix),
        None => folder_inode(config),
    };

    let postgres = config.postgres().map_err(DatabaseError::from)?;
    let address = match &postgres {
        Some(options) => options.address().map_err(DatabaseError::from)?,
        None => config
            .data
            .canonicalize()
            .unwrap_or_default()
            .display()
            .to_string(),
    };

    let folder = std::fs::metadata(&config.data)
        .ok()
        .filter(|_| !config.is_stateless())
        .map(|folder| {
            let boot = boot_id();
            let created = folder
                .created()
                .ok()
                .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            FolderIdentity {
                inode: format!(
                    "{} {}",
                    folder.ino(),
                    created.unwrap_or_default().as_nanos()
                ),
                mount: format!("{boot} {}", folder.dev()),
            }
        });

    let location = StorageLocation {
        bucket: name,
        address,
        folder,
    };
    let store = Arc::clone(database.store());
    let guard = BucketGuard::new(bucket.clone(), store, location, last_run, config.lease_ttl);
    Ok(match postgres {
        // New connections read `store.url-file` again.
        Some(options) => guard.with_changing_address(Box::new(move || options.address().ok())),
        None => guard,
    })
}

/// Checks that no other installation owns the bucket. Only reads.
///
/// # Errors
/// [`BucketError::OtherOwner`], unless the settings or the host key are wrong too, or the database
/// or the bucket failed.
pub fn inspect<'a>(
    config: &'a Config,
    database: &'a Database,
    bucket: &'a HostBucket,
    guard: &'a BucketGuard,
    purpose: OpenMode,
) -> BoxFuture<'a, Result<(), StorageError>> {
    Box::pin(async move {
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, bucket.get_owner()).await;
        answer.map_err(|_| BucketError::Unavailable("a request timed out".into()))??;
        let found = Ownership::read(Some(database), Some(bucket)).await?;
        let patience = 2 * u32::from(database.is_shared()) * config.lease_ttl;
        if let Err(error) = guard.verify(patience).await {
            found.check(config, purpose)?;
            host_key::open(&config.host_key_file(), &found.existing_data())?;
            return Err(error.into());
        }
        // A start needs the checkpoints too.
        bucket.checkpoint_status(database.store()).await?;
        Ok(())
    })
}

/// Fails if running processes use another bucket. If its folder has another path or it looks
/// outdated, they must show that they write to it. The reports of killed processes expire
/// meanwhile.
pub(crate) async fn ensure_same_bucket(
    config: &Config,
    store: &Store,
    guard: &BucketGuard,
) -> Result<(), StorageError> {
    let own = SharedSettings::new(config);
    let started_at = Instant::now();
    let mut challenge = None;
    loop {
        let is_last_attempt = started_at.elapsed() > 2 * config.lease_ttl;
        let others = SharedSettings::of_running(store).await?;
        if others.is_empty() {
            return Ok(());
        } else if others.iter().all(|other| own.has_same_url(other)) {
            let has_folder = others.iter().any(|other| own.has_same_folder(other));
            if challenge.is_none() && has_folder && !guard.is_outdated().await? {
                return Ok(());
            }
            match challenge {
                None => challenge = Some(guard.challenge().await?),
                Some(revision) if guard.is_answered(revision).await? => return Ok(()),
                Some(_) => {}
            }
        }

        if is_last_attempt {
            return Err(OwnershipError::OtherBucket.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Runs the checks of a start for a command, and claims the bucket. Returns the guard and the host
/// key.
pub fn open<'a>(
    config: &'a Config,
    database: &'a Database,
    bucket: &'a HostBucket,
    purpose: OpenMode,
) -> BoxFuture<'a, Result<(BucketGuard, SigningKey), StorageError>> {
    Box::pin(async move {
        let guard = guard(config, database, bucket, LastRun::default())?;
        inspect(config, database, bucket, &guard, purpose).await?;
        ensure_same_bucket(config, database.store(), &guard).await?;
        let (key, _) = claim(config, database, bucket, &guard, purpose).await?;
        Ok((guard, key))
    })
}

/// `holdfast bucket take-over`: makes the configured database the bucket's owner, and waits until
/// the previous owner's permission to write has expired.
///
/// # Errors
/// The bucket or the host key belongs to another host, or the database or the bucket failed.
pub async fn take_over(
    config: &Config,
    database: &Database,
    bucket: &HostBucket,
) -> Result<(), StorageError> {
    let found = Ownership::read(Some(database), Some(bucket)).await?;
    found.check(config, OpenMode::Restore)?;
    host_key::open(&config.host_key_file(), &found.existing_data())?;
    let guard = guard(config, database, bucket, LastRun::default())?;
    if Box::pin(guard.take_over()).await? {
        tokio::time::sleep(config.lease_ttl).await;
    }
    Ok(())
}

/// Runs the checks, opens the host key (creating it for a new host) and ties the three together.
/// Safe to repeat after a crash at any step.
pub(crate) fn claim<'a>(
    config: &'a Config,
    database: &'a Database,
    bucket: &'a HostBucket,
    guard: &'a BucketGuard,
    purpose: OpenMode,
) -> BoxFuture<'a, Result<(SigningKey, KeyOrigin), StorageError>> {
    Box::pin(async move {
        let store = database.store();
        let holder = Holder(random()?);
        let ttl = config.lease_ttl;
        // The first shard's lease serializes first starts, so that one key and one bucket win.
        while database.is_shared() && store.host_property(HOST_DID_PROPERTY).await?.is_none() {
            if let AcquireOutcome::Acquired(lease) =
                store.acquire_lease(Shard(0), holder, ttl).await?
            {
                let claimed = check_and_record(config, database, bucket, guard, purpose).await;
                store.release_lease(&lease).await?;
                return claimed;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        check_and_record(config, database, bucket, guard, purpose).await
    })
}

async fn check_and_record(
    config: &Config,
    database: &Database,
    bucket: &HostBucket,
    guard: &BucketGuard,
    purpose: OpenMode,
) -> Result<(SigningKey, KeyOrigin), StorageError> {
    let found = Ownership::read(Some(database), Some(bucket)).await?;
    found.check(config, purpose)?;

    let key_file = config.host_key_file();
    if config.is_stateless() {
        // A key created here would be lost with the container.
        host_key::read_did(&key_file)?;
    }
    let (key, origin) = host_key::open_or_create(&key_file, &found.existing_data(), &random()?)?;
    if let Some(warning) = host_key::exposure_warning(&key_file) {
        tracing::warn!("{warning}");
    }

    let store = database.store();
    let did = key.did().to_string();
    if !found.is_claimed() {
        let id = match &found.record {
            Some(record) if purpose == OpenMode::Restart => record.database.clone(),
            _ => hex::encode(&random::<16>()?),
        };
        let id = store.init_host_property(DATABASE_ID_PROPERTY, &id).await?;
        let record = OwnerRecord {
            store: config.store_kind().to_owned(),
            database: id,
            host: did.clone(),
            ..OwnerRecord::default()
        };
        guard.claim(&record).await?;
        if found.did.is_none() && !found.bucket_has_data {
            Box::pin(bucket.create_checkpoint_slots()).await?;
        }
    }

    if store.init_host_property(HOST_DID_PROPERTY, &did).await? != did {
        return Err(host_key::HostKeyError::OtherHost { path: key_file }.into());
    }
    data_folder::record_store(config).map_err(DatabaseError::from)?;

    let remote = config.remote_bucket().map_err(OpenBucketError::from)?;
    let location = remote.map_or_else(|| folder_inode(config), |remote| remote.location());
    backup::record_bucket_location(store, &location).await?;
    Ok((key, origin))
}

/// Opens the host key of a database that has served before, without the bucket.
pub(crate) async fn open_key(config: &Config, store: &Store) -> Result<SigningKey, StorageError> {
    let did = store.host_property(HOST_DID_PROPERTY).await?;
    let existing = ExistingData {
        has_data: true,
        did,
    };
    Ok(host_key::open_or_create(&config.host_key_file(), &existing, &random()?)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boot_id_from_systemd_gets_the_format_of_the_kernel() {
        assert_eq!(
            in_kernel_format("c80de984829942018d728da1ceee94a4").as_deref(),
            Some("c80de984-8299-4201-8d72-8da1ceee94a4\n")
        );
        assert_eq!(in_kernel_format(""), None);
        assert_eq!(in_kernel_format(&"é".repeat(16)), None);
    }
}
