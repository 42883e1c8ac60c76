//! How many file frames the engine queues for a socket, behind a simulated front-end.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use engine::{Event, Millis, PeerId, PeerMessage};
use minca_record::files::{CHUNK_SIZE, FileId, FileRef};
use minca_sync::message::{FileBytes, Message, Part, PartSelection, RequestId, WantFile};
use testkit::signer::{Draft, VersionSigner, key, space};

use crate::support::files::{file_content, named_file, run_ready, write_with_files};
use crate::support::host::{Host, parse_message};

const READER: u64 = 7;
const WRITER: u64 = 8;

/// The bytes of a full file frame, rounded up.
const FRAME_BYTES: usize = 32_400;

/// A front-end with one socket, which writes file frames before other messages.
struct Front {
    host: Host,
    signer: VersionSigner,
    /// The round-trip time between the front-end and the worker.
    link_delay: Millis,
    bytes_per_milli: usize,
    /// The bytes that the socket can accept now.
    writable: usize,
    /// The unwritten messages with their lengths, and when each has crossed the link.
    queue: VecDeque<(Millis, Message, usize)>,
    /// Whether the first message of `queue` is partly written.
    is_writing: bool,
    /// Written bytes that the front-end has not credited yet.
    deferred: usize,
    written: Vec<Message>,
    /// The most bytes of file messages that were ever queued.
    peak_queued: usize,
    last_request: u32,
}

impl Front {
    fn new(kbit_per_second: usize, link_delay: Millis) -> Front {
        let space = space(&[&key(1)], &[]);
        let mut host = Host::new(key(901).did(), &space);
        host.join(READER, key(READER).did());
        host.join(WRITER, key(1).did());
        host.take_sent(READER);
        Front {
            host,
            signer: VersionSigner::new(key(1), &space),
            link_delay,
            bytes_per_milli: kbit_per_second / 8,
            writable: 0,
            queue: VecDeque::new(),
            is_writing: false,
            deferred: 0,
            written: Vec::new(),
            peak_queued: 0,
            last_request: 0,
        }
    }

    fn store(&mut self, size: usize) -> FileRef {
        self.host.files.insert(&file_content(size, 1))
    }

    /// Requests up to four chunks, starting with `first`.
    fn request(&mut self, file: FileId, first: u32) -> RequestId {
        self.request_chunks(file, first..=first + 3)
    }

    fn request_chunks(&mut self, file: FileId, chunks: RangeInclusive<u32>) -> RequestId {
        self.last_request += 1;
        let want = WantFile {
            id: self.last_request.into(),
            file,
            selection: PartSelection::Chunks(chunks),
        };
        self.host.receive_sync(READER, Message::WantFile(want));
        self.last_request.into()
    }

    /// Advances by a millisecond.
    fn step(&mut self) {
        self.host.now += 1;
        let now = self.host.now;
        if self.host.engine.next_wake().is_some_and(|at| at <= now) {
            self.host.event(Event::Tick);
        }
        run_ready(&mut self.host);

        for (peer, bytes) in self.host.sent.drain(..) {
            if let (PeerId(READER), PeerMessage::Sync(message)) = (peer, parse_message(&bytes)) {
                self.queue
                    .push_back((now + self.link_delay, message, bytes.len()));
            }
        }
        let files = self.queue.iter().filter(|(_, message, _)| is_file(message));
        self.peak_queued = self.peak_queued.max(files.map(|(.., bytes)| bytes).sum());

        self.write();
        if self.deferred >= 16 << 10 {
            let peer = PeerId(READER);
            let bytes = std::mem::take(&mut self.deferred);
            self.host.event(Event::Credit { peer, bytes });
        }
    }

    fn write(&mut self) {
        let now = self.host.now;
        while self.queue.front().is_some_and(|(at, ..)| *at <= now) {
            let has_priority = |(at, message, _): &(Millis, _, _)| *at <= now && is_file(message);
            if !self.is_writing
                && let Some(index) = self.queue.iter().position(has_priority)
                && let Some(first) = self.queue.remove(index)
            {
                self.queue.push_front(first);
            }

            self.is_writing = self.queue[0].2 > self.writable;
            if self.is_writing {
                self.writable += self.bytes_per_milli;
                return;
            }
            let (_, message, bytes) = self.queue.pop_front().unwrap();
            self.writable -= bytes;
            self.deferred += bytes;
            self.written.push(message);
        }
    }

