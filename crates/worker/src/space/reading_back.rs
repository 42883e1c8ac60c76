//! Reading a space back from the bucket after the database was lost (05 §16.4, 08 §15).
//!
//! Whatever a segment holds is judged like what a peer sends, by the same engine: first who may
//! read and write, then what they wrote. Segments are read in passes, as versions follow others
//! that may be in a later one, until a pass brings nothing more. One whose versions are all held is
//! noted as known, and never read again. Files are found by one listing, and their bytes checked when
//! the space is proven, which is due then.
//!
//! Nobody is let in before the access history is back. From then on peers come and go while the rest
//! is read beside them.

use std::collections::{HashSet, VecDeque};
use std::pin::pin;

use bucket::{
    BucketError, FlushError, ListedSegment, adopt_files, forget_missing_segments, parse_segment,
};
use engine::Event;
use futures::StreamExt;
use link::ToFront;
use minca_record::json::{Text, Value};
use minca_record::required::is_access_collection;
use minca_sync::close::Close;
use store::{SegmentKey, StoreError};
use tokio::time::{Duration, Instant};

use super::from_bucket::{Feed, Kept, News};
use super::{Input, Next, SpaceTask, say, sleep_until};
use crate::connection::Proven;
use crate::cpu_pool::cost_of_bytes;
use crate::fair_queue::Submitter;
use crate::system::seconds_since_1970;

/// Whoever wants in while the access history takes longer is told to dial again (08 §15).
const PATIENCE: Duration = Duration::from_secs(10);

/// The bucket is listed so often where a listing has segments that are gone.
const LOOKS: usize = 5;

/// How long it is before a space that waits for its store sees that the host stops, and before an old
/// listing is asked for anew. Most spaces are back whole within that: who comes to one waits for it,
/// and has nothing to send that is on its way from the bucket.
const A_MOMENT: Duration = Duration::from_secs(1);

/// Segments read at once while nobody can be let in: at a vendor each takes its time, however
/// short it is …
const READ_AT_ONCE: usize = 8;
/// … where none is longer than this.
const SHORT: u64 = 4 << 20;

/// What is read of segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// Access changes: who may read and write.
    Access,
    All,
}

/// Segments that were listed and whose versions nobody has.
#[derive(Debug, Default)]
struct Faults {
    gone: u64,
    /// They are not what their name says.
    damaged: u64,
}

#[derive(Debug, thiserror::Error)]
enum NotReadBack {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the space's task is to end")]
    Ends,
}

impl From<FlushError> for NotReadBack {
    fn from(error: FlushError) -> NotReadBack {
        match error {
            FlushError::Store(error) => error.into(),
            FlushError::Bucket(error) => error.into(),
        }
    }
}

/// Reads back what a space lacks: all of it, or all but its access history. False where that
/// failed; it is gone on with where it was.
pub(super) async fn read_back(feed: &Feed, lacks: Part) -> bool {
    match read_all_back(feed, lacks).await {
        Ok(()) => true,
        Err(error) => {
            // The store's failures are said elsewhere.
            if let NotReadBack::Bucket(error) = &error {
                tracing::error!(%error, "a space could not be read back from the bucket");
            }
            false
        }
    }
}

async fn read_all_back(feed: &Feed, lacks: Part) -> Result<(), NotReadBack> {
    let mut segments = Segments::list(feed).await?;
    if lacks == Part::Access {
        let Faults { gone, damaged } = segments.read(Part::Access).await?;
        // What could not be read may say who was removed, and may be there when it is tried again.
        if gone + damaged == 0 {
            feed.access_is_back().await;
        }
    }
    let Faults { gone, damaged } = segments.read(Part::All).await?;
    let Feed { shared, space, .. } = feed;
    let lost = gone + damaged;
    if lost > 0 {
        tracing::error!(
            segments = lost,
            "segments are gone or damaged; devices may still have what was in them"
        );
        shared.metrics.segments_lost.inc_by(lost);
    }
    let (store, now) = (&*shared.store, seconds_since_1970());
    forget_missing_segments(store, &shared.bucket, &feed.lease, space, segments.unlisted).await?;
    adopt_files(store, &shared.bucket, &feed.lease, space, now).await?;
    store.mark_restored(&feed.lease, space).await?;
    // Versions that no segment holds as they are stored now, if any.
    shared.queues.flush.committed(*space, 0);
    Ok(())
}

