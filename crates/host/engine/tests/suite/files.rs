//! Fetching files from peers, verifying them and storing them (05 §16.6).

mod embargoed;
mod in_flight;
mod quotas;
mod scheduling;
mod slow_links;

use std::cell::Cell;
use std::collections::VecDeque;

use crate::support::files::{file_content, named_file, run_ready, write_with_files};
use crate::support::host::Host;
use engine::{EngineConfig, Event, FileEvent, Metric, PeerMessage};
use minca_record::files::{ChunkList, FileRef};
use minca_record::json::Object;
use minca_sync::message::{
    FileBytes, FileDone, MAX_FILE_BYTES, Message, Part, PartSelection, RequestId, Want, WantFile,
};
use testkit::signer::{Draft, VersionSigner, key, space};

/// A host with a writer connected as peer 7.
struct Fixture {
    host: Host,
    signer: VersionSigner,
}

impl Fixture {
    fn new(config: EngineConfig) -> Fixture {
        let founder = key(1);
        let space = space(&[&founder], &[]);
        let mut host = Host::with_config(key(901).did(), &space, config);
        host.join_as_source(7, founder.did());
        Fixture {
            host,
            signer: VersionSigner::new(founder, &space),
        }
    }

    fn run(&mut self) {
        run_ready(&mut self.host);
    }

    fn push(&mut self, name: &str, files: &[FileRef]) -> Object {
        let version = write_with_files(&mut self.signer, &Draft::first(name, "one"), files);
        self.host
            .receive_versions(7, std::slice::from_ref(&version));
        self.run();
        version
    }

    /// Takes the file requests sent to a peer.
    fn take_requests(&mut self, peer: u64) -> Vec<WantFile> {
        let sent = self.host.take_sent(peer).into_iter();
        sent.filter_map(|message| match message {
            PeerMessage::Sync(Message::WantFile(want)) => Some(want),
            _ => None,
        })
        .collect()
    }

    /// Answers a peer's file requests until none remain, passing each part through `corrupt`.
    /// Returns the number of requests.
    fn serve(&mut self, peer: u64, files: &[&[u8]], corrupt: impl Fn(Part, &mut Vec<u8>)) -> usize {
        let mut served = 0;
        loop {
            let wants = self.take_requests(peer);
            if wants.is_empty() {
                return served;
            }
            for want in wants {
                served += 1;
                let file = files
                    .iter()
                    .find(|stored| named_file(stored).id == want.file);
                let mut missing = Vec::new();
                for part in want.selection.parts() {
                    match file.and_then(|stored| part_content(stored, part)) {
                        Some(mut bytes) => {
                            corrupt(part, &mut bytes);
                            self.send(peer, &want, part, &bytes);
                        }
                        None => missing.push(part),
                    }
                }
                self.send_done(peer, &want, missing);
            }
        }
    }

    /// Answers a peer's file requests in order until none remain, taking `millis` per message.
    fn serve_slowly(&mut self, peer: u64, file: &[u8], millis: u64) {
        let mut wants = VecDeque::from(self.take_requests(peer));
        while let Some(want) = wants.pop_front() {
            for part in want.selection.parts() {
                let bytes = part_content(file, part).expect("the part exists");
                for (index, piece) in bytes.chunks(MAX_FILE_BYTES).enumerate() {
                    self.advance(millis);
                    self.send_piece(peer, &want, part, index, piece);
                }
            }
            self.send_done(peer, &want, Vec::new());
            wants.extend(self.take_requests(peer));
        }
    }

    fn advance(&mut self, millis: u64) {
        self.host.now += millis;
        self.host.event(Event::Tick);
        self.run();
    }

    fn send(&mut self, peer: u64, want: &WantFile, part: Part, bytes: &[u8]) {
        for (index, piece) in bytes.chunks(MAX_FILE_BYTES).enumerate() {
            self.send_piece(peer, want, part, index, piece);
        }
    }

