//! Tests of `src/segments/compact.rs`.

use backup::internals::{MERGE_THRESHOLD, select_for_rewrite, split_into_steps};
use minca_record::content_id::ContentId;
use store::SegmentRow;

fn segment(counter: u64, bytes: u64, versions: &[u8]) -> SegmentRow {
    SegmentRow {
        writer: [1; 16],
        counter,
        name: String::new(),
        bytes,
        versions: versions
            .iter()
            .map(|byte| ContentId::of(&[*byte]))
            .collect(),
    }
}

fn counters(segments: &[SegmentRow]) -> Vec<u64> {
    segments.iter().map(|segment| segment.counter).collect()
}

#[test]
fn only_the_segment_with_a_dropped_body_is_rewritten() {
    let all = vec![
        segment(1, 90, &[1, 2]),
        segment(2, 90, &[3]),
        segment(3, 10, &[4]),
    ];
    let has_dropped = |segment: &SegmentRow| segment.versions.contains(&ContentId::of(&[2]));
    assert_eq!(counters(&select_for_rewrite(all, has_dropped, 100)), [1]);
}

#[test]
fn small_segments_are_merged_at_the_threshold() {
    let small_segments = |count| {
        (1..=count)
            .map(|counter| segment(counter, 49, &[]))
            .collect()
    };
    let none = |_: &SegmentRow| false;
    let few: Vec<SegmentRow> = small_segments(MERGE_THRESHOLD as u64 - 1);
    assert_eq!(select_for_rewrite(few, none, 100), []);
    let mut many: Vec<SegmentRow> = small_segments(MERGE_THRESHOLD as u64);
    many.push(segment(99, 50, &[]));
    assert_eq!(select_for_rewrite(many, none, 100).len(), MERGE_THRESHOLD);
}

#[test]
fn steps_are_filled_to_the_limit_with_at_least_one_segment() {
    let all = [30, 30, 50, 1_000, 100].into_iter().zip(1..);
    let all = all.map(|(bytes, counter)| segment(counter, bytes, &[]));
    let steps = split_into_steps(all.collect(), 100);
    let steps: Vec<_> = steps.iter().map(|step| counters(step)).collect();
    assert_eq!(steps, [vec![1, 2], vec![3], vec![4], vec![5]]);
}
