//! Admission control for a space: one socket per DID, and a limit on peers.
//!
//! A handshake does not show whether a peer is a member; only its later `who` does. A full space
//! therefore decides twice. [`Sockets::admit`] finds the newcomer a slot without closing a member's
//! socket. [`Sockets::evict_surplus`] then keeps the identified peers within the limit.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use engine::PeerRank;
use limits::Cache;
use link::{ConnectionId, SocketId};
use minca_record::did::Did;
use tokio::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);

/// The number of extra sockets, above `max_peers`, for peers that have yet to identify themselves.
const EXTRA_SLOTS: usize = 8;

/// How long an evicted reader is refused while the space stays full. Its redials then back off,
/// whereas a welcome would reset its backoff and make it evict the next reader, in an endless loop.
const EVICTION_MEMORY: Duration = Duration::from_secs(5 * 60);

/// The number of evicted readers that a space remembers, as a multiple of its limit on peers.
const EVICTIONS_PER_PEER: usize = 4;

/// The sockets of one space.
#[derive(Debug)]
pub(super) struct Sockets {
    /// The most concurrent peers. `max_replacements` limits how often per minute one DID may
    /// replace its socket (04 §7.2).
    max_peers: usize,
    max_replacements: usize,
    by_did: HashMap<Did, Socket>,
    dids: HashMap<ConnectionId, Did>,
    /// For each evicted session key, the identity that it had proved and the time of the eviction.
    evicted: Cache<Did, (Did, Instant)>,
}

#[derive(Debug)]
struct Socket {
    connection: ConnectionId,
    id: SocketId,
    address: u64,
    since: Instant,
    /// The times within the last minute at which this DID replaced its socket.
    replacements: VecDeque<Instant>,
}

/// A peer that asks for a socket in the space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) did: Did,
    pub(super) connection: ConnectionId,
    pub(super) socket: SocketId,
    /// Opaque id of the client address.
    pub(super) address: u64,
    pub(super) rank: PeerRank,
    pub(super) origin: Origin,
}

/// The use of one slot.
#[derive(Clone, Copy, Debug)]
struct Slot {
    session: Did,
    connection: ConnectionId,
    address: u64,
    since: Instant,
    rank: PeerRank,
}

impl Slot {
    fn member(&self) -> Option<Did> {
        match self.rank {
            PeerRank::Member(account) => Some(account),
            PeerRank::Probation | PeerRank::Reader => None,
        }
    }
}

/// How a candidate came to join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It has just completed a handshake, so it may be a member whose `who` has yet to arrive.
    Handshake,
    /// It has redialled after this space evicted it, and its rank follows from its identity then.
    Eviction,
    /// Its socket was admitted before, and its rank follows from its ticket, if it has one.
    Reattachment,
}

/// The decision on a joining peer (04 §5.3 steps 7 and 9).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Admitted,
    /// Admitted; this older socket of the same DID must close.
    Replaces(ConnectionId),
    /// Admitted; this earlier connection of the same socket must end.
    Resumes(ConnectionId),
    /// Admitted; this non-member's socket must close. The DID is its session key.
    Evicts(ConnectionId, Did),
    /// Refused: the DID has opened another socket while this one was detached or parked.
    Superseded,
    /// Refused: the space is full, and the candidate may evict no peer.
    Full,
    /// Refused: the DID replaced its socket too often. The older socket stays.
    RateLimited,
}

impl Admission {
    /// Returns the metric label of the limit that this decision enforced, if any.
    pub(super) fn exceeded_limit(self) -> Option<&'static str> {
        match self {
            Admission::Admitted
            | Admission::Replaces(_)
            | Admission::Resumes(_)
            | Admission::Superseded => None,
            Admission::RateLimited => Some("replacements"),
            Admission::Evicts(..) | Admission::Full => Some("peers"),
        }
    }
}

impl Sockets {
    pub(super) fn new(max_peers: usize, max_replacements: usize) -> Sockets {
        Sockets {
            max_peers,
            max_replacements,
            by_did: HashMap::new(),
            dids: HashMap::new(),
            evicted: Cache::new(max_peers.saturating_mul(EVICTIONS_PER_PEER)),
        }
    }

