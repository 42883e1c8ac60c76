//! `holdfast doctor`: reports the status of the running host, and runs the start-up checks, one
//! line each.
//!
//! It takes no lock or lease. Its only writes are probes of the bucket, which delete their objects.

use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use clap::ArgMatches;
use tokio::runtime::Handle;

use super::failed_objects::describe_deferred;
use super::local_host::LocalHost;
use super::output::format_error;
use super::storage_checks::check_sqlite_file;
use bucket::remote::Lifecycle;
use control_plane::chain::Chain;
use control_plane::hosting::{ALERT_AMOUNT, ScanStatus};
use control_plane::payments::PaymentProvider;
use server::certificate::CertificateSource;
use server::config::{Config, Environment, LimitReport, LoadedConfig, Resources};
use server::roles::{HostError, check_settings, connect_to_worker, link_credentials, listen};
use server::shared_settings::SharedSettings;
use server::status::{UrlError, check_url, cluster_outages, public_url};
use server::storage::bucket::CommandBucket;
use server::storage::database::Database;
use server::storage::ownership::{self, OpenMode, Ownership};
use server::storage::{StorageError, data_folder, host_key};
use store::{
    BucketHealth, ChainRead, DatabaseSize, IntegrityCheck, Milestone, Store, TransactionAges,
};

/// Longest time that one check may take.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Longest time for reading the SQLite file, which is part of the database's check.
const FILE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Less free space than this in the data folder is a warning.
const LOW_DISK_MIB: u64 = 128;

/// Longest time for measuring the database, which waits while a command locks a table.
const SIZE_TIMEOUT: Duration = Duration::from_secs(5);

/// A larger partition is a warning. Postgres limits a partition to 32 TB.
const PARTITION_WARNING_BYTES: u64 = 24_000_000_000_000;

/// An older snapshot is a warning, by either measure. `HoldfastLongSnapshot` has the same limits.
const SNAPSHOT_WARNING: Duration = Duration::from_secs(60 * 60);
const SNAPSHOT_WARNING_TRANSACTIONS: u64 = 100_000;

/// An older transaction id is a warning, as in `HoldfastTransactionIdsOld`.
const TRANSACTION_ID_WARNING: u64 = 1_000_000_000;

/// A deletion without progress for longer is a warning, as in `HoldfastDeletionStalled`. A worker
/// can take an hour to notice a new deletion.
const DELETION_WARNING: Duration = Duration::from_secs(2 * 60 * 60);

/// A certificate that expires sooner is a warning, unless its lifetime is short.
const EXPIRY_WARNING_SECONDS: u64 = 14 * units::DAY;

/// An older safe block, or an older last block of the scan, is a warning.
const CHAIN_LAG_WARNING_SECONDS: u64 = 60 * 60;

/// The count of the spaces that await a restore stops here, so that it ends within [`TIMEOUT`].
const MAX_COUNTED_SPACES: u64 = 1_000_000;

/// The most failing objects that a finding names.
const MAX_LISTED_OBJECTS: usize = 5;

/// The result of a check that was completed.
enum Finding {
    Ok(String),
    Warn(String),
    /// A failure that does not keep the later checks from running.
    Fail(String),
}

struct Report<'a> {
    out: &'a mut dyn Write,
    has_failure: bool,
}

impl Report<'_> {
    fn line(&mut self, name: &str, result: Result<Finding>) -> io::Result<()> {
        self.has_failure |= matches!(result, Err(_) | Ok(Finding::Fail(_)));
        let (status, text) = match result {
            Ok(Finding::Ok(text)) => ("ok", text),
            Ok(Finding::Warn(text)) => ("warn", text),
            Ok(Finding::Fail(text)) => ("fail", text),
            Err(error) => ("fail", format_error(&error)),
        };
        writeln!(
            self.out,
            "{status:<4}  {name:<13}  {}",
            text.replace(['\r', '\n'], " ")
        )
    }

    /// Prints a check that yields a value for later checks. `None` if it failed.
    fn line_with<T>(&mut self, name: &str, result: Result<(Finding, T)>) -> io::Result<Option<T>> {
        match result {
            Ok((finding, value)) => self.line(name, Ok(finding)).map(|()| Some(value)),
            Err(error) => self.line(name, Err(error)).map(|()| None),
        }
    }

    fn skip(&mut self, name: &str) -> io::Result<()> {
        self.line(
            name,
            Ok(Finding::Warn(
                "not checked, because of the failures above".to_owned(),
            )),
        )
    }
}

