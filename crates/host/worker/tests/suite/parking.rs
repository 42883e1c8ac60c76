//! A quiet space closes while its sockets stay parked, and every change of the space wakes them.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use billing::policy::Policy;
use link::{ConnectionId, ToFront};
use minca_hosting::policy::FreeTier;
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use minca_sync::close::Close;
use minca_sync::message::Message;
use store::{NewSpace, Resource, Scope, SuspensionTarget};
use testkit::poll::TIMEOUT;
use testkit::signer::{Draft, VersionSigner, key, note, private_space, space, version_id};
use testkit::sqlite::Database;
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

use crate::hosting::fixture::{Account, Fixture as HostingFixture};
use crate::support::file_source::{FileSource, file_contents, named_file, version_with_files};
use crate::support::socket::Socket;
use crate::support::{Front, TestWorker, decode_sync, files, objects, skip_time};

const IDLE_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a test watches for an offer that must not come: ten idle timeouts.
const NO_OFFER_WAIT: Duration = Duration::from_millis(500);

/// The connection of a writer that uses no tickets.
const WRITER: u64 = 1;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        idle_timeout: IDLE_TIMEOUT,
        ..WorkerConfig::default()
    }
}

/// A worker, and a space that the operator hosts.
struct Fixture {
    host: TestWorker,
    space: Constitution,
    signer: VersionSigner,
}

impl Fixture {
    /// Starts with a public space.
    async fn start(config: WorkerConfig) -> Fixture {
        Fixture::start_with(config, space(&[&key(1)], &[])).await
    }

    async fn start_with(config: WorkerConfig, space: Constitution) -> Fixture {
        let host = TestWorker::start(config).await;
        let read_key = space.read_key().copied();
        host.host_space_with_key(&space, read_key).await;
        Fixture {
            host,
            signer: VersionSigner::new(key(1), &space),
            space,
        }
    }

    /// Admits an anonymous reader, and waits for its ticket.
    async fn join(&mut self, session: u64) -> Socket {
        let front = &mut self.host.front;
        let mut socket = Socket::join(front, &self.space, key(session).did()).await;
        socket.identify(front, None).await;
        socket.until_ticketed(front).await;
        socket
    }

    /// Parks a new socket, and waits until the space has closed.
    async fn park(&mut self) -> Socket {
        let mut socket = self.join(20).await;
        socket.park(&mut self.host.front).await;
        self.host.wait_for_open_spaces(0).await;
        socket
    }

    /// Stops the periodic comparison of stamps, which would otherwise make up for a missing
    /// wake-up.
    fn suspend_checks(&self) {
        let faults = &self.host.store.middleware;
        faults.delays_stamp_reads.store(true, Ordering::SeqCst);
    }

    /// Stores a note through a connection that then ends.
    async fn write_note(&mut self) {
        let version = self.signer.write(&Draft::first("note", "text"));
        let front = &mut self.host.front;
        front.join(WRITER, self.space.id(), key(1).did()).await;
        front.push(WRITER, &version).await;
        assert_eq!(front.next_stored(WRITER).await, [version_id(&version)]);
        front.disconnect(WRITER).await;
    }
}

/// Stops a worker, and starts another on its database and bucket.
async fn replace_worker(host: TestWorker, config: WorkerConfig) -> TestWorker {
    let (_, store, folder) = host.stop().await;
    store.close().await;
    TestWorker::restart(folder, config, "db").await
}

fn opens(host: &TestWorker) -> u64 {
    host.metrics.space_opens.with_label_values(&["ok"]).get()
}

fn stamp_reads(host: &TestWorker) -> usize {
    host.store.middleware.stamp_reads.load(Ordering::SeqCst)
}

#[tokio::test]
async fn a_quiet_space_closes_and_its_socket_still_counts() {
    let mut fixture = Fixture::start(config()).await;
    fixture.write_note().await;
    let mut socket = fixture.park().await;
    let connections = &fixture.host.metrics.connections;
    eventually_eq!(connections.get(), 1);

    // The reply that the front-end keeps has the sums that the reopened space reports.
    let reply = decode_sync(ToFront::Send {
        connection: ConnectionId(0),
        bytes: socket.parking().reply.clone(),
    });
    let Some(Message::Hello(reply)) = reply else {
        panic!("expected a hello, got {reply:?}");
    };
    assert!(reply.reply && reply.sums.contains_key("app.note"));
    let front = &mut fixture.host.front;
    socket.attach(front).await;
    assert_eq!(socket.next_hello(front).await.sums, reply.sums);

    socket.park(front).await;
    socket.leave(front).await;
    eventually_eq!(connections.get(), 0);
}