    /// Decides whether a joining peer gets a socket. `rank_of` returns the rank of a connected
    /// peer. Call [`Sockets::evict_surplus`] first, so that identified peers hold none of the extra
    /// slots.
    pub(super) fn admit(
        &mut self,
        candidate: Candidate,
        now: Instant,
        rank_of: impl FnMut(ConnectionId) -> PeerRank,
    ) -> Admission {
        let Candidate {
            did,
            connection,
            address,
            origin,
            ..
        } = candidate;
        if let Some(socket) = self.by_did.get_mut(&did) {
            let older = socket.connection;
            let admission = if socket.id == candidate.socket {
                Admission::Resumes(older)
            } else if origin == Origin::Reattachment {
                return Admission::Superseded;
            } else {
                let is_old = |at: &mut Instant| now.duration_since(*at) >= MINUTE;
                while socket.replacements.pop_front_if(is_old).is_some() {}
                if socket.replacements.len() >= self.max_replacements {
                    return Admission::RateLimited;
                }
                socket.replacements.push_back(now);
                socket.since = now;
                Admission::Replaces(older)
            };

            socket.connection = connection;
            socket.id = candidate.socket;
            socket.address = address;
            self.dids.remove(&older);
            self.dids.insert(connection, did);
            return admission;
        }

        let admission = self.find_slot(&candidate, rank_of);
        match admission {
            Admission::Full => return admission,
            Admission::Evicts(evicted, _) => self.remove(evicted),
            _ => {}
        }

        self.dids.insert(connection, did);
        let socket = Socket {
            connection,
            id: candidate.socket,
            address,
            since: now,
            replacements: VecDeque::new(),
        };
        self.by_did.insert(did, socket);
        admission
    }

    /// Finds a free slot, an extra slot or a non-member's slot for a new session.
    fn find_slot(
        &self,
        candidate: &Candidate,
        mut rank_of: impl FnMut(ConnectionId) -> PeerRank,
    ) -> Admission {
        if self.by_did.len() < self.max_peers {
            return Admission::Admitted;
        }

        let account = match candidate.rank {
            PeerRank::Member(account) => Some(account),
            _ if candidate.origin == Origin::Handshake => None,
            _ => return Admission::Full,
        };
        let slots = self.slots(|connection| Some(rank_of(connection)));
        let (members, mut others) = split_members(slots);
        if members.len() >= self.max_peers {
            // Only an account with at least two more slots than the candidate's would give one up.
            let counts = count_by(&members, Slot::member);
            let own = counts.get(&account).copied().unwrap_or(0);
            if counts.values().all(|count| *count <= own + 1) {
                return Admission::Full;
            }
        }

        // Newcomers that competed for the last few slots would evict each other before their
        // `who`s.
        let min_others = (self.max_peers / 2).clamp(1, EXTRA_SLOTS);
        let is_on_probation = candidate.rank == PeerRank::Probation;
        let has_extra_slot = self.by_did.len() < self.max_peers.saturating_add(EXTRA_SLOTS);
        if has_extra_slot && (is_on_probation || others.len() < min_others) {
            return Admission::Admitted;
        }

        // An outdated key must not displace the readers that have the current one.
        let has_outdated_key = |slot: &Slot| slot.rank == PeerRank::Probation;
        let on_probation = others.iter().filter(|slot| has_outdated_key(slot)).count();
        if on_probation + usize::from(is_on_probation) > EXTRA_SLOTS {
            others.retain(has_outdated_key);
        }
        weakest_non_member(&others).map_or(Admission::Full, |slot| {
            Admission::Evicts(slot.connection, slot.session)
        })
    }

    /// Whether some peers use extra slots.
    pub(super) fn is_over_limit(&self) -> bool {
        self.by_did.len() > self.max_peers
    }

    /// If more than `max_peers` peers are identified, removes one of them, and returns its
    /// connection and session key. That peer is a non-member if there is one. `rank_of` returns
    /// `None` for a peer that has yet to identify itself.
    pub(super) fn evict_surplus(
        &mut self,
        rank_of: impl FnMut(ConnectionId) -> Option<PeerRank>,
    ) -> Option<(ConnectionId, Did)> {
        let identified = self.slots(rank_of);
        if identified.len() <= self.max_peers {
            return None;
        }
        let (members, others) = split_members(identified);
        let slot = weakest_non_member(&others).or_else(|| weakest_member(&members))?;
        self.remove(slot.connection);
        Some((slot.connection, slot.session))
    }

