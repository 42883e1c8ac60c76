//! Tests of `src/commands/doctor/database.rs`.

use std::time::Duration;

use holdfast::commands::doctor::Finding;
use holdfast::internals::{PARTITION_WARNING_BYTES, check_ages, check_size};
use store::PartitionSize;
use store::{DatabaseSize, TransactionAges};

#[test]
fn a_partition_above_the_threshold_is_named_in_a_warning() {
    let size = DatabaseSize {
        bytes: 90_000_000_000_000,
        largest_partition: Some(PartitionSize {
            name: "versions_3".to_owned(),
            bytes: 9_000_000_000_000,
        }),
    };
    let sizes = "it takes 90 TB, and its largest partition, versions_3, takes 9 TB";
    let by_default = check_size("", &size, PARTITION_WARNING_BYTES);
    assert!(matches!(by_default, Finding::Ok(text) if text.contains(sizes)));
    let with_low_threshold = check_size("", &size, 1_000);
    assert!(matches!(with_low_threshold, Finding::Warn(text) if text.contains(sizes)));
}

#[test]
fn an_old_snapshot_or_transaction_id_is_a_warning() {
    let check = |transactions, seconds: Option<u64>, oldest_id| {
        let snapshot = store::OldestSnapshot {
            holder: "process 7 (pg_dump)".to_owned(),
            transactions,
            duration: seconds.map(Duration::from_secs),
        };
        match check_ages(&TransactionAges {
            oldest_snapshot: Some(snapshot),
            oldest_id,
        }) {
            Finding::Warn(text) => text,
            _ => String::new(),
        }
    };
    assert_eq!(check(100_000, Some(3_600), 1_000_000_000), "");
    assert!(check(100_001, None, 0).contains("pg_dump"));
    assert!(check(0, Some(3_601), 0).contains("HoldfastLongSnapshot"));
    assert!(check(0, None, 1_000_000_001).contains("HoldfastTransactionIdsOld"));
}