#[tokio::test]
async fn another_peers_admission_wakes_a_socket_in_time_for_that_peers_write() {
    let mut fixture = Fixture::start(config()).await;
    let mut socket = fixture.park().await;
    fixture.suspend_checks();
    let mut writer = fixture.join(1).await;
    let front = &mut fixture.host.front;
    socket.assert_woken(front).await;
    socket.attach(front).await;

    let version = fixture.signer.write(&Draft::first("note", "text"));
    writer.write(front, &version).await;
    let pushed = socket.find_sync(front, |message| match message {
        Message::PushUpdate(push) => Some(version_id(&push.version)),
        _ => None,
    });
    assert_eq!(pushed.await, version_id(&version));
}

#[tokio::test]
async fn a_commit_by_a_peer_that_declined_to_park_wakes_a_socket() {
    let mut fixture = Fixture::start(config()).await;
    let mut writer = fixture.join(1).await;
    let mut socket = fixture.join(20).await;
    socket.park(&mut fixture.host.front).await;
    fixture.suspend_checks();

    let front = &mut fixture.host.front;
    let version = fixture.signer.write(&Draft::first("note", "text"));
    writer.write(front, &version).await;
    socket.assert_woken(front).await;
    socket.attach(front).await;
    assert!(socket.next_hello(front).await.sums.contains_key("app.note"));
}

/// The control changes after which a peer may no longer read its space.
#[derive(Clone, Copy, Debug)]
enum Change {
    Unhost,
    Suspend,
    Delete,
    ReplaceReadKey,
}

impl Change {
    async fn apply(self, host: &TestWorker, space: &Constitution) {
        let id = space.id();
        match self {
            Change::Unhost => assert!(host.control.unhost_space(id).await.unwrap()),
            Change::Suspend => {
                let target = SuspensionTarget::Space(id);
                host.store.set_suspended(&target, true).await.unwrap();
                host.control.wait_applied(Scope::Space(id)).await.unwrap();
            }
            Change::Delete => assert!(host.control.delete(id).await.unwrap()),
            Change::ReplaceReadKey => host.host_space_with_key(space, Some(key(51).did())).await,
        }
    }
}

#[tokio::test]
async fn a_control_change_wakes_a_socket_which_is_then_refused() {
    for change in [
        Change::Unhost,
        Change::Suspend,
        Change::Delete,
        Change::ReplaceReadKey,
    ] {
        let space = private_space(&[&key(1)], &[], &key(50).did());
        let mut fixture = Fixture::start_with(config(), space).await;
        let mut socket = fixture.park().await;
        fixture.suspend_checks();
        change.apply(&fixture.host, &fixture.space).await;

        let front = &mut fixture.host.front;
        socket.assert_woken(front).await;
        socket.request_admission(front).await;
        let refusal = ToFront::Refused {
            connection: socket.connection(),
            code: Close::NotAReader.code(),
        };
        assert_eq!(socket.next(front).await, refusal, "{change:?}");
    }
}