    /// The slots of the peers for which `rank_of` returns a rank.
    fn slots(&self, mut rank_of: impl FnMut(ConnectionId) -> Option<PeerRank>) -> Vec<Slot> {
        let to_slot = |(session, socket): (&Did, &Socket)| {
            Some(Slot {
                session: *session,
                connection: socket.connection,
                address: socket.address,
                since: socket.since,
                rank: rank_of(socket.connection)?,
            })
        };
        self.by_did.iter().filter_map(to_slot).collect()
    }

    /// The connections of all sockets.
    pub(super) fn connections(&self) -> Vec<ConnectionId> {
        self.dids.keys().copied().collect()
    }

    /// Records that `session` was evicted after it had proved `identity`.
    pub(super) fn remember_eviction(&mut self, session: Did, identity: Did, now: Instant) {
        self.evicted.insert(session, (identity, now), 1);
    }

    /// The identity that `session` had proved, if it was evicted within [`EVICTION_MEMORY`].
    pub(super) fn evicted_identity(&self, session: &Did, now: Instant) -> Option<Did> {
        let (identity, evicted_at) = self.evicted.peek(session)?;
        (now.duration_since(*evicted_at) < EVICTION_MEMORY).then_some(*identity)
    }

    /// Forgets a closed socket. Does nothing if the socket was already replaced.
    pub(super) fn remove(&mut self, connection: ConnectionId) {
        if let Some(did) = self.dids.remove(&connection) {
            self.by_did.remove(&did);
        }
        // Evictions matter only in a full space, and only its peers are charged for memory.
        if self.by_did.len() < self.max_peers / 2 && self.evicted.weight() > 0 {
            self.evicted = Cache::new(self.max_peers.saturating_mul(EVICTIONS_PER_PEER));
        }
    }

    /// Removes and returns all connections.
    pub(super) fn take_all(&mut self) -> Vec<ConnectionId> {
        self.by_did.clear();
        std::mem::take(&mut self.dids).into_keys().collect()
    }
}

/// Splits slots into those of members and the others.
fn split_members(slots: Vec<Slot>) -> (Vec<Slot>, Vec<Slot>) {
    slots.into_iter().partition(|slot| slot.member().is_some())
}

fn count_by<K: Eq + Hash>(slots: &[Slot], key: impl Fn(&Slot) -> K) -> HashMap<K, usize> {
    let mut counts = HashMap::new();
    for slot in slots {
        *counts.entry(key(slot)).or_default() += 1;
    }
    counts
}

/// The oldest slot of the address with the most. A newer one may await a member's `who`.
fn weakest_non_member(slots: &[Slot]) -> Option<Slot> {
    let counts = count_by(slots, |slot| slot.address);
    slots.iter().copied().max_by_key(|slot| {
        let age = Reverse((slot.since, slot.connection));
        (counts.get(&slot.address), age)
    })
}

