//! `holdfast verify --repair`: requests a scrub, and waits for the workers to finish it. If no host
//! is running, the command runs a worker itself.

use std::io::Write;
use std::sync::Arc;

use admin::RepairProgress;
use anyhow::{Result, bail};
use backup::HostBucket;
use hyper::Method;
use minca_record::content_id::ContentId;
use server::config::Config;
use server::roles::RepairWorker;
use server::storage::database::Database;
use store::{Control, ScrubStatus};
use terminal::progress;
use tokio::time::{Duration, Instant, sleep};
use units::plural;

use super::{PROGRESS_INTERVAL, Report};
use crate::admin_client::{AdminClient, CallError};

const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The command gives up after this long without progress. One large file can take a minute.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The time without progress after errors that a retry cannot cure. It is not zero, because another
/// job may be about to repair the cause.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a repair.
#[derive(Default)]
struct Progress {
    status: ScrubStatus,
    /// The errors of this command's own worker.
    failures: Vec<String>,
    /// See [`RepairWorker::is_blocked`].
    is_blocked: bool,
}

/// Repairs through the admin API. `None` if the database must be used instead.
pub(super) async fn through_host(
    config: &Config,
    spaces: &[ContentId],
    out: &mut dyn Write,
) -> Result<Option<Report>> {
    let client = AdminClient::from_config(config);
    let ids = spaces
        .iter()
        .map(ContentId::to_string)
        .collect::<Vec<_>>()
        .join(",");
    let path = format!("/admin/repair?spaces={ids}");
    let requested: RepairProgress = match client.call(Method::POST, &path, Vec::new()).await {
        Err(CallError::NoHost(_)) => return Ok(None),
        // Any process can reach the workers through a shared database.
        Err(error) if config.uses_postgres() && !matches!(error, CallError::Refused(..)) => {
            return Ok(None);
        }
        requested => requested?,
    };

    let path = format!("{path}&requested_at={}", requested.requested_at);
    let status = async || {
        Ok(Progress {
            status: client.get::<RepairProgress>(&path).await?.status,
            ..Progress::default()
        })
    };
    Report::of_repair(wait(status, out).await?).map(Some)
}

/// Repairs through the database. Runs a worker for as long as no other one does.
pub(super) async fn through_database(
    config: &Config,
    database: &Database,
    bucket: &HostBucket,
    spaces: &[ContentId],
    out: &mut dyn Write,
) -> Result<Report> {
    let store = database.store();
    let control = Control::new(Arc::clone(database.store()));
    let mut own = None::<RepairWorker>;
    let mut requested_at = None;
    let mut recovered = false;

    let status = async || {
        let mut others = Vec::new();
        if database.is_shared() {
            others = store.cluster_snapshot().await?.workers;
            others.retain(|worker| own.as_ref().is_none_or(|own| own.id() != worker.info.id));
        }
        // This worker has no port, so a host's devices could not reach its shards.
        if let Some(worker) = own.take_if(|_| !others.is_empty()) {
            worker.stop().await?;
        } else if own.is_none() && others.is_empty() {
            let worker = Box::pin(RepairWorker::start(config, database, bucket.clone())).await?;
            recovered |= own.insert(worker).has_recovered();
        }

        let at = match requested_at {
            Some(at) => at,
            None => *requested_at.insert(control.request_scrub(spaces).await?),
        };
        let status = store.scrub_status(at, spaces).await?;
        Ok(Progress {
            failures: own.iter().flat_map(RepairWorker::failures).collect(),
            is_blocked: own.as_ref().is_some_and(|own| own.is_blocked(&status)),
            status,
        })
    };

    let finished = wait(status, out).await;
    let stopped = match own {
        Some(worker) => worker.stop().await,
        None => Ok(()),
    };

    let report = Report::of_repair(finished?)?;
    stopped?;
    Ok(Report {
        recovered,
        ..report
    })
}

/// Polls `status` until the repair has finished, and writes its progress to `out`.
async fn wait(
    mut status: impl AsyncFnMut() -> Result<Progress>,
    out: &mut dyn Write,
) -> Result<ScrubStatus> {
    let mut last = status().await?.status;
    let mut delay = Duration::from_millis(50);
    let mut changed_at = Instant::now();
    let mut printed_at = Instant::now();

    while !last.is_finished() {
        sleep(delay).await;
        delay = delay.mul_f32(1.1).min(MAX_POLL_INTERVAL);

        let current = status().await?;
        let timeout = if current.is_blocked {
            BLOCKED_TIMEOUT
        } else {
            STALL_TIMEOUT
        };
        if current.status != last {
            last = current.status;
            changed_at = Instant::now();
        } else if changed_at.elapsed() > timeout {
            let spaces = plural(last.pending_spaces, "space");
            if current.failures.is_empty() {
                bail!(
                    "the repair has made no progress for 5 minutes, with {spaces} left. A running host \
                     keeps trying; its log gives the cause, and `holdfast doctor` checks the bucket"
                );
            }
            bail!(
                "the repair stopped with {spaces} left: {}",
                current.failures.join("; ")
            );
        }

        let done = last.spaces - last.pending_spaces;
        let text = format!(
            "Checked and repaired {done} of {}",
            plural(last.spaces, "space")
        );
        progress::show(&text);
        if printed_at.elapsed() >= PROGRESS_INTERVAL {
            printed_at = Instant::now();
            if !progress::is_shown() {
                // The pipe may be closed.
                let _ = writeln!(out, "{text}");
            }
            for failure in &current.failures {
                let _ = writeln!(out, "Retrying: {failure}");
            }
        }
    }
    Ok(last)
}
