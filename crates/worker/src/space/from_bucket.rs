//! Versions that come from the bucket beside those of peers: a task reads them there and hands them
//! to the space's task, some at a time, so that peers' own never wait for more than these.
//!
//! First the space is read back, if it is lost, and from then on what other clients write there
//! is pulled now and then.

use std::collections::HashSet;
use std::sync::Arc;

use bucket::{Came, ListedSegment};
use engine::rows::Wanted;
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use store::{Lease, SegmentRow, StoreError};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};

use super::pulling::pull;
use super::reading_back::{Part, read_back};
use crate::shared::Shared;

/// Versions taken in at once.
const AT_ONCE: usize = 1_000;

/// What could not be read back is gone on with after so long, if somebody is here.
const RETRY: Duration = Duration::from_secs(30);

/// What the space's task hears of it.
#[derive(Debug)]
pub(super) enum News {
    /// To be taken in; [`FromBucket::taken_in`] is to follow.
    Versions(Vec<Value>),
    /// The space's access history is back: it is known who may read and write.
    AccessIsBack,
    /// All of the space is back.
    AllIsBack,
    /// It can't be read back now, or not all of it.
    NotBack,
}

/// What is read of a space, and how far that is.
pub(super) struct FromBucket {
    /// What is yet to be read back of it, if anything.
    lacks: Option<Part>,
    /// How often others' segments are looked for; `None` where nobody else writes to the bucket.
    pull_every: Option<Duration>,
    /// When the next task is to begin.
    due: Instant,
    reading: Option<Reading>,
    /// What was taken in last, and whom to tell once it is done with.
    taking: Option<(Vec<ContentId>, oneshot::Sender<HashSet<ContentId>>)>,
}

struct Reading {
    /// One task: it may be amid a transaction when nobody looks here. It ends with this, and says
    /// whether it did all it was to do.
    running: JoinSet<bool>,
    said: mpsc::Receiver<Said>,
}

/// What the task says that reads.
enum Said {
    Versions {
        versions: Vec<Value>,
        ids: Vec<ContentId>,
        /// Told which copies were refused.
        done: oneshot::Sender<HashSet<ContentId>>,
    },
    AccessIsBack,
}

impl FromBucket {
    pub(super) fn new(is_lost: bool, pull_every: Option<Duration>) -> FromBucket {
        FromBucket {
            lacks: is_lost.then_some(Part::Access),
            pull_every,
            due: Instant::now(),
            reading: None,
            taking: None,
        }
    }

    /// Whether there is more of the space in the bucket that is to be read back.
    pub(super) fn is_lost(&self) -> bool {
        self.lacks.is_some()
    }

    /// Somebody comes: what failed is tried again at once.
    pub(super) fn try_again(&mut self) {
        if self.is_lost() {
            self.due = Instant::now();
        }
    }

    /// Waits for what comes next. Not waited for any more, it goes on where it was the next time.
    pub(super) async fn next(
        &mut self,
        shared: &Arc<Shared>,
        space: ContentId,
        lease: Lease,
    ) -> News {
        if self.lacks.is_none() && self.pull_every.is_none() {
            return std::future::pending().await;
        }
        loop {
            let Some(reading) = &mut self.reading else {
                tokio::time::sleep_until(self.due).await;
                self.reading = Some(Reading::start(shared, space, lease, self.lacks));
                continue;
            };
            tokio::select! {
                biased;
                Some(said) = reading.said.recv() => match said {
                    Said::Versions { versions, ids, done } => {
                        self.taking = Some((ids, done));
                        return News::Versions(versions);
                    }
                    Said::AccessIsBack => {
                        self.lacks = Some(Part::All);
                        return News::AccessIsBack;
                    }
                },
                ended = reading.running.join_next() => {
                    self.reading = None;
                    let is_done = matches!(ended, Some(Ok(true)));
                    match (self.lacks, is_done) {
                        (Some(_), true) => {
                            self.lacks = None;
                            self.due = Instant::now();
                            return News::AllIsBack;
                        }
                        (Some(_), false) => {
                            self.due = Instant::now() + RETRY;
                            return News::NotBack;
                        }
                        (None, _) => {
                            self.due = Instant::now() + self.pull_every.unwrap_or(RETRY);
                        }
                    }
                }
            }
        }
    }

    /// Each version taken in last is stored by now, waits for others, had no room to, or was
    /// refused.
    pub(super) fn taken_in(&mut self, was_refused: impl Fn(&ContentId) -> bool) {
        if let Some((ids, done)) = self.taking.take() {
            let _ = done.send(ids.into_iter().filter(was_refused).collect());
        }
    }
}

