//! Mending what a proof found.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use store::{Lease, Replacement, SegmentKey, Store};

use super::difference::{Mend, What};
use super::files::mend_files;
use super::{Pace, Progress, Proof, check_unrecorded_segments, prove_versions};
use crate::bucket::Bucket;
use crate::carried::Carried;
use crate::flush::{FlushError, flush_space, own_writers};
use crate::reconciliation::schedule_restore;

/// Versions put on the list to segment in one step.
const AT_ONCE: usize = 10_000;

/// What mending a space came to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mended {
    /// Versions written to the bucket.
    pub written: u64,
    /// Files put right: those that the bucket lacks are to be fetched from devices again.
    pub files: u64,
    /// The space is to be read back from the bucket: the host does that when it starts.
    pub is_read_back: bool,
    /// What the space is like now.
    pub left: Proof,
}

/// Mends a space by what a proof found, where nobody writes it but the lease's holder.
///
/// First files ([`mend_files`]), then the bucket: what it lacks or has damaged is written anew from the store. Then, if
/// the store has anything wrong, the space is proven again, and where every version is whole
/// in the bucket, all of the space is set aside in the store and read back as after a
/// restore. While one isn't, the store is left as it is: the versions that follow a lost one
/// could not be read back.
///
/// `fresh` is the store writer's id if the term has none yet: 16 random bytes. `now` is in
/// seconds since 1970.
///
/// # Errors
/// The store or the bucket did not answer, or the lease is over. Called again it goes on.
#[allow(
    clippy::too_many_arguments,
    reason = "as flushing, with what was found"
)]
pub async fn mend_space(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    proof: &Proof,
    fresh: [u8; 16],
    now: u64,
    segment_bytes: usize,
) -> Result<Mended, FlushError> {
    let mut mended = Mended {
        left: proof.clone(),
        ..Mended::default()
    };
    if proof.differences.is_empty() {
        return Ok(mended);
    }
    if proof.needs_restore() {
        schedule_restore(store, lease, space).await?;
        mended.is_read_back = true;
        mended
            .left
            .differences
            .retain(|it| it.mend == Mend::Nothing);
        return Ok(mended);
    }
    mended.files = mend_files(store, bucket, lease, space, proof).await?;
    mended
        .left
        .differences
        .retain(|it| !it.what.is_about_file());
    if mended.left.differences.is_empty() {
        return Ok(mended);
    }
    // What waits is written as it is stored, and a damaged version takes its segment along.
    let tally = store.tally(space).await?.unwrap_or_default();
    let waiting: HashSet<ContentId> = tally.waiting.into_iter().collect();
    let waits_damaged = proof.differences.iter().any(|difference| {
        matches!(&difference.what, What::Damaged { version, .. } if waiting.contains(version))
    });
    if waits_damaged {
        return Ok(mended);
    }

    if proof
        .differences
        .iter()
        .any(|it| it.what == What::NotListed)
        && let Some(opened) = store.open(space).await?
    {
        let door = store.door(space).await?;
        let record = Carried {
            space: *space,
            constitution: opened.constitution,
            read_key: door.and_then(|door| door.read_key),
            revision: 0,
            by_operator: true,
        };
        bucket.put_carried(&record).await?;
        // The host writes it anew under the right one.
        store.mark_listed(lease, space, 0).await?;
    }
    let lacking = proof.differences.iter().filter_map(|it| match it.what {
        What::NotInBucket { version } => Some(version),
        _ => None,
    });
    let lacking: Vec<ContentId> = lacking.collect();
    for some in lacking.chunks(AT_ONCE) {
        store.segment_again(lease, space, some).await?;
    }
    let old = replaceable(store, space, proof).await?;
    let replacement = Replacement {
        old: old.clone(),
        ..Replacement::default()
    };
    store.replace_segments(lease, space, &replacement).await?;
    loop {
        let flushed = flush_space(store, bucket, lease, space, fresh, now, segment_bytes).await?;
        mended.written += flushed.versions;
        if !flushed.more {
            break;
        }
    }
    let own = own_writers(store, bucket, space, 0).await?;
    let own = old.into_iter().filter(|it| own.contains_key(&it.writer));
    let own: Vec<SegmentKey> = own.collect();
    bucket.delete_segments(space, &own).await?;

    let progress = Progress::default();
    let left = prove_versions(store, bucket, space, Pace::full(), &progress).await?;
    mended.left = left.unwrap_or_default();
    let left = &mended.left.differences;
    if !left.is_empty() && left.iter().all(|it| it.mend == Mend::FromBucket) {
        store.set_aside(lease, space).await?;
        mended.is_read_back = true;
        mended.left.differences.clear();
    } else {
        check_unrecorded_segments(store, bucket, space, &mut mended.left).await?;
    }
    Ok(mended)
}

/// Segments at fault that the store can write anew.
async fn replaceable(
    store: &dyn Store,
    space: &ContentId,
    proof: &Proof,
) -> Result<Vec<SegmentKey>, FlushError> {
    let at_fault = proof.differences.iter().filter_map(|it| match &it.what {
        What::Segment { writer, name, .. } if it.mend == Mend::FromStore => {
            Some((*writer, name.as_str()))
        }
        _ => None,
    });
    let at_fault: HashSet<_> = at_fault.collect();
    if at_fault.is_empty() {
        return Ok(Vec::new());
    }
    let mut rows = store.segments(space).await?;
    rows.retain(|row| at_fault.contains(&(row.writer, row.name.as_str())));
    let keys = rows.into_iter().map(|row| SegmentKey {
        writer: row.writer,
        counter: row.counter,
        name: row.name,
    });
    Ok(keys.collect())
}