    fn send_piece(&mut self, peer: u64, want: &WantFile, part: Part, index: usize, piece: &[u8]) {
        let message = FileBytes {
            id: want.id,
            file: want.file,
            part,
            offset: (index * MAX_FILE_BYTES) as u64,
            bytes: piece.to_vec(),
        };
        self.host.receive_sync(peer, Message::File(message));
    }

    fn send_done(&mut self, peer: u64, want: &WantFile, missing: Vec<Part>) {
        let done = FileDone {
            is_slowed: false,
            id: want.id,
            file: want.file,
            missing,
        };
        self.host.receive_sync(peer, Message::FileDone(done));
        self.run();
    }

    fn has_file(&self, file: &[u8]) -> bool {
        let stored = self.host.files.stored.get(&named_file(file).id);
        stored.is_some_and(|stored| stored == file)
    }

    fn metric_count(&self, outcome: &'static str) -> usize {
        let metrics = self.host.metrics.iter();
        metrics
            .filter(|metric| **metric == Metric::File(outcome))
            .count()
    }
}

fn part_content(stored: &[u8], part: Part) -> Option<Vec<u8>> {
    match part {
        Part::List => Some(ChunkList::from_file(stored)?.as_bytes().to_vec()),
        Part::Chunk(index) => stored
            .chunks(262_144)
            .nth(index as usize)
            .map(<[u8]>::to_vec),
    }
}

fn intact(_: Part, _: &mut Vec<u8>) {}

#[test]
#[ignore = "slow: ./test core"]
fn a_file_is_fetched_from_the_peer_that_named_it() {
    for size in [
        1,
        17,
        262_143,
        262_144,
        262_145,
        5 << 20,
        (5 << 20) + 1,
        11 << 20,
    ] {
        let file = file_content(size, 1);
        let mut fixture = Fixture::new(EngineConfig::default());
        fixture.push("a", &[named_file(&file)]);
        assert!(fixture.serve(7, &[&file], intact) > 0);
        assert!(fixture.has_file(&file), "{size}");
        assert!(fixture.host.files.is_idle());
        assert_eq!(fixture.metric_count("stored"), 1);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn other_peers_are_probed_for_the_chunk_list_while_a_source_sends() {
    let file = file_content(30 << 20, 1);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.host.join_as_source(3, key(3).did());
    fixture.host.join_as_source(4, key(4).did());
    fixture.push("a", &[named_file(&file)]);
    let list = fixture.take_requests(7).remove(0);
    let bytes = part_content(&file, Part::List).expect("a list");
    fixture.send(7, &list, Part::List, &bytes);
    fixture.send_done(7, &list, Vec::new());
    assert_eq!(fixture.take_requests(7).len(), 1, "parts");
    let probes = fixture.take_requests(3);
    assert_eq!(probes.len(), 1);
    assert_eq!(probes[0].selection, PartSelection::List);
    assert!(fixture.take_requests(4).is_empty(), "one at a time");
    // Peer 3 has the file too and becomes a source.
    fixture.send(3, &probes[0], Part::List, &bytes);
    fixture.send_done(3, &probes[0], Vec::new());
    let requests = fixture.take_requests(3);
    assert!(
        requests
            .iter()
            .all(|want| want.selection != PartSelection::List)
            && requests.len() == 1
    );
}

#[test]
fn a_source_is_found_and_a_peer_without_the_file_is_asked_once() {
    let file = file_content(300_000, 2);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.host.join_as_source(3, key(3).did());
    fixture.push("a", &[named_file(&file)]);
    assert_eq!(fixture.serve(7, &[], intact), 1);
    assert!(fixture.serve(3, &[&file], intact) > 0);
    assert!(fixture.has_file(&file));
    assert_eq!(fixture.serve(7, &[], intact), 0);
}

#[test]
fn an_unavailable_file_blocks_nothing_and_is_retried() {
    let lost = file_content(300_000, 3);
    let file = file_content(400_000, 4);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&lost)]);
    fixture.push("b", &[named_file(&file)]);
    fixture.serve(7, &[&file], intact);
    assert!(fixture.has_file(&file));
    assert_eq!(fixture.serve(7, &[&lost], intact), 0, "no immediate retry");
    // The peer has the file by the next retry.
    fixture.host.now += 31_000;
    fixture.host.event(Event::Tick);
    fixture.run();
    assert!(fixture.serve(7, &[&lost], intact) > 0);
    assert!(fixture.has_file(&lost));
}

