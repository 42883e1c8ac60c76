//! The records with modification times.

use hub_core::NodeId;

use super::*;
use crate::file_time::FileTime;
use crate::space::format::retained_write;
use crate::space::times::{COLLECTION as TIMES, TimesRecord};

const CONTENT: &[u8] = b"the same in every file";

fn time(number: i64) -> FileTime {
    FileTime::from_nanoseconds(number * 1_000_000_007)
}

/// Creates a file for each of `times`. Returns the records.
fn record_with_times(peer: &mut Peer, times: &[FileTime], now: UnixTime) -> Vec<Version> {
    let Peer { replica, store, .. } = peer;
    let tree = store.history().tree(store.head()).unwrap();
    let mut batch = store.begin(replica, tree.version()).unwrap();
    let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());
    let mut content = CONTENT;
    let size = CONTENT.len() as u64;
    let blob = store
        .add_blob(replica, &mut batch, &mut content, size)
        .unwrap();
    for (number, time) in times.iter().enumerate() {
        let node = draft.create(ROOT, &number.to_string(), Kind::File).unwrap();
        draft.set_content(node, blob).unwrap();
        batch.set_times([(node, *time)]);
    }
    let sealed = store.seal(replica, batch, draft.finish()).unwrap();
    store.commit(replica, sealed, now).unwrap()
}

/// Returns the times of head's files, in the order of the files' creation.
fn times_of(peer: &Peer) -> Vec<FileTime> {
    let tree = peer.store.history().tree(peer.store.head()).unwrap();
    let files = tree.nodes().filter(|node| node.kind == Kind::File);
    let files = files.map(|node| (node.id, node.blob));
    let times = peer.store.file_times(&peer.replica, files);
    let sorted: BTreeMap<NodeId, FileTime> = times.into_iter().collect();
    sorted.into_values().collect()
}

/// Writes a record that claims `time` for the last operation of head.
fn claim_time(peer: &mut Peer, time: FileTime, now: UnixTime) {
    let op = peer.store.head()[0];
    let record = TimesRecord {
        batch: op.replica,
        times: vec![(op.counter, time)],
    };
    peer.replica
        .write(retained_write(TIMES, &record).unwrap(), now)
        .unwrap();
}

#[test]
fn times_are_split_into_records_and_may_arrive_before_or_after_their_batch() {
    let [mut author, mut early, mut late] = Peer::group();
    author.store.limits = SMALL;
    let expected: Vec<FileTime> = (-60..60).map(time).collect();
    let now = now();
    let records = record_with_times(&mut author, &expected, now);
    let (times, batch) = records.split_at(3);
    assert!(times.iter().all(|record| record.collection() == TIMES));
    assert!(batch.iter().all(|record| record.collection() == COLLECTION));

    // A crash between the times and their batch leaves the same state.
    times.iter().for_each(|record| early.receive(record));
    early.refresh();
    assert_eq!(times_of(&early), []);
    assert_eq!(early.store.warnings(), []);

    batch.iter().for_each(|record| late.receive(record));
    late.refresh();
    assert_eq!(late.missing(), []);
    assert_eq!(times_of(&late), [FileTime::estimate(now.seconds()); 120]);

    for peer in [&mut early, &mut late] {
        peer.pull(&mut author);
        assert_eq!(times_of(peer), expected);
    }
}

#[test]
fn only_the_author_of_a_batch_sets_its_times_and_only_while_a_member() {
    let [mut founder, mut author, mut other] = Peer::group();
    let now = now();
    let records = record_with_times(&mut author, &[time(1)], now);
    founder.receive(&records[1]);
    founder.refresh();
    let estimate = [FileTime::estimate(now.seconds())];
    assert_eq!(times_of(&founder), estimate);

    // This member has a batch with the same timestamp, so the reader decrypts the false claim.
    other.receive(&records[1]);
    other.refresh();
    claim_time(&mut other, time(2), now);
    record_with_times(&mut other, &[time(3)], now);
    for body in ["", "AQ", "Ag", "not base64"] {
        let write = Write::new(TIMES, None, Some(body.into()));
        other.replica.write(write, now).unwrap();
    }
    founder.pull(&mut other);
    assert_eq!(times_of(&founder), [estimate[0], time(3)]);

    let seen = cutoff::for_account(&founder.replica, &account(2).did());
    founder.write(access::remove(&author.account(), seen));
    claim_time(&mut author, time(4), now);
    founder.pull(&mut author);
    assert_eq!(times_of(&founder), [estimate[0], time(3)]);
}

#[test]
fn a_withdrawn_batch_that_stays_in_head_keeps_its_times() {
    let [mut founder, mut removed, mut editor] = Peer::group();
    record_with_times(&mut removed, &[time(1)], now());
    editor.pull(&mut removed);
    record_with_times(&mut editor, &[time(2)], now());
    founder.write(access::remove(&removed.account(), Object::new()));
    editor.pull(&mut founder);
    assert_eq!(times_of(&editor), [time(1), time(2)]);
}
