//! Uploads from a device behind a simulated link, with a rate and a round-trip time.

use std::collections::{HashMap, VecDeque};

use engine::{Effect, FileEffect, Millis, PeerId, SizeClass};
use minca_record::files::FileId;
use minca_sync::message::Versions;

use super::*;

const DEVICE: u64 = 7;

/// The approximate bytes of a message on the wire, without its file data.
const MESSAGE_BYTES: usize = 250;

/// The open request that a device sends its next frame for.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    OldestFirst,
    NewestFirst,
    /// Each request gets a frame in turn.
    ByFrame,
    /// Each request gets a chunk in turn, as in our client.
    ByChunk,
}

/// A device that answers the host's requests over a link.
struct Upload {
    fixture: Fixture,
    files: HashMap<FileId, Vec<u8>>,
    order: Order,
    bytes_per_milli: usize,
    round_trip: Millis,
    /// The unsent messages of each reply, and when the first of them can reach the host.
    replies: VecDeque<(Millis, VecDeque<Message>)>,
    /// The device never answers a request for this file.
    ignored: Option<FileId>,
    /// The host's effects that never finish.
    is_stalled: fn(&Effect) -> bool,
    sent_bytes: usize,
    /// The most file bytes that were ever requested and not yet sent.
    peak_requested: usize,
}

impl Upload {
    fn new(order: Order, kbit_per_second: usize) -> Upload {
        Upload {
            fixture: Fixture::new(EngineConfig::default()),
            files: HashMap::new(),
            order,
            bytes_per_milli: kbit_per_second / 8,
            round_trip: 100,
            replies: VecDeque::new(),
            ignored: None,
            is_stalled: |_| false,
            sent_bytes: 0,
            peak_requested: 0,
        }
    }

    /// Pushes versions that name `count` new files of `size` bytes.
    fn add(&mut self, count: usize, size: usize) -> Vec<FileRef> {
        let mut added = Vec::new();
        for _ in 0..count {
            let mut content = file_content(size, 1);
            content[..8].copy_from_slice(&self.files.len().to_le_bytes());
            let file = named_file(&content);
            self.files.insert(file.id, content);
            added.push(file);
        }
        for files in added.chunks(16) {
            let name = files[0].id.to_string();
            let draft = Draft::first(&name, "one");
            let version = write_with_files(&mut self.fixture.signer, &draft, files);
            self.fixture.host.receive_versions(DEVICE, &[version]);
        }
        self.advance(0);
        added
    }

    fn is_stored(&self, file: &FileRef) -> bool {
        self.fixture.host.files.stored.contains_key(&file.id)
    }

    fn requested_bytes(&self) -> usize {
        let messages = self.replies.iter().flat_map(|(_, messages)| messages);
        messages.map(file_bytes).sum()
    }

    /// Advances the clock, fires the host's timers and takes its new requests.
    fn advance(&mut self, millis: Millis) {
        let host = &mut self.fixture.host;
        host.now += millis;
        if host.engine.next_wake().is_some_and(|at| at <= host.now) {
            host.event(Event::Tick);
        }
        host.run_except(self.is_stalled);

        let arrives_at = host.now + self.round_trip;
        for want in self.fixture.take_requests(DEVICE) {
            if self.ignored != Some(want.file) {
                let reply = reply_to(&want, &self.files[&want.file]);
                self.replies.push_back((arrives_at, reply));
            }
        }
        self.peak_requested = self.peak_requested.max(self.requested_bytes());
    }

    /// Sends one message, or waits if the device has nothing to send.
    fn step(&mut self) {
        let now = self.fixture.host.now;
        let mut ready = (0..self.replies.len()).filter(|index| self.replies[*index].0 <= now);
        let index = match self.order {
            Order::NewestFirst => ready.next_back(),
            _ => ready.next(),
        };
        let Some(index) = index else {
            return self.advance(10);
        };

        let message = self.replies[index].1.pop_front().unwrap();
        let bytes = file_bytes(&message);
        let ends_turn = match self.order {
            Order::ByFrame => true,
            Order::ByChunk => bytes < MAX_FILE_BYTES,
            Order::OldestFirst | Order::NewestFirst => false,
        };
        if self.replies[index].1.is_empty() {
            self.replies.remove(index);
        } else if ends_turn {
            let reply = self.replies.remove(index).unwrap();
            self.replies.push_back(reply);
        }

        self.advance(((bytes * 4 / 3 + MESSAGE_BYTES) / self.bytes_per_milli) as Millis);
        self.sent_bytes += bytes;
        self.fixture.host.receive_sync(DEVICE, message);
        self.advance(0);
    }

