//! [`Verification`], which reads back what the hosts and mirrors store.

mod host;
mod mirror;
mod report;
mod sample;

use std::fmt;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use parking_lot::Mutex;

pub use report::{Loss, Place, Report};

use super::client::Client;
use crate::account::{SharedReplica, nodes_to_dial};
use crate::api::components::Components;
use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
use crate::network::connection::Connection;
use crate::replica::Replica;
use crate::reports::{ClientError, Result};
use crate::sync::sessions::{LinkFailures, PassAge, run_with_retries};
use host::HostCheck;
use sample::Sample;

/// The delay before each attempt. A host needs a moment to apply a pass, or to act on a failed
/// read.
const ATTEMPT_DELAYS: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_secs(1),
    Duration::from_secs(4),
];

/// Receives the number of bytes checked since its last call.
type Progress<'a> = &'a mut (dyn FnMut(u64) + Send);

/// How much of each space a [`Verification`] reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The chunk list of every file, and random bodies and chunks, up to 0.5% of the space or 4
    /// MiB, whichever is more.
    Sample,
    /// Every version and every chunk.
    All,
}

/// A planned check of hosts and mirrors, from [`Client::plan_verification`]. It keeps its spaces
/// open.
///
/// ```no_run
/// # async fn example(client: minca_client::Client) -> Result<(), minca_client::ClientError> {
/// use minca_client::verification::Coverage;
///
/// let plan = client.plan_verification(None, Coverage::Sample).await?;
/// println!("downloading about {} bytes", plan.download_bytes());
/// for mut report in plan.run(|_bytes| {}).await? {
///     plan.repair(&mut report).await?;
///     println!("{} is intact: {}", report.place, report.is_intact());
/// }
/// # Ok(()) }
/// ```
pub struct Verification<'a> {
    parts: &'a Components,
    spaces: Vec<SpacePlan>,
    /// A report for each space that this device cannot read.
    unreadable: Vec<Report>,
}

struct SpacePlan {
    id: ContentId,
    replica: SharedReplica,
    sample: Sample,
    /// What the sync found in each place.
    reports: Vec<Report>,
    /// Whether a host refuses this device for good. That host gets no report.
    has_lost_access: bool,
}

impl Client {
    /// Syncs, and selects what to read back from each host and mirror. The plan covers the
    /// account's registry, and either `space` or all of the user's spaces.
    ///
    /// # Errors
    /// An unknown space, or a local failure that concerns the whole account. Any other failure is
    /// in a [`Report`].
    pub async fn plan_verification(
        &self,
        space: Option<ContentId>,
        coverage: Coverage,
    ) -> Result<Verification<'_>> {
        let parts = self.parts();
        let mut plan = Verification {
            parts,
            spaces: Vec::new(),
            unreadable: Vec::new(),
        };
        // The account's sync would resend the registry's lost versions without a report.
        for entry in parts.spaces.folder().spaces()? {
            if entry.purpose == Purpose::Registry {
                let mut failures = LinkFailures::default();
                let registry = plan.sync(&entry, PassAge::Established, None, &mut failures);
                let registry = Box::pin(registry).await?;
                plan.spaces.push(registry);
            }
        }
        let pass_age = parts.account.sync_account().await?;
        let mut entries = parts.spaces.folder().spaces()?;
        entries.retain(|entry| match entry.purpose {
            Purpose::Registry => space != Some(entry.space.id()),
            Purpose::Records => space.is_none(),
            Purpose::Carry => false,
        });
        entries.extend(
            space
                .map(|id| parts.spaces.folder().space(id))
                .transpose()?,
        );

        let synced = plan.sync_all(&entries, pass_age).boxed().await;
        plan.spaces.clear();
        for (entry, synced) in entries.iter().zip(synced) {
            match synced {
                Ok(space) => plan.spaces.push(space),
                Err(error) => plan.unreadable.push(unreadable(entry.space.id(), &error)),
            }
        }
        plan.spaces.retain_mut(|space| {
            let has_lost_access = space.has_lost_access;
            let select = |replica: &Replica| Sample::of_space(replica, coverage, has_lost_access);
            let selected = space.replica.read(select);
            selected
                .map(|sample| space.sample = sample)
                .map_err(|error| plan.unreadable.push(unreadable(space.id, &error)))
                .is_ok()
        });
        Ok(plan)
    }
}

fn unreadable(space: ContentId, error: &ClientError) -> Report {
    let mut report = Report::new(space, Place::Device);
    report.not_checked = Some(error.to_string());
    report
}

