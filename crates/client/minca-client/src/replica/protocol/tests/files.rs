//! Tests of file transfer between two replicas.

use std::assert_matches;

use minca_record::files::{CHUNK_SIZE, ChunkList, FileRef};
use minca_sync::message::{
    Part, PartSelection, write_file_done, write_file_slowed, write_want_file,
};

use super::*;
use crate::storage::files::{SealedFile, content_length, files_entry};

fn content(length: usize) -> Vec<u8> {
    (0..length)
        .map(|index| (index / 251 + index) as u8)
        .collect()
}

/// Returns two level replicas after the first wrote a record with a file of `length` bytes.
fn pair_with_file(length: usize) -> ([Replica; 2], TestLink, SealedFile) {
    let mut pair = two_devices(Visibility::Private);
    let content = content(length);
    let file = pair[0].files_mut().add_file(&mut &content[..]).unwrap();
    let body = Object::from([("name", "a file".into()), ("file", file.to_body_json())]);
    pair[0].create(NOTES, body.into(), at(1)).unwrap();
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    (pair, link, file)
}

/// Like [`pair_with_file`], but stores these bytes directly without encrypting them.
fn pair_with_raw_file(stored: &[u8]) -> ([Replica; 2], TestLink, FileRef) {
    let mut pair = two_devices(Visibility::Public);
    let mut chunks = stored
        .chunks(CHUNK_SIZE as usize)
        .map(|chunk| Ok(chunk.to_vec()));
    let list = pair[0].sync_mut().files_mut().adder()(&mut chunks).unwrap();
    let reference = FileRef {
        id: list.id(),
        size: list.size(),
    };
    reference_file(&mut pair[0], "k", reference);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    (pair, link, reference)
}

fn own_key(replica: &Replica, name: &str) -> String {
    minca_record::record_key::owned_key(&replica.device().account().did().to_string(), NOTES, name)
}

/// Writes a version that references a file.
pub(super) fn reference_file(replica: &mut Replica, key: &str, reference: FileRef) {
    let write = Write {
        collection: NOTES.to_owned(),
        key: Some(own_key(replica, key)),
        body: Some(text("references a file")),
        files: vec![files_entry(&reference)],
        ..Write::default()
    };
    replica.write(write, at(1)).unwrap();
}

pub(super) fn start_fetch(pair: &mut [Replica; 2], link: &mut TestLink, reference: FileRef) {
    let from = pair[0].device().did();
    let effects = pair[1].files_mut().fetch_file(from, reference, None);
    link.apply_effects(1, effects);
}

/// Runs a fetch to completion and returns its result.
fn fetch(
    pair: &mut [Replica; 2],
    link: &mut TestLink,
    reference: FileRef,
) -> Result<(), TransferError> {
    start_fetch(pair, link, reference);
    link.run(pair);
    fetch_result(pair, link, reference)
}

fn fetch_result(
    pair: &[Replica; 2],
    link: &TestLink,
    reference: FileRef,
) -> Result<(), TransferError> {
    assert!(
        !pair[1]
            .sync()
            .is_fetching(&pair[0].device().did(), &reference.id)
    );
    match link.events.last() {
        Some(Event::FileFetched { file, .. }) if *file == reference.id => Ok(()),
        Some(Event::FileFetchFailed { file, error, .. }) if *file == reference.id => Err(*error),
        other => panic!("{other:?}"),
    }
}

fn stored_bytes(replica: &mut Replica, reference: FileRef) -> Vec<u8> {
    let files = replica.sync_mut().files_mut();
    assert!(files.is_complete(&reference.id));
    let count = reference.size.div_ceil(CHUNK_SIZE) as u32;
    let chunks = (0..count).map(|index| files.chunk(&reference.id, index).unwrap().unwrap());
    chunks.collect::<Vec<_>>().concat()
}

/// Removes and returns the next message for `side` without delivering it.
fn intercept(pair: &mut [Replica; 2], link: &mut TestLink, side: usize) -> Vec<u8> {
    let to = pair[side].device().did();
    let queued = link.inbox[side].pop_front();
    queued
        .or_else(|| pair[1 - side].sync_mut().next_file_message(to))
        .unwrap()
}

