//! `Member::watch` against real hosts.

use std::path::Path;
use std::time::Duration;

use clock::UnixTime;
use holdfast::admin_client::AdminClient;
use hyper::Method;
use minca_client::api::{HostInfo, Notice};
use minca_client::folder::{DataFolder, MemberFolder};
use minca_client::identity::Account;
use minca_client::identity::randomness::SystemRandomness;
use minca_client::replica::cutoff;
use minca_client::space::Visibility;
use minca_client::{Member, MemberError, Watch, WatchEvent};
use minca_record::content_id::ContentId;
use tempfile::TempDir;
use testkit::eventually;
use testkit::port::reserve_port;
use testkit::tcp_proxy::TcpProxy;

use crate::support::{FREE_HOSTING, Kit, member, open_folder, state_dir};

const NOTES: &str = "app.note";

/// Only a failing test waits this long. It exceeds the time after which a silent connection counts as dead.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// Alice, who subscribes to the hosts, and Bob, who has joined her space.
pub(super) struct Pair {
    directory: TempDir,
    pub(super) alice: Member,
    pub(super) bob: Member,
    pub(super) space: ContentId,
}

impl Pair {
    pub(super) async fn new(hosts: &[String]) -> Box<Pair> {
        let directory = tempfile::tempdir().unwrap();
        let mut alice = new_device(&directory.path().join("alice"), new_account());
        let mut bob = new_device(&directory.path().join("bob"), new_account());
        let space = alice.found("Notes", Visibility::Private).unwrap();
        for url in hosts {
            let host = HostInfo::fetch(url).await.unwrap();
            Box::pin(alice.subscribe(&host)).await.unwrap();
        }
        let invite = alice.invite(space, Some("editor")).unwrap();
        Box::pin(alice.sync_all()).await.unwrap();
        Box::pin(bob.join(&invite.text)).await.unwrap();
        Box::pin(alice.sync_all()).await.unwrap();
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

fn new_device(folder: &Path, account: Account) -> Member {
    let data = DataFolder::new(folder, &state_dir(folder)).unwrap();
    Member::new(data.create("Test", account, None).unwrap())
}

/// Consumes events up to the next one that `is_wanted`.
pub(super) async fn wait_for(watch: &mut Watch, mut is_wanted: impl FnMut(&WatchEvent) -> bool) {
    let found = async { while !is_wanted(&watch.next().await.unwrap()) {} };
    tokio::time::timeout(TIMEOUT, found).await.unwrap();
}

/// Consumes events up to the one that reports the record at `key`.
pub(super) async fn wait_for_key(watch: &mut Watch, key: &str) {
    let has_key = |event: &WatchEvent| matches!(event, WatchEvent::Changed { keys, .. } if keys.contains(key));
    wait_for(watch, has_key).await;
}

pub(super) async fn until_synced(watch: &mut Watch, space: ContentId) {
    let synced = tokio::time::timeout(TIMEOUT, watch.until_synced(space));
    synced.await.unwrap().unwrap();
}

fn is_disconnected(event: &WatchEvent) -> bool {
    matches!(event, WatchEvent::Disconnected { .. })
}

/// Writes a note, and returns its key.
pub(super) fn write(watch: &mut Watch, space: ContentId, text: &str) -> String {
    let version = watch.create(space, NOTES, text.into()).unwrap();
    version.key().to_owned()
}

fn note_count(watch: &Watch, space: ContentId) -> usize {
    watch.records(space, NOTES).map_or(0, |notes| notes.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_arrive_while_nobody_reads_events_and_no_change_is_lost() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let mut alice = pair.alice.watch().unwrap();
    let mut bob = pair.bob.watch().unwrap();
    until_synced(&mut alice, space).await;
    until_synced(&mut bob, space).await;

    let written: Vec<String> = (0..20).map(|_| write(&mut alice, space, "a")).collect();
    eventually!(note_count(&bob, space) == 20);
    let has_all_keys = move |event: &WatchEvent| matches!(event, WatchEvent::Changed { keys, .. } if written.iter().all(|key| keys.contains(key)));
    // The watch also works from another task.
    let reply = tokio::spawn(async move {
        wait_for(&mut bob, has_all_keys).await;
        let key = write(&mut bob, space, "b");
        until_synced(&mut bob, space).await;
        key
    });
    wait_for_key(&mut alice, &reply.await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_during_a_restart_of_the_host_arrives_afterwards() {
    let port = reserve_port();
    let listen = format!("--listen={}", port.local_addr().unwrap());
    let mut kit = Kit::start_with(&[FREE_HOSTING, &[&listen]].concat()).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let mut alice = pair.alice.watch().unwrap();
    let mut bob = pair.bob.watch().unwrap();
    until_synced(&mut alice, space).await;

    kit.stop().await;
    wait_for(&mut alice, is_disconnected).await;
    let key = write(&mut alice, space, "offline");
    kit.restart().await;
    wait_for(&mut alice, |event| {
        matches!(event, WatchEvent::Connected { .. })
    })
    .await;
    wait_for_key(&mut bob, &key).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_move_to_the_next_host() {
    let mut first = Kit::start_with(FREE_HOSTING).await;
    let second = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[first.http_url(), second.http_url()])).await;
    let space = pair.space;
    let mut alice = pair.alice.watch().unwrap();
    let mut bob = pair.bob.watch().unwrap();
    until_synced(&mut alice, space).await;
    until_synced(&mut bob, space).await;

    first.stop().await;
    let key = write(&mut alice, space, "through the second host");
    wait_for_key(&mut bob, &key).await;
    let second_url = second.node_url();
    wait_for(
        &mut alice,
        |event| matches!(event, WatchEvent::Connected { url, .. } if *url == second_url),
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
    let mut alice = pair.alice.watch().unwrap();
    until_synced(&mut alice, space).await;
    let id = alice.create(space, NOTES, "both".into()).unwrap().id();
    let mut host_count = || alice.read(space, |replica| replica.store().stored_by(&id).count());
    eventually!(host_count().unwrap() == 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_silent_connection_is_replaced() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let proxy = TcpProxy::start(kit.host().address());
    let pair = Box::pin(Pair::new(&[format!("http://{}", proxy.address())])).await;
    let space = pair.space;
    let mut bob = pair.bob.watch().unwrap();
    until_synced(&mut bob, space).await;

    proxy.blackhole();
    write(&mut bob, space, "unheard");
    wait_for(&mut bob, |event| {
        matches!(event, WatchEvent::Stalled { versions: 1.., .. })
    })
    .await;
    let is_dead = |event: &WatchEvent| matches!(event, WatchEvent::Disconnected { error, .. } if error.to_string().contains("has not answered"));
    wait_for(&mut bob, is_dead).await;
    proxy.heal();
    until_synced(&mut bob, space).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_watch_disconnects_and_unlocks_the_folder() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let mut bob = pair.bob.watch().unwrap();
    until_synced(&mut bob, space).await;
    let has_sockets = async |count: usize| {
        let series = format!("minca_host_sockets{{state=\"open\"}} {count}\n");
        kit.metrics().await.contains(&series)
    };
    eventually!(has_sockets(1).await);

    let key = write(&mut bob, space, "last");
    drop(bob);
    let mut bob = Member::new(open_folder(&pair.directory.path().join("bob")));
    assert!(bob.replica(space).unwrap().record(&key).is_some());
    eventually!(has_sockets(0).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_accounts_other_device_follows_a_space_that_is_founded_and_left() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let account = pair.alice.folder().account().clone();
    let mut laptop = new_device(&pair.directory.path().join("laptop"), account);
    let host = HostInfo::fetch(&kit.http_url()).await.unwrap();
    Box::pin(laptop.recover(&host)).await.unwrap();
    let mut laptop = laptop.watch().unwrap();
    let mut alice = pair.alice.watch().unwrap();
    until_synced(&mut laptop, pair.space).await;

    let founded = alice.pause().await.found("Later", Visibility::Private);
    let later = founded.unwrap();
    let key = write(&mut alice, later, "new");
    wait_for_key(&mut laptop, &key).await;

    let mut paused = alice.pause().await;
    Box::pin(paused.leave(later, true)).await.unwrap();
    drop(paused);
    for watch in [&mut alice, &mut laptop] {
        wait_for(
            watch,
            |event| matches!(event, WatchEvent::Left { space, .. } if *space == later),
        )
        .await;
        let records = watch.records(later, NOTES);
        assert!(matches!(records, Err(MemberError::NotWatched(_))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_client_of_the_folder_is_synced_through_the_watch() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let code = pair.alice.folder().account().recovery_code();
    let mut alice = pair.alice.watch().unwrap();
    let mut bob = pair.bob.watch().unwrap();
    until_synced(&mut alice, space).await;

    let folder = pair.directory.path().join("alice");
    let state = pair.directory.path().join("other-state");
    let mut other = Member::new(MemberFolder::open(&folder, &state, Some(&code)).unwrap());
    let mut replica = other.replica(space).unwrap();
    let version = replica.create(NOTES, "beside".into(), UnixTime::now());
    let key = version.unwrap().key().to_owned();
    drop(replica);
    wait_for_key(&mut alice, &key).await;
    wait_for_key(&mut bob, &key).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_is_told_and_the_others_continue() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let pair = Box::pin(Pair::new(&[kit.http_url()])).await;
    let space = pair.space;
    let guest = pair.bob.folder().account().did();
    let mut alice = pair.alice.watch().unwrap();
    let mut bob = pair.bob.watch().unwrap();
    until_synced(&mut alice, space).await;
    until_synced(&mut bob, space).await;

    let removed = alice.write(space, |replica| {
        let cutoff = cutoff::for_account(replica, &guest);
        replica.remove_member(&guest, cutoff, UnixTime::now())
    });
    removed.unwrap();
    write(&mut alice, space, "not for Bob");
    until_synced(&mut alice, space).await;
    wait_for(&mut bob, |event| {
        matches!(event, WatchEvent::AccessDenied { .. })
    })
    .await;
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

    let mut alice = Member::new(open_folder(&folder));
    let content = vec![7_u8; 1_000_000];
    let mut replica = alice.replica(space).unwrap();
    let written = replica.write_file("app.file", "film", &mut content.as_slice(), UnixTime::now());
    written.unwrap();
    drop(replica);
    let mut alice = alice.watch().unwrap();
    let mut is_stalled = false;
    let mut is_warned = false;
    wait_for(&mut alice, |event| {
        is_stalled |= matches!(event, WatchEvent::Stalled { files: 1, .. });
        is_warned |= matches!(event, WatchEvent::Notice(Notice::Host(_)));
        is_stalled && is_warned
    })
    .await;
    set_quota(10_000_000).await;
    until_synced(&mut alice, space).await;
}
