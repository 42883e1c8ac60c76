//! Tests of how concurrent downloads share the requests to one peer.

use minca_record::files::{CHUNK_SIZE, FileRef};

use super::files::{parse, reference_file, start_fetch, tick};
use super::*;

const SMALL: usize = 2_000;
const CHUNK: usize = CHUNK_SIZE as usize;

/// Two level replicas. The second downloads the files of the first.
struct Peers {
    pair: [Replica; 2],
    link: TestLink,
    files: Vec<FileRef>,
    second: u64,
}

impl Peers {
    fn with_files(sizes: &[usize]) -> Peers {
        let mut pair = two_devices(Visibility::Public);
        let mut files = Vec::new();
        for (number, size) in sizes.iter().enumerate() {
            let content = vec![u8::try_from(number).unwrap(); *size];
            let mut chunks = content.chunks(CHUNK).map(|chunk| Ok(chunk.to_vec()));
            let list = pair[0].sync_mut().files_mut().adder()(&mut chunks).unwrap();
            let file = FileRef {
                id: list.id(),
                size: list.size(),
            };
            reference_file(&mut pair[0], &number.to_string(), file);
            files.push(file);
        }

        let mut link = TestLink::connect(&mut pair);
        link.run(&mut pair);
        Peers {
            pair,
            link,
            files,
            second: 0,
        }
    }

    fn start(&mut self, numbers: impl IntoIterator<Item = usize>) {
        for number in numbers {
            start_fetch(&mut self.pair, &mut self.link, self.files[number]);
        }
    }

    /// Returns the number of the file of each unanswered request.
    fn requests(&self) -> Vec<usize> {
        let number = |payload: &Vec<u8>| match parse(payload) {
            Message::WantFile(want) => self.files.iter().position(|file| file.id == want.file),
            _ => None,
        };
        self.link.inbox[0].iter().filter_map(number).collect()
    }

    /// Answers all requests at once, as over a fast link.
    fn round_trip(&mut self) {
        while self.link.deliver(&mut self.pair, 0) {}
        while self.link.deliver(&mut self.pair, 1) {}
    }

    /// Answers the oldest request over a link that takes two seconds for each message.
    fn answer_slowly(&mut self) {
        self.link.deliver(&mut self.pair, 0);
        while self.link.deliver(&mut self.pair, 1) {
            for _ in 0..2 {
                self.second += 1;
                tick(&mut self.pair, &mut self.link, self.second);
            }
        }
    }

    fn has(&self, number: usize) -> bool {
        let files = self.pair[1].sync().files();
        files.is_complete(&self.files[number].id)
    }
}

#[test]
fn small_files_share_round_trips_on_a_fast_link() {
    let mut peers = Peers::with_files(&[SMALL; 100]);
    peers.start(0..100);

    let mut most_requests = 0;
    for _ in 0..7 {
        most_requests = most_requests.max(peers.requests().len());
        peers.round_trip();
    }
    assert!((0..100).all(|number| peers.has(number)));
    assert_eq!(most_requests, 32);
}

#[test]
fn a_slow_link_gets_two_requests_for_small_files() {
    let mut peers = Peers::with_files(&[SMALL; 10]);
    peers.start(0..10);

    for _ in 0..10 {
        assert!(peers.requests().len() <= 2);
        peers.answer_slowly();
    }
    assert!((0..10).all(|number| peers.has(number)));
}

#[test]
fn a_slow_link_carries_two_whole_chunks_at_once() {
    let mut peers = Peers::with_files(&[CHUNK - 1, CHUNK - 2, 3 * CHUNK]);
    peers.start(0..2);
    assert_eq!(peers.requests(), [0]);

    peers.start([2]);

    assert_eq!(peers.requests(), [0, 2]);
}

#[test]
fn large_files_share_one_window_and_leave_room_for_a_small_file() {
    let mut peers = Peers::with_files(&[2 * CHUNK, 2 * CHUNK, 2 * CHUNK, SMALL]);
    peers.start(0..3);
    for _ in 0..2 {
        peers.answer_slowly();
    }
    assert_eq!(peers.requests().len(), 2);

    peers.start([3]);
    assert_eq!(peers.requests().last(), Some(&3));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_stream_of_shorter_files_does_not_starve_a_longer_one() {
    for (long, short) in [(2 * CHUNK, SMALL), (CHUNK, SMALL), (3 * CHUNK, CHUNK + 1)] {
        let mut sizes = [short; 13];
        sizes[2] = long;
        let mut peers = Peers::with_files(&sizes);
        // The first two files take the free requests.
        peers.start(0..13);

        while !peers.has(2) {
            assert!(!peers.requests().is_empty());
            peers.answer_slowly();
        }
        assert!(!peers.has(8), "{long} bytes behind files of {short}");
    }
}