    /// Runs until a message that `matches` has been written, and returns the time that this took.
    #[track_caller]
    fn wait_for(&mut self, matches: impl Fn(&Message) -> bool) -> Millis {
        let start = self.host.now;
        let mut checked = 0;
        while !self.written[checked..].iter().any(&matches) {
            assert!(self.host.now < start + 300_000, "it never arrived");
            checked = self.written.len();
            self.step();
        }
        self.host.now - start
    }

    fn wait_for_reply(&mut self, request: RequestId) -> Millis {
        self.wait_for(|message| matches!(message, Message::FileDone(done) if done.id == request))
    }

    /// Has another device write a record, and returns the time until the reader gets it.
    fn record_delay(&mut self) -> Millis {
        let name = self.host.now.to_string();
        let version = self.signer.write(&Draft::first(&name, "one"));
        self.written.clear();
        self.host.push(WRITER, &version);
        self.wait_for(|message| matches!(message, Message::PushUpdate(_)))
    }
}

fn is_file(message: &Message) -> bool {
    matches!(message, Message::File(_) | Message::FileDone(_))
}

#[test]
fn a_slow_socket_queues_one_frame_so_records_and_new_requests_get_through() {
    // The second socket first accepts a burst, as one behind a proxy does.
    for burst in [0, 600_000] {
        let mut front = Front::new(256, 1);
        front.writable = burst;
        let film = front.store(1 << 20);
        let thumbnail = front.store(1_000);
        front.request(film.id, 0);
        let frame_time = (FRAME_BYTES / front.bytes_per_milli) as Millis;

        for pause in [100, 700, 1_300, 1_900] {
            (0..pause).for_each(|_| front.step());
            let delay = front.record_delay();
            assert!(delay < 2 * frame_time + 100, "{burst}, {pause}: {delay}");
            let request = front.request(thumbnail.id, 0);
            assert!(front.wait_for_reply(request) < 2 * frame_time + 100);
        }
        assert!(front.peak_queued < FRAME_BYTES + (16 << 10));
    }
}

#[test]
fn a_fast_socket_behind_a_distant_worker_gets_many_frames_per_round_trip() {
    for link_delay in [150, 300] {
        let mut front = Front::new(1_000_000, link_delay);
        let film = front.store(2 << 20);

        // Each reply has 44 frames.
        let round_trips = [0, 4].map(|first| {
            let request = front.request(film.id, first);
            front.wait_for_reply(request) / link_delay
        });

        assert!(
            round_trips[0] <= 16 && round_trips[1] <= 8,
            "{round_trips:?}"
        );
        assert!(front.peak_queued <= 257 << 10);
    }
}

#[test]
fn a_record_is_not_starved_by_the_frames_of_a_fast_socket() {
    let mut front = Front::new(3_000, 1);
    let film = front.store(4 << 20);
    for first in [0, 4, 8, 12] {
        front.request(film.id, first);
    }
    (0..3_000).for_each(|_| front.step());
    assert!(front.peak_queued > 4 * FRAME_BYTES);

    assert!(front.record_delay() < 1_000);
}

#[test]
fn a_stalled_peer_holds_one_batch_for_all_its_unbuffered_replies() {
    let mut front = Front::new(0, 1);
    front.host.files.is_unbuffered = true;
    let film = front.store(4 << 20);
    let idle = front.host.engine.memory().bytes;

    for first in [0, 4, 8, 12] {
        front.request(film.id, first);
    }
    (0..100).for_each(|_| front.step());

    let held = front.host.engine.memory().bytes - idle;
    assert!((2 * FRAME_BYTES..4 * FRAME_BYTES).contains(&held), "{held}");
    assert!(front.host.engine.resident_memory() >= held);
}

