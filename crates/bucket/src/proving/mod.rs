//! Proving a space: every version in the store is checked anew, the store's own sums are
//! made anew, and store and bucket are held against each other.
//!
//! The store is gone through once, in pages, on as many threads as there are to be; the
//! bucket after it, segment by segment, then the files, chunk by chunk. Some 100 bytes of each
//! version are in memory. Nothing is written but by [`mend_space`] and [`mend_files`].

mod checking;
mod copies;
mod difference;
mod files;
mod mending;
mod segments;
mod stored;

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use engine::Judge;
use engine::rows::StoredVersion;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::version::join;
use store::{KeptFile, SegmentRow, Store, StoreError, Tally};

use crate::bucket::Bucket;
use crate::error::BucketError;
use crate::flush::FlushError;
use crate::reconciliation::unrecorded_segments;
use checking::Checker;
use copies::Copies;
use files::{prove_files, prove_kept_files};
use segments::{AtFault, Segments};
use stored::Stored;

pub use difference::{Difference, FileFault, Mend, SegmentFault, What};
pub use files::mend_files;
pub use mending::{Mended, mend_space};

/// A space that others write meanwhile is gone through so often before what differs is told.
const TRIES: usize = 3;

/// What was found out about a space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proof {
    /// Versions in the store, each of which was checked.
    pub versions: u64,
    /// Segments the store knows of, each of which was read.
    pub segments: u64,
    /// Unrecorded segments whose versions are all in the store. Compaction deletes them.
    pub left_over: u64,
    /// Files the store has as kept, each of which was read.
    pub files: u64,
    /// Their bytes.
    pub file_bytes: u64,
    /// Whole files in the bucket that the host wrote and no version names: those of a version that
    /// was deleted just before the database was lost, say. [`mend_files`] has them deleted.
    pub left_over_files: Vec<KeptFile>,
    /// What isn't as it should be.
    pub differences: Vec<Difference>,
    /// The space is yet to be read back from the bucket: there was nothing to prove.
    pub is_lost: bool,
}

impl Proof {
    /// Whether the bucket has versions that the store lacks. The space must be restored before any
    /// other repair, because its rows are stale.
    pub fn needs_restore(&self) -> bool {
        let mut differences = self.differences.iter();
        differences.any(|it| matches!(it.what, What::SegmentNotInStore { .. }))
    }
}

/// How far a proof got, for whoever waits for it.
#[derive(Debug, Default)]
pub struct Progress {
    versions: AtomicU64,
    segments: AtomicU64,
    file_bytes: AtomicU64,
}

impl Progress {
    /// Versions checked so far.
    pub fn versions(&self) -> u64 {
        self.versions.load(Ordering::Relaxed)
    }

    /// Segments read so far.
    pub fn segments(&self) -> u64 {
        self.segments.load(Ordering::Relaxed)
    }

    /// Bytes of files read so far.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    fn add_file_bytes(&self, bytes: u64) {
        self.file_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn add_version(&self) {
        self.versions.fetch_add(1, Ordering::Relaxed);
    }

    fn add_segment(&self) {
        self.segments.fetch_add(1, Ordering::Relaxed);
    }
}

/// How a proof goes about it.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Versions are checked on so many threads, at least one.
    pub threads: usize,
    /// After each page it rests for so many times as long as the page took.
    pub rests: u32,
}

impl Pace {
    /// As fast as the machine is.
    pub fn full() -> Pace {
        Pace {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            rests: 0,
        }
    }

    /// Rests after what began then.
    async fn rest(self, began: Instant) {
        if self.rests > 0 {
            tokio::time::sleep(began.elapsed() * self.rests).await;
        }
    }
}

/// Proves a space with its files; `None` where it is not held.
///
/// Others may write it meanwhile. What differs then is looked for again, and left out unless
/// it is found each time. Of a space that is written to all the while no sums are told to be
/// wrong.
///
/// # Errors
/// The store or the bucket did not answer, or the database as a whole is damaged.
pub async fn prove_space(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    pace: Pace,
    progress: &Progress,
) -> Result<Option<Proof>, FlushError> {
    let proven = prove_versions(store, bucket, space, pace, progress).await?;
    let Some(mut proof) = proven else {
        return Ok(None);
    };
    if !proof.is_lost {
        prove_files(store, bucket, space, pace, progress, &mut proof).await?;
        check_unrecorded_segments(store, bucket, space, &mut proof).await?;
    }
    // A version that is missing or unreadable may name any file.
    if proof.differences.iter().any(|it| it.what.hides_versions()) {
        proof.left_over_files.clear();
    }
    Ok(Some(proof))
}

