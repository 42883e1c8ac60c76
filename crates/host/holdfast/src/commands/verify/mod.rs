//! `holdfast verify`: checks that stored data is intact and backed up.

mod records;
mod repair;
mod report;
pub(crate) mod spaces;

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use backup::{FailedObjects, HostBucket, Migration, ReadAttempts, failed_object};
use bucket::BucketError;
use futures::StreamExt;
use minca_record::content_id::ContentId;
use store::postgres::RESERVED_CONNECTIONS;
use store::{IntegrityCheck, Store};
use terminal::progress;

use super::storage_checks::{check_sqlite_file, find_strays};
use server::config::{Config, ConfigArgs};
use server::storage::bucket::CommandBucket;
use server::storage::database::{Database, DatabaseError};
use server::storage::ownership::{OpenMode, Ownership};

use spaces::SpaceVerifier;

pub use records::RecordReport;
pub use report::{RecordRepairs, RepairView, Report, SpaceView};

/// Rows read per query.
const PAGE_SIZE: usize = 500;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `holdfast verify`.
#[derive(Clone, Debug, clap::Args)]
pub struct VerifyArgs {
    /// Ids of the spaces to verify [default: all hosted and retained spaces]
    #[arg(value_name = "SPACE")]
    spaces: Vec<String>,

    /// Have the running host repair the differences now, or repair them here if no host is running
    #[arg(long)]
    pub repair: bool,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    #[command(flatten)]
    config: ConfigArgs,
}

/// Verifies spaces against the configured database and bucket, and writes progress to
/// `progress_out`.
///
/// # Errors
/// The database or the bucket cannot be used, or a repair makes no progress.
pub async fn run(
    args: &VerifyArgs,
    config: &Config,
    progress_out: &mut dyn Write,
) -> Result<Report> {
    let requested = args.spaces.iter().map(|space| ContentId::parse(space));
    let requested: Vec<ContentId> = requested
        .collect::<Result<_, _>>()
        .context("invalid space id")?;
    // With `admin-url`, the other settings need not be those of the host.
    let is_local = !args.repair || config.admin_url.is_none();
    if is_local {
        progress::show("Checking the database");
        check_sqlite_file(config, IntegrityCheck::PagesAndIndexes).await?;
    }
    progress::show("Comparing the database with the bucket");
    let mut report = compare(args, config, requested, progress_out).await?;
    if is_local && args.spaces.is_empty() {
        progress::show("Checking the names of the bucket's objects");
        report.strays = find_strays(config).await?;
    }
    Ok(report)
}

/// Compares the database with the bucket, and repairs them if requested.
async fn compare(
    args: &VerifyArgs,
    config: &Config,
    requested: Vec<ContentId>,
    progress_out: &mut dyn Write,
) -> Result<Report> {
    if args.repair
        && let Some(report) = repair::through_host(config, &requested, progress_out).await?
    {
        return Ok(report);
    }

    // Opening the store would create it, and a new store has nothing to verify.
    if !config.uses_postgres() && !config.data.try_exists()? {
        bail!(
            "the data folder {} does not exist; check --data",
            config.data.display()
        );
    }

    let opened = if config.uses_postgres() {
        Database::open_unlocked(config).await
    } else {
        Database::open(config).await
    };
    let database = match opened {
        Err(DatabaseError::Folder {
            source: store::OpenError::InUse,
            ..
        }) if !args.repair => Database::open_shared(config).await?,
        opened => opened?,
    };

    let verified = match CommandBucket::open(config).await {
        Ok(opened) => {
            let verifier = Verifier {
                config,
                database: &database,
                // A repair runs a worker, whose writes must not wait for long.
                bucket: if args.repair {
                    opened.bucket.clone()
                } else {
                    opened.bucket.for_bulk_jobs()
                },
                should_repair: args.repair,
                progress_out,
                report: Report::default(),
            };
            let report = verifier.run(requested).await;
            opened.close().await;
            report
        }
        Err(error) => Err(error.into()),
    };
    database.close().await;
    verified
}

