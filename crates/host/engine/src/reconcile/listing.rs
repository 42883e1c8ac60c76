//! Decides which collections a hello lists for a peer, and writes it (05 §4).
//!
//! A peer treats a collection that a hello omits as empty. Only 1,000 collections fit in a hello of
//! the specification, so a larger space needs a [`Format`] for each kind of peer.

use minca_sync::message::{
    Extent, Holds, add_extent, add_restoring, fits_plain_hello, write_hello, write_hello_page,
};

use super::collections::Collections;
use crate::config::EngineConfig;
use crate::connection::PeerIo;
use crate::ingest::Ingest;
use crate::ticket::Interests;

/// How the host lists its collections for one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// One message with every collection.
    Whole,
    /// One message with the collections that a partial copy holds.
    Held,
    /// Every collection that the peer holds, in as many pages as they need.
    Pages,
    /// As many collections as every peer accepts, for a peer that has sent no hello.
    Excerpt,
    /// No hello. The reference client would reconcile each collection that an excerpt omits, after
    /// every excerpt. The host initiates all sessions instead.
    Silent,
}

/// A hello of which some pages have yet to be sent.
#[derive(Debug)]
struct Unfinished {
    reply: bool,
    is_restoring: bool,
    index: u64,
    /// The last collection on the previous page.
    after: Option<String>,
}

impl Unfinished {
    fn new(reply: bool, ingest: &Ingest) -> Unfinished {
        Unfinished {
            reply,
            is_restoring: ingest.restore_wait().is_loading_versions(),
            index: 0,
            after: None,
        }
    }
}

/// The hellos that are being sent to one peer.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Whether the peer's interests come from a hello.
    pub(super) knows_peer: bool,
    /// Whether the peer's last hello had more collections than it can read itself.
    pub(super) is_peer_over_limit: bool,
    unfinished: Option<Unfinished>,
    /// The `reply` flag of a hello that follows the unfinished one.
    queued: Option<bool>,
}

impl Listing {
    pub(super) fn format(
        &self,
        peer: &Interests,
        collections: &Collections,
        holds: &Holds,
    ) -> Format {
        let fits = |held| fits_plain_hello(collections.names([holds, held]));
        if peer.reads_long_hellos {
            Format::Pages
        } else if self.is_peer_over_limit {
            Format::Silent
        } else if fits(&Holds::All) {
            // A partial copy may begin to hold a collection while a hello is in transit, and would
            // take that collection for empty if it were omitted.
            Format::Whole
        } else if fits(&peer.holds) {
            Format::Held
        } else if self.knows_peer {
            Format::Silent
        } else {
            Format::Excerpt
        }
    }

    /// Sends a hello, or as many of its pages as the backlog allows.
    pub(super) fn send(
        &mut self,
        format: Format,
        reply: bool,
        peer: &Interests,
        io: &mut PeerIo<'_>,
        collections: &Collections,
        ingest: &Ingest,
    ) {
        let holds = ingest.filter().holds();
        let is_restoring = ingest.restore_wait().is_loading_versions();
        let mut send = |sums: Vec<(&str, [u8; 16])>, extent| {
            io.send(|buffer| {
                write_hello(buffer, holds, sums, reply);
                add_extent(buffer, extent);
                if is_restoring {
                    add_restoring(buffer);
                }
            });
        };

        match format {
            Format::Silent => {}
            Format::Whole | Format::Held => {
                let held = match format {
                    Format::Held => &peer.holds,
                    _ => &Holds::All,
                };
                let sums = collections.fingerprints([holds, held], peer.depth, None);
                send(sums.collect(), Extent::WHOLE);
            }
            Format::Pages if self.unfinished.is_some() => {
                self.queued = Some(reply && self.queued.unwrap_or(true));
            }
            Format::Pages => self.unfinished = Some(Unfinished::new(reply, ingest)),
            Format::Excerpt => send(collections.excerpt(holds, peer.depth), Extent::Excerpt),
        }
    }

    /// Sends the next pages of the unfinished hello, until the socket is behind.
    pub(super) fn send_pages(
        &mut self,
        peer: &Interests,
        io: &mut PeerIo<'_>,
        collections: &Collections,
        ingest: &Ingest,
        config: &EngineConfig,
    ) {
        let holds = ingest.filter().holds();
        while let Some(hello) = &mut self.unfinished
            && (hello.index == 0 || !io.is_backlogged(config))
        {
            let after = hello.after.take();
            let sums = collections.fingerprints([holds, &peer.holds], peer.depth, after.as_deref());
            let mut sums = sums.peekable();
            io.send(|buffer| {
                let end = write_hello_page(buffer, holds, &mut sums, hello.index, hello.reply);
                hello.after = end.map(str::to_owned);
                if hello.is_restoring {
                    add_restoring(buffer);
                }
            });

            hello.index += 1;
            if hello.after.is_none() {
                self.unfinished = self
                    .queued
                    .take()
                    .map(|reply| Unfinished::new(reply, ingest));
            }
        }
    }

    /// Whether pages remain to be sent.
    pub(super) fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    pub(super) fn cancel(&mut self) {
        self.unfinished = None;
        self.queued = None;
    }
}
