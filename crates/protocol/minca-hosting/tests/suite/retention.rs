//! Retention periods for orphaned spaces (08 §11.2).

use minca_hosting::references::{DETACHED_RETENTION_SECONDS, EndReason};

use testkit::accounts::DAY;

const END_REASONS: [EndReason; 6] = [
    EndReason::Detached,
    EndReason::Closed,
    EndReason::Replaced,
    EndReason::Swept,
    EndReason::NotAllowed,
    EndReason::PassRemoved,
];

#[test]
fn retention_meets_the_protocol_deadlines() {
    for reason in END_REASONS {
        let deadline = match reason {
            EndReason::NotAllowed | EndReason::PassRemoved => {
                assert_eq!(reason.retention_seconds(), 7 * DAY);
                continue;
            }
            _ => DAY,
        };
        // Leave time for the deletion itself.
        assert!(reason.retention_seconds() <= deadline - 6 * 60 * 60);
        assert_eq!(reason.retention_seconds(), DETACHED_RETENTION_SECONDS);
    }
}
