//! Limits on file fetching: the space's storage quota and the memory budget for parts.

use engine::{EngineConfig, Event};
use minca_record::files::FileRef;
use minca_sync::message::Part;
use rows::IngestPolicy;

use super::{Fixture, intact, part_content};
use crate::support::files::{file_content, named_file, write_with_files};
use testkit::signer::{Draft, key};

#[test]
fn a_space_over_its_file_quota_stores_versions_but_fetches_no_files() {
    let small = file_content(300_000, 12);
    let large = file_content(800_000, 13);
    let config = EngineConfig {
        file_quota: Some(900_000),
        ..EngineConfig::default()
    };
    let mut fixture = Fixture::new(config);
    let first = fixture.push("a", &[named_file(&small)]);
    fixture.serve(7, &[&small, &large], intact);
    fixture.push("b", &[named_file(&large)]);
    fixture.serve(7, &[&small, &large], intact);
    assert_eq!(fixture.host.rows.versions.len(), 2);
    assert_eq!(fixture.host.files.stored.len(), 1);
    assert_eq!(fixture.metric_count("over_quota"), 1);
    // Dropping one file frees quota for the other.
    let edit = fixture.signer.write(&Draft::after(&first, Some("two")));
    fixture.host.receive_versions(7, &[edit]);
    fixture.run();
    fixture.advance(10_000);
    fixture.serve(7, &[&small, &large], intact);
    assert!(fixture.has_file(&large) && !fixture.has_file(&small));
}

#[test]
fn a_file_larger_than_the_remaining_quota_is_not_started() {
    let small = file_content(1_000, 1);
    let large = file_content(5_000, 2);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.host.files.remaining_quota = Some(5_000 + 31);
    fixture.push("a", &[named_file(&small), named_file(&large)]);
    fixture.serve(7, &[&small, &large], intact);
    assert!(fixture.has_file(&small) && !fixture.has_file(&large));
    assert!(fixture.metric_count("over_quota") > 0);
    // The engine learns the remaining quota with each listing of pending files.
    fixture.host.files.remaining_quota = Some(5_000 + 32);
    fixture.advance(60_000);
    fixture.serve(7, &[&small, &large], intact);
    assert!(fixture.has_file(&large));
}

#[test]
#[ignore = "slow: ./test core"]
fn a_full_space_finishes_started_files_and_starts_no_new_ones() {
    let video = file_content(11 << 20, 1);
    let picture = file_content(1_000, 2);
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.push("a", &[named_file(&video)]);
    let mut wants = fixture.take_requests(7);
    while fixture.host.files.uploaded_parts(&named_file(&video)) == 0 {
        let want = wants.remove(0);
        for part in want.selection.parts() {
            let bytes = part_content(&video, part).expect("the part exists");
            fixture.send(7, &want, part, &bytes);
        }
        fixture.send_done(7, &want, Vec::new());
        wants.extend(fixture.take_requests(7));
    }
    let policy = IngestPolicy::default();
    let node = key(901).did();
    let config = EngineConfig::default();
    fixture.host.restart_with_policy(policy, node, config);
    fixture.host.files.remaining_quota = Some(0);
    fixture.host.event(Event::RescanFiles);
    fixture.host.join_as_source(7, key(1).did());
    fixture.push("b", &[named_file(&picture)]);
    fixture.serve(7, &[&video, &picture], intact);
    assert!(fixture.has_file(&video) && !fixture.has_file(&picture));
}

#[test]
fn unavailable_files_use_no_quota() {
    let real = file_content(2 << 20, 16);
    let other = file_content(3 << 20, 17);
    let config = EngineConfig {
        file_quota: Some(4 << 20),
        ..EngineConfig::default()
    };
    let mut fixture = Fixture::new(config);
    let lost = named_file(&file_content(3 << 20, 18));
    let wrong = FileRef {
        size: 3_500_000,
        ..named_file(&other)
    };
    fixture.push("b", &[lost, wrong]);
    // An unavailable file is already being requested.
    fixture.push("a", &[named_file(&real)]);
    fixture.serve(7, &[&real, &other], intact);
    assert!(fixture.has_file(&real));
    assert_eq!(fixture.host.files.stored.len(), 1);
}

