//! Checks whether a peer has a file by requesting its chunk list and discarding the data.

use std::collections::{BTreeMap, BTreeSet};

use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use minca_sync::files::{FetchProgress, FileFetch};
use minca_sync::message::{
    FileBytes, FileDone, PartSelection, RequestId, WantFile, write_want_file,
};

use super::super::{Effect, SyncMachine};

/// The file probes sent to one peer and their results.
#[derive(Debug, Default)]
pub(in super::super) struct Probes {
    /// Each request and the time it was sent.
    in_flight: BTreeMap<FileId, (FileFetch, u64)>,
    available: BTreeSet<FileId>,
}

impl Probes {
    pub(super) fn on_file(&mut self, message: FileBytes) {
        let file = message.file;
        if let Some((fetch, _)) = self.in_flight.get_mut(&file)
            && let FetchProgress::Complete { .. } = fetch.receive(message, None)
        {
            self.available.insert(file);
        }
    }

    pub(super) fn on_file_done(&mut self, message: &FileDone) {
        self.in_flight
            .retain(|_, (fetch, _)| fetch.finish(message).is_none());
    }

    pub(super) fn expire(&mut self, is_expired: impl Fn(u64) -> bool) {
        self.in_flight
            .retain(|_, (_, sent_at)| !is_expired(*sent_at));
    }
}

impl SyncMachine {
    /// Asks a peer whether it has a complete file, unless a probe is already in flight. Hosts and
    /// this client serve the chunk list only for complete files.
    pub fn probe_file(&mut self, peer_did: Did, reference: FileRef) -> Vec<Effect> {
        if let Some(peer) = self.peers.get_mut(&peer_did)
            && !peer.probes.in_flight.contains_key(&reference.id)
        {
            self.last_request_id += 1;
            let want = WantFile {
                id: RequestId::from(self.last_request_id),
                file: reference.id,
                selection: PartSelection::List,
            };
            let mut payload = Vec::new();
            write_want_file(&mut payload, want.id, &reference.id, &want.selection);
            let fetch = FileFetch::new(want, reference.size);
            peer.probes
                .in_flight
                .insert(reference.id, (fetch, self.now));
            self.send(peer_did, payload);
        }
        self.take_effects()
    }

    /// Returns whether a [probe](SyncMachine::probe_file) on this connection found the file at the
    /// peer.
    pub fn peer_has_file(&self, peer_did: &Did, file: &FileId) -> bool {
        let peer = self.peers.get(peer_did);
        peer.is_some_and(|peer| peer.probes.available.contains(file))
    }
}
