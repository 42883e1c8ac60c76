//! Background syncing against real hosts.

use std::path::Path;
use std::time::Duration;

use holdfast::admin_client::AdminClient;
use hyper::Method;
use minca_client::{
    Account, Client, DataFolder, Event, Events, HostInfo, MemberFolder, Notice, ReduceOptions,
    SpaceHandle, SyncState, SystemRandomness, Visibility,
};
use minca_record::content_id::ContentId;
use tempfile::TempDir;
use testkit::eventually;
use testkit::port::reserve_port;
use testkit::tcp_proxy::TcpProxy;

use crate::support::{FREE_HOSTING, Kit, member, open_folder, state_dir};

const NOTES: &str = "app.note";

/// Only a failing test waits this long. It exceeds the time after which a silent connection counts
/// as dead.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// Alice, who subscribes to the hosts, and Bob, who has joined her space.
pub(super) struct Pair {
    pub(super) directory: TempDir,
    pub(super) alice: Client,
    pub(super) bob: Client,
    pub(super) space: ContentId,
}

impl Pair {
    pub(super) async fn new(hosts: &[String]) -> Box<Pair> {
        let directory = tempfile::tempdir().unwrap();
        let alice = new_device(&directory.path().join("alice"), new_account());
        let bob = new_device(&directory.path().join("bob"), new_account());
        let space = alice.found("Notes", Visibility::Private).unwrap().id();
        for url in hosts {
            let host = HostInfo::fetch(url).await.unwrap();
            Box::pin(alice.hosts().subscribe(&host)).await.unwrap();
        }
        let invite = alice
            .space(space)
            .unwrap()
            .members()
            .invite(Some("editor"))
            .unwrap();
        Box::pin(alice.sync()).await.unwrap();
        Box::pin(bob.join(&invite.text)).await.unwrap();
        Box::pin(alice.sync()).await.unwrap();
        Box::new(Pair {
            directory,
            alice,
            bob,
            space,
        })
    }
}

fn new_account() -> Account {
    Account::new(&mut SystemRandomness).unwrap()
}

fn new_device(folder: &Path, account: Account) -> Client {
    let data = DataFolder::new(folder, &state_dir(folder)).unwrap();
    Client::new(data.create("Test", account, None).unwrap())
}

/// A client that syncs in the background, with its events.
pub(super) struct Watch {
    pub(super) client: Client,
    events: Events,
}

impl Watch {
    pub(super) fn start(client: Client) -> Watch {
        let events = client.events();
        client.start_syncing().unwrap();
        Watch { client, events }
    }

    pub(super) fn space(&self, id: ContentId) -> SpaceHandle {
        self.client.space(id).unwrap()
    }
}

/// Consumes events up to the next one that `is_wanted`.
pub(super) async fn wait_for(watch: &mut Watch, mut is_wanted: impl FnMut(&Event) -> bool) {
    let found = async { while !is_wanted(&watch.events.next().await.unwrap()) {} };
    tokio::time::timeout(TIMEOUT, found).await.unwrap();
}

/// Returns whether `event` covers `key`, and that record has arrived.
pub(super) fn reports_record(client: &Client, event: &Event, key: &str) -> bool {
    let Event::Changed { space, keys, .. } = event else {
        return false;
    };
    let has_arrived = || {
        client
            .space(*space)?
            .inspect(|replica| replica.store().current(key).is_some())
    };
    keys.contains(key) && has_arrived().unwrap_or(false)
}

/// Consumes events up to the one that reports the record at `key`.
pub(super) async fn wait_for_key(watch: &mut Watch, key: &str) {
    let client = watch.client.clone();
    let has_key = |event: &Event| reports_record(&client, event, key);
    wait_for(watch, has_key).await;
}

pub(super) async fn until_synced(watch: &Watch, space: ContentId) {
    let space = watch.space(space);
    let synced = tokio::time::timeout(TIMEOUT, space.until_synced());
    synced.await.unwrap().unwrap();
}

fn is_disconnected(event: &Event) -> bool {
    matches!(event, Event::Disconnected { .. })
}

