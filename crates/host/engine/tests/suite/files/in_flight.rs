//! File data that is received but not yet in the bucket. A crash loses it, so it is bounded;
//! overdue chunks are hedged to another peer.

use engine::{Effect, FileEffect};

use super::*;

const CHUNKS_PER_PART: usize = 20;

fn is_part_upload(effect: &Effect) -> bool {
    matches!(effect, Effect::File(FileEffect::UploadPart { .. }))
}

impl Fixture {
    pub(super) fn respond(&mut self, peer: u64, want: &WantFile, video: &[u8]) {
        for part in want.selection.parts() {
            let bytes = part_content(video, part).expect("the part exists");
            self.send(peer, want, part, &bytes);
        }
        let done = FileDone {
            is_slowed: false,
            id: want.id,
            file: want.file,
            missing: Vec::new(),
        };
        self.host.receive_sync(peer, Message::FileDone(done));
    }

    /// Answers a peer's file requests while part uploads are stalled, except requests for a chunk
    /// that matches `omits`. Returns the number of chunks sent and the unanswered requests.
    fn serve_with_uploads_stalled(
        &mut self,
        peer: u64,
        video: &[u8],
        omits: impl Fn(u32) -> bool,
    ) -> (usize, Vec<WantFile>) {
        let mut received = 0;
        let mut unanswered = Vec::new();
        loop {
            self.host.run_except(is_part_upload);
            let wants = self.take_requests(peer);
            if wants.is_empty() {
                return (received, unanswered);
            }
            for want in wants {
                let is_omitted = |part: Part| matches!(part, Part::Chunk(index) if omits(index));
                if want.selection.parts().any(is_omitted) {
                    unanswered.push(want);
                    continue;
                }
                received += want
                    .selection
                    .parts()
                    .filter(|part| *part != Part::List)
                    .count();
                self.respond(peer, &want, video);
            }
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn buffered_parts_per_file_are_limited() {
    let video = file_content(16 << 20, 1);
    for parts_per_file in [1, 3] {
        let mut fixture = Fixture::new(EngineConfig {
            parts_per_file,
            ..EngineConfig::default()
        });
        fixture.push("f", &[named_file(&video)]);
        let (received, _) = fixture.serve_with_uploads_stalled(7, &video, |_| false);
        assert_eq!(received, parts_per_file * CHUNKS_PER_PART);
        fixture.run();
        fixture.serve(7, &[&video], intact);
        assert!(fixture.has_file(&video));
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_space_whose_uploads_fail_gives_its_parts_budget_to_a_waiting_space() {
    let video = file_content(11 << 20, 1);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.host.files.failing_uploads = 1;
    fixture.push("f", &[named_file(&video)]);
    // The upload of the first part fails while the second is incomplete.
    let (_, unanswered) = fixture.serve_with_uploads_stalled(7, &video, |chunk| chunk >= 30);
    fixture.run();
    for want in unanswered {
        fixture.respond(7, &want, &video);
    }
    fixture.run();
    assert_eq!(fixture.metric_count("upload_failed"), 1);
    assert!(!fixture.host.files.is_idle(), "nobody waits for the budget");

    assert!(std::mem::take(&mut fixture.host.files.is_watching_budget));
    fixture.host.event(Event::File(FileEvent::BudgetContended));
    assert!(fixture.host.files.is_idle(), "the budget is released");

    fixture.advance(1_000_000);
    fixture.serve(7, &[&video], intact);
    assert!(fixture.has_file(&video));
}

#[test]
fn a_part_that_loses_a_chunk_is_fetched_again() {
    let photo = file_content(700_000, 1);
    for failures in 1..5 {
        let mut fixture = Fixture::new(EngineConfig::default());
        fixture.host.files.failing_chunks = failures;
        fixture.push("f", &[named_file(&photo)]);
        fixture.serve(7, &[&photo], intact);
        assert!(fixture.has_file(&photo) && fixture.host.files.is_idle());
    }
}

#[test]
fn a_disk_that_hangs_stops_the_requests() {
    let is_buffering =
        |effect: &Effect| matches!(effect, Effect::File(FileEffect::BufferChunk { .. }));
    let video = file_content(3 << 20, 1);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("f", &[named_file(&video)]);

    let mut requests = 0;
    while let wants = fixture.take_requests(7)
        && !wants.is_empty()
    {
        requests += wants.len();
        wants
            .iter()
            .for_each(|want| fixture.respond(7, want, &video));
        fixture.host.run_except(is_buffering);
    }
    // The list, two chunks, and those that were already requested.
    assert!(requests <= 1 + 2 + 4, "{requests}");

    fixture.run();
    fixture.serve(7, &[&video], intact);
    assert!(fixture.has_file(&video));
}

/// Peer 7 omits the last chunk of the current part while peer 8 is idle. Returns peer 7's
/// unanswered requests.
fn stalled_fetch(video: &[u8]) -> (Fixture, Vec<WantFile>) {
    let mut fixture = Fixture::new(EngineConfig {
        parts_per_file: 1,
        ..EngineConfig::default()
    });
    fixture.push("f", &[named_file(video)]);
    fixture.host.join_as_source(8, key(8).did());
    let (one, unanswered) = fixture.serve_with_uploads_stalled(7, video, |index| index % 20 == 19);
    let (other, _) = fixture.serve_with_uploads_stalled(8, video, |_| false);
    assert_eq!(one + other, CHUNKS_PER_PART - 1);
    (fixture, unanswered)
}

#[test]
fn overdue_chunks_are_hedged_to_an_idle_peer() {
    let video = file_content(11 << 20, 1);
    let (mut fixture, _) = stalled_fetch(&video);
    fixture.advance(1_999);
    assert_eq!(fixture.take_requests(8), []);
    fixture.advance(1);
    let wants = fixture.take_requests(8);
    assert_eq!(wants.len(), 1);
    assert_eq!(wants[0].selection, PartSelection::Chunks(19..=19));
    // The chunk is hedged only once.
    fixture.host.join_as_source(9, key(9).did());
    fixture.advance(5_000);
    assert!(
        fixture
            .take_requests(9)
            .iter()
            .all(|want| want.selection == PartSelection::List)
    );
}

#[test]
#[ignore = "slow"]
fn a_stalled_peer_does_not_block_a_large_file() {
    let video = file_content(40 << 20, 1);
    let (mut fixture, _) = stalled_fetch(&video);
    // The stalled peer gets at most two requests until it responds.
    for _ in 0..3 {
        fixture.advance(2_000);
        fixture.serve(8, &[&video], intact);
    }
    assert!(fixture.has_file(&video));
}

#[test]
#[ignore = "slow: ./test core"]
fn duplicate_chunks_are_accepted_once() {
    let video = file_content(11 << 20, 1);
    for is_late in [true, false] {
        let (mut fixture, unanswered) = stalled_fetch(&video);
        fixture.advance(2_000);
        let mut responders = [(7, unanswered), (8, fixture.take_requests(8))];
        if is_late {
            responders.reverse();
        }
        for (peer, wants) in responders {
            assert!(!wants.is_empty());
            for want in wants {
                fixture.respond(peer, &want, &video);
                fixture.run();
            }
        }
        while fixture.serve(7, &[&video], intact) + fixture.serve(8, &[&video], intact) > 0 {}
        assert!(fixture.has_file(&video) && fixture.host.files.is_idle());
    }
}