#[tokio::test]
async fn a_restore_wakes_a_socket() {
    let mut fixture = Fixture::start(config()).await;
    fixture.write_note().await;
    fixture.host.control.flush().await.unwrap();
    let mut socket = fixture.park().await;
    fixture.suspend_checks();

    let imported = NewSpace::from(&fixture.space);
    fixture.host.control.import(&imported, 1).await.unwrap();
    let front = &mut fixture.host.front;
    socket.assert_woken(front).await;
    socket.attach(front).await;
    assert!(socket.next_hello(front).await.sums.contains_key("app.note"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_the_bucket_has_lost_is_requested_from_a_parked_socket() {
    // The worker scrubs continuously.
    let config = WorkerConfig {
        scrub_interval: Duration::ZERO,
        compact_after: Duration::ZERO,
        ..config()
    };
    let mut fixture = Fixture::start(config).await;
    let contents = [file_contents(1_000, 1)];
    let file = named_file(&contents[0]);
    let version = version_with_files(&mut fixture.signer, &Draft::first("a", "text"), &[file]);
    let id = fixture.space.id();
    let front = &mut fixture.host.front;
    front.join(WRITER, id, key(1).did()).await;
    front.push(WRITER, &version).await;
    let store = &fixture.host.store;
    let is_stored = async |_: &FileSource| {
        let stored = store.stored_file(&id, &file.id).await;
        stored.unwrap().is_some()
    };
    let mut source = FileSource::new(&contents);
    source.serve_until(front, WRITER, is_stored).await;
    front.disconnect(WRITER).await;
    let mut socket = fixture.park().await;
    fixture.suspend_checks();

    let mut objects = files(fixture.host.folder.path().join("bucket")).into_iter();
    let object = objects.find(|path| std::fs::read(path).is_ok_and(|bytes| bytes == contents[0]));
    std::fs::remove_file(object.unwrap()).unwrap();
    let front = &mut fixture.host.front;
    socket.assert_woken(front).await;
    socket.attach(front).await;
    let wanted = socket.find_sync(front, |message| match message {
        Message::WantFile(want) => Some(want.file),
        _ => None,
    });
    assert_eq!(wanted.await, file.id);
}

#[tokio::test]
async fn a_watch_that_missed_a_write_is_answered_with_a_wake_up() {
    let mut fixture = Fixture::start(config()).await;
    let mut socket = fixture.park().await;
    socket.leave(&mut fixture.host.front).await;
    fixture.write_note().await;

    let front = &mut fixture.host.front;
    socket.request_watch(front).await;
    socket.assert_woken(front).await;
}

#[tokio::test]
async fn the_periodic_check_finds_a_change_that_woke_no_socket() {
    let mut fixture = Fixture::start(config()).await;
    fixture.write_note().await;
    let mut socket = fixture.park().await;
    let host = &mut fixture.host;
    let before = stamp_reads(host);
    eventually!(stamp_reads(host) > before);
    let message = socket.next_within(&mut host.front, IDLE_TIMEOUT).await;
    assert_eq!(message, None, "the check woke an unchanged space");

    // The sums change without a commit, as in a rollback that the worker has not detected.
    let database = Database::open(host.folder.path().join("db"));
    assert_eq!(
        database
            .execute("UPDATE collections SET sum = randomblob(32)")
            .await,
        1
    );
    socket.assert_woken(&mut host.front).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_new_owner_watches_a_crowd_without_opening_its_spaces() {
    const SPACES: u64 = 40;
    const SOCKETS_PER_SPACE: u64 = 5;

    let mut host = TestWorker::start(config()).await;
    let sessions: Vec<_> = (0..SOCKETS_PER_SPACE)
        .map(|number| key(1_000 + number).did())
        .collect();
    let spaces: Vec<_> = (1..=SPACES)
        .map(|number| space(&[&key(number)], &[]))
        .collect();
    for space in &spaces {
        host.host_space(space).await;
    }
    let mut sockets = Vec::new();
    for space in &spaces {
        for session in &sessions {
            sockets.push(Socket::join(&mut host.front, space, *session).await);
        }
    }
    for socket in &mut sockets {
        socket.park(&mut host.front).await;
    }

    // The stopping worker waits for capacity on the link, so the sockets are read meanwhile.
    let detaching = async {
        for socket in &mut sockets {
            let connection = socket.connection();
            let message = socket.next(&mut host.front).await;
            assert_eq!(message, ToFront::Detach { connection });
        }
    };
    let (is_flushed, ()) = tokio::join!(host.worker.stop(), detaching);
    assert!(is_flushed);

    // With the default timeout, the periodic check adds no reads during the test.
    let patient = WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    };
    let mut host = replace_worker(host, patient).await;
    let faults = &host.store.middleware;
    faults.delays_reads.store(true, Ordering::SeqCst);
    for socket in &mut sockets {
        socket.request_watch(&mut host.front).await;
    }
    for socket in &mut sockets {
        socket.assert_admitted(&mut host.front).await;
    }
    let reads = stamp_reads(&host);
    assert!(reads <= sockets.len() / 10, "{reads} statements");
    assert_eq!(opens(&host), 0);

    // All sockets wake at once, and each space opens once.
    faults.delays_reads.store(false, Ordering::SeqCst);
    for socket in &mut sockets {
        socket.request_admission(&mut host.front).await;
    }
    for socket in &mut sockets {
        socket.assert_admitted(&mut host.front).await;
        socket.next_hello(&mut host.front).await;
    }
    assert_eq!(opens(&host), SPACES);
}

#[tokio::test]
async fn a_parked_socket_is_detached_when_its_lease_has_been_paused_for_too_long() {
    let config = config();
    let heartbeat_interval = config.lease / 3;
    let mut fixture = Fixture::start(config).await;
    let mut socket = fixture.park().await;
    let faults = &fixture.host.store.middleware;
    faults.fails_heartbeats.store(true, Ordering::SeqCst);

    let front = &mut fixture.host.front;
    let started = Instant::now();
    let message = loop {
        skip_time(heartbeat_interval).await;
        if let Some(message) = socket.next_within(front, IDLE_TIMEOUT).await {
            break message;
        }
        assert!(started.elapsed() < TIMEOUT, "the socket stayed parked");
    };
    let connection = socket.connection();
    assert_eq!(message, ToFront::Detach { connection });
}

#[tokio::test]
async fn a_removed_members_ticket_gets_it_nothing() {
    let account = key(2);
    let space = private_space(&[&key(1)], &[&account], &key(50).did());
    let mut fixture = Fixture::start_with(config(), space).await;
    let front = &mut fixture.host.front;
    let session = key(20).did();
    let mut member = Socket::join(front, &fixture.space, session).await;
    member
        .identify(front, Some(&note(&account, &session, "/")))
        .await;
    member.park(front).await;
    // Until the removal, the ticket is enough to be served.
    member.attach(front).await;
    member.next_hello(front).await;
    member.park(front).await;
    member.leave(front).await;

    // The space closes after the removal, so the next engine knows the member only from its ticket.
    let mut founder = fixture.join(1).await;
    let removal = fixture.signer.remove(&account.did(), &[]);
    founder.write(&mut fixture.host.front, &removal).await;
    founder.leave(&mut fixture.host.front).await;
    fixture.host.wait_for_open_spaces(0).await;

    let front = &mut fixture.host.front;
    member.request_watch(front).await;
    member.assert_woken(front).await;
    member.request_admission(front).await;
    loop {
        match member.next(front).await {
            ToFront::Close { .. } | ToFront::Refused { .. } => break,
            ToFront::Admitted { .. } | ToFront::Ticket { ticket: None, .. } => {}
            other => panic!("a removed member was sent {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_removed_members_redials_neither_prevent_parking_nor_wake_a_socket() {
    let account = key(2);
    let space = private_space(&[&key(1)], &[&account], &key(50).did());
    let config = WorkerConfig {
        idle_timeout: NO_OFFER_WAIT,
        ..config()
    };
    let mut fixture = Fixture::start_with(config, space).await;
    let mut founder = fixture.join(1).await;
    let removal = fixture.signer.remove(&account.did(), &[]);
    let new_key = fixture
        .signer
        .change_key(&key(51).did(), &[version_id(&removal)]);
    let front = &mut fixture.host.front;
    founder.write(front, &removal).await;
    founder.write(front, &new_key).await;

    // The first dial of a session is admitted on probation, and its second is refused at once.
    let redial = async |front: &mut Front, session: u64| {
        let session = key(session).did();
        for _ in 0..2 {
            let mut removed = Socket::new(&fixture.space, session);
            removed.request_admission(front).await;
            removed
                .send_who(front, Some(&note(&account, &session, "/")))
                .await;
            removed.next_code(front).await;
            removed.leave(front).await;
        }
    };
    let started = Instant::now();
    for session in 100.. {
        redial(front, session).await;
        let message = founder.next_within(front, IDLE_TIMEOUT).await;
        if let Some(ToFront::Park { .. }) = message {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "the socket was never parked");
    }
    founder.request_watch(front).await;
    founder.assert_admitted(front).await;
    redial(front, 99).await;
    assert_eq!(founder.next_within(front, IDLE_TIMEOUT).await, None);
}

#[tokio::test]
async fn a_space_with_a_long_access_history_stays_open() {
    const CHANGES: u64 = 250;

    let mut fixture = Fixture::start(config()).await;
    let mut changes: Vec<Object> = Vec::new();
    for number in 0..CHANGES {
        let seen: Vec<_> = changes.last().map(version_id).into_iter().collect();
        let guest = key(100 + number).did();
        changes.push(fixture.signer.assign(&guest, "guest", true, &seen));
    }
    let front = &mut fixture.host.front;
    front.join(WRITER, fixture.space.id(), key(1).did()).await;
    for batch in changes.chunks(50) {
        front.send_versions(WRITER, batch).await;
        let last = version_id(batch.last().unwrap());
        while !front.next_stored(WRITER).await.contains(&last) {}
    }
    front.disconnect(WRITER).await;

    let mut socket = fixture.join(20).await;
    let front = &mut fixture.host.front;
    socket.assert_not_offered(front, NO_OFFER_WAIT).await;
}

fn polling_config() -> WorkerConfig {
    WorkerConfig {
        pull_interval: Some(Duration::from_secs(60)),
        ..config()
    }
}

#[tokio::test]
async fn a_space_that_polls_the_bucket_stays_open() {
    let mut fixture = Fixture::start(polling_config()).await;
    let mut socket = fixture.join(20).await;
    let front = &mut fixture.host.front;
    socket.assert_not_offered(front, NO_OFFER_WAIT).await;
}

#[tokio::test]
async fn a_new_owner_that_polls_the_bucket_wakes_parked_sockets() {
    let mut fixture = Fixture::start(config()).await;
    let mut socket = fixture.park().await;
    let mut host = replace_worker(fixture.host, polling_config()).await;
    socket.request_watch(&mut host.front).await;
    socket.assert_woken(&mut host.front).await;
}

async fn start_with_free_tier(folder: tempfile::TempDir) -> HostingFixture {
    let free_tier = FreeTier {
        account_bytes: 1 << 20,
        space_writers: 10,
        space_bytes: 1 << 20,
        window_days: 30,
        grace_days: 30,
        keep_days: 30,
        idle_days: Some(30),
    };
    let policy = Policy {
        free_tier: Some(free_tier),
        ..Policy::paid()
    };
    let bucket = objects(&folder).await;
    HostingFixture::launch(folder, config(), Some(policy), bucket).await
}

/// Parks a socket in the carry space of a free account, and replaces the worker. The socket has not
/// contacted the new worker yet.
async fn park_and_replace_worker(account: &Account) -> (HostingFixture, Socket) {
    let mut fixture = start_with_free_tier(tempfile::tempdir().unwrap()).await;
    fixture.attach(account).await;
    let front = &mut fixture.host.front;
    let mut socket = Socket::join(front, &account.carry, account.did()).await;
    socket.identify(front, None).await;
    socket.park(front).await;
    let folder = fixture.stop().await;
    (start_with_free_tier(folder).await, socket)
}

#[tokio::test]
async fn a_watch_counts_as_activity_of_a_free_account() {
    let account = Account::new(1);
    let (mut fixture, mut socket) = park_and_replace_worker(&account).await;
    let id = SubscriptionId::Account(account.did());
    let make_idle = "UPDATE subscriptions SET idle_at = 5".to_owned();
    fixture.change_schema(make_idle).await;
    assert_eq!(fixture.store.idle_deadline(&id).await.unwrap(), Some(5));

    socket.request_watch(&mut fixture.host.front).await;
    socket.assert_admitted(&mut fixture.host.front).await;
    eventually!(fixture.store.idle_deadline(&id).await.unwrap() > Some(5));
    assert_eq!(opens(&fixture.host), 0);
}

#[tokio::test]
async fn a_new_owner_lists_a_parked_socket_under_its_payer() {
    let account = Account::new(1);
    let (mut fixture, mut socket) = park_and_replace_worker(&account).await;
    socket.request_watch(&mut fixture.host.front).await;
    socket.assert_admitted(&mut fixture.host.front).await;

    // The worker reports its payers at this interval.
    skip_time(Duration::from_secs(5)).await;
    let top = async || {
        let payers = fixture.store.heaviest_payers(Resource::Sockets, 1).await;
        payers.unwrap().pop()
    };
    let id = SubscriptionId::Account(account.did());
    eventually_eq!(top().await, Some((id, 1)));
    assert_eq!(opens(&fixture.host), 0);
}