    /// Runs until the host has stored `files`, and returns the simulated time that this took.
    #[track_caller]
    fn finish(&mut self, files: &[FileRef]) -> Millis {
        let start = self.fixture.host.now;
        while !files.iter().all(|file| self.is_stored(file)) {
            assert!(self.fixture.host.now < start + 3_600_000, "it stalled");
            self.step();
        }
        self.fixture.host.now - start
    }

    fn run_for(&mut self, millis: Millis) {
        let end = self.fixture.host.now + millis;
        while self.fixture.host.now < end {
            self.step();
        }
    }

    /// Runs while the device adds a small file whenever fewer than `pending` are not yet stored.
    fn stream_small_files(&mut self, pending: usize, is_done: impl Fn(&Upload) -> bool) {
        let start = self.fixture.host.now;
        while !is_done(self) {
            assert!(self.fixture.host.now < start + 3_600_000, "it never ended");
            if self.files.len() - self.fixture.host.files.stored.len() < pending {
                self.add(1, 100_000);
            }
            self.step();
        }
    }

    /// Sends `count` full messages of versions, each of which takes two minutes to arrive.
    fn send_batches(&mut self, count: usize) {
        for _ in 0..count {
            let versions = Versions {
                id: None,
                versions: Vec::new(),
            };
            self.fixture.host.event(Event::Message {
                peer: PeerId(DEVICE),
                message: PeerMessage::Sync(Message::Versions(versions)),
                bytes: 960_000,
            });
            self.advance(120_000);
        }
    }

    fn timeouts(&self) -> usize {
        self.fixture.metric_count("timeout")
    }
}

fn file_bytes(message: &Message) -> usize {
    match message {
        Message::File(frame) => frame.bytes.len(),
        _ => 0,
    }
}

fn reply_to(want: &WantFile, content: &[u8]) -> VecDeque<Message> {
    let mut messages = VecDeque::new();
    for part in want.selection.parts() {
        let bytes = part_content(content, part).unwrap();
        for (index, piece) in bytes.chunks(MAX_FILE_BYTES).enumerate() {
            messages.push_back(Message::File(FileBytes {
                id: want.id,
                file: want.file,
                part,
                offset: (index * MAX_FILE_BYTES) as u64,
                bytes: piece.to_vec(),
            }));
        }
    }
    messages.push_back(Message::FileDone(FileDone {
        is_slowed: false,
        id: want.id,
        file: want.file,
        missing: Vec::new(),
    }));
    messages
}

#[test]
fn a_small_file_waits_only_for_the_chunks_already_requested() {
    let mut upload = Upload::new(Order::OldestFirst, 2_000);
    let film = upload.add(1, 4 << 20);
    upload.run_for(1_000);
    let limit = upload.sent_bytes + upload.requested_bytes() + MAX_FILE_BYTES + 20_000;

    let document = upload.add(1, 20_000);
    upload.finish(&document);

    assert!(upload.sent_bytes <= limit && !upload.is_stored(&film[0]));
}

#[test]
fn a_small_file_is_found_behind_pages_of_newer_large_ones() {
    let mut upload = Upload::new(Order::OldestFirst, 2_000);
    upload.is_stalled = |effect| matches!(effect, Effect::File(FileEffect::ListPending { .. }));
    let document = upload.add(1, 20_000);
    let id = upload.add(1, 300_000)[0].id;
    for batch in 0..10 {
        // The host requests only the lists of these files, and gets none.
        let sizes = (1..=16).map(|index| 300_000 + batch * 16 + index);
        let films: Vec<FileRef> = sizes.map(|size| FileRef { id, size }).collect();
        let name = format!("films{batch}");
        let draft = Draft::first(&name, "one");
        let version = write_with_files(&mut upload.fixture.signer, &draft, &films);
        upload.fixture.host.receive_versions(DEVICE, &[version]);
        upload.advance(0);
    }
    upload.ignored = Some(id);
    upload.is_stalled = |_| false;

    assert!(upload.finish(&document) < 1_000);
}

