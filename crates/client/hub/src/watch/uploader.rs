//! Uploads file contents to the connected host, and finds out which current files that host lacks.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::Result;
use hub_core::BlobId;
use minca_client::advanced::Session;
use minca_record::files::FileRef;

use super::backoff::Backoff;
use super::exchanges::Exchanges;
use super::reporter::{PROGRESS_INTERVAL, Reporter};
use crate::repository::{Repository, unsent_report};
use crate::sync::{Repair, dispensable_packs, repack};

/// How long one iteration of the main loop waits for the host to confirm uploaded file contents.
/// The upload continues after this time.
const CONFIRM_WAIT: Duration = Duration::from_millis(150);

/// An upload counts as refused once no transfer has advanced for this long. `watch` also waits this
/// long for the rest of another device's change before it reports the folder as partly synced.
const REFUSAL_DELAY: Duration = Duration::from_secs(10);

/// The upload over one connection.
pub(super) struct Uploader {
    /// A sentence for each reason why hosts lack current files. `None` until the upload has ended,
    /// and the host was asked which files it lacks.
    problems: Option<Vec<String>>,
    /// When this device last wrote or received a record, or else when the connection opened.
    changed_at: Instant,
    /// When a transfer last advanced, or this device last wrote a record.
    progress_at: Instant,
    /// When the running upload began, and its sent bytes at the last step.
    running: Option<(Instant, u64)>,
    /// The backoff for waiting until the host confirms the contents.
    confirm_backoff: Backoff,
    /// The backoff for asking the host again which files it lacks.
    recheck_backoff: Backoff,
    /// The content of each node, in the order of the tree, when the host last had all of them. The
    /// host is asked about those again only on the next connection.
    stored: Vec<BlobId>,
}

impl Uploader {
    pub(super) fn new() -> Uploader {
        let now = Instant::now();
        Uploader {
            problems: None,
            changed_at: now,
            progress_at: now,
            running: None,
            confirm_backoff: Backoff::new(Duration::from_millis(250), Duration::from_secs(2)),
            recheck_backoff: Backoff::new(Duration::from_millis(250), Duration::from_secs(30)),
            stored: Vec::new(),
        }
    }

    pub(super) fn timers(&self) -> [Instant; 3] {
        [
            self.confirm_backoff.due_at(),
            self.recheck_backoff.due_at(),
            self.changed_at + REFUSAL_DELAY,
        ]
    }

    /// Returns why hosts lack current files, or `None` until the upload has ended.
    pub(super) fn problems(&self) -> Option<&[String]> {
        self.problems.as_deref()
    }

    /// Returns whether the records changed so recently that the rest of the change may still
    /// arrive.
    pub(super) fn has_recent_change(&self) -> bool {
        self.changed_at.elapsed() < REFUSAL_DELAY
    }

    /// Starts over, because this device has new records.
    pub(super) fn note_change(&mut self) {
        self.problems = None;
        self.changed_at = Instant::now();
        self.recheck_backoff.reset();
    }

    /// Gives the host time to fetch the contents of records that this device has just written.
    pub(super) fn note_write(&mut self) {
        self.progress_at = Instant::now();
    }

    /// Does the next step of the upload if that is due, and returns whether it was. The records
    /// must be in sync.
    pub(super) async fn step(
        &mut self,
        session: &mut Session,
        repository: &mut Repository,
        exchanges: &mut Exchanges,
        reporter: &mut Reporter<'_>,
    ) -> Result<bool> {
        let has_problems = self.problems().is_some_and(|all| !all.is_empty());
        if has_problems && self.recheck_backoff.start() {
            self.problems = None;
        }
        if self.problems().is_some() || !self.confirm_backoff.start() {
            return Ok(false);
        }
        Box::pin(self.upload(session, repository, exchanges, reporter)).await?;
        Ok(true)
    }

    /// Reports an upload that has advanced, unless it has only just begun.
    fn report_progress(&mut self, sent: u64, total: u64, reporter: &mut Reporter<'_>) {
        let (began_at, earlier) = self.running.unwrap_or((Instant::now(), sent));
        self.running = Some((began_at, sent));
        if sent > earlier && began_at.elapsed() >= PROGRESS_INTERVAL {
            reporter.uploading(sent, total);
        }
    }

    /// Waits briefly for the host to confirm the packs (bundles of file contents) that this device
    /// uploads. Once the host has confirmed them or has stopped fetching them, asks the host which
    /// current files it lacks.
    async fn upload(
        &mut self,
        session: &mut Session,
        repository: &mut Repository,
        exchanges: &mut Exchanges,
        reporter: &mut Reporter<'_>,
    ) -> Result<()> {
        let url = session.url().unwrap_or_default().to_owned();
        let Some(connection) = session.connection() else {
            return Ok(());
        };
        let node = connection.node();
        let timeout = repository.client.timeout();
        let dispensable = dispensable_packs(repository)?;
        let replica = &mut repository.replica;
        let mut packs = replica.files().unconfirmed_files(&node);
        // Also upload the packs that the host lacked when it was last asked, although it may have
        // confirmed them.
        let lacked = repository.missing_packs.at(&url).unwrap_or_default();
        if !lacked.is_empty() {
            let complete = replica.files().complete_files().into_iter();
            packs.extend(complete.filter(|pack| lacked.contains(&pack.id)));
        }
        packs.retain(|pack| !dispensable.contains(&pack.id));
        let stored = connection.serve_until_stored(replica, &packs, timeout, |_| {});
        if let Ok(stored) = tokio::time::timeout(CONFIRM_WAIT, stored).await {
            stored?;
        } else {
            let served = |pack: &FileRef| replica.sync().bytes_served(&node, &pack.id);
            let total = packs.iter().map(|pack| pack.size).sum();
            self.report_progress(packs.iter().map(served).sum(), total, reporter);

            self.progress_at = self.progress_at.max(connection.transfer_at().into_std());
            if self.progress_at.elapsed() < REFUSAL_DELAY {
                return Ok(());
            }
            self.progress_at = Instant::now();
            repository.note_refusal();
            let records = repack(repository, &Repair::NoHost).await?;
            if !records.is_empty() {
                session.send(&mut repository.replica, &records);
                return Ok(());
            }
        }
        self.running = None;
        let tree = repository.head_tree()?;
        let contents: Vec<BlobId> = tree
            .nodes()
            .map(|node| if node.live { node.blob } else { BlobId::EMPTY })
            .collect();
        let new = contents.iter().enumerate();
        let new = new.filter(|&(position, blob)| self.stored.get(position) != Some(blob));
        let packs = repository.store.packs_of(new.map(|(_, blob)| blob));
        let missing = connection.missing_files(&mut repository.replica, &packs, timeout);
        let missing: HashSet<_> = missing.await?.iter().map(|pack| pack.id).collect();
        if missing.is_empty() {
            self.stored = contents;
        }
        repository.missing_packs.set(&url, &missing);
        let unsent = unsent_report(repository)?;
        // If a host lacks files that this device cannot upload, another device may upload them.
        // `watch` is connected to just one host, so it notices an upload to another host only
        // during an exchange.
        if session.host_count() > 1 && !unsent.describe_unsendable().is_empty() {
            exchanges.request_recheck();
        }
        self.problems = Some(unsent.problems());
        self.confirm_backoff.reset();
        repository.save_caches()?;
        Ok(())
    }
}
