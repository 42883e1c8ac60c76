//! `holdfast verify`: whether what a host stored is whole, and its bucket has it.

mod report;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bucket::{Bucket, Mended, Pace, Progress, Proof, mend_space, prove_space};
use futures::StreamExt;
use minca_record::content_id::ContentId;
use store::{Lease, Store};

use crate::carry::{new_holder, take_lease};
use crate::clock::seconds_since_1970;
use crate::config::{Config, ConfigArgs};
use crate::database::{Database, DatabaseError};
use crate::open_bucket::open_bucket;
use crate::ownership::{self, Ownership, Purpose};
use crate::restore;

pub use report::{DifferenceView, RepairView, Report, SpaceView};

/// Spaces asked for at once.
const PAGE: usize = 500;

/// Between two words on how far it is.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// What is verified, and how it is told.
#[derive(Clone, Debug, clap::Args)]
pub struct VerifyArgs {
    /// Ids of spaces; without any, all that are held
    #[arg(value_name = "SPACE")]
    pub spaces: Vec<String>,

    /// Mend what can be mended
    #[arg(long)]
    pub repair: bool,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// The settings.
    #[command(flatten)]
    pub config: ConfigArgs,
}

/// Verifies spaces of the database and the bucket that the settings name, and says to
/// `notes` how far it is.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn run(args: &VerifyArgs, config: &Config, notes: &mut dyn Write) -> Result<Report> {
    let asked = args.spaces.iter().map(|space| ContentId::parse(space));
    let asked: Vec<ContentId> = asked.collect::<Result<_, _>>().context("a space's id")?;
    // Opening a store makes it, and there is nothing to verify in a new one.
    if !config.data.try_exists()? {
        bail!("there is no data folder {}", config.data.display());
    }
    let database = match Database::open(config).await {
        Err(
            error @ DatabaseError::Folder {
                source: store::OpenError::InUse,
                ..
            },
        ) => {
            return Err(error)
                .context("the host that has the data folder open must be stopped first");
        }
        opened => opened?,
    };
    let verified = match open_bucket(config).await {
        Ok(bucket) => {
            let verifying = Verifying {
                config,
                database: &database,
                bucket,
                repairs: args.repair,
                notes,
                report: Report::default(),
            };
            verifying.run(asked).await
        }
        Err(error) => Err(error.into()),
    };
    database.close().await;
    verified
}

struct Verifying<'a> {
    config: &'a Config,
    database: &'a Database,
    bucket: Bucket,
    repairs: bool,
    notes: &'a mut dyn Write,
    report: Report,
}

impl Verifying<'_> {
    async fn run(mut self, asked: Vec<ContentId>) -> Result<Report> {
        let found = Ownership::read(Some(self.database), Some(&self.bucket)).await?;
        found.check(self.config, Purpose::Verify)?;
        let recovery = self.database.recovery();
        let status = self.bucket.checkpoint_status(&**recovery).await?;
        self.report.rolled_back = status.needs_recovery() && !self.repairs;
        if self.repairs {
            // First, because repairs based on stale rows would damage the bucket.
            if status.needs_recovery() {
                ownership::claim(self.config, self.database, &self.bucket, Purpose::Verify).await?;
                self.report.recovered = true;
            }
            restore::recover(self.config, self.database, &self.bucket).await?;
            self.bucket = self
                .bucket
                .with_checkpoints(Arc::clone(recovery), self.database.is_shared());
        }
        if !asked.is_empty() {
            for space in asked {
                if !self.verify(&space).await? {
                    bail!("the space {space} is not held here");
                }
            }
            return Ok(self.report);
        }
        self.look_for_unknown().await?;
        if self.repairs && self.report.unknown > 0 {
            restore::merge(self.config, self.database, &self.bucket, false).await?;
            self.look_for_unknown().await?;
        }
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

    /// Counts what the bucket lists as held and the database doesn't know.
    async fn look_for_unknown(&mut self) -> Result<()> {
        self.report.unknown = 0;
        let bucket = self.bucket.clone();
        let mut listed = bucket.carried_spaces();
        while let Some(space) = listed.next().await {
            let is_held = self.store().door(&space?).await?.is_some();
            self.report.unknown += u64::from(!is_held);
        }
        Ok(())
    }

    fn store(&self) -> &dyn Store {
        &**self.database.store()
    }

    /// Verifies a space, and mends it where that is asked for; false if it is not held.
    async fn verify(&mut self, space: &ContentId) -> Result<bool> {
        let Some(proof) = self.prove(space).await? else {
            return Ok(false);
        };
        let mended = match self.repairs && !proof.differences.is_empty() {
            true => Some(self.mend(space, &proof).await?),
            false => None,
        };
        self.report.add(*space, &proof, mended.as_ref());
        Ok(true)
    }

    async fn prove(&mut self, space: &ContentId) -> Result<Option<Proof>> {
        let progress = Progress::default();
        let store = &**self.database.store();
        let proving = prove_space(store, &self.bucket, space, Pace::full(), &progress);
        let mut proving = std::pin::pin!(proving);
        loop {
            match tokio::time::timeout(TELL_EVERY, &mut proving).await {
                Ok(proof) => return Ok(proof?),
                // Nobody may be listening.
                Err(_) => drop(writeln!(
                    self.notes,
                    "{} spaces done; of the next, {} versions, {} segments and {} MiB of files",
                    self.report.spaces,
                    progress.versions(),
                    progress.segments(),
                    progress.file_bytes() >> 20,
                )),
            }
        }
    }

    async fn mend(&self, space: &ContentId, proof: &Proof) -> Result<Mended> {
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
            error = self.keep(&lease) => return Err(error),
        };
        store.release_lease(&lease).await?;
        Ok(mended)
    }

    /// Renews a lease for as long as that works.
    async fn keep(&self, lease: &Lease) -> anyhow::Error {
        let lasts = Duration::from_secs(self.config.lease_seconds.into());
        loop {
            tokio::time::sleep(lasts / 3).await;
            if let Err(error) = self.store().renew_lease(lease, lasts).await {
                return error.into();
            }
        }
    }
}