#[test]
fn retries_of_an_unavailable_file_back_off_to_one_an_hour() {
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(b"lost")]);
    let requests_in_two_hours = [(); 2].map(|()| {
        let requests = (0..240).map(|_| {
            fixture.advance(30_000);
            fixture.serve(7, &[], intact)
        });
        requests.sum::<usize>()
    });
    assert_eq!(requests_in_two_hours, [8, 2]);
}

#[test]
fn new_files_do_not_postpone_the_retry_of_an_unavailable_file() {
    let lost = file_content(300_000, 3);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("lost", &[named_file(&lost)]);
    fixture.serve(7, &[], intact);
    for seed in 10..14 {
        fixture.advance(10_000);
        let file = file_content(300, seed);
        fixture.push(&format!("r{seed}"), &[named_file(&file)]);
        fixture.serve(7, &[&lost, &file], intact);
        assert!(fixture.has_file(&file));
    }
    assert!(fixture.has_file(&lost));
}

#[test]
#[ignore = "slow"]
fn a_device_that_lacks_the_newest_files_is_asked_for_the_older_ones_later() {
    let old = file_content(300, 1);
    let new = file_content(300, 2);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("old", &[named_file(&old)]);
    let lacking: Vec<FileRef> = (1..=4_300)
        .map(|size| named_file(&file_content(size, 3)))
        .collect();
    for (at, files) in lacking.chunks(16).enumerate() {
        fixture.push(&format!("r{at}"), files);
    }
    assert!((4_096..4_300).contains(&fixture.serve(7, &[], intact)));
    fixture.push("new", &[named_file(&new)]);
    fixture.advance(31_000);
    let requests = fixture.serve(7, &[&old, &new], intact);
    assert!(requests < 600, "{requests} requests after the rescan");
    assert!(fixture.has_file(&old) && fixture.has_file(&new));
}