struct Verifier<'a> {
    config: &'a Config,
    database: &'a Database,
    bucket: HostBucket,
    should_repair: bool,
    progress_out: &'a mut dyn Write,
    report: Report,
}

impl<'a> Verifier<'a> {
    async fn run(mut self, requested: Vec<ContentId>) -> Result<Report> {
        let ownership = Ownership::read(Some(self.database), Some(&self.bucket)).await?;
        ownership.check(self.config, OpenMode::Verify)?;
        if ownership.needs_migration() {
            return self.report_migration().await;
        }

        if self.should_repair {
            let config = self.config;
            let database = self.database;
            let repair = repair::through_database(
                config,
                database,
                &self.bucket,
                &requested,
                self.progress_out,
            );
            return Box::pin(repair).await;
        }

        self.report.rolled_back = self
            .bucket
            .checkpoint_status(self.store())
            .await?
            .needs_recovery();

        if !requested.is_empty() {
            let spaces = self.into_space_verifier();
            if let Some(space) = spaces.verify_all(&requested).await?.first() {
                bail!("space {space} is not hosted here");
            }
            return Ok(spaces.into_report());
        }

        // A space that awaits its restore is skipped, so only the host knows of its failing object.
        for object in self
            .store()
            .deferred_objects(FailedObjects::MAX_LISTED)
            .await?
        {
            self.report.failed_objects.add(object);
        }
        self.count_unknown_spaces().await?;
        // Subscriptions are verified before the slow scan of spaces, so that a missing host key is
        // reported early.
        let failed = &mut self.report.failed_objects;
        self.report.records =
            records::verify(self.config, self.database, &self.bucket, failed).await?;

        let store = self.database.store();
        let spaces = self.into_space_verifier();
        let mut after = None;
        loop {
            let page = store.kept_spaces(after, PAGE_SIZE).await?;
            after = page.last().copied();
            spaces.verify_all(&page).await?;
            if page.len() < PAGE_SIZE {
                break;
            }
        }
        Ok(spaces.into_report())
    }

    fn into_space_verifier(self) -> SpaceVerifier<'a> {
        SpaceVerifier::new(
            self.database.store(),
            self.config.store.connections - RESERVED_CONNECTIONS,
            self.database.is_shared(),
            self.bucket,
            self.report,
            self.progress_out,
        )
    }

    /// Reports the contents of a reference host's bucket. Only `holdfast restore` imports them.
    async fn report_migration(mut self) -> Result<Report> {
        let secret = records::checked_secret(self.config, self.database).await?;
        let mut migration = Migration::read(&self.bucket, &secret).await?;
        migration.count_missing_files(&self.bucket).await?;
        let found = migration.report();
        self.report.missing_files = found.missing_files;
        self.report.needs_migration = true;
        self.report.unknown_spaces = found.spaces;
        self.report.records.not_imported = found.funds + found.spent_payments;
        self.report.unreadable_objects = found.unreadable;
        Ok(self.report)
    }

    /// Counts the spaces that the bucket lists and the database does not keep.
    async fn count_unknown_spaces(&mut self) -> Result<()> {
        let bucket = self.bucket.clone();
        let mut listed = bucket.hosted_space_ids();
        while let Some(space) = listed.next().await.transpose()? {
            // A deletion removes the document before the row.
            if self.store().space_revision(&space).await?.is_none() {
                self.count_unknown_space(&space).await?;
            }
        }
        Ok(())
    }

    async fn count_unknown_space(&mut self, space: &ContentId) -> Result<()> {
        let mut attempts = ReadAttempts::new(&self.bucket);
        loop {
            let error = match self.bucket.get_metadata(space).await {
                Err(BucketError::NotFound) => return Ok(()),
                Ok(_) | Err(BucketError::InvalidDocument(_)) => break,
                Err(error) => error,
            };
            match attempts.retry_after(error).await {
                Err(BucketError::ObjectFailed(failure)) => {
                    self.report.failed_objects.add(failed_object(&failure));
                    break;
                }
                retry => retry?,
            }
        }

        self.report.unknown_spaces += 1;
        Ok(())
    }

    fn store(&self) -> &Store {
        self.database.store()
    }
}