#[test]
#[ignore = "slow: ./test core"]
fn files_of_any_size_transfer_intact() {
    let mebibytes = 5 * 1024 * 1024;
    let sizes = [
        1,
        17,
        262_143,
        262_144,
        262_145,
        mebibytes - 1,
        mebibytes,
        mebibytes + 1,
    ];
    for size in sizes {
        let bytes = content(size);
        let (mut pair, mut link, reference) = pair_with_raw_file(&bytes);
        assert_eq!(fetch(&mut pair, &mut link, reference), Ok(()), "{size}");
        assert!(stored_bytes(&mut pair[1], reference) == bytes, "{size}");
        let from = pair[0].device().did();
        assert_eq!(
            pair[0]
                .sync()
                .chunks_served(&pair[1].device().did(), &reference.id),
            size.div_ceil(CHUNK_SIZE as usize)
        );
        // A stored file is not fetched again.
        link.delivered.clear();
        assert_eq!(fetch(&mut pair, &mut link, reference), Ok(()));
        assert!(link.delivered.is_empty() && !pair[1].sync().is_fetching(&from, &reference.id));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    #[ignore = "slow: ./test core"]
    fn encrypted_file_is_readable_with_its_record(chunks in 0usize..3, more in 0usize..40, size in 0usize..200_000) {
        // One length near a chunk boundary and one arbitrary length.
        for length in [(chunks * CHUNK_SIZE as usize + more).saturating_sub(20 + 17 * chunks), size] {
            let (mut pair, mut link, file) = pair_with_file(length);
            prop_assert_eq!(fetch(&mut pair, &mut link, file.reference), Ok(()));
            let record = pair[1].records(None).remove(0);
            prop_assert_eq!(pair[1].files().attached_files(&record.id), vec![file]);
            let mut read = Vec::new();
            let all = 0..content_length(file.reference.size);
            pair[1].files_mut().read_file(&file, &all, &mut read).unwrap();
            prop_assert!(read == content(length));
        }
    }
}

/// Returns the parts requested by queued `want-file` messages.
fn requested_parts(payloads: &VecDeque<Vec<u8>>) -> Vec<PartSelection> {
    let wants = payloads.iter().map(|payload| {
        match Message::from_json(from_slice(payload, MAX_MESSAGE_DEPTH).unwrap()) {
            Ok(Message::WantFile(want)) => want.selection,
            other => panic!("{other:?}"),
        }
    });
    wants.collect()
}

#[test]
#[ignore = "slow: ./test core"]
fn a_download_requests_only_as_much_as_has_recently_arrived() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(64 * CHUNK_SIZE as usize));
    start_fetch(&mut pair, &mut link, reference);
    // Answers all requests, and returns the sizes of the next ones.
    let round_trip = |pair: &mut [Replica; 2], link: &mut TestLink| {
        while link.deliver(pair, 0) {}
        while link.deliver(pair, 1) {}
        let requests = requested_parts(&link.inbox[0]);
        let sizes = requests.iter().map(|parts| parts.parts().count());
        sizes.collect::<Vec<_>>()
    };
    for second in 0..3 {
        assert_eq!(round_trip(&mut pair, &mut link), [1, 1]);
        tick(&mut pair, &mut link, 2 * second + 1);
        tick(&mut pair, &mut link, 2 * second + 2);
    }
    assert!((0..8).any(|_| round_trip(&mut pair, &mut link) == [4, 4, 4, 4]));
}

#[test]
fn chunks_left_out_of_a_reply_are_requested_again() {
    let bytes = content(24 * CHUNK_SIZE as usize);
    let (mut pair, mut link, reference) = pair_with_raw_file(&bytes);
    start_fetch(&mut pair, &mut link, reference);
    link.deliver(&mut pair, 0);
    while link.deliver(&mut pair, 1) {}
    // The peer sends one chunk per reply.
    while let Some(payload) = link.inbox[0].front_mut() {
        let Message::WantFile(want) = parse(payload) else {
            panic!("expected a want-file");
        };
        let Some(Part::Chunk(first)) = want.selection.parts().next() else {
            panic!("expected chunks");
        };
        payload.clear();
        write_want_file(
            payload,
            want.id,
            &want.file,
            &PartSelection::Chunks(first..=first),
        );
        link.deliver(&mut pair, 0);
        while link.deliver(&mut pair, 1) {}
    }
    assert_eq!(fetch_result(&pair, &link, reference), Ok(()));
    assert!(stored_bytes(&mut pair[1], reference) == bytes);
}

pub(super) fn parse(payload: &[u8]) -> Message {
    Message::from_json(from_slice(payload, MAX_MESSAGE_DEPTH).unwrap()).unwrap()
}

