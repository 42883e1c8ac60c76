//! Files from one machine to another.

use minca_record::files::{CHUNK, ChunkList, NamedFile};
use minca_sync::message::{Asked, Part, write_file_done, write_want_file};

use super::*;
use crate::files::{SealedFile, content_length, entry};

fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at / 251 + at) as u8).collect()
}

/// Both devices, level, after the first wrote a version that names a file of `length` bytes.
fn with_a_file(length: usize) -> ([Replica; 2], Wires, SealedFile) {
    let mut pair = two_devices(Visibility::Private);
    let content = content(length);
    let written = pair[0].write_file(NOTES, "a file", &mut &content[..], at(1));
    let (_, file) = written.unwrap();
    let mut wires = Wires::connect(&mut pair);
    wires.run(&mut pair);
    (pair, wires, file)
}

/// As [`with_a_file`], of these bytes as stored, which needn't be sealed.
fn with_stored(stored: &[u8]) -> ([Replica; 2], Wires, NamedFile) {
    let mut pair = two_devices(Visibility::Public);
    let mut chunks = stored
        .chunks(CHUNK as usize)
        .map(|chunk| Ok(chunk.to_vec()));
    let list = pair[0].sync_mut().files_mut().add(&mut chunks).unwrap();
    let named = NamedFile {
        id: list.id(),
        size: list.size(),
    };
    name(&mut pair[0], "k", named);
    let mut wires = Wires::connect(&mut pair);
    wires.run(&mut pair);
    (pair, wires, named)
}

fn own_key(replica: &Replica, name: &str) -> String {
    minca_record::record_key::owned_key(&replica.device().account().did().to_string(), name)
}

/// Writes a version that names a file.
fn name(by: &mut Replica, key: &str, named: NamedFile) {
    let write = Write {
        collection: NOTES.to_owned(),
        key: Some(own_key(by, key)),
        body: Some(text("names a file")),
        files: vec![entry(&named)],
        ..Write::default()
    };
    by.write(write, at(1)).unwrap();
}

fn begin(pair: &mut [Replica; 2], wires: &mut Wires, named: NamedFile) {
    let from = pair[0].device().did();
    let effects = pair[1].fetch_file(from, named, None);
    wires.carry_out(1, effects);
}

/// Fetches to the end, and says how it went.
fn fetch(pair: &mut [Replica; 2], wires: &mut Wires, named: NamedFile) -> Result<(), NotFetched> {
    begin(pair, wires, named);
    wires.run(pair);
    ended(pair, wires, named)
}

fn ended(pair: &[Replica; 2], wires: &Wires, named: NamedFile) -> Result<(), NotFetched> {
    assert!(
        !pair[1]
            .sync()
            .is_fetching(&pair[0].device().did(), &named.id)
    );
    match wires.events.last() {
        Some(Event::FileFetched { file, .. }) if *file == named.id => Ok(()),
        Some(Event::FileNotFetched { file, why, .. }) if *file == named.id => Err(*why),
        other => panic!("{other:?}"),
    }
}

fn stored(replica: &mut Replica, named: NamedFile) -> Vec<u8> {
    let files = replica.sync_mut().files_mut();
    assert!(files.is_whole(&named.id));
    let count = named.size.div_ceil(CHUNK) as u32;
    let chunks = (0..count).map(|index| files.chunk(&named.id, index).unwrap().unwrap());
    chunks.collect::<Vec<_>>().concat()
}

/// The next message to a side, kept from it.
fn take(pair: &mut [Replica; 2], wires: &mut Wires, side: usize) -> Vec<u8> {
    let to = pair[side].device().did();
    let waiting = wires.to[side].pop_front();
    waiting
        .or_else(|| pair[1 - side].next_file_message(to))
        .unwrap()
}

#[test]
fn a_file_of_any_size_comes_as_it_is() {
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
        let (mut pair, mut wires, named) = with_stored(&bytes);
        assert_eq!(fetch(&mut pair, &mut wires, named), Ok(()), "{size}");
        assert!(stored(&mut pair[1], named) == bytes, "{size}");
        let from = pair[0].device().did();
        assert_eq!(
            pair[0]
                .sync()
                .chunks_served(&pair[1].device().did(), &named.id),
            size.div_ceil(CHUNK as usize)
        );
        // What is here isn't fetched again.
        wires.carried.clear();
        assert_eq!(fetch(&mut pair, &mut wires, named), Ok(()));
        assert!(wires.carried.is_empty() && !pair[1].sync().is_fetching(&from, &named.id));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn a_sealed_file_is_read_by_who_has_the_record(chunks in 0usize..3, more in 0usize..40, size in 0usize..200_000) {
        // Around the edges of chunks, and anywhere.
        for length in [(chunks * CHUNK as usize + more).saturating_sub(20 + 17 * chunks), size] {
            let (mut pair, mut wires, file) = with_a_file(length);
            prop_assert_eq!(fetch(&mut pair, &mut wires, file.named), Ok(()));
            let record = pair[1].records(None).remove(0);
            prop_assert_eq!(pair[1].files_of(&record.id), vec![file]);
            let (mut read, all) = (Vec::new(), 0..content_length(file.named.size));
            pair[1].read_file(&file, &all, &mut read).unwrap();
            prop_assert!(read == content(length));
        }
    }
}