#[test]
#[ignore = "slow: ./test core"]
fn started_chunks_complete_at_64_kbit_beside_many_waiting_requests() {
    for is_unbuffered in [false, true] {
        let mut front = Front::new(64, 1);
        front.host.files.is_unbuffered = is_unbuffered;
        let film = front.store(1 << 20);
        let requests: Vec<RequestId> = (0..32).map(|_| front.request(film.id, 0)).collect();

        front.wait_for_reply(requests[0]);

        let Some(Message::FileDone(done)) = front.written.last() else {
            panic!("the reply has ended");
        };
        assert!(done.is_slowed);
        assert_eq!(done.missing, [1, 2, 3].map(Part::Chunk));
    }
}

#[test]
fn a_stalled_socket_gets_one_keepalive_for_each_request() {
    let mut front = Front::new(0, 1);
    let film = front.store(1 << 20);
    for _ in 0..10 {
        front.request(film.id, 0);
    }

    (0..10_000).for_each(|_| front.step());

    assert_eq!(front.queue.len(), 10);
}

#[test]
fn an_unbuffered_small_file_waits_for_one_batch_of_a_large_one() {
    let mut front = Front::new(256, 1);
    front.host.files.is_unbuffered = true;
    let film = front.store(2 << 20);
    let thumbnail = front.store(20_000);
    front.request(film.id, 0);
    front.request(film.id, 4);
    (0..4_500).for_each(|_| front.step());

    let request = front.request(thumbnail.id, 0);

    let is_its_data = |frame: &FileBytes| frame.id == request && !frame.bytes.is_empty();
    let delay =
        front.wait_for(|message| matches!(message, Message::File(frame) if is_its_data(frame)));
    assert!(delay < 5_500, "{delay}");
}

#[test]
fn a_request_for_a_file_overtakes_a_backlog() {
    let mut front = Front::new(0, 1);
    let text = "x".repeat(20_000);
    let record = front.signer.write(&Draft::first("a", &text));
    front.host.push(WRITER, &record);
    run_ready(&mut front.host);
    let priority_messages = front.host.priority_messages;

    let file = named_file(b"a file");
    let version = write_with_files(&mut front.signer, &Draft::first("b", "one"), &[file]);
    front.host.push(READER, &version);
    run_ready(&mut front.host);

    assert_eq!(front.host.priority_messages, priority_messages + 1);
}

#[test]
fn a_slow_socket_completes_chunks_in_time_beside_other_replies() {
    // Each unbuffered reply first sends one batch.
    for (is_unbuffered, expected) in [(false, 2), (true, 1)] {
        let mut front = Front::new(256, 1);
        front.host.files.is_unbuffered = is_unbuffered;
        let photo = front.store(400_000);
        for _ in 0..6 {
            front.request(photo.id, 0);
        }

        // The reference client abandons its requests after this long.
        (0..30_000).for_each(|_| front.step());

        let ends_a_chunk = |message: &&Message| {
            matches!(message, Message::File(frame)
                if frame.offset + frame.bytes.len() as u64 == CHUNK_SIZE)
        };
        let completed = front.written.iter().filter(ends_a_chunk).count();
        assert_eq!(completed, expected);
    }
}

#[test]
fn a_stream_of_small_files_leaves_a_chunk_half_of_the_frames() {
    let mut front = Front::new(256, 1);
    let thumbnail = front.store(20_000);
    let photo = front.store(CHUNK_SIZE as usize);
    front.request_chunks(thumbnail.id, 0..=0);
    let request = front.request(photo.id, 0);
    for _ in 0..20 {
        front.request_chunks(thumbnail.id, 0..=0);
    }

    front.wait_for_reply(request);

    let frames = front.written.iter().filter_map(|message| match message {
        Message::File(frame) if !frame.bytes.is_empty() => Some(frame.id),
        _ => None,
    });
    let (own, others): (Vec<_>, Vec<_>) = frames.partition(|id| *id == request);
    assert_eq!(own.len(), 11);
    assert!((9..=13).contains(&others.len()), "{}", others.len());
}
