//! Replies to `want-file` (05 §16.6).
//!
//! The reference client abandons a request after 5 s without a frame or 30 s in total, and ignores
//! a peer for ten minutes if a request got no frame at all. So requests bypass the peer's inbox,
//! replies are short and interleaved, and a request that is waiting for anything (the bucket, a
//! rate limit, other replies, a backlog of versions) gets empty `file` frames as keepalives.

use std::collections::VecDeque;

use bytes::Bytes;
use minca_record::did::Did;
use minca_record::files::CHUNK_SIZE;
use minca_sync::envelope::write_sync;
use minca_sync::message::{MAX_FILE_BYTES, Part, WantFile, write_file_bytes, write_file_done};

use super::event::{FileEffect, FileRead};
use crate::Engine;
use crate::cpu_limiter::CPU_LIMIT;
use crate::event::{Effect, JobId, Metric, Millis, PeerId};

/// Replies streamed concurrently to one peer. With more, none might complete a chunk in time on a
/// slow link.
const MAX_ACTIVE: usize = 4;

/// Idle time after which a request gets a keepalive. The rest of the client's 5 s is left for a
/// large message that is already being written to the socket.
const KEEPALIVE_AFTER: Millis = 1_000;

/// A reply starts no chunk this long after its request, and gives up on one that stalls this long.
const REPLY_TIMEOUT: Millis = 20_000;

/// Granularity of the two timers above.
const SWEEP_INTERVAL: Millis = 500;

/// An encoded `file` message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileFrame {
    message: Bytes,
    /// Part and byte offset of the following frame.
    next: (Part, u64),
}

/// Encodes `bytes`, which start at byte `offset` of `part`, as messages from the host `node`.
pub fn file_frames(
    node: &Did,
    want: &WantFile,
    part: Part,
    mut offset: u64,
    bytes: &[u8],
) -> Vec<FileFrame> {
    let frames = bytes.chunks(MAX_FILE_BYTES).map(|piece| {
        let message = file_message(node, want, (part, offset), piece);
        offset += piece.len() as u64;
        let next = match part {
            Part::Chunk(index) if offset == CHUNK_SIZE => (Part::Chunk(index + 1), 0),
            _ => (part, offset),
        };
        FileFrame { message, next }
    });
    frames.collect()
}

fn file_message(node: &Did, want: &WantFile, (part, offset): (Part, u64), bytes: &[u8]) -> Bytes {
    write_sync(node, |out| {
        write_file_bytes(out, want.id, &want.file, part, offset, bytes)
    })
    .into()
}

/// A peer's open file requests.
#[derive(Debug, Default)]
pub(crate) struct Downloads {
    /// Not started yet, oldest first.
    queued: VecDeque<Reply>,
    /// Being streamed, in round-robin order.
    active: VecDeque<Reply>,
    /// A rate limit delays the next reply until then.
    throttled_until: Option<Millis>,
    sweep_at: Option<Millis>,
}

/// The state of one reply.
#[derive(Debug)]
struct Reply {
    want: WantFile,
    job: JobId,
    requested_at: Millis,
    expires_at: Millis,
    last_frame_at: Millis,
    /// Part and byte offset that the peer expects next.
    next: (Part, u64),
    is_reading: bool,
    /// Read and not sent yet.
    ready: VecDeque<FileFrame>,
    /// Set when reading has ended: the parts that will not be sent.
    missing: Option<Vec<Part>>,
}

impl Reply {
    fn next_frame(&mut self, now: Millis) -> Option<Bytes> {
        let frame = self.ready.pop_front()?;
        self.next = frame.next;
        self.last_frame_at = now;
        let is_between_chunks = self.next.1 == 0;
        self.expires_at = REPLY_TIMEOUT
            + if is_between_chunks {
                self.requested_at
            } else {
                now
            };
        Some(frame.message)
    }

    fn is_complete(&self) -> bool {
        self.ready.is_empty() && self.missing.is_some()
    }

    fn is_over(&self, now: Millis) -> bool {
        self.is_complete() || self.expires_at <= now
    }
}

impl Downloads {
    /// When the next timer fires.
    pub(crate) fn due(&self) -> Option<Millis> {
        let timers = [self.throttled_until, self.sweep_at];
        timers.into_iter().flatten().min()
    }

    /// Approximate memory use in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let ready = self.active.iter().flat_map(|reply| &reply.ready);
        let slots = self.queued.capacity() + self.active.capacity();
        ready.map(|frame| frame.message.len()).sum::<usize>() + slots * size_of::<Reply>()
    }

    fn len(&self) -> usize {
        self.queued.len() + self.active.len()
    }
}

impl Engine {
    /// Queues a file request, or reports everything as missing if the peer has too many open.
    pub(crate) fn answer_file(&mut self, id: PeerId, want: WantFile, now: Millis) {
        let job = self.next_job();
        let (Some(peer), Some(first)) = (self.peers.get_mut(&id), want.selection.parts().next())
        else {
            return;
        };
        if peer.serving.len() >= self.config.max_open_file_requests {
            self.record(Metric::Limited("file_requests"));
            let missing: Vec<Part> = want.selection.parts().collect();
            return self.send_file_done(id, &want, &missing);
        }
        peer.serving.queued.push_back(Reply {
            want,
            job,
            requested_at: now,
            expires_at: now + REPLY_TIMEOUT,
            last_frame_at: now,
            next: (first, 0),
            is_reading: false,
            ready: VecDeque::new(),
            missing: None,
        });
        self.to_poll.insert(id);
    }