impl Verification<'_> {
    /// Estimates the bytes that [`run`](Self::run) downloads from all hosts.
    pub fn download_bytes(&self) -> u64 {
        self.bytes_from(|place| matches!(place, Place::Host(_)))
    }

    /// Estimates the bytes that [`run`](Self::run) reports as progress. This includes the mirrors.
    pub fn total_bytes(&self) -> u64 {
        self.bytes_from(|_| true)
    }

    /// Returns the spaces that have neither a host nor a mirror, and therefore get no report.
    pub fn spaces_without_copy(&self) -> Vec<ContentId> {
        let spaces = self.spaces.iter();
        let spaces = spaces.filter(|space| space.reports.is_empty() && !space.has_lost_access);
        spaces.map(|space| space.id).collect()
    }

    /// Returns the spaces in which a host
    /// [refuses this device for good](crate::SyncOutcome::has_lost_access). That host gets no
    /// report, and the other places need only what this device has.
    pub fn spaces_without_access(&self) -> Vec<ContentId> {
        let spaces = self.spaces.iter().filter(|space| space.has_lost_access);
        spaces.map(|space| space.id).collect()
    }

    /// Reads the selected items without storing them, and returns a report for each space and
    /// place. `on_progress` receives the number of bytes checked since its last call.
    ///
    /// # Errors
    /// A local failure.
    pub async fn run(&self, mut on_progress: impl FnMut(u64) + Send) -> Result<Vec<Report>> {
        // Reading a mirror blocks the task, so it waits until the hosts' connections have closed.
        let mut at_hosts = self.check_hosts(&mut on_progress).boxed().await.into_iter();

        let mut reports = self.unreadable.clone();
        for space in &self.spaces {
            for mut report in space.reports.iter().cloned() {
                if matches!(report.place, Place::Host(_)) {
                    reports.extend(at_hosts.next().transpose()?);
                } else {
                    Box::pin(self.check(&space.sample, &mut report, &mut on_progress)).await?;
                    reports.push(report);
                }
            }
        }
        Ok(reports)
    }

    /// Returns a report for each space and host, in the order of the plan.
    async fn check_hosts(&self, progress: Progress<'_>) -> Vec<Result<Report>> {
        let mut checks = Vec::new();
        for space in &self.spaces {
            let reports = space.reports.iter();
            let at_hosts = reports.filter(|report| matches!(report.place, Place::Host(_)));
            checks.extend(at_hosts.map(|report| (&space.sample, report)));
        }

        let progress = &Mutex::new(progress);
        let checked = run_with_retries(&checks, |(sample, report), earlier| {
            Box::pin(async move {
                // A second attempt keeps the findings of the first, and reports only further bytes.
                let (mut report, mut reported) = match earlier {
                    Some((Ok(earlier), reported)) => (earlier, reported),
                    Some((Err(_), reported)) => ((*report).clone(), reported),
                    None => ((*report).clone(), 0),
                };
                let mut read = 0;
                let mut on_read = |bytes| {
                    read += bytes;
                    if read > reported {
                        progress.lock()(read - reported);
                        reported = read;
                    }
                };

                match self.check(sample, &mut report, &mut on_read).await {
                    Ok(failures) => ((Ok(report), reported), failures),
                    Err(error) => ((Err(error), reported), LinkFailures::default()),
                }
            })
        });
        let checked = checked.boxed().await;
        checked.into_iter().map(|(report, _)| report).collect()
    }

    /// Sends a place what it lacks, reads those items again, and updates `report`. A file that this
    /// device lacks is first downloaded from another place, and stays on the device.
    ///
    /// # Errors
    /// A local failure. Whatever could not be repaired stays in `report`.
    pub async fn repair(&self, report: &mut Report) -> Result<()> {
        for delay in ATTEMPT_DELAYS {
            let absent = report.absent();
            if absent.is_empty() && report.damaged_segments.is_empty() {
                break;
            }

            tokio::time::sleep(delay).await;
            let sample = Sample::of_losses(&absent);
            let mut again = Report::new(report.space, report.place.clone());
            Box::pin(self.resend(&sample, &mut again)).await?;
            Box::pin(self.check(&sample, &mut again, &mut |_| {})).await?;
            if again.not_checked.is_some() {
                continue;
            }

            let remaining = again.absent();
            report
                .repaired
                .extend(report.lost.extract_if(.., |loss| !remaining.contains(loss)));
            report
                .unconfirmed
                .retain(|file| again.unconfirmed.contains(file));
            report.lost.extend(again.lost);
            report.damaged_segments = again.damaged_segments;
        }

        Ok(())
    }

    fn bytes_from(&self, includes: impl Fn(&Place) -> bool) -> u64 {
        let bytes = self.spaces.iter().map(|space| {
            let places = space
                .reports
                .iter()
                .filter(|report| includes(&report.place));
            space.sample.download_bytes() * places.count() as u64
        });
        bytes.sum()
    }

    async fn sync_all(&self, entries: &[SpaceEntry], pass_age: PassAge) -> Vec<Result<SpacePlan>> {
        let synced = run_with_retries(entries, |entry, earlier: Option<Result<SpacePlan>>| {
            Box::pin(async move {
                let earlier = earlier.and_then(Result::ok);
                let planned = || {
                    self.spaces
                        .iter()
                        .find(|space| space.id == entry.space.id())
                };
                let earlier = earlier.as_ref().or_else(planned);

                let mut failures = LinkFailures::default();
                let synced = self.sync(entry, pass_age, earlier, &mut failures).await;
                (synced, failures)
            })
        });
        synced.await
    }

    /// Syncs a space with each host. The findings of an `earlier` sync are kept.
    async fn sync(
        &self,
        entry: &SpaceEntry,
        pass_age: PassAge,
        earlier: Option<&SpacePlan>,
        failures: &mut LinkFailures,
    ) -> Result<SpacePlan> {
        let id = entry.space.id();
        let replica = self.parts.spaces.open(entry)?;
        let earlier = earlier.map_or(&[][..], |space| &space.reports);
        let urls = replica.read(|replica| nodes_to_dial(entry, replica))?;

        let mut reports = Vec::new();
        let mut has_lost_access = false;
        for url in urls {
            let known = earlier.iter().find(
                |report| matches!(&report.place, Place::Host(known) if is_same_node(known, &url)),
            );
            let mut report = known
                .cloned()
                .unwrap_or_else(|| Report::new(id, Place::Host(url.clone())));

            let mut is_refused = false;
            for delay in ATTEMPT_DELAYS {
                tokio::time::sleep(delay).await;
                // The check connects again, and reports a failure that persists.
                let synced = HostCheck::new(self.parts, &url, &mut report)
                    .await?
                    .sync()
                    .await;
                is_refused = synced.as_ref().is_err_and(ClientError::ends_access)
                    && self.parts.transfers.has_lost_access(&replica, &url).await?;
                if let Err(error) = &synced {
                    failures.note(&url, error);
                }
                if pass_age == PassAge::Established
                    || !synced.is_err_and(|error| error.is_not_served())
                {
                    break;
                }
            }

            has_lost_access |= is_refused;
            reports.extend((!is_refused).then_some(report));
        }

        for mirror in replica.read(Replica::mirror_statuses)? {
            reports.push(Report::new(id, Place::Mirror(mirror.path)));
        }

        Ok(SpacePlan {
            id,
            replica,
            sample: Sample::default(),
            reports,
            has_lost_access,
        })
    }

    async fn check(
        &self,
        sample: &Sample,
        report: &mut Report,
        progress: Progress<'_>,
    ) -> Result<LinkFailures> {
        let replica = self.open(report.space)?;

        let mut failures = LinkFailures::default();
        match report.place.clone() {
            Place::Device => {}
            Place::Mirror(path) => mirror::check(&replica, &path, sample, report, progress),
            Place::Host(url) => {
                let checked = HostCheck::new(self.parts, &url, report)
                    .await?
                    .check(sample, progress)
                    .await;
                if let Err(error) = checked {
                    failures.note(&url, &error);
                    report.not_checked = Some(error.to_string());
                } else if report.not_checked.is_some() {
                    failures.note_interrupted(&url);
                }
            }
        }

        // Another member may have superseded or withdrawn a version since the sample was taken.
        replica.read(|replica| {
            let is_needed = |file: &FileRef| {
                !replica
                    .files()
                    .standing_references(vec![file.id])
                    .is_empty()
            };
            report.unconfirmed.retain(is_needed);
            report.lost.retain(|loss| match loss {
                Loss::Version(_) => true,
                Loss::Body(id) => replica.needs_body(id),
                Loss::File(file) => is_needed(file),
            });
        })?;

        Ok(failures)
    }

    /// Ignores failed transfers, because the check that follows shows what remains.
    async fn resend(&self, absent: &Sample, report: &mut Report) -> Result<()> {
        let space = report.space;
        let files: Vec<FileRef> = absent.chunks.keys().copied().collect();
        let download = |file| {
            let downloaded = self.parts.single.download_file(space, file, None, |_| {});
            downloaded.map(drop).boxed()
        };
        let downloads = stream::iter(files).for_each_concurrent(Connection::MAX_FETCHES, download);
        downloads.await;

        match report.place.clone() {
            Place::Device => {}
            Place::Mirror(_) => self.open(report.space)?.write(|replica| -> Result<()> {
                replica.recheck_mirrors();
                Ok(())
            })?,
            Place::Host(url) => {
                let _ = HostCheck::new(self.parts, &url, report)
                    .await?
                    .resend(absent)
                    .await;
            }
        }
        Ok(())
    }

    fn open(&self, space: ContentId) -> Result<SharedReplica> {
        self.parts
            .spaces
            .open(&self.parts.spaces.folder().space(space)?)
    }
}

impl fmt::Debug for Verification<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verification").finish_non_exhaustive()
    }
}
