//! Tests of `src/load/report.rs`.

use std::time::Duration;

use client_cli::load::read_back::ReadBack;
use client_cli::load::signing::PushKind;
use client_cli::load::stats::Stats;

#[test]
fn a_run_succeeds_only_if_every_version_is_acknowledged_and_read_back() {
    for (sent, stored, missing, interrupted, expected) in [
        (3, 3, 0, false, true),
        (3, 3, 1, false, false),
        (3, 2, 0, false, false),
        (2, 2, 0, false, false),
        (2, 2, 0, true, true),
        (2, 1, 0, true, false),
    ] {
        let mut stats = Stats::default();
        let second = Duration::from_secs(1);
        let live = stats.for_kind(PushKind::Live);
        live.plan(3);
        live.sent(sent, 1000, Duration::ZERO, Duration::ZERO);
        (0..stored).for_each(|_| live.stored(Duration::ZERO, second));
        let mut total = stats.total(second, second, interrupted);
        assert!(!total.is_success(), "nothing was read back yet");
        total.read_back = Some(ReadBack {
            missing,
            ..ReadBack::default()
        });
        assert_eq!(total.is_success(), expected, "{total}");
        assert_ne!(total.to_string().contains("FAILED"), expected);
        assert!(!total.to_string().contains("bulk"));
    }
}
