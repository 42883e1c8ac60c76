//! Files served to peers, between everything else (05 §16.6), and hosts that give each other
//! theirs.

use crate::support::files::{named, run, stored, write};
use crate::support::host::{Host, talk_all};
use engine::{EngineConfig, Event, PeerId, PeerMessage};
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::message::{Asked, Message, Part, RequestId, WantFile};
use proptest::prelude::*;
use testkit::pen::{Draft, Pen, key, space};

/// A host, and somebody who writes to it as its peer 7.
fn host_and_pen() -> (Host, Pen) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(901).did(), &space);
    host.join(7, founder.did());
    (host, Pen::new(founder, &space))
}

fn want(id: u32, file: FileId, asked: Asked) -> Message {
    let id = RequestId::from(id);
    Message::WantFile(WantFile { id, file, asked })
}

/// The messages about files that a peer got, as its bytes are taken.
fn heard(host: &mut Host, peer: u64) -> Vec<Message> {
    let mut heard = Vec::new();
    loop {
        run(host);
        let sent = host.take_sent(peer);
        if sent.is_empty() {
            return heard;
        }
        let files = sent.into_iter().filter_map(|message| match message {
            PeerMessage::Sync(message @ (Message::File(_) | Message::FileDone(_))) => Some(message),
            _ => None,
        });
        heard.extend(files);
    }
}

#[test]
fn a_request_is_answered_with_what_is_held_and_what_is_missing() {
    let file = stored(600_000, 14);
    let (mut host, _) = host_and_pen();
    let held = host.files.hold(&file);
    host.hear_sync(7, want(1, held.id, Asked::Chunks(1..=4)));
    host.hear_sync(7, want(2, held.id, Asked::List));
    host.hear_sync(7, want(3, named(b"unknown").id, Asked::List));
    let heard = heard(&mut host, 7);
    let mut done: Vec<_> = heard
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
    for message in &heard {
        if let Message::File(message) = message
            && matches!(message.part, Part::Chunk(_))
        {
            bytes.extend_from_slice(&message.bytes);
        }
    }
    assert_eq!(bytes, file[262_144..]);
}

#[test]
fn a_file_never_keeps_other_messages_waiting() {
    let file = stored(16 << 20, 15);
    let (mut host, mut pen) = host_and_pen();
    let held = host.files.hold(&file);
    host.take_sent(7);
    host.hear_sync(7, want(1, held.id, Asked::Chunks(0..=63)));
    while host.step() {}
    let most = EngineConfig::default().file_bytes_ahead + 33_000;
    let ahead = |host: &Host| {
        host.sent
            .iter()
            .map(|(_, bytes)| bytes.len())
            .sum::<usize>()
    };
    assert!((1..most).contains(&ahead(&host)));
    // It takes nothing: no more is read for it, and what it says is handled.
    let version = pen.write(&Draft::first("a", "one"));
    host.hear_versions(7, &[version]);
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    assert!(ahead(&host) < most + 1_000);
    host.event(Event::PeerLeft { peer: PeerId(7) });
    assert!(host.files.is_quiet());
}

/// Lets each host do what it has due within a second. Whether any had something.
fn do_what_is_due_soon(hosts: &mut [Host]) -> bool {
    let mut any = false;
    for host in hosts {
        let soon = host.now + 1_000;
        if let Some(wake) = host.engine.next_wake().filter(|wake| *wake < soon) {
            host.now = host.now.max(wake);
            host.event(Event::Tick);
            any = true;
        }
    }
    any
}

/// Hosts that are peers of each other, of which the first holds files.
fn spread(hosts: usize, seed: u64, sizes: &[usize]) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut pen = Pen::new(founder.clone(), &space);
    let dids: Vec<Did> = (0..hosts as u64).map(|at| key(900 + at).did()).collect();
    let mut all: Vec<Host> = dids.iter().map(|did| Host::new(*did, &space)).collect();
    let files: Vec<Vec<u8>> = (0_u8..)
        .zip(sizes)
        .map(|(at, size)| stored(*size, at))
        .collect();
    all[0].join(99, founder.did());
    for (at, file) in files.iter().enumerate() {
        let version = write(
            &mut pen,
            &Draft::first(&format!("r{at}"), "one"),
            &[named(file)],
        );
        all[0].hear_versions(99, &[version]);
    }
    all[0].event(Event::PeerLeft { peer: PeerId(99) });
    all[0].settle();
    all[0].sent.clear();
    for file in &files {
        all[0].files.hold(file);
    }
    for host in &mut all {
        host.shuffle(seed);
    }
    for (at, host) in all.iter_mut().enumerate() {
        for (other, did) in (0..).zip(&dids) {
            if at as u64 != other {
                host.join(other, *did);
            }
        }
    }
    for _ in 0..20 {
        talk_all(&mut all);
        while do_what_is_due_soon(&mut all) {
            talk_all(&mut all);
        }
        for host in &mut all {
            host.now += 31_000;
            host.event(Event::Tick);
        }
    }
    for host in &all {
        assert_eq!(host.files.kept.len(), files.len());
        assert!(host.files.is_quiet());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn whatever_the_order_every_host_gets_every_file(
        hosts in 2_usize..4,
        seed in any::<u64>(),
        sizes in proptest::collection::vec(1_usize..800_000, 1..6),
    ) {
        spread(hosts, seed, &sizes);
    }
}
