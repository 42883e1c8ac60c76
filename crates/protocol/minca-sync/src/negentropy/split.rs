//! Describes a range to the peer as an id list or as fingerprints of subranges (05 §3.4).

use std::ops::Range;

use super::{Bound, ItemSet, NotLoaded, message::Writer, set::MissingRanges};

/// Number of subranges that a range is split into.
const BUCKETS: usize = 16;

/// Ranges with fewer items are sent as an id list.
const SPLIT_THRESHOLD: usize = 32;

/// Writes `range`, which ends at `bound`, as an id list or as 16 fingerprints. On error, reports
/// all missing items together, and the caller must discard the partial output.
pub(super) fn split(
    out: &mut Writer,
    set: &impl ItemSet,
    range: Range<usize>,
    bound: &Bound,
) -> Result<(), NotLoaded> {
    if range.len() < SPLIT_THRESHOLD {
        out.id_list(bound, range.len());
        return set.for_each(range, &mut |item| out.id(&item.id));
    }
    let mut missing = MissingRanges::default();
    let size = range.len() / BUCKETS;
    let larger = range.len() % BUCKETS;
    let mut start = range.start;
    for bucket in 0..BUCKETS {
        let end = start + size + usize::from(bucket < larger);
        let end_bound = if bucket + 1 == BUCKETS {
            Some(*bound)
        } else {
            let last = missing.record(set.item(end - 1));
            let next = missing.record(set.item(end));
            last.zip(next)
                .map(|(last, next)| Bound::between(&last, &next))
        };
        let sum = missing.record(set.sum(start..end));
        if let Some((end_bound, sum)) = end_bound.zip(sum) {
            out.fingerprint(&end_bound, sum.fingerprint());
        }
        start = end;
    }
    missing.into_result()
}