/// The segments that are yet to be read.
struct Segments<'a> {
    feed: &'a Feed,
    left: Vec<ListedSegment>,
    /// Where some are known.
    known: HashSet<([u8; 16], u64)>,
    /// Recorded but not listed, for example because they were compacted after a database backup.
    unlisted: HashSet<SegmentKey>,
}

impl<'a> Segments<'a> {
    /// Those that the bucket lists and that aren't known.
    async fn list(feed: &'a Feed) -> Result<Segments<'a>, NotReadBack> {
        let mut left = feed.shared.bucket.list_segments(&feed.space).await?;
        let known = feed.shared.store.segment_keys(&feed.space).await?;
        let places = known.iter().map(|it| (it.writer, it.counter)).collect();
        let mut unlisted: HashSet<SegmentKey> = known.into_iter().collect();
        left.retain(|segment| !unlisted.remove(&SegmentKey::from(segment)));
        Ok(Segments {
            feed,
            left,
            known: places,
            unlisted,
        })
    }

    /// Has a part of what they hold taken in. Where some are gone, whoever deleted them wrote their
    /// versions into others first, which the listing may not have had: it is made anew.
    async fn read(&mut self, part: Part) -> Result<Faults, NotReadBack> {
        let mut looks = 1;
        loop {
            let faults = self.read_listed(part).await?;
            if faults.gone == 0 || looks == LOOKS {
                return Ok(faults);
            }
            tokio::time::sleep(A_MOMENT).await;
            looks += 1;
            *self = Segments::list(self.feed).await?;
        }
    }

    async fn read_listed(&mut self, part: Part) -> Result<Faults, NotReadBack> {
        let feed = self.feed;
        in_order(&mut self.left);
        let are_short = self.left.iter().all(|segment| segment.bytes <= SHORT);
        let at_once = match part {
            Part::Access if are_short => READ_AT_ONCE,
            Part::Access | Part::All => 1,
        };
        // With how many of its versions were held after the last pass.
        let left = std::mem::take(&mut self.left).into_iter();
        let mut lacking: Vec<(ListedSegment, usize)> = left.map(|it| (it, 0)).collect();
        let mut faults = Faults::default();
        loop {
            let mut has_grown = false;
            let reading = futures::stream::iter(std::mem::take(&mut lacking));
            let reading = reading.map(async |(segment, before)| {
                let read = read_one(feed, &segment, part).await;
                (segment, before, read)
            });
            let mut reading = pin!(reading.buffered(at_once));
            while let Some((segment, before, read)) = reading.next().await {
                let Read { versions, is_all } = match read {
                    Ok(read) => read,
                    Err(BucketError::NotFound) => {
                        faults.gone += 1;
                        self.left.push(segment);
                        continue;
                    }
                    Err(BucketError::BadSegment) => {
                        faults.damaged += 1;
                        self.left.push(segment);
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };
                let count = versions.len();
                let kept = feed.take_in(versions).await?.ok_or(NotReadBack::Ends)?;
                has_grown |= kept.held.len() > before;
                if kept.held.len() < count {
                    lacking.push((segment, kept.held.len()));
                } else if is_all {
                    self.is_held(&segment, kept).await?;
                } else {
                    self.left.push(segment);
                }
            }
            if lacking.is_empty() || !has_grown {
                self.left.extend(lacking.into_iter().map(|(it, _)| it));
                return Ok(faults);
            }
        }
    }

    /// Notes a segment whose versions are all held. Any other stays in the bucket as it is, unknown,
    /// for a time when more of it can be taken in; what is held of it is written anew. So is what is
    /// in one that stands under the counter of another, as where a host could not note what it had
    /// written.
    async fn is_held(&mut self, segment: &ListedSegment, kept: Kept) -> Result<(), NotReadBack> {
        if !self.known.insert((segment.writer, segment.name.counter)) {
            return Ok(());
        }
        let Feed { space, lease, .. } = self.feed;
        let store = &self.feed.shared.store;
        if !kept.dropped.is_empty() {
            let noted = store.note_dropped_bodies(lease, space, &kept.dropped);
            noted.await?;
        }
        self.feed.note_segment(segment, kept).await?;
        Ok(())
    }
}

/// What a segment holds.
struct Read {
    versions: Vec<Value>,
    /// Whether that is all there is in it.
    is_all: bool,
}

async fn read_one(feed: &Feed, segment: &ListedSegment, part: Part) -> Result<Read, BucketError> {
    let Feed { shared, space, .. } = feed;
    let read = shared
        .bucket
        .get_segment(space, &segment.writer, &segment.name);
    let bytes = read.await?;
    let cost = cost_of_bytes(bytes.len());
    let parse = move || {
        let mut versions = parse_segment(&bytes).ok_or(BucketError::BadSegment)?;
        let count = versions.len();
        if part == Part::Access {
            versions.retain(is_access_version);
        }
        let is_all = versions.len() == count;
        Ok(Read { versions, is_all })
    };
    let parsed = shared.pool.run(Submitter::host(*space), cost, parse);
    parsed.await.ok_or(BucketError::BadSegment)?
}

impl SpaceTask {
    /// Waits until it is known who may read and write. Where that can't be read, false: whoever waits
    /// is told to dial again, and the next to come has it tried anew.
    pub(super) async fn read_access_back(&mut self, joining: &mut VecDeque<Input>) -> bool {
        let began = Instant::now();
        let mut is_back = false;
        while self.from_bucket.is_lost() && (!is_back || began.elapsed() < A_MOMENT) {
            let look = if is_back { began } else { Instant::now() } + A_MOMENT;
            let wake = self.wake_at().map_or(look, |at| at.min(look));
            let event = tokio::select! {
                biased;
                () = self.guard.closing() => {
                    is_back = false;
                    break;
                }
                Some(event) = self.under_way.next(), if !self.under_way.is_empty() => event,
                news = self.from_bucket.next(&self.shared, self.space, self.lease) => match news {
                    News::Versions(versions) => Event::ReadBack { versions, bytes: 0 },
                    News::AccessIsBack => {
                        is_back = true;
                        continue;
                    }
                    News::AllIsBack => {
                        is_back = true;
                        self.all_is_back()
                    }
                    News::NotBack => break,
                },
                () = sleep_until(Some(wake)) => Event::Tick,
            };
            if self.handle(event).await == Next::End {
                is_back = false;
                break;
            }
            if self.inputs.is_closed() {
                self.finish_work(|task| !task.engine.is_idle()).await;
                is_back = false;
                break;
            }
            if began.elapsed() > PATIENCE && self.turn_away(joining).await == Next::End {
                return false;
            }
        }
        if !is_back {
            self.turn_away(joining).await;
        }
        is_back
    }

    /// Tells whoever has the space read back that it is whole.
    pub(super) fn all_is_back(&mut self) -> Event {
        self.metrics().restored.inc();
        for done in self.to_tell.drain(..) {
            let _ = done.send(());
        }
        Event::IsWhole
    }

    /// Tells whoever wants in to dial again. To end where the space's row changed: what was
    /// read of it is not so any more.
    async fn turn_away(&mut self, joining: &mut VecDeque<Input>) -> Next {
        let mut next = Next::GoOn;
        let code = Close::TryAgainLater.code();
        let mut waiting = std::mem::take(joining);
        while let Ok(input) = self.inputs.try_recv() {
            waiting.push_back(input);
        }
        for input in waiting {
            match input {
                Input::Join(Proven { connection, .. }) if !self.is_admitting() => {
                    say(&self.to_front, ToFront::NotOwner { connection }).await;
                }
                Input::Join(Proven { connection, .. }) => {
                    say(&self.to_front, ToFront::Refused { connection, code }).await;
                }
                // Whoever asked for it is answered when it is done.
                read_back @ Input::ReadBack { .. } => joining.push_back(read_back),
                Input::LetGo { who, done } => {
                    let _ = done.send(());
                    if self.lets_go(who).is_some() {
                        next = Next::End;
                    }
                }
                Input::Message { .. }
                | Input::Barrier(..)
                | Input::Room { .. }
                | Input::Leave { .. } => {}
            }
        }
        next
    }
}

/// Puts segments about in the order they were written in, so that what is followed comes first.
pub(super) fn in_order(segments: &mut [ListedSegment]) {
    segments.sort_by_key(|segment| (segment.written, segment.writer, segment.name.counter));
}

fn is_access_version(version: &Value) -> bool {
    let collection = version.as_object().and_then(|it| it.get("collection"));
    let collection: Option<&Text> = collection.and_then(Value::as_text);
    collection.is_some_and(is_access_collection)
}
