//! `holdfast verify`: checks that stored data is intact and backed up.

mod report;
mod subscriptions;

use std::collections::HashSet;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bucket::{
    Bucket, BucketError, FlushError, Mended, Pace, Progress, Proof, What, mend_space, prove_space,
};
use futures::StreamExt;
use minca_record::content_id::ContentId;
use store::{Lease, Store, StoreError};

use crate::carry::{new_holder, take_lease};
use crate::clock::seconds_since_1970;
use crate::config::{Config, ConfigArgs};
use crate::database::{Database, DatabaseError};
use crate::open_bucket::BesideHost;
use crate::ownership::{self, Ownership, Purpose};
use crate::plural::count;
use crate::restore;

pub use report::{DifferenceView, RepairView, Report, SpaceView};

/// Spaces asked for at once.
const PAGE: usize = 500;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `holdfast verify`.
#[derive(Clone, Debug, clap::Args)]
pub struct VerifyArgs {
    /// Ids of the spaces to verify [default: all hosted spaces]
    #[arg(value_name = "SPACE")]
    pub spaces: Vec<String>,

    /// Repair the differences where possible; workers must be stopped
    #[arg(long)]
    pub repair: bool,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// The settings.
    #[command(flatten)]
    pub config: ConfigArgs,
}

/// Verifies spaces of the database and the bucket that the settings name, and reports
/// progress to `notes`.
///
/// # Errors
/// The database or the bucket cannot be used, or a repair was requested while workers run.
pub async fn run(args: &VerifyArgs, config: &Config, notes: &mut dyn Write) -> Result<Report> {
    let asked = args.spaces.iter().map(|space| ContentId::parse(space));
    let asked: Vec<ContentId> = asked
        .collect::<Result<_, _>>()
        .context("invalid space id")?;
    // Opening a store makes it, and there is nothing to verify in a new one.
    if !config.uses_postgres() && !config.data.try_exists()? {
        bail!(
            "the data folder {} does not exist; check --data",
            config.data.display()
        );
    }
    let opened = match config.uses_postgres() {
        true => Database::open_beside(config).await,
        false => Database::open(config).await,
    };
    let database = match opened {
        Err(
            error @ DatabaseError::Folder {
                source: store::OpenError::InUse,
                ..
            },
        ) => {
            return Err(error).context(
                "stop the host first: verifying SQLite needs exclusive access to the data \
                     folder",
            );
        }
        opened => opened?,
    };
    let verified = match BesideHost::open(config).await {
        Ok(opened) => {
            let verifier = Verifier {
                config,
                database: &database,
                bucket: opened.bucket.clone(),
                repairs: args.repair,
                notes,
                report: Report::default(),
            };
            let report = verifier.run(asked).await;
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
    bucket: Bucket,
    repairs: bool,
    notes: &'a mut dyn Write,
    report: Report,
}

impl Verifier<'_> {
    async fn run(mut self, asked: Vec<ContentId>) -> Result<Report> {
        let found = Ownership::read(Some(self.database), Some(&self.bucket)).await?;
        found.check(self.config, Purpose::Verify)?;
        let recovery = self.database.recovery();
        let status = self.bucket.checkpoint_status(&**recovery).await?;
        self.report.rolled_back = status.needs_recovery() && !self.repairs;
        if self.repairs {
            restore::ensure_no_workers(self.database).await?;
            self.report.recovered = status.needs_recovery();
            if self.report.recovered || found.lacks_record() {
                ownership::claim(self.config, self.database, &self.bucket, Purpose::Verify).await?;
            }
            // First, because repairs based on stale rows would damage the bucket.
            restore::recover(self.config, self.database, &self.bucket).await?;
            self.bucket = self
                .bucket
                .with_checkpoints(Arc::clone(recovery), self.database.is_shared());
        }
        if !asked.is_empty() {
            for space in asked {
                if !self.verify(&space).await? {
                    bail!("space {space} is not hosted here");
                }
            }
            return Ok(self.report);
        }
        self.count_unknown_spaces().await?;
        if self.repairs && self.report.unknown_spaces > 0 {
            restore::merge(self.config, self.database, &self.bucket, false).await?;
            self.count_unknown_spaces().await?;
        }
        // Before the slow part, because it fails without the host key.
        let (config, database, report) = (self.config, self.database, &mut self.report);
        subscriptions::verify(config, database, &self.bucket, self.repairs, report).await?;
        let mut after = None;
        loop {
            let page = self.store().carried(after, PAGE).await?;
            after = page.last().map(|carried| carried.space);
            for carried in &page {
                self.verify(&carried.space).await?;
            }
            if page.len() < PAGE {
                break;
            }
        }
        Ok(self.report)
    }

    /// Counts the spaces that the bucket lists and the database does not host.
    async fn count_unknown_spaces(&mut self) -> Result<()> {
        self.report.unknown_spaces = 0;
        let bucket = self.bucket.clone();
        let mut listed = bucket.carried_spaces();
        while let Some(space) = listed.next().await {
            self.report.unknown_spaces += u64::from(self.is_unknown(&space?).await?);
        }
        Ok(())
    }

    /// Reads in the order in which a worker removes a space: row, pending change, document.
    async fn is_unknown(&self, space: &ContentId) -> Result<bool> {
        // A suspended space is not served, but stays listed while it is referenced.
        let state = self
            .database
            .hosting()
            .why_held(space)
            .await?
            .unwrap_or_default();
        let is_referenced = state.by_operator || state.asked.iter().any(|(_, waits)| !waits);
        if state.is_held || is_referenced || self.is_document_pending(space).await? {
            return Ok(false);
        }
        match self.bucket.get_carried(space).await {
            Err(BucketError::NotFound) => Ok(false),
            Ok(_) | Err(BucketError::BadDocument(_)) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether a running worker has yet to write or remove the space's document.
    async fn is_document_pending(&self, space: &ContentId) -> Result<bool> {
        Ok(self.store().unlisted(space).await?.is_some() && self.database.has_workers().await?)
    }

    fn store(&self) -> &dyn Store {
        &**self.database.store()
    }

    /// Verifies a space, and repairs it if requested. False if it is not hosted.
    async fn verify(&mut self, space: &ContentId) -> Result<bool> {
        let Some(mut proof) = self.check(space).await? else {
            return Ok(false);
        };
        // A worker may have been between its writes to the database and the bucket.
        if !proof.differences.is_empty() && self.database.has_workers().await? {
            let is_pending = self.is_document_pending(space).await?;
            let again = self.check(space).await?.unwrap_or_default().differences;
            let confirmed: HashSet<What> = again.into_iter().map(|it| it.what).collect();
            proof.differences.retain(|it| {
                confirmed.contains(&it.what) && !(is_pending && it.what == What::NotListed)
            });
        }
        let mended = match self.repairs && !proof.differences.is_empty() {
            true => Some(self.repair(space, &proof).await?),
            false => None,
        };
        self.report.add(*space, &proof, mended.as_ref());
        Ok(true)
    }

    async fn check(&mut self, space: &ContentId) -> Result<Option<Proof>> {
        let progress = Progress::default();
        let store = &**self.database.store();
        let proving = prove_space(store, &self.bucket, space, Pace::full(), &progress);
        let mut proving = std::pin::pin!(proving);
        loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut proving).await {
                // Removed during the check.
                Ok(Err(FlushError::Store(StoreError::NotHeld))) => return Ok(None),
                Ok(proof) => return Ok(proof?),
                // The pipe may be closed.
                Err(_) => drop(writeln!(
                    self.notes,
                    "Verified {}; current space: {}, {}, {} MiB of files",
                    count(self.report.spaces, "space"),
                    count(progress.versions(), "version"),
                    count(progress.segments(), "segment"),
                    progress.file_bytes() >> 20,
                )),
            }
        }
    }

    async fn repair(&self, space: &ContentId, proof: &Proof) -> Result<Mended> {
        let store = self.store();
        let shard = store.shard_of(space);
        let lease = take_lease(self.config, self.database, shard, new_holder()?).await?;
        let mut fresh = [0; 16];
        getrandom::fill(&mut fresh)?;
        let segment_bytes = self.config.worker().segment_bytes;
        let mending = mend_space(
            store,
            &self.bucket,
            &lease,
            space,
            proof,
            fresh,
            seconds_since_1970(),
            segment_bytes,
        );
        let mended = tokio::select! {
            mended = mending => mended?,
            error = self.renew(&lease) => return Err(error),
        };
        store.release_lease(&lease).await?;
        Ok(mended)
    }

    /// Renews a lease for as long as that works.
    async fn renew(&self, lease: &Lease) -> anyhow::Error {
        let lasts = self.config.lease_ttl;
        loop {
            tokio::time::sleep(lasts / 3).await;
            if let Err(error) = self.store().renew_lease(lease, lasts).await {
                return error.into();
            }
        }
    }
}