/// Checks the settings in `matches` and the environment. Returns whether no check failed.
pub async fn run(matches: &ArgMatches, out: &mut dyn Write) -> io::Result<bool> {
    let mut report = Report {
        out,
        has_failure: false,
    };

    let matches = matches.clone();
    let loaded =
        with_timeout(
            async move { Ok(LoadedConfig::load(&matches, &Environment::from_process())?) },
        );
    let mut loaded = match loaded.await {
        Ok(loaded) => {
            let settings = loaded.clone();
            let checked = with_timeout(async move { check_configuration(&settings) });
            report.line("configuration", checked.await)?;

            let config = loaded.config.clone();
            let found = with_timeout(async move { Ok(LocalHost::find(&config).await) }).await;
            let host = found.unwrap_or_else(|error| LocalHost::Absent(error.to_string()));
            report.line("host", check_host(&loaded.config, &host).await)?;
            report.line("ports", check_ports(&loaded.config, &host))?;
            if let Ok(Some(source)) = loaded.config.certificate_source() {
                let url = loaded.config.hosting.url.as_deref();
                report.line("certificate", check_certificate(&source, url, &host))?;
            }
            if let Some(source) = loaded.config.link.certificate_source() {
                report.line("link TLS", check_certificate(&source, None, &host))?;
            }

            check_storage(&mut report, Arc::new(loaded.config.clone())).await?;
            if let Ok(Some(smtp)) = loaded.config.smtp() {
                report.line("mail", with_timeout(check_mail(smtp)).await)?;
            }
            loaded
        }
        Err(error) => {
            report.line("configuration", Err(error))?;
            for name in [
                "host",
                "ports",
                "data folder",
                "database",
                "bucket",
                "consistency",
                "key",
                "backups",
                "clock",
                "cluster",
            ] {
                report.skip(name)?;
            }
            LoadedConfig::default()
        }
    };

    for (name, limit) in loaded.fit(Resources::detect()) {
        let finding = limit.map(|limit| match limit {
            LimitReport::Sufficient(text) => Finding::Ok(text),
            LimitReport::Insufficient(text) => Finding::Warn(text),
        });
        report.line(name, finding.map_err(Into::into))?;
    }
    Ok(!report.has_failure)
}

/// Runs a check on its own thread, so that the timeout also covers a blocked system call.
async fn with_timeout<T: Send + 'static>(
    check: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let task = tokio::task::spawn_blocking(|| Handle::current().block_on(check));
    tokio::time::timeout(TIMEOUT, task).await.map_err(|_| {
        anyhow!("timed out after {TIMEOUT:?}: check the address, the firewall, and that the server or volume responds")
    })??
}

