//! Tests the `files.wantFile` and `files.fetches` vectors of sync.json, and properties of file
//! transfer. `minca-record` tests the rest of `files`.

use minca_record::{
    files::{ChunkList, FileId},
    json::{self, MAX_MESSAGE_DEPTH},
};
use minca_sync::{
    files::{FetchProgress, FileFetch, pieces},
    message::{
        FileBytes, FileDone, Message, Part, PartSelection, WantFile, write_file_bytes,
        write_file_done, write_want_file,
    },
};
use proptest::prelude::*;
use serde_json::Value;

use crate::vectors::{assert_sections, expand, load_vectors, raw, text};

fn parse(message: &Value) -> Option<Message> {
    let payload = json::from_slice(expand(message).as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
    Message::from_json(payload).ok()
}

fn parts(list: &Value) -> Vec<Part> {
    let list = list.as_array().unwrap().iter();
    list.map(|part| match part.as_u64() {
        Some(index) => Part::Chunk(index as u32),
        None => {
            assert_eq!(part, "list");
            Part::List
        }
    })
    .collect()
}

#[test]
fn want_file_parsing_matches_vectors() {
    let sync = load_vectors("sync.json");
    let files = &sync["files"];
    assert_sections(
        files,
        vec![
            // Tested in `minca-record`.
            "content", "seal", "read", "counts", "lists", "chunks", "oneChunk",
            // Used by both crates.
            "raw", // The rest are tested here.
            "wantFile", "fetches",
        ],
    );
    let list = ChunkList::from_file(&raw()).unwrap();
    assert_eq!(list.id().to_string(), files["raw"]["id"]);
    let cases = files["wantFile"].as_array().unwrap();
    assert_eq!(cases.len(), 33);
    for case in cases {
        match (text(&case["does"]), parse(&case["message"])) {
            ("drop", None) => {}
            // The `worker` crate tests the host's replies.
            ("answer", Some(Message::WantFile(_))) => {}
            (expected, parsed) => panic!("{}: {expected}, {parsed:?}", case["name"]),
        }
    }
}

#[test]
fn fetches_match_vectors() {
    let sync = load_vectors("sync.json");
    let cases = sync["files"]["fetches"].as_array().unwrap();
    assert_eq!(cases.len(), 14);
    let list = ChunkList::from_file(&raw()).unwrap();
    for case in cases {
        let name = text(&case["name"]);
        let Some(Message::WantFile(want)) = parse(&case["want"]) else {
            panic!("{name}");
        };
        let mut fetch = Some(FileFetch::new(want, list.size()));
        let mut summary = None;
        for (index, step) in case["messages"].as_array().unwrap().iter().enumerate() {
            let action = match (parse(&step["message"]), &mut fetch) {
                (None, _) | (Some(_), None) => "drop",
                (Some(Message::File(bytes)), Some(fetch)) => {
                    match fetch.receive(bytes, Some(&list)) {
                        FetchProgress::Dropped => "drop",
                        _ => "take",
                    }
                }
                (Some(Message::FileDone(done)), Some(running)) => match running.finish(&done) {
                    None => "drop",
                    end => {
                        summary = end;
                        fetch = None;
                        "done"
                    }
                },
                (other, _) => panic!("{name}: {other:?}"),
            };
            assert_eq!(action, step["does"], "{name}, message {index}");
        }
        let summary = summary.unwrap();
        assert_eq!(summary.received, parts(&case["ends"]["have"]), "{name}");
        if let Some(elsewhere) = case["ends"].get("askElsewhere") {
            assert_eq!(summary.missing, parts(elsewhere), "{name}");
        }
    }
}

#[test]
fn single_chunk_file_needs_no_chunk_list() {
    let stored = b"just one chunk".to_vec();
    let list = ChunkList::from_file(&stored).unwrap();
    for (bytes, is_valid) in [(stored.clone(), true), (b"another chunk!".to_vec(), false)] {
        let (want, sent) = one_chunk(list.id(), &bytes);
        let mut fetch = FileFetch::new(want, stored.len() as u64);
        let expected = if is_valid {
            FetchProgress::Complete {
                part: Part::Chunk(0),
                digest: minca_record::hash::sha256(&bytes),
                pieces: vec![bytes],
            }
        } else {
            FetchProgress::Corrupt(Part::Chunk(0))
        };
        assert_eq!(fetch.receive(sent, None), expected);
        assert_eq!(fetch.summary().received.len(), usize::from(is_valid));
    }
}

#[test]
fn chunk_list_of_another_file_fails_verification() {
    let stored = vec![7; 300_000];
    let other = ChunkList::from_file(&[vec![7; 262_144], vec![8; 37_856]].concat()).unwrap();
    let id = ChunkList::from_file(&stored).unwrap().id();
    let (want, _) = one_chunk(id, &[]);
    let mut fetch = FileFetch::new(want, 300_000);
    for (offset, length) in pieces(262_144) {
        let (_, mut sent) = one_chunk(id, &stored[offset as usize..(offset + length) as usize]);
        sent.offset = offset;
        let progress = fetch.receive(sent, Some(&other));
        let is_last = offset + length == 262_144;
        assert_eq!(progress == FetchProgress::Corrupt(Part::Chunk(0)), is_last);
    }
}

/// A request for chunk 0, and a `file` message with `bytes` at offset 0.
fn one_chunk(file: FileId, bytes: &[u8]) -> (WantFile, FileBytes) {
    let mut out = Vec::new();
    let id = 7.into();
    let selection = PartSelection::Chunks(0..=0);
    write_want_file(&mut out, id, &file, &selection);
    let payload = json::from_slice(&out, MAX_MESSAGE_DEPTH).unwrap();
    let want = WantFile {
        id,
        file,
        selection,
    };
    assert_eq!(
        Message::from_json(payload),
        Ok(Message::WantFile(want.clone()))
    );
    let bytes = FileBytes {
        id,
        file,
        part: Part::Chunk(0),
        offset: 0,
        bytes: bytes.to_vec(),
    };
    (want, bytes)
}

proptest! {
    #[test]
    fn file_messages_round_trip(
        id in any::<u32>(),
        digest in any::<[u8; 32]>(),
        part in prop_oneof![Just(Part::List), (0u32..8192).prop_map(Part::Chunk)],
        offset in 0u64..1 << 31,
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        missing in prop::collection::vec((0u32..8192).prop_map(Part::Chunk), 0..64),
        from in 0u32..8192,
        more in 0u32..64,
    ) {
        let id = id.into();
        let file = FileId::from_bytes(digest);
        let read = |write: &dyn Fn(&mut Vec<u8>)| {
            let mut out = Vec::new();
            write(&mut out);
            Message::from_json(json::from_slice(&out, MAX_MESSAGE_DEPTH).unwrap())
        };
        let message = read(&|out| write_file_bytes(out, id, &file, part, offset, &bytes));
        let expected = FileBytes { id, file, part, offset, bytes: bytes.clone() };
        prop_assert_eq!(message, Ok(Message::File(expected)));
        let message = read(&|out| write_file_done(out, id, &file, &missing));
        let expected = FileDone { id, file, missing: missing.clone(), is_slowed: false };
        prop_assert_eq!(message, Ok(Message::FileDone(expected)));
        let to = from.saturating_add(more).min(8191);
        for selection in [PartSelection::Chunks(from..=to), PartSelection::List] {
            let message = read(&|out| write_want_file(out, id, &file, &selection));
            prop_assert_eq!(message, Ok(Message::WantFile(WantFile { id, file, selection: selection.clone() })));
        }
    }

    #[test]
    fn pieces_cover_a_part_exactly_once(length in 0u64..300_000) {
        let mut end = 0;
        for (offset, bytes) in pieces(length) {
            prop_assert_eq!(offset, end);
            prop_assert!((1..=24_000).contains(&bytes));
            end = offset + bytes;
        }
        prop_assert_eq!(end, length);
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn small_file_messages_are_coalesced_without_spare_capacity(
        lengths in prop::collection::vec(1_usize..=24_000, 30..300),
    ) {
        let stored: Vec<u8> = (0..262_144_u32).map(|n| n as u8).collect();
        let list = ChunkList::from_file(&stored).unwrap();
        let want = WantFile { id: 1.into(), file: list.id(), selection: PartSelection::Chunks(0..=0) };
        let mut fetch = FileFetch::new(want, list.size());
        let mut offset = 0;
        let mut completed = None;
        for length in lengths.into_iter().chain([24_000; 11]) {
            let bytes = &stored[offset..(offset + length).min(stored.len())];
            let start = offset as u64;
            let part = Part::Chunk(0);
            offset += bytes.len();
            let bytes = bytes.to_vec();
            let message = FileBytes { id: 1.into(), file: list.id(), part, offset: start, bytes };
            if let FetchProgress::Complete { pieces, .. } = fetch.receive(message, None) {
                completed = Some(pieces);
            }
        }
        let pieces = completed.expect("the whole chunk was sent");
        prop_assert!(pieces.len() <= 11);
        let capacity: usize = pieces.iter().map(Vec::capacity).sum();
        prop_assert_eq!(capacity, stored.len());
        prop_assert!(pieces.concat() == stored);
    }

    #[test]
    fn out_of_order_bytes_never_complete_a_corrupt_part(
        order in prop::collection::vec((0usize..3, 0usize..3, any::<bool>()), 0..30),
    ) {
        let stored = vec![5; 262_144 + 50_000];
        let list = ChunkList::from_file(&stored).unwrap();
        let selection = PartSelection::Chunks(1..=1);
        let want = WantFile { id: 1.into(), file: list.id(), selection };
        let mut fetch = FileFetch::new(want, list.size());
        let sizes = [(0u64, 24_000usize), (24_000, 24_000), (48_000, 2_000)];
        let mut completed = 0;
        for (offset, length, is_valid) in order {
            let message = FileBytes {
                id: 1.into(),
                file: list.id(),
                part: Part::Chunk(1),
                offset: sizes[offset].0,
                bytes: vec![if is_valid { 5 } else { 6 }; sizes[length].1],
            };
            if let FetchProgress::Complete { part, pieces, .. } = fetch.receive(message, Some(&list)) {
                completed += 1;
                prop_assert_eq!(part, Part::Chunk(1));
                prop_assert_eq!(pieces.concat(), &stored[262_144..]);
            }
        }
        prop_assert_eq!(fetch.summary().received.len(), completed);
        prop_assert!(completed <= 1);
    }
}

#[test]
fn file_done_missing_list_is_capped_at_the_request_limit() {
    let file = FileId::from_bytes([7; 32]);
    let parsed_len = |count: u32| {
        let missing: Vec<Part> = (0..count).map(Part::Chunk).collect();
        let mut out = Vec::new();
        write_file_done(&mut out, 1.into(), &file, &missing);
        match Message::from_json(json::from_slice(&out, MAX_MESSAGE_DEPTH).unwrap()) {
            Ok(Message::FileDone(done)) => done.missing.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(parsed_len(64), 64);
    assert_eq!(parsed_len(65), 64);
}

#[test]
fn file_done_skips_invalid_parts() {
    let message = format!(
        r#"{{"v":8,"type":"file-done","id":1,"hash":"{}","missing":[8191,8192,-1,"list","x",null,0.5,3]}}"#,
        "0".repeat(64),
    );
    let Ok(Message::FileDone(done)) =
        Message::from_json(json::from_slice(message.as_bytes(), MAX_MESSAGE_DEPTH).unwrap())
    else {
        panic!("expected a file-done");
    };
    assert_eq!(
        done.missing,
        [Part::Chunk(8191), Part::List, Part::Chunk(3)]
    );
}