/// The newest slot of the account with the most. A newcomer thus loses a tie, so that devices do
/// not displace each other in turn.
fn weakest_member(slots: &[Slot]) -> Option<Slot> {
    let counts = count_by(slots, Slot::member);
    let slots = slots.iter().copied();
    slots.max_by_key(|slot| (counts.get(&slot.member()), slot.since, slot.connection))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use PeerRank::{Member, Probation, Reader};
    use minca_record::hash::sha256;
    use minca_record::signing::SigningKey;

    fn did(number: u8) -> Did {
        let mut uniform = [0x5a; 48];
        uniform[..32].copy_from_slice(&sha256(&[number]));
        SigningKey::from_uniform(&uniform).did()
    }

    fn newcomer(did: Did, connection: ConnectionId, rank: PeerRank) -> Candidate {
        Candidate {
            did,
            connection,
            socket: SocketId(connection.0),
            address: connection.0,
            rank,
            origin: Origin::Handshake,
        }
    }

    fn evicts(number: u8) -> Admission {
        Admission::Evicts(ConnectionId(number.into()), did(number))
    }

    #[test]
    fn a_reattachment_displaces_only_its_own_socket_and_is_never_rate_limited() {
        let mut sockets = Sockets::new(9, 0);
        let now = Instant::now();
        sockets.admit(newcomer(did(1), ConnectionId(1), Reader), now, no_members);
        for (socket, expected) in [
            (7, Admission::Superseded),
            (1, Admission::Resumes(ConnectionId(1))),
        ] {
            let candidate = Candidate {
                socket: SocketId(socket),
                origin: Origin::Reattachment,
                ..newcomer(did(1), ConnectionId(2), Reader)
            };
            assert_eq!(sockets.admit(candidate, now, no_members), expected);
        }
    }

    #[test]
    fn a_known_non_member_evicts_nobody_but_a_reattaching_member_does() {
        let mut sockets = Sockets::new(1, 10);
        admit_all(&mut sockets, 1..2, Reader);
        for (origin, rank, expected) in [
            (Origin::Eviction, Reader, Admission::Full),
            (Origin::Reattachment, Reader, Admission::Full),
            (Origin::Reattachment, Member(did(2)), evicts(1)),
        ] {
            let candidate = Candidate {
                origin,
                ..newcomer(did(2), ConnectionId(2), rank)
            };
            assert_eq!(
                sockets.admit(candidate, Instant::now(), no_members),
                expected
            );
        }
    }

    #[test]
    fn an_eviction_is_forgotten_after_five_minutes() {
        let mut sockets = Sockets::new(1, 10);
        let now = Instant::now();
        sockets.remember_eviction(did(1), did(2), now);
        assert_eq!(
            sockets.evicted_identity(&did(1), now + 4 * MINUTE),
            Some(did(2))
        );
        assert_eq!(sockets.evicted_identity(&did(1), now + 5 * MINUTE), None);
    }

    #[test]
    fn evictions_are_forgotten_once_the_space_is_less_than_half_full() {
        let mut sockets = Sockets::new(4, 10);
        let now = Instant::now();
        admit_all(&mut sockets, 1..5, Reader);
        sockets.remember_eviction(did(8), did(9), now);
        for (number, expected) in [(1, Some(did(9))), (2, Some(did(9))), (3, None)] {
            sockets.remove(ConnectionId(number));
            assert_eq!(sockets.evicted_identity(&did(8), now), expected);
        }
    }

    fn no_members(_: ConnectionId) -> PeerRank {
        Reader
    }

    #[test]
    fn removing_a_replaced_socket_keeps_its_replacement() {
        let mut sockets = Sockets::new(9, 10);
        let now = Instant::now();
        let admit = |sockets: &mut Sockets, number| {
            sockets.admit(
                newcomer(did(1), ConnectionId(number), Reader),
                now,
                no_members,
            )
        };
        assert_eq!(admit(&mut sockets, 1), Admission::Admitted);
        assert_eq!(admit(&mut sockets, 2), Admission::Replaces(ConnectionId(1)));
        sockets.remove(ConnectionId(1));
        assert_eq!(admit(&mut sockets, 3), Admission::Replaces(ConnectionId(2)));
        sockets.remove(ConnectionId(3));
        assert_eq!(admit(&mut sockets, 4), Admission::Admitted);
    }

    #[test]
    fn replacements_are_limited_to_ten_per_minute() {
        let mut sockets = Sockets::new(9, 10);
        let start = Instant::now();
        for number in 0..=10 {
            let now = start + Duration::from_secs(number);
            let admission = sockets.admit(
                newcomer(did(1), ConnectionId(number), Reader),
                now,
                no_members,
            );
            assert_ne!(admission, Admission::RateLimited);
        }
        let reconnect = |sockets: &mut Sockets, second| {
            let now = start + Duration::from_secs(second);
            sockets.admit(
                newcomer(did(1), ConnectionId(second), Reader),
                now,
                no_members,
            )
        };
        assert_eq!(reconnect(&mut sockets, 60), Admission::RateLimited);
        assert_eq!(
            reconnect(&mut sockets, 61),
            Admission::Replaces(ConnectionId(10))
        );
    }

    #[test]
    fn a_full_space_evicts_the_oldest_non_member_and_never_a_member() {
        let mut sockets = Sockets::new(3, 10);
        let now = Instant::now();
        let rank_of = |connection: ConnectionId| match connection.0 {
            1 | 4 | 5 => Member(did(connection.0 as u8)),
            _ => Reader,
        };
        let mut admit = |number: u8| {
            sockets.admit(
                newcomer(did(number), ConnectionId(number.into()), Reader),
                now,
                rank_of,
            )
        };
        for number in 1..=3 {
            assert_eq!(admit(number), Admission::Admitted);
        }
        assert_eq!(admit(4), evicts(2));
        assert_eq!(admit(5), evicts(3));
        assert_eq!(admit(6), Admission::Full);
    }

    /// Admits one peer for each of `numbers`, and returns the decisions. Peers numbered 100 or
    /// higher have the rank `Probation`, and lower-numbered peers have the rank `others` once they
    /// are connected.
    fn admit_all(sockets: &mut Sockets, numbers: Range<u8>, others: PeerRank) -> Vec<Admission> {
        let rank_of = |connection: ConnectionId| match connection.0 {
            100.. => Probation,
            _ => others,
        };
        let admit = |number: u8| {
            let connection = ConnectionId(number.into());
            let now = Instant::now();
            let rank = if number < 100 { Reader } else { Probation };
            sockets.admit(newcomer(did(number), connection, rank), now, rank_of)
        };
        numbers.map(admit).collect()
    }

    #[test]
    fn peers_on_probation_have_extra_slots_and_then_evict_each_other() {
        let mut sockets = Sockets::new(2, 10);
        admit_all(&mut sockets, 1..3, Reader);
        let admissions = admit_all(&mut sockets, 100..108, Reader);
        assert_eq!(admissions, [Admission::Admitted; EXTRA_SLOTS]);
        assert_eq!(admit_all(&mut sockets, 108..109, Reader), [evicts(100)]);
    }

    #[test]
    fn a_flood_from_one_address_evicts_only_its_own_sockets() {
        for rank in [Reader, Probation] {
            let mut sockets = Sockets::new(4, 10);
            let now = Instant::now();
            sockets.admit(newcomer(did(1), ConnectionId(1), rank), now, |_| rank);
            for number in 2..40 {
                let candidate = Candidate {
                    address: 99,
                    ..newcomer(did(number), ConnectionId(number.into()), rank)
                };
                let admission = sockets.admit(candidate, now, |_| rank);
                assert!(![evicts(1), Admission::Full].contains(&admission));
            }
        }
    }

    #[test]
    fn a_newcomer_keeps_its_slot_until_its_who_if_one_account_has_nearly_all() {
        let mut sockets = Sockets::new(20, 10);
        let now = Instant::now();
        let rank_of = |connection: ConnectionId| match connection.0 {
            ..20 => Member(did(0)),
            _ => Reader,
        };
        for number in 1..60 {
            let candidate = Candidate {
                address: if number == 20 { 1 } else { 2 },
                ..newcomer(did(number), ConnectionId(number.into()), Reader)
            };
            assert_ne!(sockets.admit(candidate, now, rank_of), evicts(20));
        }
    }

    #[test]
    fn the_surplus_is_a_non_member_or_else_the_newest_device_of_the_largest_account() {
        let large = Member(did(0));
        for (newcomer_rank, expected) in [
            (None, None),
            (Some(Reader), Some(4)),
            (Some(large), Some(4)),
            (Some(Member(did(9))), Some(3)),
        ] {
            let mut sockets = Sockets::new(3, 10);
            admit_all(&mut sockets, 1..5, large);
            let rank_of = |connection: ConnectionId| match connection.0 {
                4 => newcomer_rank,
                _ => Some(large),
            };
            let expected = expected.map(|number: u8| (ConnectionId(number.into()), did(number)));
            assert_eq!(sockets.evict_surplus(rank_of), expected);
            assert_eq!(sockets.evict_surplus(rank_of), None);
        }
    }
}