    /// Advances a peer's replies as far as its socket and rate limits allow.
    pub(crate) fn serve_files(&mut self, id: PeerId, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let due = peer.serving.due();
        if due.is_none() && peer.serving.len() == 0 {
            return;
        }
        let mut serving = std::mem::take(&mut peer.serving);
        self.send_frames(id, &mut serving, now);
        self.finish_replies(id, &mut serving, now);
        self.start_replies(id, &mut serving, now);
        self.read_ahead(id, &mut serving);
        if serving.sweep_at.is_some_and(|at| at <= now) {
            self.send_keepalives(id, &mut serving, now);
        }
        serving.sweep_at = (serving.len() > 0).then(|| (now + 1).next_multiple_of(SWEEP_INTERVAL));
        self.is_wake_stale |= serving.due() != due;
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.serving = serving;
        }
    }

    /// Sends data only while the socket is nearly drained, so that files never delay sync.
    fn send_frames(&mut self, id: PeerId, serving: &mut Downloads, now: Millis) {
        let can_send = |reply: &Reply| !reply.ready.is_empty() && !reply.is_over(now);
        while let Some(peer) = self.peers.get(&id)
            && peer.backlog < self.config.file_backlog_bytes
            && let Some(index) = serving.active.iter().position(can_send)
            && let Some(mut reply) = serving.active.remove(index)
        {
            if let Some(message) = reply.next_frame(now) {
                self.send_priority(id, message);
            }
            serving.active.push_back(reply);
        }
    }

    fn finish_replies(&mut self, id: PeerId, serving: &mut Downloads, now: Millis) {
        while let Some(index) = serving.active.iter().position(|reply| reply.is_over(now))
            && let Some(reply) = serving.active.remove(index)
        {
            self.emit_file_effect(FileEffect::Close { job: reply.job });
            self.finish_reply(id, reply);
        }
        while let Some(reply) = serving.queued.pop_front_if(|reply| reply.is_over(now)) {
            self.finish_reply(id, reply);
        }
    }

    fn finish_reply(&mut self, id: PeerId, reply: Reply) {
        let missing = if reply.is_complete() {
            reply.missing.unwrap_or_default()
        } else {
            self.record(Metric::Limited("file_reply_timeout"));
            let asked = reply.want.selection.parts();
            asked.filter(|part| *part >= reply.next.0).collect()
        };
        self.send_file_done(id, &reply.want, &missing);
    }

    fn start_replies(&mut self, id: PeerId, serving: &mut Downloads, now: Millis) {
        let was_throttled = serving.throttled_until.take().is_some();
        while serving.active.len() < MAX_ACTIVE && !serving.queued.is_empty() {
            let requester = self.requester(id);
            let Some(peer) = self.peers.get_mut(&id) else {
                return;
            };
            let by_rate = (peer.rates.file_wants.free_at(), "request_rate");
            let (free_at, limit) = by_rate.max((self.cpu.free_at(&requester), CPU_LIMIT));
            if free_at > now {
                serving.throttled_until = Some(free_at);
                if !was_throttled {
                    self.record(Metric::Limited(limit));
                }
                return;
            }
            peer.rates.file_wants.charge(1, now);
            let Some(mut reply) = serving.queued.pop_front() else {
                return;
            };
            self.emit_file_effect(FileEffect::Open {
                principal: requester.principal,
                peer: id,
                job: reply.job,
                want: WantFile {
                    selection: reply.want.selection.capped(),
                    ..reply.want
                },
            });
            reply.is_reading = true;
            serving.active.push_back(reply);
        }
    }

    fn read_ahead(&mut self, id: PeerId, serving: &mut Downloads) {
        for reply in &mut serving.active {
            if reply.ready.is_empty() && !reply.is_reading {
                reply.is_reading = true;
                let job = reply.job;
                self.emit_file_effect(FileEffect::Read { peer: id, job });
            }
        }
    }

    fn send_keepalives(&mut self, id: PeerId, serving: &mut Downloads, now: Millis) {
        for reply in serving.active.iter_mut().chain(&mut serving.queued) {
            if reply.last_frame_at + KEEPALIVE_AFTER <= now {
                reply.last_frame_at = now;
                self.send_priority(id, file_message(&self.node, &reply.want, reply.next, &[]));
            }
        }
    }

    fn send_file_done(&mut self, id: PeerId, want: &WantFile, missing: &[Part]) {
        let message = self.enveloped(|out| write_file_done(out, want.id, &want.file, missing));
        self.send_priority(id, message);
    }

    /// Every frame of a reply has priority, which keeps them in order among themselves.
    fn send_priority(&mut self, id: PeerId, message: Bytes) {
        if let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.is_open()) {
            peer.backlog += message.len();
            self.effects
                .push(Effect::SendPriority { peer: id, message });
        }
    }

    /// Applies the result of a read, unless the reply has already ended.
    pub(super) fn file_read(&mut self, id: PeerId, job: JobId, read: FileRead) {
        let peer = self.peers.get_mut(&id);
        let mut active = peer.into_iter().flat_map(|peer| &mut peer.serving.active);
        let Some(reply) = active.find(|reply| reply.job == job) else {
            return;
        };
        reply.is_reading = false;
        reply.missing = read.missing;
        if let Some(missing) = &mut reply.missing {
            let capped = reply.want.selection.capped();
            missing.extend(
                reply
                    .want
                    .selection
                    .parts()
                    .filter(|part| !capped.includes(*part)),
            );
        }
        let bytes = read.messages.iter().map(|frame| frame.message.len()).sum();
        reply.ready.extend(read.messages);
        self.charge_file_bytes(id, bytes);
        self.to_poll.insert(id);
    }

    /// Drops the requests of a peer that left or may no longer be sent anything.
    pub(crate) fn stop_serving(&mut self, id: PeerId) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        for reply in std::mem::take(&mut peer.serving).active {
            self.emit_file_effect(FileEffect::Close { job: reply.job });
        }
    }
}
