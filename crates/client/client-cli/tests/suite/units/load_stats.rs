//! Tests of `src/load/stats.rs`.

use std::time::Duration;

use client_cli::load::stats::{Stats, WriteStats, percentile};
use proptest::prelude::*;

const SECOND: Duration = Duration::from_secs(1);

proptest! {
    #[test]
    fn percentiles_use_the_nearest_rank(
        mut values in proptest::collection::vec(0u32..50, 1..300),
        percent in 1usize..=100,
    ) {
        values.sort_unstable();
        let enough = |value: u32| {
            let within = values.iter().filter(|other| **other <= value).count();
            within * 100 >= percent * values.len()
        };
        let least = values.iter().copied().find(|value| enough(*value));
        prop_assert_eq!(percentile(&values, percent), least);
    }
}

#[test]
fn an_empty_sample_has_no_percentile() {
    assert_eq!(percentile(&[], 50), None);
}

#[test]
fn later_acknowledgements_do_not_hide_an_unacknowledged_version() {
    let mut stats = Stats::default();
    stats.bulk.sent(2, 100, SECOND, Duration::ZERO);
    stats.live.sent(2, 100, 2 * SECOND, Duration::ZERO);
    stats.bulk.stored(SECOND, 3 * SECOND);
    stats.live.stored(2 * SECOND, 3 * SECOND);
    assert_eq!(stats.second(3).oldest_unacknowledged, Some(SECOND));

    stats.bulk.stored(SECOND, 4 * SECOND);
    assert_eq!(stats.second(4).oldest_unacknowledged, Some(2 * SECOND));

    stats.live.stored(2 * SECOND, 5 * SECOND);
    assert_eq!(stats.second(5).oldest_unacknowledged, None);
}

#[test]
fn intervals_report_deltas_and_the_total_reports_everything() {
    let ms = Duration::from_millis;
    let mut live = WriteStats::default();
    live.plan(5);
    live.sent(1, 100, ms(0), ms(3));
    live.sent(1, 100, ms(500), ms(1));
    live.stored(ms(0), ms(40));
    let first = live.take_interval(SECOND);
    assert_eq!((first.sent, first.stored, first.bytes), (2, 1, 200));
    assert_eq!((first.unacknowledged, first.max_ms), (1, Some(40.0)));
    assert_eq!(first.max_send_lag_ms, 3.0);

    live.sent(1, 100, ms(1_000), ms(2));
    live.stored(ms(500), ms(1_200));
    let second = live.take_interval(SECOND);
    assert_eq!((second.sent, second.stored), (1, 1));
    assert_eq!(second.p50_ms, Some(700.0), "from the scheduled time");
    assert_eq!(second.max_send_lag_ms, 2.0);

    let all = live.overall(ms(1_500));
    assert_eq!((all.sent, all.stored, all.unacknowledged), (3, 2, 1));
    assert_eq!((all.p50_ms, all.max_ms), (Some(40.0), Some(700.0)));
    assert_eq!((all.sent_per_second, all.max_send_lag_ms), (2.0, 3.0));
    assert_eq!(live.unsent(), 2);
}