#[test]
fn replies_are_capped_and_interleaved() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(6 * CHUNK_SIZE as usize));
    for (id, chunks) in [(1, 0..=5), (2, 5..=5)] {
        let mut payload = Vec::new();
        write_want_file(
            &mut payload,
            id.into(),
            &reference.id,
            &PartSelection::Chunks(chunks),
        );
        link.inbox[0].push_back(payload);
        link.deliver(&mut pair, 0);
    }
    let mut missing = Vec::new();
    while missing.len() < 2 {
        if let Message::FileDone(done) = parse(&intercept(&mut pair, &mut link, 1)) {
            missing.push(done.missing);
        }
    }
    assert_eq!(missing, [vec![], vec![Part::Chunk(4), Part::Chunk(5)]]);
}

#[test]
fn other_messages_overtake_file_data() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(600_000));
    start_fetch(&mut pair, &mut link, reference);
    for _ in 0..10 {
        link.deliver(&mut pair, 0);
        link.deliver(&mut pair, 1);
    }
    let version = pair[0].create(NOTES, text("now"), at(2)).unwrap();
    let effects = pair[0].push(&version);
    link.apply_effects(0, effects);
    link.deliver(&mut pair, 1);
    assert!(pair[1].store().contains(&version.id()));
    assert!(
        pair[1]
            .sync()
            .is_fetching(&pair[0].device().did(), &reference.id)
    );
    link.run(&mut pair);
    assert_eq!(fetch_result(&pair, &link, reference), Ok(()));
}

#[test]
fn absent_or_unreferenced_file_is_reported_missing() {
    let (mut pair, mut link, file) = pair_with_file(300_000);
    pair[0]
        .sync_mut()
        .files_mut()
        .remove(&file.reference.id)
        .unwrap();
    assert_eq!(
        fetch(&mut pair, &mut link, file.reference),
        Err(TransferError::Missing)
    );

    // The file is stored but unreferenced.
    let (mut pair, mut link, _) = pair_with_file(1000);
    let unreferenced = pair[0].files_mut().add_file(&mut &content(10)[..]).unwrap();
    let from = pair[0].device().did();
    let reference = unreferenced.reference;
    // The replica would not send this request.
    link.apply_effects(1, pair[1].sync_mut().fetch_file(from, reference, None));
    link.run(&mut pair);
    assert_eq!(
        fetch_result(&pair, &link, reference),
        Err(TransferError::Missing)
    );
}

#[test]
fn only_its_writer_removes_a_file_with_its_last_reference() {
    let (mut pair, _, reference) = pair_with_raw_file(&content(300_000));
    reference_file(&mut pair[0], "other", reference);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    fetch(&mut pair, &mut link, reference).unwrap();
    for (key, is_kept) in [("k", true), ("other", false)] {
        let key = &own_key(&pair[0], key);
        let edit = pair[0]
            .edit(key, crate::replica::Edit::new().detach(reference), at(2))
            .unwrap();
        let effects = pair[0].push(&edit);
        link.apply_effects(0, effects);
        link.run(&mut pair);
        assert_eq!(pair[0].sync().files().is_complete(&reference.id), is_kept);
        assert_eq!(pair[1].store().references_file(&reference.id), is_kept);
        // A file that a sync frees stays for 30 days.
        assert!(pair[1].sync().files().is_complete(&reference.id));
    }
}

#[test]
fn fetch_stops_when_the_file_becomes_unreferenced() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(600_000));
    start_fetch(&mut pair, &mut link, reference);
    for _ in 0..15 {
        link.deliver(&mut pair, 0);
        link.deliver(&mut pair, 1);
    }
    let key = own_key(&pair[0], "k");
    let delete = pair[0].delete(&key, at(2)).unwrap();
    let effects = pair[0].push(&delete);
    link.apply_effects(0, effects);
    link.run(&mut pair);
    let is_cancelled = |event: &Event| {
        matches!(
            event,
            Event::FileFetchFailed {
                error: TransferError::Unreferenced,
                ..
            }
        )
    };
    assert!(link.events.iter().any(is_cancelled));
    assert_eq!(pair[1].sync().files().file_ids().unwrap(), []);
}