/// What a peer is asked for, as it is on its way there.
fn asked(payloads: &VecDeque<Vec<u8>>) -> Vec<Asked> {
    let wants =
        payloads.iter().map(
            |payload| match Message::read(read(payload, MESSAGE_DEPTH).unwrap()) {
                Ok(Message::WantFile(want)) => want.asked,
                other => panic!("{other:?}"),
            },
        );
    wants.collect()
}

#[test]
fn chunks_left_out_of_a_reply_are_requested_again() {
    let bytes = content(20 * CHUNK as usize);
    let (mut pair, mut wires, named) = with_stored(&bytes);
    begin(&mut pair, &mut wires, named);
    wires.deliver(&mut pair, 0);
    while wires.deliver(&mut pair, 1) {}
    assert_eq!(
        asked(&wires.to[0]),
        [0..=3, 4..=7, 8..=11, 12..=15].map(Asked::Chunks)
    );
    // The peer sends one chunk per reply.
    while let Some(payload) = wires.to[0].front_mut() {
        let Message::WantFile(want) = parse(payload) else {
            panic!("expected a want-file");
        };
        let Some(Part::Chunk(first)) = want.asked.parts().next() else {
            panic!("expected chunks");
        };
        payload.clear();
        write_want_file(payload, want.id, &want.file, &Asked::Chunks(first..=first));
        wires.deliver(&mut pair, 0);
        while wires.deliver(&mut pair, 1) {}
    }
    assert_eq!(ended(&pair, &wires, named), Ok(()));
    assert!(stored(&mut pair[1], named) == bytes);
}

fn parse(payload: &[u8]) -> Message {
    Message::read(read(payload, MESSAGE_DEPTH).unwrap()).unwrap()
}

#[test]
fn replies_are_capped_and_interleaved() {
    let (mut pair, mut wires, named) = with_stored(&content(6 * CHUNK as usize));
    for (id, chunks) in [(1, 0..=5), (2, 5..=5)] {
        let mut payload = Vec::new();
        write_want_file(&mut payload, id.into(), &named.id, &Asked::Chunks(chunks));
        wires.to[0].push_back(payload);
        wires.deliver(&mut pair, 0);
    }
    let mut missing = Vec::new();
    while missing.len() < 2 {
        if let Message::FileDone(done) = parse(&take(&mut pair, &mut wires, 1)) {
            missing.push(done.missing);
        }
    }
    assert_eq!(missing, [vec![], vec![Part::Chunk(4), Part::Chunk(5)]]);
}

#[test]
fn everything_else_overtakes_a_file() {
    let (mut pair, mut wires, named) = with_stored(&content(600_000));
    begin(&mut pair, &mut wires, named);
    for _ in 0..10 {
        wires.deliver(&mut pair, 0);
        wires.deliver(&mut pair, 1);
    }
    let version = pair[0].create(NOTES, text("now"), at(2)).unwrap();
    let effects = pair[0].push(&version);
    wires.carry_out(0, effects);
    wires.deliver(&mut pair, 1);
    assert!(pair[1].holdings().holds(&version.id()));
    assert!(
        pair[1]
            .sync()
            .is_fetching(&pair[0].device().did(), &named.id)
    );
    wires.run(&mut pair);
    assert_eq!(ended(&pair, &wires, named), Ok(()));
}

#[test]
fn a_file_that_is_not_here_or_that_no_whole_version_names_is_told_as_missing() {
    let (mut pair, mut wires, file) = with_a_file(300_000);
    pair[0]
        .sync_mut()
        .files_mut()
        .remove(&file.named.id)
        .unwrap();
    assert_eq!(
        fetch(&mut pair, &mut wires, file.named),
        Err(NotFetched::Missing)
    );

    // It is here, and nothing names it.
    let (mut pair, mut wires, _) = with_a_file(1000);
    let unnamed = pair[0].add_file(&mut &content(10)[..]).unwrap();
    assert_eq!(
        fetch(&mut pair, &mut wires, unnamed.named),
        Err(NotFetched::Missing)
    );
}

