//! Sends this device's sums to one peer, and joins the pages of the peer's (05 §4, §6.2).
//!
//! A hello of the specification has at most 1,000 collections. Two peers that both state an
//! [`Extent`] exchange complete lists instead. Until the peer has stated one, a longer list is cut
//! to an excerpt.

use minca_sync::message::{
    Extent, Hello, HelloPages, Joined, MAX_HELLO_COLLECTIONS, add_checks_files, add_extent,
    fits_plain_hello, write_hello, write_hello_page,
};

use crate::replica::protocol::context::Context;
use crate::storage::local_store::LocalStore;

/// The memory limit for the collections of a hello that this device lacks, which the peer can
/// invent. A host's whole list takes less.
const MAX_UNKNOWN_NAME_BYTES: usize = 256 << 20;

/// The exchange of hellos with one peer.
#[derive(Debug, Default)]
pub(super) struct Hellos {
    /// Whether the peer's latest hello stated its extent. That can change when a host moves the
    /// connection to a node of another release.
    peer_reads_long: bool,
    /// Whether the peer has sent a hello.
    has_greeted: bool,
    /// Whether the last hello to the peer was an excerpt.
    sent_excerpt: bool,
    /// Whether [`Hellos::request`] has sent a hello that is still unanswered.
    has_requested: bool,
    pages: HelloPages,
}

impl Hellos {
    /// Adds a message of the peer to its earlier pages.
    pub(super) fn receive(&mut self, hello: Hello, store: &LocalStore) -> Joined {
        self.has_greeted = true;
        self.peer_reads_long = hello.extent.is_stated();
        let is_known = |name: &str| store.sum(name).count() > 0;
        let joined = self.pages.add(hello, MAX_UNKNOWN_NAME_BYTES, is_known);
        if matches!(joined, Joined::Hello { .. }) {
            self.has_requested = false;
        }
        joined
    }

    /// Whether the peer's hellos lack Holdfast's additions.
    pub(super) fn is_upstream(&self) -> bool {
        self.has_greeted && !self.peer_reads_long
    }

    /// Whether the peer has only an excerpt, and waits for the complete list.
    pub(super) fn owes_list(&self) -> bool {
        self.sent_excerpt && self.peer_reads_long
    }

    /// Asks for the peer's sums, unless they are already on their way.
    pub(super) fn request(&mut self, store: &LocalStore, cx: &mut Context) {
        if !std::mem::replace(&mut self.has_requested, true) {
            self.send(false, store, cx);
        }
    }

    /// Sends the sums of the collections that this device syncs. The peer does not answer a
    /// `reply`.
    pub(super) fn send(&mut self, reply: bool, store: &LocalStore, cx: &mut Context) {
        let holds = cx.holds;
        let held = || store.sums().filter(|(name, _)| holds.includes(name));
        cx.progress.note_hello(held().map(|(name, _)| name));
        let mut sums = held()
            .map(|(name, sum)| (name, sum.fingerprint()))
            .peekable();
        self.sent_excerpt =
            !self.peer_reads_long && !fits_plain_hello(held().map(|(name, _)| name));

        if !self.peer_reads_long {
            let extent = if self.sent_excerpt {
                Extent::Excerpt
            } else {
                Extent::WHOLE
            };
            return cx.send(|out| {
                write_hello(out, holds, sums.take(MAX_HELLO_COLLECTIONS), reply);
                add_extent(out, extent);
                add_checks_files(out);
            });
        }

        for index in 0.. {
            cx.send(|out| {
                write_hello_page(out, holds, &mut sums, index, reply);
                add_checks_files(out);
            });
            if sums.peek().is_none() {
                break;
            }
        }
    }
}
