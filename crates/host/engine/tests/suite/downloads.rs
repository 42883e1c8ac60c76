//! Downloads by a client with the reference client's timeouts, over a simulated 3 Mbit/s link.

use std::collections::VecDeque;

use engine::{Effect, EngineConfig, Event, FileEffect, Millis, PeerId, PeerMessage};
use minca_record::files::FileRef;
use minca_sync::message::{Message, Want};
use testkit::file_client::FileClient;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

use crate::support::files::{file_content, run_ready};
use crate::support::host::{Host, parse_message};

const PEER: u64 = 7;
const BYTES_PER_MILLI: usize = 375;

struct Simulation {
    host: Host,
    signer: VersionSigner,
    client: FileClient,
    /// Messages queued at the front-end, with their lengths.
    queue: VecDeque<(PeerMessage, usize)>,
    /// The message being written, and when it will have arrived.
    writing: Option<((PeerMessage, usize), Millis)>,
}

impl Simulation {
    fn new(config: EngineConfig) -> Simulation {
        let space = space(&[&key(1)], &[]);
        let mut host = Host::with_config(key(901).did(), &space, config);
        host.join(PEER, key(1).did());
        Simulation {
            host,
            signer: VersionSigner::new(key(1), &space),
            client: FileClient::connected(),
            queue: VecDeque::new(),
            writing: None,
        }
    }

    fn download(&mut self, size: usize, delay: Millis) -> FileRef {
        let file = self.host.files.insert(&file_content(size, 1));
        self.client.open(file, self.host.now + delay);
        file
    }

    /// Advances by a millisecond, leaving the effects that match `is_stalled` pending.
    fn step(&mut self, is_stalled: impl Fn(&Effect) -> bool) {
        let host = &mut self.host;
        host.now += 1;
        let now = host.now;
        if let Some(((message, bytes), _)) = self.writing.take_if(|(_, at)| *at <= now) {
            let peer = PeerId(PEER);
            host.event(Event::Credit { peer, bytes });
            if let PeerMessage::Sync(message) = message {
                self.client.receive(message, now);
            }
        }
        for want in self.client.poll(now) {
            host.receive_sync(PEER, Message::WantFile(want));
        }
        if host.engine.next_wake().is_some_and(|at| at <= now) {
            host.event(Event::Tick);
        }
        host.run_except(is_stalled);
        self.queue.extend(
            host.sent
                .drain(..)
                .map(|(_, bytes)| (parse_message(&bytes), bytes.len())),
        );
        if self.writing.is_none() {
            let priority = self.queue.iter().position(|(message, _)| {
                matches!(
                    message,
                    PeerMessage::Sync(Message::File(_) | Message::FileDone(_))
                )
            });
            self.writing = self.queue.remove(priority.unwrap_or(0)).map(|next| {
                let duration = next.1.div_ceil(BYTES_PER_MILLI) as Millis;
                (next, now + duration)
            });
        }
    }

    fn stall(&mut self, duration: Millis, is_stalled: fn(&Effect) -> bool) {
        (0..duration).for_each(|_| self.step(is_stalled));
    }

    #[track_caller]
    fn completes_within(&mut self, file: &FileRef, duration: Millis) {
        let deadline = self.host.now + duration;
        while !self.client.has(file) {
            assert!(self.host.now < deadline, "the download is incomplete");
            self.step(|_| false);
        }
        assert_eq!(self.client.failures().timeouts, 0);
    }
}

fn is_bucket_read(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::File(FileEffect::Open { .. } | FileEffect::Read { .. })
    )
}

#[test]
#[ignore = "slow: ./test core"]
fn twenty_mebibytes_and_a_second_file_arrive_at_link_speed() {
    let mut sim = Simulation::new(EngineConfig::default());
    let film = sim.download(20 << 20, 0);
    let thumbnail = sim.download(50_000, 8_000);
    sim.completes_within(&thumbnail, 8_600);
    // The encoded film alone takes 75 s.
    sim.completes_within(&film, 69_000);
    assert_eq!(sim.client.failures().empty_replies, 0);
    // One bucket request per MiB, one for the chunk list and one for the thumbnail.
    assert_eq!(sim.host.files.opened, 22);
}

#[test]
fn a_slow_bucket_delays_a_reply_and_a_hung_one_ends_it() {
    // Before the first frame, and in the middle of a reply.
    for head_start in [0, 300] {
        for (stall, timeouts) in [(12_000, 0), (31_000, 1)] {
            let mut sim = Simulation::new(EngineConfig::default());
            let file = sim.download(600_000, 0);
            sim.stall(head_start, |_| false);
            sim.stall(stall, is_bucket_read);
            sim.completes_within(&file, 10_000);
            assert_eq!(sim.host.limit_hits("file_reply_timeout"), timeouts);
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn rate_limits_delay_replies_without_silence() {
    let by_requests = EngineConfig {
        file_wants_per_minute: 2,
        ..EngineConfig::default()
    };
    let by_work = EngineConfig {
        cpu_micros_per_minute: 700,
        ..EngineConfig::default()
    };
    for (config, limit) in [(by_requests, "request_rate"), (by_work, "cpu")] {
        let mut sim = Simulation::new(config);
        let file = sim.download(3 << 20, 0);
        sim.completes_within(&file, 200_000);
        assert!(sim.host.limit_hits(limit) > 0, "{limit}");
    }
}

#[test]
fn requests_beyond_the_limit_are_refused_at_once_and_succeed_on_retry() {
    // A peer may have 128 requests open.
    let count = 128 + 10;
    let mut sim = Simulation::new(EngineConfig::default());
    let files: Vec<_> = (0..count).map(|n| sim.download(25_000 + n, 0)).collect();
    for file in &files {
        sim.completes_within(file, 16_000);
    }
    assert_eq!(sim.client.failures().empty_replies, 10);
    assert_eq!(sim.host.limit_hits("file_requests"), 10);
}

#[test]
fn a_request_does_not_wait_for_the_peers_upload_to_commit() {
    let mut sim = Simulation::new(EngineConfig::default());
    let version = sim.signer.write(&Draft::first("a", "one"));
    sim.host.receive_versions(PEER, &[version]);
    let file = sim.download(50_000, 0);
    sim.stall(1_000, |effect| matches!(effect, Effect::Commit { .. }));
    assert!(sim.client.has(&file) && sim.host.commits == 0);
}

#[test]
fn a_request_survives_a_backlog_of_versions() {
    let mut sim = Simulation::new(EngineConfig::default());
    let text = "x".repeat(100_000);
    let versions: Vec<_> = (0..10)
        .map(|n| sim.signer.write(&Draft::first(&format!("r{n}"), &text)))
        .collect();
    sim.host.receive_versions(PEER, &versions);
    for id in 0..6 {
        let id = id.into();
        let ids = versions.iter().map(version_id).collect();
        sim.host.receive_sync(PEER, Message::Want(Want { id, ids }));
    }
    run_ready(&mut sim.host);
    let backlog: usize = sim.host.sent.iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(backlog > 15_000 * BYTES_PER_MILLI);
    let file = sim.download(50_000, 100);
    sim.completes_within(&file, 18_000);
}
