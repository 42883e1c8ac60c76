//! Rewriting a space's segments, so that the bucket holds what the store does and little
//! more (05 §16.4 "Compaction", 08 §14.4).
//!
//! New segments are written first, noted in the store in the place of the old ones, and the
//! old ones deleted after that: who reads meanwhile finds every version, and a crash at any
//! point leaves nothing that the next compaction doesn't find.

use std::collections::{HashSet, VecDeque};

use engine::rows::Wanted;
use minca_record::content_id::ContentId;
use store::{Lease, Replacement, SegmentKey, SegmentRow, Store, StoreError, StoreWriter};

use crate::bucket::{Bucket, ListedSegment};
use crate::came::{Came, parse_segment};
use crate::error::BucketError;
use crate::files::writers_with_files;
use crate::flush::{FlushError, Place, announced_writer, own_writers, put};
use crate::keys::WriterId;
use crate::segmenter::Segmenter;

/// Small segments that are worth putting together.
const SMALL_ONES: usize = 8;

/// Full segments rewritten in one step, at least one.
const AT_ONCE: u64 = 32;

/// Versions asked of the store at once.
const READ_AT_ONCE: usize = 1_000;

/// A mark of a store writer is left for so long after its last segment is gone: a process
/// that was paused may still write one. In seconds.
const MARKS_STAY: u64 = 86_400;

/// What one step of a compaction did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compacted {
    /// Segments written.
    pub written: u64,
    /// Segments deleted.
    pub deleted: u64,
    /// Whether there is more to do.
    pub more: bool,
}

/// The compaction of one space: what is to be rewritten is decided once, so that it has an end,
/// and is done in steps, so that others have their turn in between.
#[derive(Debug)]
pub struct Compaction {
    space: ContentId,
    lease: Lease,
    steps: VecDeque<Vec<SegmentRow>>,
    /// Versions of which no segment has once all steps are done what was dropped of them.
    dropped: Vec<ContentId>,
    /// Store writers with nothing left, that may lose their marks.
    idle: Vec<[u8; 16]>,
    /// The host's own store writers: nobody else's segment is ever deleted.
    own: HashSet<[u8; 16]>,
    /// Segments of the host's own that the store doesn't know, left where they are since they
    /// hold what it lacks.
    pub unknown: u64,
    segment_bytes: usize,
}

impl Compaction {
    /// Decides which of a space's segments are worth rewriting: those with a body or a version that
    /// the store dropped, those that are gone, and small ones. What earlier terms wrote and could
    /// not note any more is among them, but for what holds anything that the store lacks: a
    /// database may have been brought back that is older than the bucket. Only what the host's
    /// own store writers wrote is touched. `now` is in seconds since 1970.
    pub async fn plan(
        store: &dyn Store,
        bucket: &Bucket,
        lease: &Lease,
        space: &ContentId,
        now: u64,
        segment_bytes: usize,
    ) -> Result<Compaction, FlushError> {
        let own = own_writers(store, bucket, space, now).await?;
        let mut listed = bucket.list_segments(space).await?;
        listed.retain(|segment| own.contains_key(&segment.writer));
        let removed = store.removed_versions(space).await?;
        let removed: HashSet<ContentId> = removed.into_iter().collect();
        let mut dropped = store.dropped_bodies(space).await?;
        dropped.extend(&removed);
        let mut segments = store.segments(space).await?;
        segments.retain(|segment| own.contains_key(&segment.writer));

        let known: HashSet<SegmentKey> = segments.iter().map(SegmentKey::from).collect();
        let there: HashSet<SegmentKey> = listed.iter().map(SegmentKey::from).collect();
        let with_dropped: HashSet<ContentId> = dropped.iter().copied().collect();
        let is_faulty = |segment: &SegmentRow| {
            !there.contains(&SegmentKey::from(segment))
                || segment.versions.iter().any(|id| with_dropped.contains(id))
        };
        let mut worth_it = worth_rewriting(segments, is_faulty, segment_bytes as u64);
        let mut unknown = 0;
        // Those on the store's list are deleted as they are.
        let replaced = store.replaced_segments(space).await?;
        for segment in &listed {
            let key = SegmentKey::from(segment);
            if known.contains(&key) || replaced.contains(&key) {
                continue;
            }
            match left_over(store, bucket, space, segment, &removed).await? {
                LeftOver::Known(row) => worth_it.push(row),
                LeftOver::Unknown | LeftOver::Unreadable => unknown += 1,
                LeftOver::Gone => {}
            }
        }
        let own_writers = own.keys().copied().collect();
        let is_over = |at: u64| at.saturating_add(MARKS_STAY) < now;
        let has_none = |writer| listed.iter().all(|segment| segment.writer != writer);
        let idle = own
            .into_iter()
            .filter(|(writer, at)| is_over(*at) && has_none(*writer));
        let mut idle: Vec<WriterId> = idle.map(|(writer, _)| writer).collect();
        if !idle.is_empty() {
            let with_files = writers_with_files(store, bucket, space).await?;
            idle.retain(|writer| !with_files.contains(writer));
        }
        Ok(Compaction {
            space: *space,
            lease: *lease,
            idle,
            steps: in_steps(worth_it, AT_ONCE * segment_bytes as u64).into(),
            dropped,
            own: own_writers,
            unknown,
            segment_bytes,
        })
    }