#[test]
fn a_small_file_does_not_wait_for_the_memory_of_large_ones() {
    let mut upload = Upload::new(Order::OldestFirst, 2_000);
    upload.is_stalled = |effect| {
        let Effect::File(FileEffect::ReserveBudget { class, .. }) = effect else {
            return false;
        };
        *class == SizeClass::MultiChunk
    };
    upload.add(3, 1 << 20);
    upload.run_for(1_000);

    let document = upload.add(1, 20_000);

    assert!(upload.finish(&document) < 1_000);
}

#[test]
fn a_small_file_does_not_wait_for_the_small_files_of_slow_devices() {
    let mut upload = Upload::new(Order::OldestFirst, 2_000);
    for peer in 10..15 {
        upload.fixture.host.join_as_source(peer, key(peer).did());
        for batch in 0..3 {
            let sizes = (1..=16).map(|index| batch * 16 + index);
            let files = sizes.map(|size| named_file(&file_content(size, peer as u8)));
            let files: Vec<FileRef> = files.collect();
            let name = format!("{peer}-{batch}");
            upload.fixture.push_from(peer, &name, &files);
        }
        assert_eq!(upload.fixture.take_requests(peer).len(), 32);
    }

    let document = upload.add(1, 20_000);

    assert!(upload.finish(&document) < 1_000);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_stream_of_small_files_does_not_starve_a_large_one() {
    for order in [Order::OldestFirst, Order::ByChunk] {
        let mut upload = Upload::new(order, 2_000);
        upload.add(20, 100_000);
        let film = upload.add(1, 6 << 20)[0];

        upload.stream_small_files(20, |upload| upload.is_stored(&film));

        assert!(upload.sent_bytes < 3 * (6 << 20), "{}", upload.sent_bytes);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn many_small_files_share_a_round_trip() {
    let mut upload = Upload::new(Order::ByChunk, 1_000_000);
    let files = upload.add(500, 20_000);

    let round_trips = upload.finish(&files) / upload.round_trip;

    assert!(round_trips <= 20, "{round_trips}");
    assert_eq!(upload.sent_bytes, 500 * 20_000);
}

#[test]
#[ignore = "slow: ./test core"]
fn bytes_bound_the_requests_in_flight() {
    for size in [20_000, 200_000, 262_144, 300_000, 2 << 20] {
        let mut upload = Upload::new(Order::OldestFirst, 100_000);
        let files = upload.add((4 << 20) / size, size);
        upload.finish(&files);
        let peak = upload.peak_requested;
        assert!((200_000..5 << 18).contains(&peak), "{size}: {peak}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_device_at_64_kbit_never_times_out_in_any_order() {
    let orders = [
        Order::OldestFirst,
        Order::NewestFirst,
        Order::ByFrame,
        Order::ByChunk,
    ];
    for order in orders {
        let mut upload = Upload::new(order, 64);
        let mut files = upload.add(1, 2 << 20);
        files.extend(upload.add(5, 250_000));
        files.extend(upload.add(200, 10));

        upload.finish(&files);

        assert_eq!(upload.timeouts(), 0, "{order:?}");
        let total: u64 = files.iter().map(|file| file.size).sum();
        assert_eq!(upload.sent_bytes as u64, total + 8 * 32, "{order:?}");
    }
}

#[test]
fn a_trickle_of_frames_times_out() {
    let mut upload = Upload::new(Order::ByFrame, 16);
    upload.add(1, 2 << 20);
    upload.run_for(120_000);
    assert_eq!(upload.timeouts(), 1);
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unanswered_request_times_out_however_much_else_arrives() {
    let mut upload = Upload::new(Order::OldestFirst, 256);
    upload.is_stalled = |effect| matches!(effect, Effect::Commit { .. });
    upload.ignored = Some(upload.add(1, 1 << 20)[0].id);
    upload.is_stalled = |_| false;
    let start = upload.fixture.host.now;

    upload.stream_small_files(20, |upload| upload.timeouts() > 0);

    assert!(upload.fixture.host.now - start < 150_000);
}

#[test]
fn a_device_that_sends_batches_of_versions_does_not_time_out() {
    let mut upload = Upload::new(Order::OldestFirst, 64);
    let files = upload.add(1, 100_000);
    upload.send_batches(2);

    upload.finish(&files);

    assert_eq!((upload.timeouts(), upload.sent_bytes), (0, 100_000));
}

#[test]
fn batches_of_versions_do_not_keep_a_request_alive_for_ever() {
    let mut upload = Upload::new(Order::OldestFirst, 64);
    upload.add(1, 100_000);

    upload.send_batches(3);

    assert_eq!(upload.timeouts(), 1);
    assert!(upload.fixture.host.files.is_idle());
}

#[test]
fn a_silent_reader_does_not_delay_another_devices_small_files() {
    let mut upload = Upload::new(Order::OldestFirst, 100_000);
    upload.fixture.host.join_as_source(3, key(3).did());
    // The host remembers the senders of fewer files than these.
    upload.is_stalled = |effect| matches!(effect, Effect::File(FileEffect::ListPending { .. }));
    let files = upload.add(330, 10);
    upload.is_stalled = |_| false;

    assert!(upload.finish(&files) < 10_000);
    assert!(!upload.fixture.take_requests(3).is_empty());
}

#[test]
fn small_files_hold_no_memory_while_uploads_fail() {
    let mut upload = Upload::new(Order::OldestFirst, 2_000);
    upload.fixture.host.files.failing_uploads = 1;
    let files = upload.add(10, 20_000);

    upload.run_for(5_000);

    assert!(upload.fixture.host.files.is_idle());
    upload.finish(&files);
}

#[test]
fn a_device_that_answers_after_its_timeout_is_asked_again_at_once() {
    let mut upload = Upload::new(Order::OldestFirst, 2_000);
    let files = upload.add(2, 20_000);
    upload.advance(40_000);
    assert_eq!(upload.timeouts(), 1);

    assert!(upload.finish(&files) < 1_000);
}

/// A reader that has asked for the chunk list of each of `files`.
fn add_reader(upload: &mut Upload, files: &[FileRef]) {
    upload
        .fixture
        .host
        .join_as_source(READER, key(READER).did());
    for (id, file) in (1_u32..).zip(files) {
        let want = WantFile {
            id: id.into(),
            file: file.id,
            selection: PartSelection::List,
        };
        upload
            .fixture
            .host
            .receive_sync(READER, Message::WantFile(want));
    }
    upload.advance(0);
}

/// Returns the replies to the reader that have ended. The reader itself has no file.
fn finished_replies(upload: &mut Upload) -> Vec<FileDone> {
    let mut finished = Vec::new();
    for message in upload.fixture.host.take_sent(READER) {
        match message {
            PeerMessage::Sync(Message::FileDone(done)) => finished.push(done),
            PeerMessage::Sync(Message::WantFile(want)) => {
                let missing = want.selection.parts().collect();
                upload.fixture.send_done(READER, &want, missing);
            }
            _ => {}
        }
    }
    finished
}

const READER: u64 = 3;

#[test]
fn a_reply_waits_for_a_queued_file_until_it_is_stored() {
    for size in [200_000, 300_000] {
        let mut upload = Upload::new(Order::OldestFirst, 2_000);
        let photos = upload.add(6, size);
        add_reader(&mut upload, &photos);

        let mut finished = Vec::new();
        while finished.len() < photos.len() {
            upload.step();
            finished.extend(finished_replies(&mut upload));
            let stored = photos.iter().filter(|photo| upload.is_stored(photo));
            assert!(stored.count() <= finished.len() + 2, "a reply is late");
        }
        assert!(
            finished.iter().all(|done| done.missing.is_empty()),
            "{finished:?}"
        );
    }
}

#[test]
fn a_reply_stops_waiting_for_a_queued_file_when_its_source_leaves() {
    let mut upload = Upload::new(Order::OldestFirst, 2_000);
    let photos = upload.add(6, 300_000);
    add_reader(&mut upload, &photos);
    let peer = engine::PeerId(DEVICE);
    upload.fixture.host.event(Event::PeerLeft { peer });

    let mut finished = Vec::new();
    for _ in 0..30 {
        upload.advance(100);
        finished.extend(finished_replies(&mut upload));
    }
    assert_eq!(finished.len(), photos.len());
    assert!(finished.iter().all(|done| !done.is_slowed));
}
