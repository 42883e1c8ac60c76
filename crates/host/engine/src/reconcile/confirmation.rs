//! Keeps the reference client from counting a write as kept that the host has not stored (05 §9).
//!
//! `stored` and matching sums are always accurate. But that client also confirms all its writes to
//! a collection when its last request for the collection is answered. Hence one rule:
//!
//! **The host completes a client's last request for a collection only while it knows of no version
//! there that the client has and the host has not stored.** [`PeerSync::could_confirm`] decides.
//!
//! - A `reconcile` is reversed instead (`reversal`).
//! - A `want` gets its versions in a message that names no request. The host cannot tell which
//!   `want` is the last, so it withholds the id of the latest, and releases it when the next
//!   arrives or the version is stored. Otherwise the request expires, which confirms nothing.
//!
//! A write that is still in transit is unknown. Where a ceiling may discard it, the host therefore
//! reverses every session of that client, which then needs no `want` to download.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use minca_sync::message::{Message, RequestId, write_versions};

use super::PeerSync;
use super::gaps::{CLIENT_WANTS, digest};
use crate::claims;
use crate::connection::PeerIo;
use crate::event::Millis;
use crate::ingest::Ingest;

/// Unstored versions remembered per connection. Beyond that, every collection counts as affected.
const MAX_UNSTORED: usize = 10_000;

/// The reference client has given up on a request after this long.
const WANT_LIFETIME: Millis = 60_000;

/// No further id is remembered once the collections' names have this many bytes.
const MAX_WITHHELD_NAME_BYTES: usize = 256 << 10;

/// Approximate memory per version or request, without a name.
const ENTRY_BYTES: usize = 96;

/// The versions that one peer has sent and the host has not stored: those in its inbox or being
/// ingested, and those that wait, were refused or were discarded.
#[derive(Debug, Default)]
pub(super) struct Unstored {
    /// The [`digest`] of each version's collection.
    versions: HashMap<ContentId, u64>,
    /// The number of versions, by that digest.
    counts: HashMap<u64, usize>,
    has_overflowed: bool,
}

impl Unstored {
    pub(super) fn insert(&mut self, id: ContentId, collection: &str) {
        if self.versions.len() >= MAX_UNSTORED {
            self.has_overflowed = true;
        } else if let Entry::Vacant(entry) = self.versions.entry(id) {
            let collection = *entry.insert(digest(&collection));
            *self.counts.entry(collection).or_default() += 1;
        }
    }

    fn remove(&mut self, id: &ContentId) {
        if let Some(collection) = self.versions.remove(id)
            && let Entry::Occupied(mut count) = self.counts.entry(collection)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Whether a version of `collection` may be unstored, or of any collection if it is `None`.
    fn affects(&self, collection: Option<&str>) -> bool {
        self.has_overflowed
            || match collection {
                Some(name) => self.counts.contains_key(&digest(&name)),
                None => !self.versions.is_empty(),
            }
    }

    /// Records that the peer's hello shows no difference, so that no forgotten version is unstored.
    pub(super) fn on_level(&mut self) {
        self.has_overflowed = false;
    }

    /// Approximate heap memory in bytes.
    pub(super) fn memory(&self) -> usize {
        self.versions.len() * ENTRY_BYTES
    }
}

/// A `want` whose versions were sent without its id.
#[derive(Debug)]
struct WithheldWant {
    request: RequestId,
    /// `None` if the host has none of the requested versions.
    collection: Option<Box<str>>,
    expires_at: Millis,
}

/// One peer's withheld ids, oldest first.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    wants: Vec<WithheldWant>,
}

impl Withheld {
    pub(super) fn is_empty(&self) -> bool {
        self.wants.is_empty()
    }

    /// Whether the open requests may leave the client no slot for a download.
    pub(super) fn fills_slots(&self) -> bool {
        self.wants.len() + 1 >= CLIENT_WANTS
    }