    /// Does the next step, under the lease it was planned under. Where one fails, the space is
    /// planned anew.
    ///
    /// `fresh` is the store writer's id if the term has none yet: 16 random bytes. `now` is in
    /// seconds since 1970.
    pub async fn step(
        &mut self,
        store: &dyn Store,
        bucket: &Bucket,
        fresh: [u8; 16],
        now: u64,
    ) -> Result<Compacted, FlushError> {
        let (lease, space) = (&self.lease, &self.space);
        let mut done = Compacted::default();
        let mut replacement = Replacement::default();
        if let Some(old) = self.steps.pop_front() {
            let place = Place { lease, space };
            let writer = announced_writer(store, bucket, place, fresh, now).await?;
            self.idle.retain(|idle| *idle != writer.id);
            let new = rewrite(store, bucket, place, &old, &writer, self.segment_bytes).await?;
            done.written = new.len() as u64;
            // What a compaction cut short had written may be written again just so.
            let is_new = |old: &SegmentKey| new.iter().any(|new| SegmentKey::from(new) == *old);
            replacement = Replacement {
                old: old
                    .iter()
                    .map(SegmentKey::from)
                    .filter(|old| !is_new(old))
                    .collect(),
                new,
                dropped: Vec::new(),
            };
            done.more = !self.steps.is_empty();
        }
        // Nothing is deleted but what is on the store's list, and under a lease that was current
        // just now: whoever was paused since it listed the bucket fails here.
        store.replace_segments(lease, space, &replacement).await?;
        let mut replaced = store.replaced_segments(space).await?;
        replaced.retain(|segment| self.own.contains(&segment.writer));
        bucket.delete_segments(space, &replaced).await?;
        done.deleted = replaced.len() as u64;
        if done.more {
            return Ok(done);
        }
        if done.written > 0 {
            bucket.delete_writer_records(space, &self.idle).await?;
        }
        if !self.dropped.is_empty() {
            let replacement = Replacement {
                dropped: std::mem::take(&mut self.dropped),
                ..Replacement::default()
            };
            store.replace_segments(lease, space, &replacement).await?;
        }
        store.mark_compacted(lease, space).await?;
        Ok(done)
    }
}

/// A segment in the bucket that the store doesn't know of.
pub(crate) enum LeftOver {
    /// The store has all that it holds.
    Known(SegmentRow),
    /// The store lacks some of it.
    Unknown,
    /// It cannot be parsed.
    Unreadable,
    /// It was deleted, and an old listing has it.
    Gone,
}

pub(crate) async fn left_over(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    segment: &ListedSegment,
    removed: &HashSet<ContentId>,
) -> Result<LeftOver, FlushError> {
    let read = bucket.get_segment(space, &segment.writer, &segment.name);
    let bytes = match read.await {
        Ok(bytes) => bytes,
        Err(BucketError::BadSegment) => return Ok(LeftOver::Unreadable),
        Err(BucketError::NotFound) => return Ok(LeftOver::Gone),
        Err(error) => return Err(error.into()),
    };
    let mut versions = Vec::new();
    let came: Option<Vec<Came>> =
        parse_segment(&bytes).and_then(|entries| entries.iter().map(Came::read).collect());
    let Some(came) = came else {
        return Ok(LeftOver::Unreadable);
    };
    for some in came.chunks(READ_AT_ONCE) {
        let mut wanted = Wanted {
            versions: some.iter().map(|came| came.id).collect(),
            records: some.iter().map(|came| came.key.clone()).collect(),
            ..Wanted::default()
        };
        wanted.records.sort_unstable();
        wanted.records.dedup();
        let found = store.read(space, &wanted).await?;
        for came in some {
            let Some(held) = found.versions.get(&came.id) else {
                if removed.contains(&came.id) {
                    versions.push(came.id);
                    continue;
                }
                return Ok(LeftOver::Unknown);
            };
            let current = found.records.get(&came.key).map(|record| record.current);
            let is_kept_whole = held.retain || current == Some(came.id);
            if came.is_whole && !held.whole && is_kept_whole {
                return Ok(LeftOver::Unknown);
            }
            versions.push(came.id);
        }
    }
    Ok(LeftOver::Known(SegmentRow {
        writer: segment.writer,
        counter: segment.name.counter,
        name: segment.name.to_string(),
        bytes: segment.bytes,
        versions,
    }))
}