async fn check_unrecorded_segments(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    proof: &mut Proof,
) -> Result<(), FlushError> {
    let found = unrecorded_segments(store, bucket, space).await?;
    proof.left_over = found.redundant;
    let newer = found.newer.into_iter().map(|segment| Difference {
        what: What::SegmentNotInStore { segment },
        mend: Mend::FromBucket,
    });
    let unreadable = found.unreadable.into_iter().map(|segment| Difference {
        what: What::Segment {
            writer: segment.writer,
            name: segment.name,
            fault: SegmentFault::Damaged,
        },
        mend: Mend::ByDevices,
    });
    proof.differences.extend(newer.chain(unreadable));
    Ok(())
}

/// As [`prove_space`], for kept files and unrecorded segments only. Takes no memory per version
/// or file.
///
/// # Errors
/// As there.
pub async fn prove_only_files(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    pace: Pace,
    progress: &Progress,
) -> Result<Proof, FlushError> {
    let mut proof = Proof::default();
    prove_kept_files(store, bucket, space, pace, progress, &mut proof, |_| ()).await?;
    check_unrecorded_segments(store, bucket, space, &mut proof).await?;
    Ok(proof)
}

/// As [`prove_space`], without its files.
async fn prove_versions(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    pace: Pace,
    progress: &Progress,
) -> Result<Option<Proof>, FlushError> {
    let mut earlier: Option<HashSet<What>> = None;
    for tries_left in (0..TRIES).rev() {
        let proven = prove_once(store, bucket, space, pace, progress).await?;
        let Some((mut proof, has_moved)) = proven else {
            return Ok(None);
        };
        if !has_moved {
            return Ok(Some(proof));
        }
        if let Some(earlier) = &earlier {
            proof.differences.retain(|it| earlier.contains(&it.what));
        }
        if proof.differences.is_empty() || tries_left == 0 {
            let is_sum = |what: &What| matches!(what, What::Sum { .. } | What::Totals);
            proof.differences.retain(|it| !is_sum(&it.what));
            return Ok(Some(proof));
        }
        earlier = Some(proof.differences.into_iter().map(|it| it.what).collect());
    }
    Ok(None)
}

/// Goes through a space once, and says whether it was written to meanwhile.
async fn prove_once(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    pace: Pace,
    progress: &Progress,
) -> Result<Option<(Proof, bool)>, FlushError> {
    let Some((tally, rows)) = state(store, space).await? else {
        return Ok(None);
    };
    let before = fingerprint(&tally, &rows);
    let Some(opened) = store.open(space).await? else {
        return Ok(None);
    };
    let mut proof = Proof {
        is_lost: opened.is_lost,
        ..Proof::default()
    };
    if opened.is_lost {
        return Ok(Some((proof, false)));
    }
    let Some(constitution) = read_constitution(*space, &opened.constitution) else {
        proof.differences.push(Difference {
            what: What::Constitution,
            mend: Mend::Nothing,
        });
        return Ok(Some((proof, false)));
    };
    let replayed = tokio::task::spawn_blocking(move || checker(constitution, opened.access));
    let checker = Arc::new(replayed.await.map_err(|_| panicked())?);

    let mut stored = Stored::new(store, *space, Arc::clone(&checker), pace, progress);
    stored.go_through(&opened.sums).await?;
    if (stored.versions, stored.bytes) != (tally.versions, tally.bytes) {
        stored.wrong.push(What::Totals);
    }
    (proof.versions, proof.segments) = (stored.versions, rows.len() as u64);
    let mut wrong = stored.wrong;
    match bucket.get_carried(space).await {
        Ok(_) => {}
        Err(BucketError::NotFound | BucketError::BadDocument(_)) => wrong.push(What::NotListed),
        Err(error) => return Err(error.into()),
    }
    let removed = store.removed_versions(space).await?;
    stored.copies.leave_out(removed);
    let mut looking = Segments {
        bucket,
        space,
        checker: &checker,
        copies: stored.copies,
        at_fault: Vec::new(),
    };
    looking.go_through(rows, pace, progress).await?;
    let waiting: HashSet<ContentId> = tally.waiting.into_iter().collect();
    proof.differences = differences(wrong, looking.at_fault, &looking.copies, &waiting);
    let after = state(store, space).await?;
    let after = after.map(|(tally, rows)| fingerprint(&tally, &rows));
    Ok(Some((proof, after != Some(before))))
}