impl Reading {
    fn start(shared: &Arc<Shared>, space: ContentId, lease: Lease, lacks: Option<Part>) -> Reading {
        let (to_task, said) = mpsc::channel(1);
        let feed = Feed {
            shared: Arc::clone(shared),
            space,
            lease,
            to_task,
        };
        let mut running = JoinSet::new();
        match lacks {
            Some(part) => running.spawn(async move { read_back(&feed, part).await }),
            None => running.spawn(async move { pull(&feed).await }),
        };
        Reading { running, said }
    }
}

/// What the task has that reads, of which space.
pub(super) struct Feed {
    pub(super) shared: Arc<Shared>,
    pub(super) space: ContentId,
    pub(super) lease: Lease,
    to_task: mpsc::Sender<Said>,
}

/// What the store has of versions that came in a segment.
#[derive(Debug, Default)]
pub(super) struct Kept {
    /// They are held as they came.
    pub(super) held: Vec<ContentId>,
    /// They came with a body that isn't kept.
    pub(super) dropped: Vec<ContentId>,
    /// They came without a body, and are held without one.
    pub(super) stubs: Vec<ContentId>,
    /// They aren't there.
    pub(super) missing: Vec<ContentId>,
}

impl Feed {
    /// Has versions taken in, and says what the store has of them then. Of a copy that was refused
    /// it may have the genuine one, which the segment doesn't hold: of these nothing is said.
    /// `None` where the space's task ends.
    pub(super) async fn take_in(&self, versions: Vec<Value>) -> Result<Option<Kept>, StoreError> {
        let mut kept = Kept::default();
        let mut versions = versions.into_iter();
        loop {
            let some: Vec<Value> = versions.by_ref().take(AT_ONCE).collect();
            if some.is_empty() {
                return Ok(Some(kept));
            }
            let mut came: Vec<Came> = some.iter().filter_map(Came::read).collect();
            let (done, taken_in) = oneshot::channel();
            let next = Said::Versions {
                versions: some,
                ids: came.iter().map(|came| came.id).collect(),
                done,
            };
            if self.to_task.send(next).await.is_err() {
                return Ok(None);
            }
            let Ok(refused) = taken_in.await else {
                return Ok(None);
            };
            came.retain(|came| !refused.contains(&came.id));
            self.look_up(&came, &mut kept).await?;
        }
    }

    /// Says that the space's access history is back.
    pub(super) async fn access_is_back(&self) {
        // Where the space's task ends, the next version says so.
        let _ = self.to_task.send(Said::AccessIsBack).await;
    }

    /// Looks up versions of a segment, by the ids they claim.
    async fn look_up(&self, came: &[Came], kept: &mut Kept) -> Result<(), StoreError> {
        let wanted = Wanted {
            versions: came.iter().map(|came| came.id).collect(),
            ..Wanted::default()
        };
        let found = self.shared.store.read(&self.space, &wanted).await?;
        for came in came {
            let Some(row) = found.versions.get(&came.id) else {
                kept.missing.push(came.id);
                continue;
            };
            if came.is_whole || row.deleted || !row.whole {
                kept.held.push(came.id);
            }
            match (came.is_whole, row.whole) {
                (true, false) => kept.dropped.push(came.id),
                (false, false) => kept.stubs.push(came.id),
                (_, true) => {}
            }
        }
        Ok(())
    }

    /// Notes a segment whose versions are all held. What a peer brought the body of since they were
    /// looked up is written anew: the segment hasn't that.
    pub(super) async fn note_segment(
        &self,
        segment: &ListedSegment,
        kept: Kept,
    ) -> Result<(), StoreError> {
        let Feed {
            shared,
            space,
            lease,
            ..
        } = self;
        let row = SegmentRow {
            writer: segment.writer,
            counter: segment.name.counter,
            name: segment.name.to_string(),
            bytes: segment.bytes,
            versions: kept.held,
        };
        shared.store.record_segment(lease, space, &row).await?;
        if kept.stubs.is_empty() {
            return Ok(());
        }
        let wanted = Wanted {
            versions: kept.stubs,
            ..Wanted::default()
        };
        let found = shared.store.read(space, &wanted).await?;
        let filled = found.versions.iter().filter(|(_, row)| row.whole);
        let filled: Vec<ContentId> = filled.map(|(id, _)| *id).collect();
        if !filled.is_empty() {
            shared.store.segment_again(lease, space, &filled).await?;
            shared.queues.flush.committed(*space, 0);
        }
        Ok(())
    }
}
