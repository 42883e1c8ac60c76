//! Receiving, answering and scheduling hellos (05 §6.2).
//!
//! A client counts as synced only once it receives matching sums, so every hello is answered and
//! every commit is announced. During a transfer the sums cannot match, and a hello only makes the
//! peer reconcile again for versions that are already in flight. Hellos therefore wait for a pause.
//! `gaps` and `listing` describe the only hellos that get no answer.

use limits::RateLimiter;
use minca_sync::message::{Hello, HelloPages, Holds, Joined, MAX_HELLO_COLLECTIONS, Message};
use minca_sync::shallow::Depth;

use super::collections::weight_of;
use super::item_sets::HELLO_AFTER_COMMIT;
use super::listing::{Format, Listing};
use super::refusals::Refusals;
use super::{ItemSets, PeerSync};
use crate::config::EngineConfig;
use crate::connection::{PeerIo, RESPONSE_TIMEOUT};
use crate::event::Millis;
use crate::ingest::Ingest;
use crate::ticket::Interests;

/// Delay before a hello to a peer that was skipped because of its backlog.
pub(crate) const HELLO_AFTER_SKIP: Millis = 1_000;

/// Interval between hellos that tell a peer which collections are level during a transfer.
const LEVEL_HELLO_INTERVAL: Millis = 5_000;

/// Maximum interval between hellos.
const HELLO_INTERVAL: Millis = 300_000;

/// How long the first hello of a large space waits for the peer's, which decides its [`Format`].
/// A hello of 1,000 collections takes about 7 s at 64 kbit/s.
const GREETING_WAIT: Millis = 10_000;

/// Memory limit for the collections of a hello that the host lacks. A later hello finds the others.
const MAX_UNKNOWN_NAME_BYTES: usize = 16 << 20;

/// A pessimistic round-trip time, within which a peer's next request is expected.
const ROUND_TRIP: Millis = 500;

/// The result of comparing a peer's hello with the host's sums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Differs,
    /// The sums are equal, or the hello needed no comparison now.
    NoDifferenceFound,
}

/// The contents of a peer's last hello, and the schedule of the hellos to send it.
#[derive(Debug)]
pub(super) struct Hellos {
    interests: Interests,
    /// Whether the peer has sent a shallow `reconcile` since that hello. An app that turns shallow
    /// can do so before the hello that says it.
    pub(super) has_shallow_request: bool,
    listing: Listing,
    /// The format at the last hello in either direction.
    format: Format,
    /// The delay that keeps hellos of any length from filling the link.
    long_delay: Millis,
    pages: HelloPages,
    rate: RateLimiter,
    /// The peer's newest hello that exceeded the rate limit.
    throttled: Option<Hello>,
    /// Until when the first hello waits for the peer's.
    greeting_at: Option<Millis>,
    /// When the first hello was sent.
    greeted_at: Option<Millis>,
    /// When the next hello that is not a reply is due.
    announce_at: Millis,
    /// Whether that hello has something to announce, and is not merely the periodic one.
    has_news: bool,
    /// When the reply to the peer's hello is due, if one is owed.
    reply_at: Option<Millis>,
    /// Set while an exchange is running: when to report progress if it has not ended by then.
    level_at: Option<Millis>,
    /// When the current transfer counts as paused, unless it continues.
    busy_until: Millis,
}

impl Hellos {
    pub(super) fn new(per_minute: u64, now: Millis) -> Hellos {
        Hellos {
            interests: Interests::default(),
            has_shallow_request: false,
            listing: Listing::default(),
            format: Format::Whole,
            long_delay: 0,
            pages: HelloPages::default(),
            rate: RateLimiter::per_minute(per_minute),
            throttled: None,
            greeting_at: None,
            greeted_at: None,
            announce_at: now,
            has_news: false,
            reply_at: None,
            level_at: None,
            busy_until: 0,
        }
    }

    /// The sets that the host's own sessions compare.
    pub(super) fn depth(&self) -> Depth {
        if self.has_shallow_request {
            Depth::Shallow
        } else {
            self.interests.depth
        }
    }

    /// Whether the peer holds only some of the space's collections.
    pub(super) fn is_partial_peer(&self) -> bool {
        matches!(self.interests.holds, Holds::Only(_))
    }

    /// Whether the peer asks for the versions that its writers' lines name (05 §9).
    pub(super) fn follows_lines(&self) -> bool {
        self.is_partial_peer() && self.depth() == Depth::Full
    }

    /// Whether the peer is sent no hellos, so that the host initiates every session.
    pub(super) fn is_silent(&self) -> bool {
        self.format == Format::Silent
    }