#[test]
fn a_file_goes_with_the_last_body_that_names_it() {
    let (mut pair, _, named) = with_stored(&content(300_000));
    name(&mut pair[0], "other", named);
    let mut wires = Wires::connect(&mut pair);
    wires.run(&mut pair);
    fetch(&mut pair, &mut wires, named).unwrap();
    for (key, is_kept) in [("k", true), ("other", false)] {
        let key = &own_key(&pair[0], key);
        let edit = pair[0].edit(key, text("names none"), at(2)).unwrap();
        let effects = pair[0].push(&edit);
        wires.carry_out(0, effects);
        wires.run(&mut pair);
        for replica in &pair {
            assert_eq!(replica.sync().files().is_whole(&named.id), is_kept);
        }
    }
}

#[test]
fn a_file_no_longer_named_is_fetched_no_further() {
    let (mut pair, mut wires, named) = with_stored(&content(600_000));
    begin(&mut pair, &mut wires, named);
    for _ in 0..15 {
        wires.deliver(&mut pair, 0);
        wires.deliver(&mut pair, 1);
    }
    let key = own_key(&pair[0], "k");
    let delete = pair[0].delete(&key, at(2)).unwrap();
    let effects = pair[0].push(&delete);
    wires.carry_out(0, effects);
    wires.run(&mut pair);
    let ended = |event: &Event| {
        matches!(
            event,
            Event::FileNotFetched {
                why: NotFetched::Unnamed,
                ..
            }
        )
    };
    assert!(wires.events.iter().any(ended));
    assert_eq!(pair[1].sync().files().files().unwrap(), []);
}

#[test]
fn a_fetch_that_was_cut_off_goes_on_where_it_was() {
    let (mut pair, mut wires, named) = with_stored(&content(1_200_000));
    begin(&mut pair, &mut wires, named);
    while pair[1]
        .sync()
        .chunks_fetched(&pair[0].device().did(), &named.id)
        < 2
    {
        wires.deliver(&mut pair, 0);
        wires.deliver(&mut pair, 1);
    }
    let dids = [pair[0].device().did(), pair[1].device().did()];
    pair[0].disconnected(dids[1]);
    pair[1].disconnected(dids[0]);
    let mut wires = Wires::connect(&mut pair);
    wires.run(&mut pair);
    assert_eq!(fetch(&mut pair, &mut wires, named), Ok(()));
    assert_eq!(pair[0].sync().chunks_served(&dids[1], &named.id), 3);
    assert!(stored(&mut pair[1], named) == content(1_200_000));
}

#[test]
fn only_the_chunks_asked_for_are_fetched() {
    let (mut pair, mut wires, named) = with_stored(&content(1_200_000));
    let from = pair[0].device().did();
    let effects = pair[1].fetch_file(from, named, Some(2..4));
    wires.carry_out(1, effects);
    wires.run(&mut pair);
    assert_eq!(ended(&pair, &wires, named), Ok(()));
    let files = pair[1].sync_mut().files_mut();
    let has: Vec<bool> = (0..5)
        .map(|index| files.has(&named.id, index).unwrap())
        .collect();
    assert_eq!(has, [false, false, true, true, false]);
    // Nobody is told that it is here.
    assert_eq!(pair[1].look_for_file(from, named).len(), 1);
    assert!(!pair[1].sync().files().is_whole(&named.id));
}

#[test]
fn who_serves_garbage_is_asked_no_further() {
    for size in [1000, 300_000] {
        let (mut pair, mut wires, named) = with_stored(&content(size));
        pair[0].sync_mut().serve_files(ServesFiles::Garbage);
        assert_eq!(
            fetch(&mut pair, &mut wires, named),
            Err(NotFetched::Garbage)
        );
        assert!(!pair[1].sync().files().is_whole(&named.id));
        // Nothing of it is in the way of the file.
        pair[0].sync_mut().serve_files(ServesFiles::Well);
        assert_eq!(fetch(&mut pair, &mut wires, named), Ok(()));
    }
    // A list that is right, and chunks that aren't.
    let (mut pair, mut wires, named) = with_stored(&content(300_000));
    let list = pair[0].sync().files().list(&named.id).unwrap().unwrap();
    pair[1].sync_mut().files_mut().begin(&list).unwrap();
    pair[0].sync_mut().serve_files(ServesFiles::Garbage);
    assert_eq!(
        fetch(&mut pair, &mut wires, named),
        Err(NotFetched::Garbage)
    );
    assert!(!pair[1].sync_mut().files_mut().has(&named.id, 0).unwrap());
}

#[test]
fn a_wrong_size_that_a_version_names_is_never_satisfied_and_takes_nothing_from_the_right_one() {
    let (mut pair, mut wires, named) = with_stored(&content(300_000));
    for size in [1000, 262_144, 300_001, 700_000] {
        let wrong = NamedFile { size, ..named };
        name(&mut pair[0], &format!("wrong-{size}"), wrong);
        let failed = fetch(&mut pair, &mut wires, wrong);
        assert!(
            matches!(failed, Err(NotFetched::Missing | NotFetched::Garbage)),
            "{size}: {failed:?}"
        );
    }
    assert_eq!(fetch(&mut pair, &mut wires, named), Ok(()));
    let wrong = NamedFile {
        size: 1000,
        ..named
    };
    assert_eq!(
        fetch(&mut pair, &mut wires, wrong),
        Err(NotFetched::Missing)
    );
    assert!(stored(&mut pair[1], named) == content(300_000));
}