#[test]
fn concurrent_fetches_must_fit_the_quota_together() {
    let files = [file_content(3 << 20, 16), file_content(3 << 20, 17)];
    let config = EngineConfig {
        file_quota: Some(4 << 20),
        ..EngineConfig::default()
    };
    let mut fixture = Fixture::new(config);
    let both: Vec<FileRef> = files.iter().map(|file| named_file(file)).collect();
    fixture.push("a", &both);
    fixture.serve(7, &[&files[0], &files[1]], intact);
    assert_eq!(fixture.host.files.stored.len(), 1);
    assert!(fixture.metric_count("over_quota") > 0);
    assert!(fixture.host.files.is_idle());
}

#[test]
fn a_partly_stored_file_reserves_quota_for_its_full_size() {
    let started = file_content(6 << 20, 14);
    let other = file_content(2 << 20, 15);
    let config = EngineConfig {
        file_quota: Some(7 << 20),
        ..EngineConfig::default()
    };
    let mut fixture = Fixture::new(config);
    fixture.push("a", &[named_file(&started)]);
    let is_corrupt = |part| matches!(part, Part::Chunk(20..));
    fixture.serve(7, &[&started], |part, bytes| {
        if is_corrupt(part) {
            bytes.fill(0);
        }
    });
    assert_eq!(fixture.host.files.uploaded_parts(&named_file(&started)), 1);
    fixture.push("b", &[named_file(&other)]);
    fixture.serve(7, &[&other], intact);
    assert_eq!(fixture.metric_count("over_quota"), 1);
    assert!(!fixture.has_file(&other));

    fixture.host.join_as_source(3, key(3).did());
    fixture.advance(1_000);
    fixture.serve(3, &[&started], intact);
    assert!(fixture.has_file(&started), "its quota is already reserved");
}

#[test]
#[ignore = "slow"]
fn a_peer_with_many_files_reserves_only_the_memory_it_can_fill() {
    let files: Vec<Vec<u8>> = (0..30).map(|seed| file_content(6 << 20, seed)).collect();
    let named_files: Vec<FileRef> = files.iter().map(|file| named_file(file)).collect();
    let mut fixture = Fixture::new(EngineConfig::default());
    for (at, files) in named_files.chunks(15).enumerate() {
        fixture.push(&format!("r{at}"), files);
    }
    for list in fixture.take_requests(7) {
        let file = files
            .iter()
            .find(|file| self::named_file(file).id == list.file);
        let bytes = part_content(file.expect("a file"), Part::List).expect("a list");
        fixture.send(7, &list, Part::List, &bytes);
        fixture.send_done(7, &list, Vec::new());
    }
    assert!(fixture.host.files.peak_reserved > 0);
    assert!(fixture.host.files.peak_reserved <= 3 * (5 << 20));
}

#[test]
#[ignore = "slow"]
fn a_space_stays_within_its_share_of_the_memory_budget() {
    let files: Vec<Vec<u8>> = (0..12).map(|seed| file_content(6 << 20, seed)).collect();
    let mut fixture = Fixture::new(EngineConfig::default());
    for (peer, file) in (10..).zip(&files) {
        fixture.host.join_as_source(peer, key(peer).did());
        let draft = Draft::first("a", "one");
        let name = format!("r{peer}");
        let version = write_with_files(
            &mut fixture.signer,
            &Draft {
                name: &name,
                ..draft
            },
            &[named_file(file)],
        );
        fixture.host.receive_versions(peer, &[version]);
        fixture.run();
    }
    // Once the host has the lists, each peer alone could fill two parts.
    for (peer, file) in (10..).zip(&files) {
        for want in fixture.take_requests(peer) {
            let list = part_content(file, Part::List).expect("a list");
            fixture.send(peer, &want, Part::List, &list);
            fixture.send_done(peer, &want, Vec::new());
        }
    }
    // A file of 6 MiB has a 5 MiB part and a 1 MiB part.
    let reserved = fixture.host.files.peak_reserved;
    assert!(
        (4 * (6 << 20)..=8 * (5 << 20)).contains(&reserved),
        "{reserved}"
    );
    let all: Vec<&[u8]> = files.iter().map(Vec::as_slice).collect();
    while !files.iter().all(|file| fixture.has_file(file)) {
        let served: usize = (10..22).map(|peer| fixture.serve(peer, &all, intact)).sum();
        assert!(served > 0, "fetching stalled");
    }
    assert!(fixture.host.files.is_idle());
}