    /// Whether a hello in either direction has only partly been transferred.
    pub(super) fn is_between_pages(&self) -> bool {
        self.listing.is_unfinished() || !self.pages.is_empty()
    }

    /// The memory of the pages received so far, in bytes.
    pub(super) fn page_memory(&self) -> usize {
        self.pages.memory()
    }

    /// How many times an exchange of hellos with this peer counts in delays and rate limits.
    fn weight(&self, sets: &ItemSets) -> u64 {
        let is_long = matches!(self.format, Format::Pages | Format::Silent);
        let max = if is_long && !self.is_partial_peer() {
            usize::MAX
        } else {
            MAX_HELLO_COLLECTIONS
        };
        sets.collections().hello_weight(max)
    }

    fn level_interval(&self) -> Millis {
        LEVEL_HELLO_INTERVAL.max(self.long_delay)
    }

    fn update_format(&mut self, sets: &ItemSets, ingest: &Ingest) {
        let holds = ingest.filter().holds();
        self.format = self
            .listing
            .format(&self.interests, sets.collections(), holds);
        self.long_delay = match self.format {
            Format::Pages => HELLO_AFTER_COMMIT * self.weight(sets),
            Format::Whole | Format::Held | Format::Excerpt | Format::Silent => 0,
        };
    }

    /// The collection names kept from the peer's hellos.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let throttled = self.throttled.iter();
        let holds = std::iter::once(&self.interests.holds)
            .chain(throttled.clone().map(|hello| &hello.holds));
        let held = holds.filter_map(|holds| match holds {
            Holds::All => None,
            Holds::Only(names) => Some(names),
        });
        let summed = throttled.flat_map(|hello| hello.sums.keys());
        held.flatten().chain(summed).map(|name| &**name)
    }

    /// Schedules the hello that ends an exchange.
    pub(super) fn schedule_level_hello(&mut self, now: Millis) {
        let due = now + self.level_interval();
        self.level_at.get_or_insert(due);
    }

    pub(super) fn level_at(&self) -> Option<Millis> {
        self.level_at
    }

    pub(super) fn tick_level(&mut self, io: &mut PeerIo<'_>, config: &EngineConfig) {
        if self.level_at.is_some_and(|at| at <= io.now()) {
            // Avoid filling a slow link with hellos.
            if io.backlog() > config.offer_bytes {
                self.level_at = Some(io.now() + LEVEL_HELLO_INTERVAL)
            } else {
                io.wake()
            }
        }
    }

    pub(super) fn cancel(&mut self) {
        self.listing.cancel();
        self.pages = HelloPages::default();
        self.greeting_at = None;
        self.throttled = None;
        self.level_at = None;
    }

    fn extend_transfer(&mut self, until: Millis) {
        self.busy_until = self.busy_until.max(until);
    }
}

impl PeerSync {
    /// Whether the peer holds a collection. Before its first hello it is sent everything (05 §7).
    pub(crate) fn holds(&self, collection: &str) -> bool {
        self.hellos.interests.holds.includes(collection)
    }

    pub(crate) fn interests(&self) -> &Interests {
        &self.hellos.interests
    }

    /// Sets the interests that an earlier engine learned from the peer's hellos.
    pub(crate) fn set_interests(&mut self, interests: Interests) {
        self.hellos.interests = interests;
        self.hellos.listing.knows_peer = true;
        self.count_names();
    }

    /// Whether `hello` repeats the peer's known interests.
    pub(crate) fn has_interests_of(&self, hello: &Hello) -> bool {
        let known = &self.hellos.interests;
        known.holds == hello.holds
            && known.depth == hello.depth
            && known.checks_files == hello.checks_files
            && known.reads_long_hellos == hello.extent.is_stated()
    }

    /// Whether the peer has yet to be sent a reply, or to be told of new versions.
    pub(crate) fn owes_hello(&self) -> bool {
        let hellos = &self.hellos;
        hellos.has_news
            || hellos.reply_at.is_some()
            || hellos.level_at.is_some()
            || hellos.throttled.is_some()
            || hellos.greeting_at.is_some()
    }

    /// Schedules a hello for `time`, unless one is due earlier.
    pub(crate) fn hello_by(&mut self, time: Millis) {
        self.hellos.announce_at = self.hellos.announce_at.min(time);
        self.hellos.has_news = true;
    }

    /// How long commits are coalesced before a hello announces them to this peer.
    pub(crate) fn announcement_delay(&self, sets: &ItemSets) -> Millis {
        sets.hello_delay().max(self.hellos.long_delay)
    }

