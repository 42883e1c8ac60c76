//! Checks whether a peer has a file by requesting its chunk list. A host may answer without the
//! list.

use std::collections::{BTreeMap, BTreeSet};

use minca_record::files::{FileId, FileRef};
use minca_sync::files::{FetchProgress, FileFetch};
use minca_sync::message::{FileBytes, FileDone, PartSelection};

use super::request_parts;
use crate::replica::protocol::context::Context;

/// A later "missing" proves nothing, because a host also gives that answer to a request that it
/// could not handle within 20 s.
pub(crate) const CONCLUSIVE_ANSWER_MS: u64 = 15_000;

/// The file probes sent to one peer and their results.
#[derive(Debug, Default)]
pub(in crate::replica::protocol) struct Probes {
    /// Each request and the time it was sent.
    in_flight: BTreeMap<FileId, (FileFetch, u64)>,
    available: BTreeSet<FileId>,
    /// The files that the peer reported as missing in its answer to the latest probe.
    missing: BTreeSet<FileId>,
}

impl Probes {
    /// Sends a probe, unless one is already in flight for the file.
    pub(in crate::replica::protocol) fn start(&mut self, reference: FileRef, cx: &mut Context) {
        self.missing.remove(&reference.id);
        let send = || (request_parts(reference, PartSelection::Probe, cx), cx.now);
        self.in_flight.entry(reference.id).or_insert_with(send);
    }

    /// Returns whether a probe found the file at the peer.
    pub(in crate::replica::protocol) fn is_available(&self, file: &FileId) -> bool {
        self.available.contains(file)
    }

    /// Returns whether the peer answered the latest probe in time, and lacks the file.
    pub(in crate::replica::protocol) fn is_missing(&self, file: &FileId) -> bool {
        self.missing.contains(file)
    }

    /// Returns whether a probe awaits its answer.
    pub(in crate::replica::protocol) fn is_pending(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(in crate::replica::protocol) fn is_pending_for(&self, file: &FileId) -> bool {
        self.in_flight.contains_key(file)
    }

    pub(in crate::replica::protocol) fn on_file(&mut self, message: FileBytes) {
        let file = message.file;
        if let Some((fetch, _)) = self.in_flight.get_mut(&file)
            && let FetchProgress::Complete { .. } = fetch.receive(message, None)
        {
            self.available.insert(file);
        }
    }

    pub(in crate::replica::protocol) fn on_file_done(&mut self, message: &FileDone, cx: &Context) {
        let Some((fetch, sent_at)) = self.in_flight.get(&message.file) else {
            return;
        };
        if fetch.finish(message).is_none() {
            return;
        }
        if message.missing.is_empty() {
            self.available.insert(message.file);
        } else if !message.is_slowed && cx.now.saturating_sub(*sent_at) < CONCLUSIVE_ANSWER_MS {
            self.missing.insert(message.file);
        }
        self.in_flight.remove(&message.file);
    }

    pub(in crate::replica::protocol) fn expire(&mut self, cx: &Context) {
        self.in_flight
            .retain(|_, (_, sent_at)| !cx.is_expired(*sent_at));
    }
}