#[test]
fn interrupted_fetch_resumes() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(1_200_000));
    start_fetch(&mut pair, &mut link, reference);
    while pair[1]
        .sync()
        .chunks_fetched(&pair[0].device().did(), &reference.id)
        < 2
    {
        link.deliver(&mut pair, 0);
        link.deliver(&mut pair, 1);
    }
    let dids = [pair[0].device().did(), pair[1].device().did()];
    pair[0].on_disconnected(dids[1]);
    pair[1].on_disconnected(dids[0]);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    assert_eq!(fetch(&mut pair, &mut link, reference), Ok(()));
    assert_eq!(pair[0].sync().chunks_served(&dids[1], &reference.id), 3);
    assert!(stored_bytes(&mut pair[1], reference) == content(1_200_000));
}

#[test]
fn only_requested_chunks_are_fetched() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(1_200_000));
    let from = pair[0].device().did();
    let effects = pair[1].files_mut().fetch_file(from, reference, Some(2..4));
    link.apply_effects(1, effects);
    link.run(&mut pair);
    assert_eq!(fetch_result(&pair, &link, reference), Ok(()));
    let files = pair[1].sync_mut().files_mut();
    let present: Vec<bool> = (0..5)
        .map(|index| files.has_chunk(&reference.id, index).unwrap())
        .collect();
    assert_eq!(present, [false, false, true, true, false]);
    // A partial file does not count as complete.
    assert_eq!(pair[1].sync_mut().probe_file(from, reference).len(), 1);
    assert!(!pair[1].sync().files().is_complete(&reference.id));
}

#[test]
fn corrupt_data_fails_the_fetch() {
    for size in [1000, 300_000] {
        let (mut pair, mut link, reference) = pair_with_raw_file(&content(size));
        pair[0].sync_mut().set_serve_mode(ServeMode::Corrupt);
        assert_eq!(
            fetch(&mut pair, &mut link, reference),
            Err(TransferError::Corrupt)
        );
        assert!(!pair[1].sync().files().is_complete(&reference.id));
        // The corrupt data does not affect a later fetch.
        pair[0].sync_mut().set_serve_mode(ServeMode::Normal);
        assert_eq!(fetch(&mut pair, &mut link, reference), Ok(()));
    }
    // A valid chunk list with corrupt chunks.
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(300_000));
    let list = pair[0]
        .sync()
        .files()
        .chunk_list(&reference.id)
        .unwrap()
        .unwrap();
    pair[1].sync_mut().files_mut().begin(&list).unwrap();
    pair[0].sync_mut().set_serve_mode(ServeMode::Corrupt);
    assert_eq!(
        fetch(&mut pair, &mut link, reference),
        Err(TransferError::Corrupt)
    );
    assert!(
        !pair[1]
            .sync_mut()
            .files_mut()
            .has_chunk(&reference.id, 0)
            .unwrap()
    );
}

#[test]
fn reference_with_wrong_size_fails_without_affecting_the_file() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(300_000));
    for size in [1000, 262_144, 300_001, 700_000] {
        let wrong = FileRef { size, ..reference };
        reference_file(&mut pair[0], &format!("wrong-{size}"), wrong);
        let failed = fetch(&mut pair, &mut link, wrong);
        assert_matches!(
            failed,
            Err(TransferError::Missing | TransferError::Corrupt),
            "{size}: {failed:?}"
        );
    }
    assert_eq!(fetch(&mut pair, &mut link, reference), Ok(()));
    let wrong = FileRef {
        size: 1000,
        ..reference
    };
    assert_eq!(
        fetch(&mut pair, &mut link, wrong),
        Err(TransferError::Missing)
    );
    assert!(stored_bytes(&mut pair[1], reference) == content(300_000));
}

/// Advances both clocks to `second`.
pub(super) fn tick(pair: &mut [Replica; 2], link: &mut TestLink, second: u64) {
    for (side, replica) in pair.iter_mut().enumerate() {
        let effects = replica.tick(second * 1000);
        link.apply_effects(side, effects);
    }
}

/// Advances both clocks one second at a time, delivering all messages in between.
fn run_for(pair: &mut [Replica; 2], link: &mut TestLink, seconds: std::ops::Range<u64>) {
    for second in seconds {
        tick(pair, link, second);
        link.run(pair);
    }
}

