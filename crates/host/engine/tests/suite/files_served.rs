//! Serving files to peers alongside other traffic (05 §16.6), and file replication between hosts.

use crate::support::files::{file_content, named_file, run_ready, write_with_files};
use crate::support::host::{Host, sync_all};
use engine::{Event, PeerId, PeerMessage};
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::message::{Message, Part, PartSelection, RequestId, WantFile};
use proptest::prelude::*;
use testkit::signer::{Draft, VersionSigner, key, space};

/// A host with a writer connected as peer 7.
fn host_and_signer() -> (Host, VersionSigner) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(901).did(), &space);
    host.join(7, founder.did());
    (host, VersionSigner::new(founder, &space))
}

fn want(id: u32, file: FileId, requested: PartSelection) -> Message {
    let id = RequestId::from(id);
    Message::WantFile(WantFile {
        id,
        file,
        selection: requested,
    })
}

/// Drains a peer's messages until idle and returns the file messages.
fn drain_file_messages(host: &mut Host, peer: u64) -> Vec<Message> {
    let mut received = Vec::new();
    loop {
        run_ready(host);
        let sent = host.take_sent(peer);
        if sent.is_empty() {
            return received;
        }
        let files = sent.into_iter().filter_map(|message| match message {
            PeerMessage::Sync(message @ (Message::File(_) | Message::FileDone(_))) => Some(message),
            _ => None,
        });
        received.extend(files);
    }
}

#[test]
fn a_response_contains_stored_parts_and_lists_missing_ones() {
    let file = file_content(600_000, 14);
    let (mut host, _) = host_and_signer();
    let held = host.files.insert(&file);
    host.receive_sync(7, want(1, held.id, PartSelection::Chunks(1..=4)));
    host.receive_sync(7, want(2, held.id, PartSelection::List));
    host.receive_sync(7, want(3, named_file(b"unknown").id, PartSelection::List));
    let received = drain_file_messages(&mut host, 7);
    let mut done: Vec<_> = received
        .iter()
        .filter_map(|message| match message {
            Message::FileDone(done) => Some(done.missing.clone()),
            _ => None,
        })
        .collect();
    let beyond = vec![Part::Chunk(3), Part::Chunk(4)];
    done.sort();
    assert_eq!(done, [vec![], beyond, vec![Part::List]]);
    let mut bytes = Vec::new();
    for message in &received {
        if let Message::File(message) = message
            && matches!(message.part, Part::Chunk(_))
        {
            bytes.extend_from_slice(&message.bytes);
        }
    }
    assert_eq!(bytes, file[262_144..]);
}

#[test]
fn a_download_does_not_block_other_messages() {
    let file = file_content(16 << 20, 15);
    let (mut host, mut signer) = host_and_signer();
    let held = host.files.insert(&file);
    host.take_sent(7);
    host.receive_sync(7, want(1, held.id, PartSelection::Chunks(0..=63)));
    while host.step() {}
    // One frame may exceed the limit of 16 KiB on the backlog.
    let max = (16 << 10) + 33_000;
    let backlog = |host: &Host| {
        host.sent
            .iter()
            .map(|(_, bytes)| bytes.len())
            .sum::<usize>()
    };
    assert!((1..max).contains(&backlog(&host)));
    // The peer is not reading: file reads stop, but its messages are still handled.
    let version = signer.write(&Draft::first("a", "one"));
    host.receive_versions(7, &[version]);
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    assert!(backlog(&host) < max + 1_000);
    host.event(Event::PeerLeft { peer: PeerId(7) });
    assert!(host.files.is_idle());
}

/// Fires each host's timer if it is due within a second. Returns whether any fired.
fn fire_imminent_timers(hosts: &mut [Host]) -> bool {
    let mut fired = false;
    for host in hosts {
        let soon = host.now + 1_000;
        if let Some(wake) = host.engine.next_wake().filter(|wake| *wake < soon) {
            host.now = host.now.max(wake);
            host.event(Event::Tick);
            fired = true;
        }
    }
    fired
}

/// Connects hosts in a full mesh and checks that the first one's files reach all of them.
fn check_replication(host_count: usize, seed: u64, sizes: &[usize]) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut signer = VersionSigner::new(founder.clone(), &space);
    let dids: Vec<Did> = (0..host_count as u64)
        .map(|at| key(900 + at).did())
        .collect();
    let mut hosts: Vec<Host> = dids.iter().map(|did| Host::new(*did, &space)).collect();
    let files: Vec<Vec<u8>> = (0_u8..)
        .zip(sizes)
        .map(|(at, size)| file_content(*size, at))
        .collect();

    hosts[0].join(99, founder.did());
    for (at, file) in files.iter().enumerate() {
        let version = write_with_files(
            &mut signer,
            &Draft::first(&format!("r{at}"), "one"),
            &[named_file(file)],
        );
        hosts[0].receive_versions(99, &[version]);
    }
    hosts[0].event(Event::PeerLeft { peer: PeerId(99) });
    hosts[0].settle();
    hosts[0].sent.clear();
    for file in &files {
        hosts[0].files.insert(file);
    }

    for host in &mut hosts {
        host.shuffle(seed);
    }
    for (at, host) in hosts.iter_mut().enumerate() {
        for (other, did) in (0..).zip(&dids) {
            if at as u64 != other {
                host.join(other, *did);
            }
        }
    }

    for _ in 0..20 {
        sync_all(&mut hosts);
        while fire_imminent_timers(&mut hosts) {
            sync_all(&mut hosts);
        }
        for host in &mut hosts {
            host.now += 31_000;
            host.event(Event::Tick);
        }
    }

    for host in &hosts {
        assert_eq!(host.files.stored.len(), files.len());
        assert!(host.files.is_idle());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    #[ignore = "slow: ./test core"]
    fn every_host_gets_every_file_in_any_order(
        hosts in 2_usize..4,
        seed in any::<u64>(),
        sizes in proptest::collection::vec(1_usize..800_000, 1..6),
    ) {
        check_replication(hosts, seed, &sizes);
    }
}
