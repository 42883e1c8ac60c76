//! A full space makes room for members, and refuses the readers that it has evicted.

use std::time::Duration;

use link::ToFront;
use minca_record::constitution::Constitution;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_sync::close::Close;
use testkit::signer::{Draft, VersionSigner, key, note, space, version_id};
use worker::WorkerConfig;

use crate::support::socket::Socket;
use crate::support::{Front, TestWorker, skip_time};

/// A public space with room for two peers, one of which is its founder.
struct Fixture {
    host: TestWorker,
    space: Constitution,
    founder: Socket,
}

impl Fixture {
    async fn start() -> Fixture {
        let config = WorkerConfig {
            verify_threads: 1,
            peers_per_space: 2,
            // The lease outlasts the time that a test skips.
            lease: Duration::from_secs(86_400),
            ..WorkerConfig::default()
        };
        let mut host = TestWorker::start(config).await;
        let space = space(&[&key(1)], &[]);
        host.host_space(&space).await;
        let mut founder = Socket::join(&mut host.front, &space, key(1).did()).await;
        founder.identify(&mut host.front, None).await;
        Fixture {
            host,
            space,
            founder,
        }
    }
}

/// Admits a new socket of `session`, and asserts that the worker closes `evicted` for it.
async fn evict(
    front: &mut Front,
    space: &Constitution,
    session: Did,
    evicted: &mut Socket,
) -> Socket {
    let socket = Socket::join(front, space, session).await;
    assert_eq!(evicted.next_code(front).await, Close::TryAgainLater.code());
    evicted.leave(front).await;
    socket
}

/// Asserts that a redial is refused before the welcome, so that the device keeps backing off.
async fn assert_refused(front: &mut Front, space: &Constitution, session: Did) {
    let mut socket = Socket::new(space, session);
    socket.request_admission(front).await;
    let connection = socket.connection();
    assert_eq!(socket.next(front).await, ToFront::Limited { connection });
    socket.leave(front).await;
}

#[tokio::test]
async fn an_evicted_reader_is_refused_and_a_members_new_device_is_admitted() {
    let mut fixture = Fixture::start().await;
    let front = &mut fixture.host.front;
    let space = &fixture.space;
    let mut first = Socket::join(front, space, key(21).did()).await;
    first.identify(front, None).await;
    let mut second = evict(front, space, key(22).did(), &mut first).await;
    second.identify(front, None).await;
    assert_refused(front, space, key(21).did()).await;

    let session = key(23).did();
    let mut member = evict(front, space, session, &mut second).await;
    member
        .identify(front, Some(&note(&key(1), &session, "/")))
        .await;

    // The stranger may be another member until its `who` has arrived.
    let mut stranger = Socket::join(front, space, key(24).did()).await;
    stranger.send_who(front, None).await;
    assert_eq!(stranger.next_code(front).await, Close::TryAgainLater.code());
    assert_refused(front, space, key(24).did()).await;
    member
        .identify(front, Some(&note(&key(1), &session, "/")))
        .await;
}

/// Connects a device of the account `account`, with the session key `session`.
async fn join_as(front: &mut Front, space: &Constitution, account: u64, session: u64) -> Socket {
    let session = key(session).did();
    let mut socket = Socket::join(front, space, session).await;
    let note = note(&key(account), &session, "/");
    socket.identify(front, Some(&note)).await;
    socket
}

/// Makes account 5 a member, and returns the change that would remove it.
async fn add_member(fixture: &mut Fixture) -> Object {
    let mut signer = VersionSigner::new(key(1), &fixture.space);
    let assignment = signer.assign(&key(5).did(), "guest", true, &[]);
    let front = &mut fixture.host.front;
    fixture.founder.write(front, &assignment).await;
    signer.remove(&key(5).did(), &[version_id(&assignment)])
}

#[tokio::test]
async fn a_member_that_is_removed_while_connected_loses_its_slot_and_cannot_reattach() {
    let mut fixture = Fixture::start().await;
    let removal = add_member(&mut fixture).await;
    let front = &mut fixture.host.front;
    let space = &fixture.space;
    let mut removed = join_as(front, space, 5, 21).await;
    removed.until_ticketed(front).await;
    fixture.founder.write(front, &removal).await;

    let _reader = evict(front, space, key(22).did(), &mut removed).await;
    removed.request_admission(front).await;
    let connection = removed.connection();
    assert_eq!(removed.next(front).await, ToFront::Limited { connection });
    assert_refused(front, space, key(21).did()).await;
}

#[tokio::test]
async fn a_member_that_has_every_slot_gives_one_up_for_another_member() {
    let mut fixture = Fixture::start().await;
    add_member(&mut fixture).await;
    let front = &mut fixture.host.front;
    let space = &fixture.space;
    fixture.founder.leave(front).await;
    let _older = join_as(front, space, 5, 21).await;
    let mut newer = join_as(front, space, 5, 22).await;

    let mut founder = join_as(front, space, 1, 23).await;
    assert_eq!(newer.next_code(front).await, Close::TryAgainLater.code());
    assert_refused(front, space, key(22).did()).await;
    let record = VersionSigner::new(key(1), space).write(&Draft::first("a", "one"));
    founder.write(front, &record).await;
}

#[tokio::test]
async fn a_peer_that_was_evicted_before_its_who_is_admitted_again() {
    let mut fixture = Fixture::start().await;
    let front = &mut fixture.host.front;
    let space = &fixture.space;
    let mut unidentified = Socket::join(front, space, key(21).did()).await;
    let mut reader = evict(front, space, key(22).did(), &mut unidentified).await;
    evict(front, space, key(21).did(), &mut reader).await;
}

#[tokio::test]
async fn an_evicted_reader_is_admitted_once_it_has_become_a_member() {
    let mut fixture = Fixture::start().await;
    let front = &mut fixture.host.front;
    let space = &fixture.space;
    let account = key(5);
    let session = key(21).did();
    let mut applicant = Socket::join(front, space, session).await;
    applicant
        .identify(front, Some(&note(&account, &session, "/")))
        .await;
    let mut reader = evict(front, space, key(22).did(), &mut applicant).await;
    assert_refused(front, space, session).await;

    let assignment = VersionSigner::new(key(1), space).assign(&account.did(), "guest", true, &[]);
    fixture.founder.write(front, &assignment).await;
    evict(front, space, session, &mut reader).await;
}

/// If the space parked its peers, the next redial would wake them all and take one of their places.
#[tokio::test]
async fn a_full_space_parks_only_after_its_evicted_readers_stop_redialling() {
    let idle_timeout = WorkerConfig::default().idle_timeout;
    let mut fixture = Fixture::start().await;
    let front = &mut fixture.host.front;
    let space = &fixture.space;
    let mut evicted = Socket::join(front, space, key(21).did()).await;
    evicted.identify(front, None).await;
    let mut reader = evict(front, space, key(22).did(), &mut evicted).await;
    reader.identify(front, None).await;
    for _ in 0..4 {
        skip_time(idle_timeout / 2).await;
        assert_refused(front, space, key(21).did()).await;
    }
    let wait = Duration::from_millis(50);
    reader.assert_not_offered(front, wait).await;

    skip_time(idle_timeout).await;
    reader.until_offered(front).await;
}