#[test]
fn silent_or_trickling_peer_times_out() {
    for mode in [ServeMode::Silent, ServeMode::Trickle] {
        let (mut pair, mut link, reference) = pair_with_raw_file(&content(1000));
        pair[0].sync_mut().set_serve_mode(mode);
        start_fetch(&mut pair, &mut link, reference);
        run_for(&mut pair, &mut link, 0..29);
        assert!(
            pair[1]
                .sync()
                .is_fetching(&pair[0].device().did(), &reference.id)
        );
        run_for(&mut pair, &mut link, 29..31);
        assert_eq!(
            fetch_result(&pair, &link, reference),
            Err(TransferError::Stalled)
        );
    }
}

#[test]
fn slow_peer_that_makes_progress_does_not_time_out() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(600_000));
    start_fetch(&mut pair, &mut link, reference);
    let to = pair[1].device().did();
    for second in (0..).step_by(25) {
        tick(&mut pair, &mut link, second);
        while link.deliver(&mut pair, 0) {}
        // Deliver one file message per iteration.
        link.inbox[1].extend(pair[0].sync_mut().next_file_message(to));
        let Some(payload) = link.inbox[1].pop_front() else {
            break;
        };
        let from = pair[0].device().did();
        let effects = pair[1].on_message(from, from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap());
        link.apply_effects(1, effects.unwrap());
    }
    assert_eq!(fetch_result(&pair, &link, reference), Ok(()));
}

#[test]
fn duplicate_messages_and_early_file_done_are_harmless() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(300_000));
    start_fetch(&mut pair, &mut link, reference);
    link.deliver(&mut pair, 0);
    let list = intercept(&mut pair, &mut link, 1);
    let from = pair[0].device().did();
    // Deliver both the list and its `file-done` twice.
    let done = intercept(&mut pair, &mut link, 1);
    for payload in [&list, &list, &done, &done] {
        let effects = pair[1].on_message(from, from_slice(payload, MAX_MESSAGE_DEPTH).unwrap());
        link.apply_effects(1, effects.unwrap());
    }
    assert!(pair[1].sync().is_fetching(&from, &reference.id));
    // A `file-done` arrives before the requested chunks.
    let request = link.inbox[0].pop_front().unwrap();
    let Message::WantFile(want) =
        Message::from_json(from_slice(&request, MAX_MESSAGE_DEPTH).unwrap()).unwrap()
    else {
        panic!("expected a want-file");
    };
    let mut payload = Vec::new();
    write_file_done(&mut payload, want.id, &want.file, &[]);
    link.inbox[1].push_back(payload);
    link.run(&mut pair);
    assert_eq!(
        fetch_result(&pair, &link, reference),
        Err(TransferError::Missing)
    );
}

#[test]
fn an_empty_reply_of_a_slowed_host_is_requested_again_later() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(1_000));
    start_fetch(&mut pair, &mut link, reference);
    let request = link.inbox[0].pop_front().unwrap();
    let Ok(Message::WantFile(want)) =
        Message::from_json(from_slice(&request, MAX_MESSAGE_DEPTH).unwrap())
    else {
        panic!("expected a want-file");
    };
    let mut payload = Vec::new();
    write_file_slowed(&mut payload, want.id, &want.file, &[Part::Chunk(0)]);
    link.inbox[1].push_back(payload);
    link.run(&mut pair);
    assert!(
        pair[1]
            .sync()
            .is_fetch_slowed(&pair[0].device().did(), &reference.id)
    );
    tick(&mut pair, &mut link, 6);
    link.run(&mut pair);
    assert_eq!(fetch_result(&pair, &link, reference), Ok(()));
}

#[test]
fn replies_that_time_out_are_no_limit_and_end_the_download() {
    for (reply_secs, is_limit) in [(16, true), (20, false)] {
        let (mut pair, mut link, reference) = pair_with_raw_file(&content(1_000));
        let host = pair[0].device().did();
        start_fetch(&mut pair, &mut link, reference);
        let mut waited = 0;
        let mut replies = 0;
        for second in 1..=120 {
            tick(&mut pair, &mut link, second);
            if !pair[1].sync().is_fetching(&host, &reference.id) {
                break;
            } else if waited == reply_secs - 1 {
                let request = link.inbox[0].pop_front().unwrap();
                let request = from_slice(&request, MAX_MESSAGE_DEPTH).unwrap();
                let Ok(Message::WantFile(want)) = Message::from_json(request) else {
                    panic!("expected a want-file");
                };
                let effects = receive(&mut pair[1], host, |out| {
                    write_file_slowed(out, want.id, &want.file, &[Part::Chunk(0)]);
                });
                link.apply_effects(1, effects);
                assert_eq!(
                    link.inbox[0].is_empty(),
                    is_limit,
                    "a limit delays the retry"
                );
                waited = 0;
                replies += 1;
            } else if !link.inbox[0].is_empty() {
                waited += 1;
            }
        }

        assert!(replies >= 2);
        let is_slowed = pair[1].sync().is_fetch_slowed(&host, &reference.id);
        assert_eq!(is_slowed, is_limit);
        if !is_limit {
            let result = fetch_result(&pair, &link, reference);
            assert_eq!(result, Err(TransferError::Stalled));
        }
    }
}