async fn check_storage(report: &mut Report<'_>, config: Arc<Config>) -> io::Result<()> {
    let (folder, database, bucket) = tokio::join!(
        with_timeout(check_data_folder(Arc::clone(&config))),
        with_timeout(Box::pin(check_database(Arc::clone(&config)))),
        with_timeout(Box::pin(check_bucket(Arc::clone(&config)))),
    );
    report.line("data folder", folder)?;
    let database = report.line_with("database", database)?;
    let bucket = report.line_with("bucket", bucket)?;

    let database_works = database.is_some();
    let both_work = database_works && bucket.is_some();
    let storage = Arc::new(Storage {
        config,
        database: database.flatten(),
        bucket: bucket.flatten(),
    });

    let merge = with_timeout(Arc::clone(&storage).unfinished_merge()).await;
    // No worker runs without the database or during a merge, and that is not the workers' fault.
    let can_workers_run = database_works && matches!(merge, Ok(None));
    if let Some(finding) = merge.transpose() {
        report.line("consistency", finding)?
    } else if both_work {
        report.line(
            "consistency",
            with_timeout(Arc::clone(&storage).consistency()).await,
        )?
    } else {
        report.skip("consistency")?
    }

    report.line(
        "key",
        with_timeout(Arc::clone(&storage).key(both_work)).await,
    )?;

    if can_workers_run {
        report.line(
            "backups",
            with_timeout(Arc::clone(&storage).backups()).await,
        )?;
        report.line("clock", with_timeout(Arc::clone(&storage).clock()).await)?;
        report.line(
            "cluster",
            with_timeout(Arc::clone(&storage).cluster()).await,
        )?;
    } else {
        for name in ["backups", "clock", "cluster"] {
            report.skip(name)?;
        }
    }

    let vacuum = with_timeout(Arc::clone(&storage).vacuum()).await;
    if let Some(finding) = vacuum.transpose() {
        report.line("vacuum", finding)?;
    }
    let deletions = with_timeout(Arc::clone(&storage).deletions()).await;
    if let Some(finding) = deletions.transpose() {
        report.line("deletions", finding)?;
    }

    if let Ok(Some(provider)) = storage.config.payments() {
        let checked = with_timeout(Arc::clone(&storage).payments(provider)).await;
        report.line("stripe", checked)?;
    }
    if let Ok(Some(chain)) = storage.config.chain() {
        report.line(
            "wallet",
            with_timeout(Arc::clone(&storage).wallet(chain)).await,
        )?;
    }

    if let Some(storage) = Arc::into_inner(storage) {
        let _ = tokio::time::timeout(TIMEOUT, storage.close()).await;
    }
    Ok(())
}

fn check_configuration(loaded: &LoadedConfig) -> Result<Finding> {
    check_settings(&loaded.config)?;
    Ok(match loaded.unknown_variables.as_slice() {
        [] => Finding::Ok("valid; `holdfast config check` lists the settings".to_owned()),
        names => Finding::Warn(format!(
            "unknown variables are ignored: correct or unset {}",
            names.join(", ")
        )),
    })
}

/// Fails while devices cannot connect, unless the host has never been started.
async fn check_host(config: &Config, host: &LocalHost) -> Result<Finding> {
    let text = host.describe(config);
    match host {
        LocalHost::Running(status) => {
            ensure!(status.faults.is_empty() && status.outages.is_empty(), text);
            if status.url_warning.is_some() {
                // A cluster's network often forbids requests to its own public address. That
                // cannot explain a failed upgrade, because the plain request arrived.
                ensure!(config.is_stateless() && !status.is_upgrade_damaged, text);
                return Ok(Finding::Warn(text));
            }
            if status.url.as_deref() != public_url(config) {
                return Ok(Finding::Warn(format!(
                    "{text}. It runs with another public address than these settings have: restart it \
                     to apply them"
                )));
            }
            Ok(Finding::Ok(text))
        }
        LocalHost::Absent(_) if config.is_stateless() => check_remote_host(config).await,
        LocalHost::Absent(_) if !config.data.join(store::LOCK_FILE).exists() => {
            Ok(Finding::Warn(format!(
                "no host has been started with the data folder {}, so devices cannot connect yet",
                config.data.display()
            )))
        }
        _ => bail!(text),
    }
}

/// The processes of a cluster may run on other machines. The check `cluster` reports their state.
async fn check_remote_host(config: &Config) -> Result<Finding> {
    let did = host_key::read_did(&config.host_key_file())?;
    let text = format!("no process of host {did} runs on this machine");
    let Some(url) = public_url(config) else {
        return Ok(Finding::Warn(format!("{text}; see the check `cluster`")));
    };
    match check_url(url, &did).await {
        Ok(()) => Ok(Finding::Ok(format!("host {did} answers at {url}"))),
        Err(error @ (UrlError::OtherHost { .. } | UrlError::NoWebSockets { .. })) => {
            Err(error.into())
        }
        Err(error) => Ok(Finding::Warn(format!("{text}, and {error}"))),
    }
}