/// Segments worth rewriting: those at fault, and the small ones where there are many.
fn worth_rewriting(
    segments: Vec<SegmentRow>,
    is_faulty: impl Fn(&SegmentRow) -> bool,
    full: u64,
) -> Vec<SegmentRow> {
    let is_small = |segment: &SegmentRow| segment.bytes < full / 2;
    let small = segments.iter().filter(|segment| is_small(segment)).count();
    let are_many = small >= SMALL_ONES;
    segments
        .into_iter()
        .filter(|segment| is_faulty(segment) || (are_many && is_small(segment)))
        .collect()
}

/// Segments in groups of at most so many bytes, or of one segment.
fn in_steps(segments: Vec<SegmentRow>, at_once: u64) -> Vec<Vec<SegmentRow>> {
    let mut steps: Vec<Vec<SegmentRow>> = Vec::new();
    let mut left = 0;
    for segment in segments {
        match steps.last_mut() {
            Some(step) if segment.bytes <= left => {
                left -= segment.bytes;
                step.push(segment);
            }
            _ => {
                left = at_once.saturating_sub(segment.bytes);
                steps.push(vec![segment]);
            }
        }
    }
    steps
}

/// Writes what the store keeps of the versions in some segments into new ones.
async fn rewrite(
    store: &dyn Store,
    bucket: &Bucket,
    place: Place<'_>,
    old: &[SegmentRow],
    writer: &StoreWriter,
    segment_bytes: usize,
) -> Result<Vec<SegmentRow>, FlushError> {
    let mut missing = HashSet::new();
    let ids = old.iter().flat_map(|segment| &segment.versions).copied();
    let ids: Vec<ContentId> = ids.filter(|id| missing.insert(*id)).collect();
    let mut packed = Vec::new();
    let mut segmenter = Segmenter::new(segment_bytes);
    for some in ids.chunks(READ_AT_ONCE) {
        let mut some = some;
        while !some.is_empty() {
            let versions = store.versions(place.space, some, segment_bytes).await?;
            let Some(last) = versions.last().map(|version| version.id) else {
                break;
            };
            for version in &versions {
                missing.remove(&version.id);
                packed.extend(segmenter.push(version));
            }
            let after = some.iter().position(|id| *id == last);
            some = after.and_then(|at| some.get(at + 1..)).unwrap_or_default();
        }
    }
    packed.extend(segmenter.finish());
    if !missing.is_empty() {
        for removed in store.removed_versions(place.space).await? {
            missing.remove(&removed);
        }
    }
    if !missing.is_empty() {
        // What is in the bucket may be all there is of them.
        let why = "versions in a recorded segment are missing";
        return Err(StoreError::Corrupt(why.to_owned()).into());
    }
    let mut new = Vec::with_capacity(packed.len());
    for (segment, counter) in packed.into_iter().zip(writer.last_counter + 1..) {
        new.push(put(store, bucket, place, writer, counter, segment).await?);
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(counter: u64, bytes: u64, versions: &[u8]) -> SegmentRow {
        SegmentRow {
            writer: [1; 16],
            counter,
            name: String::new(),
            bytes,
            versions: versions.iter().map(|it| ContentId::of(&[*it])).collect(),
        }
    }

    fn counters(segments: &[SegmentRow]) -> Vec<u64> {
        segments.iter().map(|segment| segment.counter).collect()
    }

    #[test]
    fn what_holds_a_dropped_body_is_rewritten_and_what_is_whole_and_large_is_left() {
        let all = vec![
            segment(1, 90, &[1, 2]),
            segment(2, 90, &[3]),
            segment(3, 10, &[4]),
        ];
        let has_dropped = |segment: &SegmentRow| segment.versions.contains(&ContentId::of(&[2]));
        assert_eq!(counters(&worth_rewriting(all, has_dropped, 100)), [1]);
    }

    #[test]
    fn small_segments_are_put_together_once_there_are_many() {
        let some = |count| {
            (1..=count)
                .map(|counter| segment(counter, 49, &[]))
                .collect()
        };
        let none = |_: &SegmentRow| false;
        let few: Vec<SegmentRow> = some(SMALL_ONES as u64 - 1);
        assert_eq!(worth_rewriting(few, none, 100), []);
        let mut many: Vec<SegmentRow> = some(SMALL_ONES as u64);
        many.push(segment(99, 50, &[]));
        assert_eq!(worth_rewriting(many, none, 100).len(), SMALL_ONES);
    }

    #[test]
    fn steps_take_as_much_as_fits_and_one_segment_at_least() {
        let all = [30, 30, 50, 1_000, 100].into_iter().zip(1..);
        let all = all.map(|(bytes, counter)| segment(counter, bytes, &[]));
        let steps = in_steps(all.collect(), 100);
        let steps: Vec<_> = steps.iter().map(|step| counters(step)).collect();
        assert_eq!(steps, [vec![1, 2], vec![3], vec![4], vec![5]]);
    }
}