#[test]
fn probe_succeeds_only_for_a_complete_file() {
    let (mut pair, mut link, reference) = pair_with_raw_file(&content(600_000));
    let dids = [pair[0].device().did(), pair[1].device().did()];
    let mut probe = |pair: &mut [Replica; 2]| {
        let effects = pair[0].sync_mut().probe_file(dids[1], reference);
        link.apply_effects(0, effects);
        link.run(pair);
        pair[0].sync().peer_has_file(&dids[1], &reference.id)
    };
    assert!(!probe(&mut pair));
    let stored = content(600_000);
    let files = pair[1].sync_mut().files_mut();
    files
        .begin(&ChunkList::from_file(&stored).unwrap())
        .unwrap();
    for (index, chunk) in (0..2).zip(stored.chunks(CHUNK_SIZE as usize)) {
        files.put_chunk(&reference.id, index, chunk).unwrap();
    }
    assert!(!probe(&mut pair));
    let last = &stored[2 * CHUNK_SIZE as usize..];
    pair[1]
        .sync_mut()
        .files_mut()
        .put_chunk(&reference.id, 2, last)
        .unwrap();
    assert!(probe(&mut pair));
}

/// Upstream's node has a file's list before its chunks, and fetches several ranges in turn.
#[test]
fn a_node_of_upstream_has_a_file_only_with_the_end_of_each_range() {
    for lacking in [Some(63), Some(127), Some(129), None] {
        let (mut pair, _, small) = pair_with_raw_file(&content(1));
        let size = 130 * CHUNK_SIZE;
        let file = FileRef { size, ..small };
        let host = pair[1].device().did();
        receive(&mut pair[0], host, |out| {
            minca_sync::message::write_hello(out, &Holds::All, [], true)
        });

        let mut effects = pair[0].sync_mut().probe_file(host, file);
        while let Some(Effect::Send { payload, .. }) = effects.pop() {
            let payload = minca_record::json::from_slice(&payload, 10).unwrap();
            let Ok(Message::WantFile(want)) = Message::from_json(payload) else {
                panic!("expected a request");
            };
            let mut missing: Vec<_> = want.selection.parts().collect();
            missing.retain(|part| Some(*part) == lacking.map(Part::Chunk));
            effects = receive(&mut pair[0], host, |out| {
                write_file_done(out, want.id, &want.file, &missing)
            });
        }
        let sync = pair[0].sync();
        assert_eq!(sync.peer_has_file(&host, &file.id), lacking.is_none());
        assert_eq!(sync.peer_lacks_file(&host, &file.id), lacking.is_some());
    }
}

#[test]
fn only_a_prompt_answer_proves_that_a_peer_lacks_a_file() {
    // The last probe expires before its answer arrives.
    for (delay_ms, is_proven) in [(1_000, true), (20_000, false), (40_000, false)] {
        let (mut pair, mut link, reference) = pair_with_raw_file(&content(600_000));
        let peer = pair[1].device().did();
        let effects = pair[0].sync_mut().probe_file(peer, reference);
        link.apply_effects(0, effects);
        assert!(!pair[0].sync().peer_lacks_file(&peer, &reference.id));
        let effects = pair[0].tick(delay_ms);
        link.apply_effects(0, effects);
        link.run(&mut pair);
        assert!(!pair[0].sync().is_probing(&peer));
        let is_missing = pair[0].sync().peer_lacks_file(&peer, &reference.id);
        assert_eq!(is_missing, is_proven, "{delay_ms}");
    }
}

#[test]
fn unreferenced_file_is_not_fetched() {
    let mut pair = two_devices(Visibility::Private);
    let file = pair[0].files_mut().add_file(&mut &b"content"[..]).unwrap();
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let result = fetch(&mut pair, &mut link, file.reference);
    assert_eq!(result, Err(TransferError::Unreferenced));
}
