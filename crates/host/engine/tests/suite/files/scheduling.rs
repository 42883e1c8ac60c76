//! Scheduling of file requests across busy, slow and departing peers.

use engine::{EngineConfig, Event, FileEvent, PeerId};
use minca_record::files::FileRef;
use minca_sync::message::Part;

use super::{Fixture, intact, part_content};
use crate::support::files::{file_content, named_file, write_with_files};
use testkit::signer::{Draft, key};

impl Fixture {
    /// Pushes a version that names `files` from the given peer.
    pub(super) fn push_from(&mut self, peer: u64, name: &str, files: &[FileRef]) {
        let version = write_with_files(&mut self.signer, &Draft::first(name, "one"), files);
        self.host.receive_versions(peer, &[version]);
        self.run();
    }
}

/// Large files that no peer ever sends.
fn videos(seeds: std::ops::Range<usize>) -> Vec<FileRef> {
    seeds
        .map(|at| named_file(&file_content(700_000 + at, 1)))
        .collect()
}

#[test]
#[ignore = "slow: ./test core"]
fn a_busy_peers_large_files_do_not_block_other_peers() {
    let picture = file_content(300_000, 2);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.host.join_as_source(3, key(3).did());
    for (at, batch) in videos(0..80).chunks(16).enumerate() {
        fixture.push(&format!("f{at}"), batch);
    }
    assert_eq!(fixture.take_requests(7).len(), 1);
    fixture.push_from(3, "p", &[named_file(&picture)]);
    assert!(fixture.serve(3, &[&picture], intact) > 0);
    assert!(fixture.has_file(&picture));
}

#[test]
fn fetches_from_departed_peers_do_not_block_new_files() {
    let picture = file_content(300_000, 2);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("f", &videos(0..2));
    assert_eq!(fixture.take_requests(7).len(), 1);
    for peer in 10..40 {
        fixture.host.join_as_source(peer, key(peer).did());
        let video = named_file(&file_content(700_000, peer as u8));
        fixture.push_from(peer, &format!("f{peer}"), &[video]);
        assert_eq!(fixture.take_requests(peer).len(), 1);
    }
    // After these peers leave, the busy peer 7 is the only possible source.
    for peer in (10..40).map(PeerId) {
        fixture.host.event(Event::PeerLeft { peer });
        fixture.run();
    }
    fixture.host.join_as_source(3, key(3).did());
    fixture.push_from(3, "p", &[named_file(&picture)]);
    assert!(fixture.serve(3, &[&picture], intact) > 0);
    assert!(fixture.has_file(&picture));
}

#[test]
fn all_files_of_all_peers_are_eventually_fetched() {
    let mut fixture = Fixture::new(EngineConfig::default());
    let mut files = Vec::new();
    for peer in [7, 3, 4] {
        if peer != 7 {
            fixture.host.join_as_source(peer, key(peer).did());
        }
        let pictures: Vec<Vec<u8>> = (0..100)
            .map(|at| file_content(300 + at, peer as u8))
            .collect();
        for (at, pictures) in pictures.chunks(16).enumerate() {
            let named_files: Vec<FileRef> = pictures.iter().map(|file| named_file(file)).collect();
            fixture.push_from(peer, &format!("{peer}-{at}"), &named_files);
        }
        files.push((peer, pictures));
    }
    loop {
        let mut served = 0;
        for (peer, pictures) in &files {
            let pictures: Vec<&[u8]> = pictures.iter().map(Vec::as_slice).collect();
            served += fixture.serve(*peer, &pictures, intact);
        }
        if served == 0 {
            break;
        }
    }
    assert_eq!(fixture.host.files.stored.len(), 300);
    assert!(fixture.host.files.is_idle());
}

#[test]
fn a_part_stalled_by_successive_peers_is_evicted_under_contention() {
    let video = file_content(300_000, 1);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("f", &[named_file(&video)]);
    let mut source = 7;
    let mut want = fixture.take_requests(7).remove(0);
    let list = part_content(&video, Part::List).expect("a list");
    fixture.send(7, &want, Part::List, &list);
    fixture.send_done(7, &want, Vec::new());
    want = fixture.take_requests(7).remove(0);
    fixture.respond(7, &want, &video);
    fixture.run();
    want = fixture.take_requests(7).remove(0);
    for next in 10..100 {
        assert!(!fixture.host.files.is_idle());
        fixture.host.join_as_source(next, key(next).did());
        fixture.advance(28_000);
        fixture.send_done(source, &want, want.selection.parts().collect());
        (source, want) = (next, fixture.take_requests(next).remove(0));
    }
    assert!(std::mem::take(&mut fixture.host.files.is_watching_budget));
    fixture.host.event(Event::File(FileEvent::BudgetContended));
    assert!(fixture.host.files.is_idle());
}

#[test]
fn a_peer_that_sends_one_chunk_per_reply_is_asked_for_the_rest() {
    let file = file_content(2 << 20, 1);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&file)]);
    let mut wants = fixture.take_requests(7);
    while let Some(want) = wants.pop() {
        let mut parts = want.selection.parts();
        let first = parts.next().unwrap();
        fixture.send(7, &want, first, &super::part_content(&file, first).unwrap());
        fixture.send_done(7, &want, parts.collect());
        wants.extend(fixture.take_requests(7));
    }
    assert!(fixture.has_file(&file));
}