/// Writes a note, and returns its key.
pub(super) fn write(watch: &Watch, space: ContentId, text: &str) -> String {
    let version = watch.space(space).create(NOTES, text.into()).unwrap();
    version.key().to_owned()
}

fn note_count(watch: &Watch, space: ContentId) -> usize {
    watch
        .space(space)
        .records(NOTES)
        .map_or(0, |notes| notes.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_arrive_while_nobody_reads_events_and_no_change_is_lost() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let mut alice = Watch::start(pair.alice);
    let mut bob = Watch::start(pair.bob);
    until_synced(&alice, space).await;
    until_synced(&bob, space).await;

    let written: Vec<String> = (0..20).map(|_| write(&alice, space, "a")).collect();
    eventually!(note_count(&bob, space) == 20);
    let has_all_keys = move |event: &Event| matches!(event, Event::Changed { keys, .. } if written.iter().all(|key| keys.contains(key)));
    // The watch also works from another task.
    let reply = tokio::spawn(async move {
        wait_for(&mut bob, has_all_keys).await;
        let key = write(&bob, space, "b");
        until_synced(&bob, space).await;
        key
    });
    wait_for_key(&mut alice, &reply.await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_during_a_restart_of_the_host_arrives_afterwards() {
    let port = reserve_port();
    let listen = format!("--listen={}", port.address());
    let mut kit = Kit::start_with(&[FREE_HOSTING, &[&listen]].concat()).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let mut alice = Watch::start(pair.alice);
    let mut bob = Watch::start(pair.bob);
    until_synced(&alice, space).await;

    kit.stop().await;
    wait_for(&mut alice, is_disconnected).await;
    let key = write(&alice, space, "offline");
    kit.restart().await;
    wait_for(&mut alice, |event| matches!(event, Event::Connected { .. })).await;
    wait_for_key(&mut bob, &key).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_move_to_the_next_host() {
    let mut first = Kit::start_with(FREE_HOSTING).await;
    let second = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[first.http_url(), second.http_url()])).await;
    let space = pair.space;
    let mut alice = Watch::start(pair.alice);
    let mut bob = Watch::start(pair.bob);
    until_synced(&alice, space).await;
    until_synced(&bob, space).await;

    first.stop().await;
    let key = write(&alice, space, "through the second host");
    wait_for_key(&mut bob, &key).await;
    let second_url = second.node_url();
    wait_for(
        &mut alice,
        |event| matches!(event, Event::Connected { url, .. } if *url == second_url),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_write_also_reaches_the_host_that_is_not_connected() {
    let first = Kit::start_with(FREE_HOSTING).await;
    let second = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[first.http_url(), second.http_url()])).await;
    let space = pair.space;
    let alice = Watch::start(pair.alice);
    until_synced(&alice, space).await;
    let id = alice
        .space(space)
        .create(NOTES, "both".into())
        .unwrap()
        .id();
    let host_count = || {
        alice
            .space(space)
            .inspect(|replica| replica.store().confirmations().stored_by(&id).len())
    };
    eventually!(host_count().unwrap() == 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_silent_connection_is_replaced() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let proxy = TcpProxy::start(kit.host().address());
    let pair = Box::pin(Pair::new(&[format!("http://{}", proxy.address())])).await;
    let space = pair.space;
    let mut bob = Watch::start(pair.bob);
    until_synced(&bob, space).await;

    proxy.blackhole();
    write(&bob, space, "unheard");
    wait_for(&mut bob, |event| {
        assert!(!matches!(event, Event::Stalled { .. }));
        matches!(event, Event::Unresponsive { .. })
    })
    .await;
    assert_eq!(bob.space(space).sync_state(), SyncState::Offline);
    let is_dead = |event: &Event| matches!(event, Event::Disconnected { error, .. } if error.to_string().contains("has not answered"));
    wait_for(&mut bob, is_dead).await;
    proxy.heal();
    until_synced(&bob, space).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_watch_disconnects_and_unlocks_the_folder() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let bob = Watch::start(pair.bob);
    until_synced(&bob, space).await;
    let has_sockets = async |count: usize| {
        let series = format!("minca_host_sockets{{state=\"open\"}} {count}\n");
        kit.metrics().await.contains(&series)
    };
    eventually!(has_sockets(1).await);

    let key = write(&bob, space, "last");
    drop(bob);
    let bob = Client::new(open_folder(&pair.directory.path().join("bob")));
    assert!(bob.space(space).unwrap().record(&key).unwrap().is_some());
    eventually!(has_sockets(0).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_accounts_other_device_follows_a_space_that_is_founded_and_left() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let account = pair.alice.folder().account().clone();
    let laptop = new_device(&pair.directory.path().join("laptop"), account);
    let host = HostInfo::fetch(&kit.http_url()).await.unwrap();
    Box::pin(laptop.hosts().recover(&host)).await.unwrap();
    let mut laptop = Watch::start(laptop);
    let mut alice = Watch::start(pair.alice);
    until_synced(&laptop, pair.space).await;

    let founded = alice.client.found("Later", Visibility::Private);
    let later = founded.unwrap().id();
    let key = write(&alice, later, "new");
    wait_for_key(&mut laptop, &key).await;

    alice.space(later).leave(true).await.unwrap();
    for watch in [&mut alice, &mut laptop] {
        wait_for(
            watch,
            |event| matches!(event, Event::Left { space, .. } if *space == later),
        )
        .await;
        assert!(watch.client.space(later).is_err());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_device_of_an_account_is_denied_its_new_spaces() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let account = pair.alice.folder().account().clone();
    let laptop = new_device(&pair.directory.path().join("laptop"), account);
    let host = HostInfo::fetch(&kit.http_url()).await.unwrap();
    Box::pin(laptop.hosts().recover(&host)).await.unwrap();
    let mut watches = [Watch::start(pair.alice), Watch::start(laptop)];
    for _ in 0..5 {
        let founded = watches[0].client.found("Later", Visibility::Private);
        let later = founded.unwrap().id();
        for watch in &mut watches {
            wait_for(watch, |event| {
                assert!(!matches!(event, Event::AccessDenied { .. }), "{event:?}");
                matches!(event, Event::Synced { space, .. } if *space == later)
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_client_of_the_folder_is_synced_through_the_watch() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let code = pair.alice.folder().account().recovery_code();
    let mut alice = Watch::start(pair.alice);
    let mut bob = Watch::start(pair.bob);
    until_synced(&alice, space).await;

    let folder = pair.directory.path().join("alice");
    let state = pair.directory.path().join("other-state");
    let other = Client::new(MemberFolder::open(&folder, &state, Some(&code)).unwrap());
    let handle = other.space(space).unwrap();
    let version = handle.create(NOTES, "beside".into());
    let key = version.unwrap().key().to_owned();
    drop(handle);
    wait_for_key(&mut alice, &key).await;
    wait_for_key(&mut bob, &key).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_is_told_and_the_others_continue() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let guest = pair.bob.folder().account().did();
    let alice = Watch::start(pair.alice);
    let mut bob = Watch::start(pair.bob);
    until_synced(&alice, space).await;
    until_synced(&bob, space).await;

    alice
        .space(space)
        .members()
        .remove(&guest, ReduceOptions::default())
        .await
        .unwrap();
    write(&alice, space, "not for Bob");
    until_synced(&alice, space).await;
    wait_for(&mut bob, |event| {
        matches!(event, Event::AccessDenied { .. })
    })
    .await;
    assert_eq!(bob.space(space).sync_state(), SyncState::Denied);
    assert_eq!(note_count(&bob, space), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_file_over_the_quota_stalls_with_a_notice_until_there_is_room() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let folder = pair.directory.path().join("alice");
    drop(pair.alice);
    let status = member(&folder, &["host", "status", "--json"]).await;
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let subscription = status["subscription"].as_str().unwrap();
    let set_quota = async |bytes: u64| {
        let client = AdminClient::new(&kit.config().data);
        let path = format!("/admin/subscriptions/{subscription}/quota");
        let body = serde_json::json!({ "bytes": bytes }).to_string();
        let set = client.call::<serde_json::Value>(Method::PUT, &path, body.into_bytes());
        set.await.unwrap();
    };
    set_quota(200_000).await;

    let alice = Client::new(open_folder(&folder));
    let content = vec![7_u8; 1_000_000];
    let handle = alice.space(space).unwrap();
    let written = handle.write_file("app.file", "film", &mut content.as_slice());
    written.unwrap();
    drop(handle);
    let mut alice = Watch::start(alice);
    let mut is_stalled = false;
    let mut is_warned = false;
    wait_for(&mut alice, |event| {
        is_stalled |= matches!(event, Event::Stalled { files: 1, .. });
        is_warned |= matches!(event, Event::Notice(notice) if matches!(**notice, Notice::Host(_)));
        is_stalled && is_warned
    })
    .await;
    set_quota(10_000_000).await;
    until_synced(&alice, space).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founding_inviting_and_joining_leave_other_spaces_connected() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let watches = [Watch::start(pair.alice), Watch::start(pair.bob)];
    for watch in &watches {
        until_synced(watch, space).await;
    }
    let [alice, bob] = &watches;
    let streams = [alice.client.events(), bob.client.events()];

    let second = alice.client.found("Second", Visibility::Private).unwrap();
    let link = second
        .members()
        .invite_link(Some("editor"), TIMEOUT)
        .await
        .unwrap();
    let joined = bob.client.join(&link.text).await.unwrap();
    joined.create(NOTES, "hello".into()).unwrap();
    eventually!(note_count(alice, second.id()) == 1);
    assert_eq!(alice.space(space).sync_state(), SyncState::Synced);

    drop((watches, second, joined));
    for mut events in streams {
        while let Some(event) = events.next().await {
            assert_ne!(event.space(), Some(space), "{event:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_does_not_wait_for_a_hanging_sync_and_a_reconnection_delivers_it() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let proxy = TcpProxy::start(kit.host().address());
    let pair = Box::pin(Pair::new(&[format!("http://{}", proxy.address())])).await;
    let bob = Watch::start(pair.bob);
    until_synced(&bob, pair.space).await;
    let notes = bob.space(pair.space);

    proxy.blackhole();
    let mut hanging = Box::pin(notes.sync());
    assert!(
        tokio::time::timeout(Duration::from_millis(500), &mut hanging)
            .await
            .is_err()
    );
    write(&bob, pair.space, "meanwhile");
    assert_eq!(note_count(&bob, pair.space), 1);
    drop(hanging);

    proxy.heal();
    bob.client.reconnect();
    until_synced(&bob, pair.space).await;
    assert!(notes.unconfirmed_writes().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_makes_the_key_change_that_is_due() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let notes = pair.alice.space(pair.space).unwrap();
    let key_count = || notes.description().unwrap().space_keys().count();
    // A removal that arrives from another device before its key change has the same effect.
    let guest = pair.bob.account().did().to_string();
    notes
        .write(minca_client::access::remove(&guest, Default::default()))
        .unwrap();
    assert_eq!(key_count(), 1);
    notes.create(NOTES, "not for Bob".into()).unwrap();
    assert_eq!(key_count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_sync_that_makes_progress_outlasts_the_timeout() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let proxy = TcpProxy::start_with_bandwidth(kit.host().address(), 100_000);
    let pair = Box::pin(Pair::new(&[format!("http://{}", proxy.address())])).await;
    let notes = pair.alice.space(pair.space).unwrap();
    // The proxy needs over 15 s for these records.
    for _ in 0..60 {
        notes.create(NOTES, "a".repeat(20_000).into()).unwrap();
    }
    notes.until_synced().await.unwrap();
    pair.bob.set_timeout(Duration::from_secs(6));
    let copy = pair.bob.space(pair.space).unwrap();
    copy.until_synced().await.unwrap();
    assert_eq!(copy.records(NOTES).unwrap().len(), 60);
}