    /// Postpones hellos if the peer's message is part of a bulk transfer.
    pub(crate) fn note_transfer(&mut self, message: &Message, sets: &ItemSets, now: Millis) {
        let pause = match message {
            Message::Versions(_) | Message::Reconcile(_) => sets.hello_delay(),
            Message::Want(_) => sets.hello_delay().max(ROUND_TRIP),
            _ => return,
        };
        self.hellos.extend_transfer(now + pause);
    }

    /// Handles a peer's hello, or one of its pages.
    pub(crate) fn on_hello(
        &mut self,
        hello: Hello,
        has_input: bool,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) -> Comparison {
        let has_new_interests = !self.has_interests_of(&hello);
        self.protocol = hello.protocol;
        self.gaps.on_hello(&hello, has_new_interests);
        // A partial copy may have dropped a collection, and now needs it again.
        if has_new_interests {
            self.refusals = Refusals::default();
        }
        let hellos = &mut self.hellos;
        hellos.has_shallow_request = false;
        hellos.interests = Interests {
            holds: hello.holds.clone(),
            depth: hello.depth,
            checks_files: hello.checks_files,
            reads_long_hellos: hello.extent.is_stated(),
        };
        let shared = hello
            .sums
            .keys()
            .filter(|name| ingest.filter().holds().includes(name));
        hellos.listing.is_peer_over_limit = shared.count() > MAX_HELLO_COLLECTIONS;
        hellos.listing.knows_peer = true;
        // A ticket from before the peer's first hello may have made the host withhold its own.
        if hellos.greeting_at.is_some() || (has_new_interests && hellos.greeted_at.is_none()) {
            self.send_hello(false, io, sets, ingest);
        }

        // The sender of an excerpt sends its whole list once it has a hello from the host.
        let is_known = |name: &str| sets.has_collection(name);
        let comparison = match self
            .hellos
            .pages
            .add(hello, MAX_UNKNOWN_NAME_BYTES, is_known)
        {
            Joined::Hello { hello, .. } => self.admit_hello(hello, has_input, io, sets, ingest),
            Joined::Pending | Joined::Incomplete => Comparison::NoDifferenceFound,
        };
        self.count_names();
        comparison
    }

    /// Compares a hello. Over the rate limit only the newest is kept, to be handled later; the
    /// peer's other messages do not wait for it.
    fn admit_hello(
        &mut self,
        mut hello: Hello,
        has_input: bool,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) -> Comparison {
        let is_compared = self.initiates(io);
        let hellos = &mut self.hellos;
        // The hello that this one replaces may still need its answer.
        hello.reply &= hellos.throttled.take().is_none_or(|older| older.reply);
        if hello.reply && !is_compared {
            return Comparison::NoDifferenceFound;
        }
        if hellos.rate.free_at() > io.now() {
            hellos.throttled = Some(hello);
            io.out().record_limit("hello_rate");
            return Comparison::NoDifferenceFound;
        }

        hellos.update_format(sets, ingest);
        if hellos.is_silent() {
            io.out().record_limit("hello_collections");
        }
        let weight = weight_of(&hello).max(hellos.weight(sets));
        hellos.rate.charge(weight, io.now());
        self.compare_sums(&hello, has_input, io, sets, ingest)
    }

    /// Whether the host starts the sessions for the collections that differ.
    fn initiates(&self, io: &PeerIo<'_>) -> bool {
        io.host_initiates() || self.hellos.is_silent()
    }

    /// Answers a hello and, as initiator, queues the collections that differ.
    fn compare_sums(
        &mut self,
        hello: &Hello,
        has_input: bool,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) -> Comparison {
        let now = io.now();
        let mut differing = sets.collections().differing(hello, ingest.filter().holds());
        self.refusals
            .on_hello(&differing, sets.collections().access_changes());
        let comparison = if differing.is_empty() {
            self.first_downloads.on_level();
            self.deliveries.on_level(now);
            self.unstored.on_level();
            Comparison::NoDifferenceFound
        } else {
            Comparison::Differs
        };

        if !hello.reply && (!differing.is_empty() || self.gaps.answers_level_hello(hello)) {
            // Both sides send their opening hellos at once, and the host's already starts an
            // initiating peer's sessions. An immediate reply would make the peer repeat them and
            // download everything twice.
            let repeats_greeting = !io.host_initiates() && hello.depth == Depth::Full;
            let greeted_at = self.hellos.greeted_at.filter(|_| repeats_greeting);
            let earliest = greeted_at.map_or(now, |at| at + ROUND_TRIP);
            self.hellos.reply_at.get_or_insert(earliest.max(now));
        }

        let reply_at = self.next_reply(has_input);
        let replies_now = reply_at.is_some_and(|at| at <= now || differing.is_empty());
        if self.initiates(io) {
            differing.retain(|name| !self.sessions.is_active(name));
            self.sessions.replace_queue(differing, sets);
            if ingest.restore_wait().is_loading_versions() {
                self.sessions.allow_downloads(hello);
            }
        }

        if replies_now {
            self.send_hello(true, io, sets, ingest);
        }
        comparison
    }