fn differences(
    mut wrong: Vec<What>,
    at_fault: Vec<AtFault>,
    copies: &Copies,
    waiting: &HashSet<ContentId>,
) -> Vec<Difference> {
    let lacking = copies.not_in_bucket().filter(|id| !waiting.contains(id));
    wrong.extend(lacking.map(|version| What::NotInBucket { version }));
    wrong.extend(
        copies
            .not_stored()
            .map(|version| What::NotInStore { version }),
    );
    let segments = at_fault.into_iter().map(|segment| Difference {
        // It may be the last place where there is something of a lost version.
        mend: match segment.versions.iter().any(|id| copies.is_lost(id)) {
            true => Mend::ByDevices,
            false => Mend::FromStore,
        },
        what: segment.what,
    });
    let others = wrong.into_iter().map(|what| Difference {
        mend: mend_of(&what, copies),
        what,
    });
    segments.chain(others).collect()
}

/// What a space is said to come to, and its segments.
async fn state(
    store: &dyn Store,
    space: &ContentId,
) -> Result<Option<(Tally, Vec<SegmentRow>)>, StoreError> {
    let Some(mut tally) = store.tally(space).await? else {
        return Ok(None);
    };
    tally.waiting.sort_unstable();
    Ok(Some((tally, store.segments(space).await?)))
}

/// Changes with whatever is written to a space or its segments.
fn fingerprint(tally: &Tally, rows: &[SegmentRow]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (tally.bytes, tally.versions, &tally.waiting).hash(&mut hasher);
    for row in rows {
        (row.writer, &row.name).hash(&mut hasher);
    }
    hasher.finish()
}

fn mend_of(what: &What, copies: &Copies) -> Mend {
    match what {
        What::Damaged { version, .. } | What::NotInStore { version } => {
            match copies.can_be_read_back(version) {
                true => Mend::FromBucket,
                false => Mend::ByDevices,
            }
        }
        What::NotInBucket { .. } | What::NotListed | What::Segment { .. } => Mend::FromStore,
        What::Row { .. } | What::Head { .. } | What::Sum { .. } | What::Totals => Mend::FromBucket,
        What::FileNotInStore { .. } | What::SegmentNotInStore { .. } => Mend::FromBucket,
        What::File { .. } => Mend::ByDevices,
        // What it saw may be what the store lost.
        What::Disowned { .. } if copies.not_stored().next().is_some() => Mend::FromBucket,
        What::Constitution | What::Disowned { .. } => Mend::Nothing,
    }
}

/// Replays what is good of a space's history.
fn checker(constitution: Constitution, access: Vec<StoredVersion>) -> Checker {
    let space = constitution.id();
    let checker = Checker::new(space, None);
    let is_good = |stored: &StoredVersion| {
        let written = join(
            &stored.envelope,
            stored.proof.as_deref(),
            stored.body.as_deref(),
        );
        let read = json::read(&written, json::MESSAGE_DEPTH);
        read.is_ok_and(|value| {
            checker
                .with_vetter(|vetter| vetter.vet(value, space))
                .is_ok()
        })
    };
    match access.iter().all(is_good) {
        true => Checker::new(space, Judge::open(constitution, &access).ok()),
        false => checker,
    }
}

/// The constitution as it is stored: without its id, which is the space's.
fn read_constitution(space: ContentId, canonical: &[u8]) -> Option<Constitution> {
    let Ok(Value::Object(mut object)) = json::read(canonical, json::MESSAGE_DEPTH) else {
        return None;
    };
    object.insert("id", space.to_string());
    Constitution::check(Value::Object(object)).ok()
}

fn panicked() -> StoreError {
    StoreError::Corrupt("a space's history could not be replayed".to_owned())
}