    pub(super) fn next_expiry(&self) -> Option<Millis> {
        self.wants.first().map(|want| want.expires_at)
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.wants.retain(|want| now < want.expires_at);
    }

    /// Approximate heap memory in bytes.
    pub(super) fn memory(&self) -> usize {
        let names = self.wants.iter().flat_map(|want| &want.collection);
        self.wants.len() * ENTRY_BYTES + names.map(|name| name.len()).sum::<usize>()
    }

    /// Leaves `request` open, and completes the previous one for the collection. That answer
    /// confirms nothing, because it is not the last.
    pub(super) fn insert(
        &mut self,
        request: RequestId,
        collection: Option<&str>,
        io: &mut PeerIo<'_>,
    ) {
        let is_replaced = |want: &mut WithheldWant| {
            collection.is_some() && want.collection.as_deref() == collection
        };
        for want in self.wants.extract_if(.., is_replaced) {
            io.send(|buffer| write_versions(buffer, Some(want.request), []));
        }

        // The client has given up on the oldest, or it would not have had a slot.
        if self.wants.len() == CLIENT_WANTS {
            self.wants.remove(0);
        }
        if self.memory() < MAX_WITHHELD_NAME_BYTES {
            self.wants.push(WithheldWant {
                request,
                collection: collection.map(Box::from),
                expires_at: io.now() + WANT_LIFETIME,
            });
        }
    }
}

impl PeerSync {
    /// Whether the peer confirms its writes when its requests complete. Holdfast's client does not,
    /// and only it sets `checks_files`.
    pub(super) fn infers_confirmations(&self) -> bool {
        !self.interests().checks_files
    }

    /// Whether completing the peer's last request for `collection` could confirm a write that is
    /// not stored. `None` stands for an unknown collection.
    pub(super) fn could_confirm(&self, collection: Option<&str>, ingest: &Ingest) -> bool {
        // The host's own session may yet find such a write, or has found and requested it.
        let is_searching = match collection {
            Some(name) => self.sessions.includes(name) || self.wants.ids().includes(name),
            None => !self.sessions.is_empty() || !self.wants.ids().is_empty(),
        };
        // A partial copy sends `want`s throughout a download, and each answer could cross a write.
        let may_cross =
            self.hellos.is_partial_peer() && ingest.filter().expects_discards() && !self.is_quiet();
        self.infers_confirmations()
            && (self.unstored.affects(collection) || is_searching || may_cross)
    }

    /// Records the versions of a message as soon as it arrives. An answer to an earlier request
    /// would confirm them too.
    pub(crate) fn on_arrival(&mut self, message: &Message) {
        if !self.infers_confirmations() {
            return;
        }
        let mut insert = |version: &Object| {
            if let Some(id) = claims::id(version) {
                self.unstored.insert(id, claims::collection(version));
            }
        };
        match message {
            Message::PushUpdate(push) => insert(&push.version),
            Message::Versions(message) => {
                let versions = message.versions.iter();
                versions.filter_map(Value::as_object).for_each(insert);
            }
            _ => {}
        }
    }

    /// Records that versions from any sender were committed. Returns whether that may release an
    /// id.
    pub(crate) fn on_stored(&mut self, ids: impl Iterator<Item = ContentId>) -> bool {
        let unstored = &mut self.unstored;
        if unstored.versions.is_empty() {
            return false;
        }
        ids.for_each(|id| unstored.remove(&id));
        if unstored.versions.is_empty() {
            unstored.versions = HashMap::new();
            unstored.counts = HashMap::new();
        }
        !self.withheld.is_empty()
    }

    /// Completes the `want`s that can no longer confirm an unstored write.
    pub(super) fn release_wants(&mut self, io: &mut PeerIo<'_>, ingest: &Ingest) {
        for want in std::mem::take(&mut self.withheld.wants) {
            if self.could_confirm(want.collection.as_deref(), ingest) {
                self.withheld.wants.push(want);
            } else {
                io.send(|buffer| write_versions(buffer, Some(want.request), []));
            }
        }
    }
}