fn check_certificate(
    source: &CertificateSource,
    url: Option<&str>,
    host: &LocalHost,
) -> Result<Finding> {
    let remedy = match source {
        CertificateSource::Files { .. } => "renew it and replace its files",
        CertificateSource::Acme(acme) => {
            data_folder::check_writable(acme.folder())?;
            "the host's log says why it cannot obtain one"
        }
    };

    let Some(certificate) = source.read()? else {
        ensure!(
            !matches!(host, LocalHost::Running(_)),
            "there is none yet: {remedy}"
        );
        return Ok(Finding::Ok("the next start obtains one".to_owned()));
    };

    let Range { start, end } = certificate.validity();
    let now = clock::unix_seconds();
    let date = units::format_date(end);
    ensure!(
        now < end,
        "it expired on {date}, unless this machine's clock is wrong: {remedy}"
    );
    ensure!(
        start <= now,
        "it is not valid yet: check this machine's clock"
    );

    let url = url.map(reqwest::Url::parse);
    if let Some(name) = url.iter().flatten().find_map(reqwest::Url::domain)
        && !certificate.is_for(name)
    {
        return Ok(Finding::Warn(format!(
            "it is valid until {date}, but not for {name} in `hosting.url`: replace it, unless a \
             proxy presents another certificate"
        )));
    }

    // ACME clients renew when a third of the lifetime remains.
    Ok(
        if end - now < EXPIRY_WARNING_SECONDS.min((end - start) / 4) {
            Finding::Warn(format!("it expires on {date}: {remedy}"))
        } else {
            Finding::Ok(format!("valid until {date}"))
        },
    )
}

async fn check_mail(smtp: control_plane::smtp::SmtpClient) -> Result<Finding> {
    smtp.connect().await?.close().await;
    Ok(Finding::Ok(
        "the SMTP server accepts the connection and the sender".to_owned(),
    ))
}

fn check_ports(config: &Config, host: &LocalHost) -> Result<Finding> {
    let own_ports = match host {
        LocalHost::Running(status) => status.ports.as_slice(),
        _ => &[],
    };
    let mut finding = Finding::Ok(if own_ports.is_empty() {
        "available".to_owned()
    } else {
        "in use or available, as expected while the host runs".to_owned()
    });

    for address in config.listen_addresses() {
        if own_ports.contains(&address.port()) {
            continue;
        }
        match listen(address) {
            Ok(_) => {}
            Err(HostError::Listen { source, .. }) if source.kind() == ErrorKind::AddrInUse => {
                ensure!(
                    matches!(host, LocalHost::Unresponsive(_)),
                    "another program uses {address}, so the host cannot start with these settings: stop \
                     that program (`ss -ltnp` names it), or choose another port"
                );
                finding = Finding::Warn(format!("{address} is in use, possibly by the host"));
            }
            Err(HostError::Listen { source, .. })
                if source.kind() == ErrorKind::PermissionDenied =>
            {
                finding = Finding::Warn(format!(
                    "{address} needs the capability CAP_NET_BIND_SERVICE, which the packaged service \
                     has and this command lacks"
                ));
            }
            Err(error) => bail!("{error}; choose an address of this machine"),
        }
    }
    Ok(finding)
}

async fn check_data_folder(config: Arc<Config>) -> Result<Finding> {
    if config.is_stateless() {
        return Ok(Finding::Ok(
            "not used: this process writes no files".to_owned(),
        ));
    }

    data_folder::check(&config)?;
    let volume = rustix::fs::statvfs(data_folder::nearest_existing(&config.data))?;
    let free = volume.f_bavail.saturating_mul(volume.f_frsize) >> 20;
    let state = if config.data.exists() {
        "is writable"
    } else {
        "can be created"
    };
    let path = config.data.display();
    let text = format!("{path} {state}, {free} MiB free");

    match free {
        // Some file systems report no size at all.
        _ if volume.f_blocks == 0 => Ok(Finding::Ok(format!("{path} {state}"))),
        _ if volume.f_bavail == 0 => {
            bail!("the volume of {path} is full: free some space, or enlarge it")
        }
        ..LOW_DISK_MIB => Ok(Finding::Warn(format!(
            "{text}: free some space, or enlarge the volume"
        ))),
        _ => Ok(Finding::Ok(text)),
    }
}

