//! Checks that ordinary calls read about as much in a large space as in a small one, and that
//! spaces hold no descriptors.

#![cfg(target_os = "linux")]

use std::fs;

use clock::UnixTime;
use minca_client::Order;
use minca_client::advanced::replica::RecordRange;

use crate::support::folders::{SharedFolder, bytes_read, new_space, write_note};

/// Keys are random, so each record that is read can be on a database page of its own. The smaller
/// space must have far more pages than that. Otherwise its records would share pages, and it would
/// read less without any scan.
const PAGE_SIZE: usize = 10;

/// Returns the bytes that it takes to open a space, read a page in each order, write, and close the
/// space.
fn cost_of_a_visit(shared: &SharedFolder) -> usize {
    let before = bytes_read();
    let mut replica = shared.replica("a");
    for order in [Order::Key, Order::Created, Order::Updated] {
        let range = RecordRange {
            order,
            is_descending: true,
            // The cursor sorts after every key. A random key can start with `z`.
            after: Some((UnixTime::now(), "~")),
            limit: PAGE_SIZE,
        };
        assert_eq!(replica.records_in("app.note", range).len(), PAGE_SIZE);
    }
    write_note(&mut replica, "one more");
    replica.maintain(UnixTime::now()).unwrap();
    drop(replica);
    bytes_read() - before
}

#[test]
#[ignore = "slow"]
fn opening_reading_and_writing_do_not_scan_the_space() {
    let shared = SharedFolder::new();
    let [small, large] = [2_000, 8_000].map(|count| {
        let mut replica = shared.replica("a");
        for _ in 0..count {
            write_note(&mut replica, "note");
        }
        replica.maintain(UnixTime::now()).unwrap();
        drop(replica);
        cost_of_a_visit(&shared)
    });
    assert!(large < small * 3 / 2, "{small} and {large} bytes");
}

#[test]
fn open_spaces_hold_no_descriptors() {
    let shared = SharedFolder::new();
    let folder = shared.open("a");
    let open_space = || {
        let entry = new_space(&shared.account);
        folder.add_space(&entry).unwrap();
        let mut replica = folder.replica(&entry).unwrap();
        write_note(&mut replica, "note");
        replica.sync_mirrors().unwrap();
        replica
    };
    let count_descriptors = || {
        let entries = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let targets = entries.filter_map(|entry| fs::read_link(entry.path()).ok());
        targets
            .filter(|path| path.starts_with(shared.path("")))
            .count()
    };
    let _first = open_space();
    let before = count_descriptors();
    let _others = [open_space(), open_space()];
    assert!(before > 0);
    assert_eq!(count_descriptors(), before);
}