/// Tells both sides the time.
fn tick(pair: &mut [Replica; 2], wires: &mut Wires, second: u64) {
    for (side, replica) in pair.iter_mut().enumerate() {
        let effects = replica.tick(second * 1000);
        wires.carry_out(side, effects);
    }
}

/// Lets seconds pass on both sides, with all that is sent in them.
fn pass(pair: &mut [Replica; 2], wires: &mut Wires, seconds: std::ops::Range<u64>) {
    for second in seconds {
        tick(pair, wires, second);
        wires.run(pair);
    }
}

#[test]
fn who_says_nothing_or_next_to_nothing_is_given_up() {
    for how in [ServesFiles::Never, ServesFiles::AByteATick] {
        let (mut pair, mut wires, named) = with_stored(&content(1000));
        pair[0].sync_mut().serve_files(how);
        begin(&mut pair, &mut wires, named);
        pass(&mut pair, &mut wires, 0..29);
        assert!(
            pair[1]
                .sync()
                .is_fetching(&pair[0].device().did(), &named.id)
        );
        pass(&mut pair, &mut wires, 29..31);
        assert_eq!(ended(&pair, &wires, named), Err(NotFetched::Silent));
    }
}

#[test]
fn a_slow_peer_that_goes_on_is_waited_for() {
    let (mut pair, mut wires, named) = with_stored(&content(600_000));
    begin(&mut pair, &mut wires, named);
    let to = pair[1].device().did();
    for second in (0..).step_by(25) {
        tick(&mut pair, &mut wires, second);
        while wires.deliver(&mut pair, 0) {}
        // One message of a file each time.
        wires.to[1].extend(pair[0].next_file_message(to));
        let Some(payload) = wires.to[1].pop_front() else {
            break;
        };
        let from = pair[0].device().did();
        let effects = pair[1].received(from, read(&payload, MESSAGE_DEPTH).unwrap());
        wires.carry_out(1, effects.unwrap());
    }
    assert_eq!(ended(&pair, &wires, named), Ok(()));
}

#[test]
fn messages_nobody_asked_for_and_early_ends_do_no_harm() {
    let (mut pair, mut wires, named) = with_stored(&content(300_000));
    begin(&mut pair, &mut wires, named);
    wires.deliver(&mut pair, 0);
    let list = take(&mut pair, &mut wires, 1);
    let from = pair[0].device().did();
    // Twice, and then the end, and that twice as well.
    let done = take(&mut pair, &mut wires, 1);
    for payload in [&list, &list, &done, &done] {
        let effects = pair[1].received(from, read(payload, MESSAGE_DEPTH).unwrap());
        wires.carry_out(1, effects.unwrap());
    }
    assert!(pair[1].sync().is_fetching(&from, &named.id));
    // An end before all that was asked for came.
    let asked = wires.to[0].pop_front().unwrap();
    let Message::WantFile(want) = Message::read(read(&asked, MESSAGE_DEPTH).unwrap()).unwrap()
    else {
        panic!("expected a want-file");
    };
    let mut payload = Vec::new();
    write_file_done(&mut payload, want.id, &want.file, &[]);
    wires.to[1].push_back(payload);
    wires.run(&mut pair);
    assert_eq!(ended(&pair, &wires, named), Err(NotFetched::Missing));
}

#[test]
fn a_device_tells_whether_it_has_a_file_whole() {
    let (mut pair, mut wires, named) = with_stored(&content(600_000));
    let dids = [pair[0].device().did(), pair[1].device().did()];
    let mut ask = |pair: &mut [Replica; 2]| {
        let effects = pair[0].look_for_file(dids[1], named);
        wires.carry_out(0, effects);
        wires.run(pair);
        pair[0].sync().has_file(&dids[1], &named.id)
    };
    assert!(!ask(&mut pair));
    let stored = content(600_000);
    let files = pair[1].sync_mut().files_mut();
    files.begin(&ChunkList::of_file(&stored).unwrap()).unwrap();
    for (index, chunk) in (0..2).zip(stored.chunks(CHUNK as usize)) {
        files.put(&named.id, index, chunk).unwrap();
    }
    assert!(!ask(&mut pair));
    let last = &stored[2 * CHUNK as usize..];
    pair[1]
        .sync_mut()
        .files_mut()
        .put(&named.id, 2, last)
        .unwrap();
    assert!(ask(&mut pair));
}