async fn check_database(config: Arc<Config>) -> Result<(Finding, Option<Database>)> {
    if !config.uses_postgres() && !config.data.join(store::DATABASE_FILE).try_exists()? {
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
    let finding = if !is_file_checked {
        Finding::Warn(format!(
            "{text}, but the file is too large or slow to check here: `holdfast verify` reads all of it"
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
fn check_size(text: &str, size: &DatabaseSize, warning_bytes: u64) -> Finding {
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
fn check_ages(ages: &TransactionAges) -> Finding {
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

async fn check_bucket(config: Arc<Config>) -> Result<(Finding, Option<CommandBucket>)> {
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
        None => Lifecycle::Safe,
    };
    let finding = match lifecycle {
        Lifecycle::Safe => Finding::Ok(text.to_owned()),
        Lifecycle::Unknown(advice) => Finding::Ok(format!("{text}; {advice}")),
        Lifecycle::KeepsVersions(warning) => Finding::Warn(warning),
        Lifecycle::Harmful(harm) => Finding::Fail(harm),
    };
    Ok((finding, Some(opened)))
}

/// The database and the bucket, each if it exists and works.
struct Storage {
    config: Arc<Config>,
    database: Option<Database>,
    bucket: Option<CommandBucket>,
}

impl Storage {
    async fn ownership(&self) -> Result<Ownership, StorageError> {
        let bucket = self.bucket.as_ref().map(|opened| &opened.bucket);
        Ownership::read(self.database.as_ref(), bucket).await
    }

    /// Describes a recovery that has yet to merge the bucket into the database, if there is one.
    async fn unfinished_merge(self: Arc<Self>) -> Result<Option<Finding>> {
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
        let is_comparing = store.is_backstop_pending().await?
            || (self.config.hosting.enabled && store.is_restoring().await?);
        Ok(is_comparing.then(|| {
            "a recovery is in its last phase, with no spaces left to restore. The leader compares the \
             administrative records with the bucket while devices are served. Deletions and notices wait for it"
                .to_owned()
        }))
    }

    async fn consistency(self: Arc<Self>) -> Result<Finding> {
        self.ownership()
            .await?
            .check(&self.config, OpenMode::Serve)?;
        if let (Some(database), Some(opened)) = (&self.database, &self.bucket) {
            let guard =
                ownership::guard(&self.config, database, &opened.bucket, Default::default())?;
            Box::pin(guard.verify(Duration::ZERO)).await?;
            let status = opened.bucket.checkpoint_status(database.store()).await?;
            // `database` may be a snapshot from before a running host's latest checkpoint.
            let current = Database::open_unlocked(&self.config).await?;
            let watermark = current.store().watermark().await;
            current.close().await;
            if status.with_watermark(watermark?).needs_recovery() {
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
        Ok(Finding::Ok("the database and the bucket belong together; `holdfast verify` compares their contents".to_owned()))
    }

    async fn key(self: Arc<Self>, storage_works: bool) -> Result<Finding> {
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
    async fn backups(self: Arc<Self>) -> Result<Finding> {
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
        } else {
            Finding::Ok("current".to_owned())
        })
    }

    async fn clock(self: Arc<Self>) -> Result<Finding> {
        let now = clock::unix_seconds();
        let Some(database) = &self.database else {
            return Ok(Finding::Ok("no database to compare with".to_owned()));
        };
        match store::check_clock(database.store(), now).await?.problem() {
            None => Ok(Finding::Ok("agrees with the database".to_owned())),
            Some(skew @ store::ClockProblem::Skew(_)) => bail!(skew),
            Some(problem) => Ok(Finding::Warn(problem.to_string())),
        }
    }

    /// Returns `None` unless the database is Postgres.
    async fn vacuum(self: Arc<Self>) -> Result<Option<Finding>> {
        let Some(database) = &self.database else {
            return Ok(None);
        };
        let ages = database.store().transaction_ages().await?;
        Ok(ages.as_ref().map(check_ages))
    }

    /// Returns `None` unless a space is being erased or deleted.
    async fn deletions(self: Arc<Self>) -> Result<Option<Finding>> {
        let Some(database) = &self.database else {
            return Ok(None);
        };
        let Some(stall) = database.store().longest_deletion_stall().await? else {
            return Ok(None);
        };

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

    /// Tests the key, and that the leader reconciles every hour.
    async fn payments(self: Arc<Self>, provider: Arc<dyn PaymentProvider>) -> Result<Finding> {
        let mode = if provider.check().await? {
            "live"
        } else {
            "test"
        };

        let mut reconciled_at = None;
        if let Some(database) = &self.database {
            reconciled_at = database
                .store()
                .milestone(Milestone::Reconciliation)
                .await?;
        }

        let hours = reconciled_at.map(|at| clock::unix_seconds().saturating_sub(at) / 3_600);
        Ok(match hours {
            Some(..3) => Finding::Ok(format!(
                "the {mode} key works, and the ledgers are reconciled"
            )),
            Some(hours) => Finding::Warn(format!(
                "the {mode} key works, but the ledgers were last reconciled {hours} hours ago: check \
                 that the workers run and have the Stripe secrets"
            )),
            None => Finding::Warn(format!(
                "the {mode} key works, but the ledgers were never reconciled: start the host, and \
                 give its workers the Stripe secrets"
            )),
        })
    }

    async fn wallet(self: Arc<Self>, chain: Chain) -> Result<Finding> {
        chain.check().await?;
        let receiver = chain.receiver();
        let safe = chain.safe_block().await?;
        chain
            .transfers(receiver, safe.number..=safe.number, 0)
            .await?;

        let works = format!(
            "the node serves USDC on {}, for {}",
            chain.name(),
            receiver.address
        );

        let is_old = |time| clock::unix_seconds().saturating_sub(time) > CHAIN_LAG_WARNING_SECONDS;
        if is_old(safe.timestamp) {
            let time = units::format_time(safe.timestamp);
            return Ok(Finding::Warn(format!(
                "{works}, but its safe block is from {time}: check that the node is in sync"
            )));
        }

        let mut status = None;
        let mut unmatched = 0;
        if let Some(database) = &self.database {
            let store = database.store();
            status = ScanStatus::load(store, receiver).await?;
            unmatched = store.count_unmatched_transfers(ALERT_AMOUNT).await?;
        }

        if let Some((read, failure)) = status.as_ref().and_then(|status| status.failures.first()) {
            let task = match read {
                ChainRead::First => "the scan for new payments",
                ChainRead::Second => "the second read of the chain",
            };
            let cause = &failure.message;
            return Ok(Finding::Warn(format!(
                "{works}, but {task} makes no progress: {cause}"
            )));
        }

        let read_until = status.as_ref().and_then(|status| status.read_until);
        Ok(
            if let Some(skipped) = status.and_then(|status| status.skipped) {
                Finding::Warn(format!(
                    "{works}, but it has refused the transfers of blocks from {} to {}, for a cause that the leader has logged. \
                 The host retries them: set another node if this persists. If they have no payment, run `holdfast admin rescan 1 \
                 --give-up-skipped`",
                    units::format_time(skipped.since),
                    units::format_time(skipped.until)
                ))
            } else if read_until.is_none_or(is_old) {
                Finding::Warn(format!(
                    "{works}, but the host has not read the recent blocks: check that the workers run and \
                 have the `wallet` settings, and look for the job `wallet_scan` in their logs"
                ))
            } else if unmatched > 0 {
                let transfers = units::plural(unmatched, "transfer");
                Finding::Warn(format!(
                    "{works}, but {transfers} matched no invoice: run `holdfast admin transfers`"
                ))
            } else {
                Finding::Ok(format!("{works}, and the host reads the chain"))
            },
        )
    }

    /// A front-end must reach every worker. Workers do not connect to each other.
    async fn cluster(self: Arc<Self>) -> Result<Finding> {
        let Some(database) = self
            .database
            .as_ref()
            .filter(|database| database.is_shared())
        else {
            return Ok(Finding::Ok("no shared database to check".to_owned()));
        };

        let snapshot = database.store().cluster_snapshot().await?;
        let workers = &snapshot.workers;
        if workers.is_empty() {
            ensure!(
                snapshot.shards.iter().all(Option::is_none),
                "a command such as `holdfast restore` holds shards, and no device is served: wait \
                 until it ends, then start the workers"
            );
            let text = "no worker is running: start one, or devices cannot sync";
            // The first start of any process writes a checkpoint.
            ensure!(database.store().watermark().await?.checkpoint == 0, text);
            return Ok(Finding::Warn(text.to_owned()));
        }

        let mut text = format!("running workers: {}", workers.len());
        if self.config.role.has_front() {
            let credentials = link_credentials(&self.config)?;
            let links = workers
                .iter()
                .map(|worker| connect_to_worker(&worker.info, &credentials));
            futures::future::try_join_all(links).await?;
            text += ", all reachable from here";
        }

        let outages = cluster_outages(database.store()).await;
        ensure!(
            outages.is_empty(),
            "{} See `holdfast admin cluster`",
            outages.join(" ")
        );

        let running = SharedSettings::of_running(database.store()).await?;
        let differing: Vec<_> = SharedSettings::new(&self.config)
            .differences(&running)
            .into_iter()
            .collect();
        if !differing.is_empty() {
            return Ok(Finding::Warn(format!(
                "{text}; running processes have other values for {}: unless a change is being \
                 rolled out, give all processes the same settings",
                differing.join(", ")
            )));
        }

        if let Some((_, fault)) = workers
            .iter()
            .find_map(|worker| snapshot.worker_fault(worker.info.id))
        {
            return Ok(Finding::Warn(format!(
                "{text}; one has a fault: {fault}. See `holdfast admin cluster`"
            )));
        }
        Ok(Finding::Ok(text))
    }

    async fn close(self) {
        if let Some(bucket) = self.bucket {
            bucket.close().await;
        }
        if let Some(database) = self.database {
            database.close().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use store::PartitionSize;

    use super::*;

    #[test]
    fn a_partition_above_the_threshold_is_named_in_a_warning() {
        let size = DatabaseSize {
            bytes: 90_000_000_000_000,
            largest_partition: Some(PartitionSize {
                name: "versions_3".to_owned(),
                bytes: 9_000_000_000_000,
            }),
        };
        let sizes = "it takes 90 TB, and its largest partition, versions_3, takes 9 TB";
        let by_default = check_size("", &size, PARTITION_WARNING_BYTES);
        assert!(matches!(by_default, Finding::Ok(text) if text.contains(sizes)));
        let with_low_threshold = check_size("", &size, 1_000);
        assert!(matches!(with_low_threshold, Finding::Warn(text) if text.contains(sizes)));
    }

    #[test]
    fn an_old_snapshot_or_transaction_id_is_a_warning() {
        let check = |transactions, seconds: Option<u64>, oldest_id| {
            let snapshot = store::OldestSnapshot {
                holder: "process 7 (pg_dump)".to_owned(),
                transactions,
                duration: seconds.map(Duration::from_secs),
            };
            match check_ages(&TransactionAges {
                oldest_snapshot: Some(snapshot),
                oldest_id,
            }) {
                Finding::Warn(text) => text,
                _ => String::new(),
            }
        };
        assert_eq!(check(100_000, Some(3_600), 1_000_000_000), "");
        assert!(check(100_001, None, 0).contains("pg_dump"));
        assert!(check(0, Some(3_601), 0).contains("HoldfastLongSnapshot"));
        assert!(check(0, None, 1_000_000_001).contains("HoldfastTransactionIdsOld"));
    }
}