#[test]
fn a_new_peer_is_asked_for_unavailable_files() {
    let file = file_content(300_000, 3);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&file)]);
    fixture.serve(7, &[], intact);
    fixture.host.join_as_source(3, key(3).did());
    fixture.host.now += 1_000;
    fixture.host.event(Event::Tick);
    fixture.run();
    assert!(fixture.serve(3, &[&file], intact) > 0);
    assert!(fixture.has_file(&file));
    assert_eq!(
        fixture.serve(7, &[], intact),
        0,
        "peer 7 reported the file missing"
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn a_corrupt_chunk_is_discarded_and_fetched_from_another_peer() {
    let file = file_content(11 << 20, 5);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.host.join_as_source(3, key(3).did());
    fixture.push("a", &[named_file(&file)]);
    let corrupt = |part: Part, bytes: &mut Vec<u8>| {
        if part == Part::Chunk(21) {
            bytes[9] ^= 1;
        }
    };
    fixture.serve(7, &[&file], corrupt);
    assert!(!fixture.has_file(&file));
    assert_eq!(fixture.metric_count("corrupt"), 1);
    fixture.serve(3, &[&file], intact);
    assert!(fixture.has_file(&file));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_wrong_size_does_not_block_the_file_with_the_right_size() {
    for size in [300, 600_000, 11 << 20] {
        let file = file_content(size, 6);
        let right = named_file(&file);
        for wrong in [1, 262_144, 600_001, 5 << 20, 1 << 31] {
            let mut fixture = Fixture::new(EngineConfig::default());
            let wrong = FileRef {
                size: wrong,
                ..right
            };
            fixture.push("a", &[wrong]);
            fixture.serve(7, &[&file], intact);
            assert!(fixture.host.files.stored.is_empty());
            // A peer that failed under the wrong size is asked immediately under the right one.
            fixture.push("b", &[right]);
            fixture.serve(7, &[&file], intact);
            assert!(fixture.has_file(&file), "{size}, named as {}", wrong.size);
            assert!(fixture.host.files.is_idle());
        }
    }
}

#[test]
fn silent_and_trickling_peers_time_out() {
    for trickles in [false, true] {
        let file = file_content(700_000, 7);
        let mut fixture = Fixture::new(EngineConfig::default());
        fixture.host.join_as_source(3, key(3).did());
        fixture.push("a", &[named_file(&file)]);
        let want = fixture.take_requests(7).remove(0);
        let list = part_content(&file, Part::List).expect("a list");
        for at in 0.. {
            if fixture.metric_count("timeout") > 0 {
                break;
            }
            assert!(at < 30, "{trickles}");
            if trickles && at < list.len() - 1 {
                let bytes = vec![list[at]];
                let message = FileBytes {
                    id: want.id,
                    file: want.file,
                    part: Part::List,
                    offset: at as u64,
                    bytes,
                };
                fixture.host.receive_sync(7, Message::File(message));
            }
            fixture.host.now += 2_100;
            fixture.host.event(Event::Tick);
        }
        fixture.run();
        assert!(fixture.serve(3, &[&file], intact) > 0);
        assert_eq!(fixture.host.files.stored.len(), 1);
    }
}

#[test]
fn a_peer_throttled_by_the_host_is_retried_soon() {
    for is_throttled in [false, true] {
        let file = file_content(700_000, 7);
        let mut fixture = Fixture::new(EngineConfig {
            wants_per_minute: 1,
            ..EngineConfig::default()
        });
        fixture.push("a", &[named_file(&file)]);
        assert_eq!(fixture.take_requests(7).len(), 1);
        for id in 0..=u32::from(is_throttled) {
            let want = Want {
                id: RequestId::from(id),
                ids: Vec::new(),
            };
            fixture.host.receive_sync(7, Message::Want(want));
        }
        fixture.advance(30_000);
        assert_eq!(fixture.metric_count("timeout"), 1);
        let mut waited = 0;
        while fixture.take_requests(7).is_empty() {
            assert!(waited < 600, "never retried");
            fixture.advance(10_000);
            waited += 10;
        }
        assert_eq!(waited < 100, is_throttled, "{waited} s");
    }
}

#[test]
fn a_slow_uplink_gets_its_file_through_as_long_as_it_sends() {
    let file = file_content(6 << 20, 7);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&file)]);
    // 5 kB a second.
    fixture.serve_slowly(7, &file, MAX_FILE_BYTES as u64 / 5);
    assert_eq!(fixture.metric_count("timeout"), 0);
    assert!(fixture.has_file(&file));
}

