//! Admission control for a space: one socket per DID, and a limit on peers.

use std::collections::{HashMap, VecDeque};

use engine::PeerRank;
use limits::Cache;
use link::{ConnectionId, SocketId};
use minca_record::did::Did;
use tokio::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);

/// The number of extra sockets, above `max_peers`, for peers on probation. Such a peer has proved only an
/// outdated read key, and may be a member that missed a key change. It has the lowest priority, so without
/// the extra sockets, anonymous readers could fill the space and lock that member out.
const PROBATION_SLOTS: usize = 8;

/// How long an evicted reader is refused while the space stays full. Its redials then back off, whereas a
/// welcome would reset its backoff and make it evict the next reader, in an endless loop.
const EVICTION_MEMORY: Duration = Duration::from_secs(5 * 60);

/// The number of evicted readers that a space remembers, as a multiple of its limit on peers.
const EVICTIONS_PER_PEER: usize = 4;

/// The sockets of one space.
#[derive(Debug)]
pub(super) struct Sockets {
    /// The most concurrent peers. `max_replacements` limits how often per minute one DID may replace
    /// its socket (04 §7.2).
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
    /// `None` if the socket cannot be re-attached.
    id: Option<SocketId>,
    since: Instant,
    /// The times within the last minute at which this DID replaced its socket.
    replacements: VecDeque<Instant>,
}

/// A peer that asks for a socket in the space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) did: Did,
    pub(super) connection: ConnectionId,
    pub(super) socket: Option<SocketId>,
    pub(super) rank: PeerRank,
    pub(super) origin: Origin,
}

/// How a candidate came to join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It has just completed a handshake, so it may be a member whose `who` has yet to arrive.
    Handshake,
    /// It has redialled after this space evicted it as a non-member.
    Eviction,
    /// Its socket was already open, and its rank follows from its ticket.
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

    /// Decides whether a joining peer gets a socket. `rank_of` returns the priority of a connected peer.
    ///
    /// If the space is full, the longest-connected peer of the lowest priority is evicted, unless it is a
    /// member. A peer on probation (one that proved only an outdated read key) may also use the extra
    /// [`PROBATION_SLOTS`]. It evicts a reader only if readers and members occupy all of those slots too.
    /// A candidate that is known to be a non-member evicts nobody.
    pub(super) fn admit(
        &mut self,
        candidate: Candidate,
        now: Instant,
        rank_of: impl Fn(ConnectionId) -> PeerRank,
    ) -> Admission {
        let Candidate {
            did,
            connection,
            rank,
            origin,
            ..
        } = candidate;
        if let Some(socket) = self.by_did.get_mut(&did) {
            let older = socket.connection;
            let admission = if socket.id.is_some() && socket.id == candidate.socket {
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
            self.dids.remove(&older);
            self.dids.insert(connection, did);
            return admission;
        }
        let mut admission = Admission::Admitted;
        let limit = match rank {
            PeerRank::Probation => self.max_peers.saturating_add(PROBATION_SLOTS),
            PeerRank::Reader | PeerRank::Named => self.max_peers,
        };
        if self.by_did.len() >= limit {
            if origin != Origin::Handshake && rank != PeerRank::Named {
                return Admission::Full;
            }
            let weakest = (self.by_did.iter())
                .map(|(did, socket)| {
                    (
                        rank_of(socket.connection),
                        socket.since,
                        socket.connection,
                        *did,
                    )
                })
                .min();
            let Some((.., evicted, session)) =
                weakest.filter(|(lowest, ..)| *lowest < PeerRank::Named)
            else {
                return Admission::Full;
            };
            self.remove(evicted);
            admission = Admission::Evicts(evicted, session);
        }
        self.dids.insert(connection, did);
        let socket = Socket {
            connection,
            id: candidate.socket,
            since: now,
            replacements: VecDeque::new(),
        };
        self.by_did.insert(did, socket);
        admission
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

    /// Removes and returns all connections, with the ids of the sockets that can be re-attached.
    pub(super) fn take_all(&mut self) -> Vec<(ConnectionId, Option<SocketId>)> {
        self.dids.clear();
        let sockets = self.by_did.drain();
        sockets
            .map(|(_, socket)| (socket.connection, socket.id))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use PeerRank::{Named, Probation, Reader};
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
            socket: Some(SocketId(connection.0)),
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
                socket: Some(SocketId(socket)),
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
            (Origin::Reattachment, Named, evicts(1)),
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
            1 | 4 | 5 => Named,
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

    /// Admits one peer for each of `numbers`, and returns the decisions. Peers numbered 100 or higher
    /// have the rank `Probation`, and lower-numbered peers have the rank `others` once they are
    /// connected.
    fn admit_all(sockets: &mut Sockets, numbers: Range<u8>, others: PeerRank) -> Vec<Admission> {
        let rank_of = |connection: ConnectionId| match connection.0 {
            100.. => Probation,
            _ => others,
        };
        let admit = |number: u8| {
            let connection = ConnectionId(number.into());
            let now = Instant::now();
            let rank = rank_of(connection).min(Reader);
            sockets.admit(newcomer(did(number), connection, rank), now, rank_of)
        };
        numbers.map(admit).collect()
    }

    #[test]
    fn peers_on_probation_have_extra_slots_and_are_evicted_first() {
        let mut sockets = Sockets::new(2, 10);
        admit_all(&mut sockets, 1..3, Reader);
        let admissions = admit_all(&mut sockets, 100..108, Reader);
        assert_eq!(admissions, [Admission::Admitted; PROBATION_SLOTS]);
        assert_eq!(admit_all(&mut sockets, 108..109, Reader), [evicts(100)]);
        assert_eq!(admit_all(&mut sockets, 3..4, Reader), [evicts(101)]);
    }

    #[test]
    fn a_peer_on_probation_reclaims_an_extra_slot_from_a_non_member_only() {
        for (rank, expected) in [(Reader, evicts(1)), (Named, Admission::Full)] {
            let mut sockets = Sockets::new(2, 10);
            admit_all(&mut sockets, 1..3, rank);
            admit_all(&mut sockets, 100..108, rank);
            admit_all(&mut sockets, 3..11, rank);
            assert_eq!(admit_all(&mut sockets, 108..109, rank), [expected]);
        }
    }
}