    /// Sends a hello with the committed sums.
    pub(crate) fn send_hello(
        &mut self,
        reply: bool,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        let hellos = &mut self.hellos;
        hellos.update_format(sets, ingest);
        let is_first = hellos.greeted_at.is_none();
        if is_first && hellos.format == Format::Excerpt && !hellos.listing.knows_peer {
            let due = *hellos.greeting_at.get_or_insert(io.now() + GREETING_WAIT);
            if io.now() < due {
                return;
            }
        }
        hellos.greeting_at = None;
        if !hellos.is_silent() {
            hellos.greeted_at.get_or_insert(io.now());
        }

        let initiates = io.host_initiates();
        if reply {
            hellos.reply_at = None;
        }
        // The initiator's reply starts no exchange, so it cannot replace an announcement.
        if !(reply && initiates) {
            hellos.announce_at = io.now() + HELLO_INTERVAL;
            hellos.has_news = false;
        }

        let peer = &hellos.interests;
        hellos
            .listing
            .send(hellos.format, reply, peer, io, sets.collections(), ingest);
        self.send_hello_pages(io, sets, ingest);
    }

    /// Continues a hello that has several pages.
    pub(super) fn send_hello_pages(
        &mut self,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        let Hellos {
            listing, interests, ..
        } = &mut self.hellos;
        listing.send_pages(interests, io, sets.collections(), ingest, &self.config);
    }

    /// Sends the hello that ends an exchange (05 §6.3 step 3). It is also sent periodically before
    /// that, because some collections become level long before others.
    pub(super) fn send_level_hello(
        &mut self,
        is_level: bool,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        if let Some(due) = self.hellos.level_at
            && (is_level || (due <= io.now() && io.backlog() <= self.config.offer_bytes))
        {
            self.hellos.level_at = (!is_level).then(|| io.now() + self.hellos.level_interval());
            self.send_hello(true, io, sets, ingest);
        }
    }

    /// Handles the peer's throttled hello, or sends it the hello that is due.
    pub(crate) fn tick_hellos(
        &mut self,
        has_input: bool,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        let now = io.now();
        if self.next_hello_wake(has_input) > now {
            return;
        }

        if ingest.is_ingesting_from(io.id()) {
            self.hellos.extend_transfer(now + sets.hello_delay());
        }

        let is_allowed = self.hellos.rate.free_at() <= now;
        if self.hellos.greeting_at.is_some() {
            self.send_hello(false, io, sets, ingest);
        } else if let Some(hello) = self.hellos.throttled.take_if(|_| is_allowed) {
            self.admit_hello(hello, has_input, io, sets, ingest);
            self.count_names();
            io.wake();
        } else if self.next_reply(has_input).is_some_and(|at| at <= now) {
            self.send_hello(true, io, sets, ingest);
        } else if self.next_announcement(has_input) <= now {
            if io.is_backlogged(&self.config) {
                self.hellos.announce_at = now + HELLO_AFTER_SKIP
            } else {
                self.send_hello(false, io, sets, ingest)
            }
        }
    }

    /// When a hello is next to be sent, or a throttled one handled.
    pub(super) fn next_hello_wake(&self, has_input: bool) -> Millis {
        if let Some(due) = self.hellos.greeting_at {
            return due;
        }
        let throttled = self
            .hellos
            .throttled
            .iter()
            .map(|_| self.hellos.rate.free_at());
        let others = throttled.chain(self.next_reply(has_input));
        others.fold(self.next_announcement(has_input), Millis::min)
    }

    fn next_announcement(&self, has_input: bool) -> Millis {
        self.next_pause(self.hellos.announce_at, RESPONSE_TIMEOUT, has_input)
    }

    fn next_reply(&self, has_input: bool) -> Option<Millis> {
        let due = self.hellos.reply_at?;
        Some(self.next_pause(due, LEVEL_HELLO_INTERVAL, has_input))
    }

    /// The time of the first pause in the transfer at or after `due`, capped at `due + max_delay`.
    fn next_pause(&self, due: Millis, max_delay: Millis, has_input: bool) -> Millis {
        let deadline = due.saturating_add(max_delay);
        if self.is_quiet() && !has_input {
            self.hellos.busy_until.clamp(due, deadline)
        } else {
            deadline
        }
    }
}