#[test]
fn an_overdue_request_times_out_while_the_peer_answers_others() {
    let video = file_content(700_000, 7);
    let file = file_content(1, 8);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&video)]);
    let _list = fixture.take_requests(7);
    for at in 0..6 {
        assert_eq!(fixture.metric_count("timeout"), 0, "{at}");
        let file = file_content(1 + at, 8);
        fixture.push(&format!("b{at}"), &[named_file(&file)]);
        assert_eq!(fixture.serve(7, &[&file], intact), 1);
        fixture.advance(10_000);
    }
    fixture.advance(10_000);
    assert_eq!(fixture.metric_count("timeout"), 1);
    assert!(!fixture.has_file(&video) && fixture.has_file(&file));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_partial_part_stays_buffered_until_the_budget_is_contended() {
    for is_contended in [false, true] {
        let file = file_content(4 << 20, 7);
        let mut fixture = Fixture::new(EngineConfig::default());
        fixture.push("a", &[named_file(&file)]);
        // The peer sends the list and a chunk, then goes silent.
        for _ in 0..2 {
            let want = fixture.take_requests(7).remove(0);
            for part in want.selection.parts() {
                let bytes = part_content(&file, part).expect("the part exists");
                fixture.send(7, &want, part, &bytes);
            }
            fixture.send_done(7, &want, Vec::new());
        }
        fixture.advance(30_000);
        assert_eq!(fixture.metric_count("timeout"), 1);
        assert!(!fixture.host.files.is_idle());
        if is_contended {
            assert!(std::mem::take(&mut fixture.host.files.is_watching_budget));
            fixture.host.event(Event::File(FileEvent::BudgetContended));
            assert!(fixture.host.files.is_idle(), "the reservation is released");
        }
        fixture.take_requests(7);
        fixture.advance(300_000);
        let chunks = Cell::new(0);
        fixture.serve(7, &[&file], |part, _| {
            chunks.set(chunks.get() + usize::from(part != Part::List));
        });
        assert_eq!(chunks.get(), if is_contended { 16 } else { 15 });
        assert!(fixture.has_file(&file));
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_part_is_fetched_again_after_a_failed_upload() {
    let file = file_content(11 << 20, 8);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.host.files.failing_uploads = 2;
    fixture.push("a", &[named_file(&file)]);
    for _ in 0..10 {
        fixture.serve(7, &[&file], intact);
        fixture.host.now += 1_000_000;
        fixture.host.event(Event::Tick);
        fixture.run();
    }
    assert!(fixture.has_file(&file));
    assert!(fixture.host.files.is_idle());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_restart_asks_only_for_parts_that_are_not_in_the_bucket() {
    let file = file_content(16 << 20, 9);
    let founder = key(1);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&file)]);

    let list = fixture.take_requests(7).remove(0);
    let bytes = part_content(&file, Part::List).expect("a list");
    fixture.send(7, &list, Part::List, &bytes);
    fixture.send_done(7, &list, Vec::new());

    // One whole part arrives, and some of another.
    let mut wants = fixture.take_requests(7);
    while fixture.host.files.uploaded_parts(&named_file(&file)) == 0 {
        assert!(wants.len() <= 4, "at most four requests in flight");
        let want = wants.remove(0);
        let parts: Vec<Part> = want.selection.parts().collect();
        assert_eq!(parts.len(), 1);
        for part in parts {
            let bytes = part_content(&file, part).expect("a chunk");
            fixture.send(7, &want, part, &bytes);
        }
        fixture.send_done(7, &want, Vec::new());
        wants.extend(fixture.take_requests(7));
    }
    assert_eq!(fixture.host.files.uploaded_parts(&named_file(&file)), 1);

    fixture
        .host
        .restart(key(901).did(), EngineConfig::default());
    fixture.host.event(Event::RescanFiles);
    fixture.host.join_as_source(7, founder.did());
    fixture.run();

    let mut chunks = 0;
    loop {
        let wants = fixture.take_requests(7);
        if wants.is_empty() {
            break;
        }
        for want in wants {
            assert_ne!(want.selection, PartSelection::List, "the bucket has it");
            for part in want.selection.parts() {
                chunks += 1;
                let bytes = part_content(&file, part).expect("a chunk");
                fixture.send(7, &want, part, &bytes);
            }
            fixture.send_done(7, &want, Vec::new());
        }
    }

    assert_eq!(chunks, 64 - 20);
    assert!(fixture.has_file(&file));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_fetch_is_dropped_when_no_version_names_the_file() {
    let file = file_content(11 << 20, 10);
    let mut fixture = Fixture::new(EngineConfig::default());
    let first = fixture.push("a", &[named_file(&file)]);
    let edit = fixture.signer.write(&Draft::after(&first, Some("two")));
    fixture.host.receive_versions(7, &[edit]);
    fixture.run();
    fixture.serve(7, &[&file], intact);
    assert!(fixture.host.files.stored.is_empty());
    assert!(fixture.host.files.is_idle());
    assert!(fixture.serve(7, &[&file], intact) == 0);
}

/// The front-end does not yet know in which sync version to send the request.
#[test]
fn a_peer_is_asked_for_files_only_once_it_has_spoken() {
    let file = file_content(300_000, 3);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&file)]);
    fixture.serve(7, &[], intact);
    fixture.host.join(3, key(3).did());
    fixture.advance(1_000);
    assert_eq!(fixture.serve(3, &[&file], intact), 0);

    fixture
        .host
        .receive_sync(3, crate::support::responder::hello(&[], true));
    fixture.advance(1_000);
    assert!(fixture.serve(3, &[&file], intact) > 0);
}
