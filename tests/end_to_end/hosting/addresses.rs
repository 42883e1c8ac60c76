//! One host under two addresses: following a move, and servers that only claim the host's key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use axum::Router;
use axum::routing::{any, get};
use minca_client::advanced::hosts::HostClient;
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::hosts::{RegisteredHost, save_host};
use minca_client::subscription::Unsubscribe;
use minca_client::{Client, Notice};
use minca_hosting::constants::{DESCRIPTION_PATH, HOST_FORMAT};
use minca_hosting::device::hosting_key;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::tcp_proxy::TcpProxy;
use tokio::net::TcpListener;

use crate::support::{
    FREE_HOSTING, Kit, edit_space, member, now, open_folder, recover, run_member, try_member,
};

/// A device that has subscribed at the host's old address, which is a proxy.
struct Move {
    kit: Kit,
    proxy: TcpProxy,
    old: String,
    new: String,
    device: PathBuf,
    subscription: RegisteredHost,
    temporary: TempDir,
}

impl Move {
    async fn start() -> Move {
        let kit = Kit::start_with(FREE_HOSTING).await;
        let proxy = TcpProxy::start(kit.host().address());
        let old = format!("http://{}", proxy.address());
        let temporary = tempfile::tempdir().unwrap();
        let device = temporary.path().join("device");
        member(&device, &["init"]).await;
        member(&device, &["found", "Notes"]).await;
        member(&device, &["host", "use", &old]).await;
        let subscription = Client::new(open_folder(&device)).hosts().get(&old).unwrap();
        Move {
            new: kit.http_url(),
            kit,
            proxy,
            old,
            device,
            subscription,
            temporary,
        }
    }

    /// Adds a device of the same account that uses the old address.
    async fn second_device(&self) -> PathBuf {
        let second = self.temporary.path().join("second");
        let card = self.temporary.path().join("card");
        let card = card.to_str().unwrap();
        member(&self.device, &["card", card, "--with-account"]).await;
        member(&second, &["join", card]).await;
        member(&second, &["host", "use", &self.old]).await;
        second
    }

    /// Declares on `device` that the host has moved.
    async fn follow(&self, device: &Path) -> String {
        member(device, &["host", "move", &self.old, &self.new]).await
    }

    /// Returns every node URL that the device's spaces have.
    fn nodes(device: &Path) -> BTreeSet<String> {
        let spaces = open_folder(device).spaces().unwrap().into_iter();
        spaces
            .flat_map(|entry| [entry.nodes, entry.invited_nodes].concat())
            .collect()
    }

    /// Returns the remedy that a refusal of the new address must name.
    fn remedy(&self) -> String {
        let node = |url: &str| format!("{}/peer", url.replace("http", "ws"));
        format!("host move {} {}", node(&self.old), node(&self.new))
    }

    /// Asks the host whether the original subscription still carries the account's spaces.
    async fn is_carrying(&self) -> bool {
        let client = HostClient::new(&self.new);
        let key = self.subscription.subscription_key();
        let subscription = client.subscription(self.subscription.host, key);
        subscription.status().await.unwrap().status.is_carrying
    }

    /// Adds a record for `url` with its own subscription and no receipt, as stored data can have.
    fn add_separate_record(&self, url: &str) {
        let mut host = self.subscription.clone();
        url.clone_into(&mut host.url);
        *host.seed = [7; 32];
        host.receipt = None;
        self.save(&host);
    }

    /// Writes a host's record to the device's registry.
    fn save(&self, host: &RegisteredHost) {
        let folder = open_folder(&self.device);
        let registry = account_spaces::registry(folder.account()).unwrap().id();
        let mut registry = folder.replica(&folder.space(registry).unwrap()).unwrap();
        save_host(&mut registry, host, now()).unwrap();
    }

    /// Starts a server that claims the host's key, and answers every request with a genuine status.
    async fn start_impostor(&self) -> String {
        let did = self.subscription.host.to_string();
        let description = json!({"minca": HOST_FORMAT, "did": did, "peer": "/peer"}).to_string();
        let receipt = self.subscription.receipt.as_ref().unwrap().to_json();
        let router = Router::new()
            .route(
                DESCRIPTION_PATH,
                get(move || std::future::ready(description.clone())),
            )
            .fallback(any(move || std::future::ready(receipt.clone())));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, router).await });
        url
    }
}

async fn addresses(device: &Path) -> Vec<String> {
    let status = member(device, &["host", "status", "--json"]).await;
    let url = |line: &str| {
        let host: Value = serde_json::from_str(line).unwrap();
        host["url"].as_str().unwrap().to_owned()
    };
    status.lines().map(url).collect()
}

async fn create_invite(device: &Path) -> String {
    let opened = member(device, &["invite", "open", "editor", "--json"]).await;
    let opened: Value = serde_json::from_str(&opened).unwrap();
    member(device, &["sync"]).await;
    opened["invite"].as_str().unwrap().to_owned()
}

/// Returns the output of a command, followed by its result.
async fn output_of(device: &Path, arguments: &[&str]) -> String {
    let mut out = Vec::new();
    let result = run_member(device, arguments, &mut out).await;
    format!("{}{result:#?}", String::from_utf8(out).unwrap())
}

async fn assert_syncs(device: &Path) {
    let synced = member(device, &["sync"]).await;
    assert!(!synced.contains("Warning"), "{synced}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscription_survives_leaving_a_dead_address() {
    let host = Move::start().await;
    let second = host.second_device().await;
    host.proxy.reset();
    let used = host.follow(&host.device).await;
    assert!(used.contains("the same subscription"), "{used}");
    let left = member(&host.device, &["host", "leave", &host.old]).await;
    assert!(left.contains("still subscribes"), "{left}");
    assert!(host.is_carrying().await);
    assert_syncs(&host.device).await;

    host.follow(&second).await;
    assert_eq!(addresses(&second).await, [host.new.as_str()]);
    assert_syncs(&second).await;
    member(&second, &["host", "leave", &host.new]).await;
    assert!(!host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_device_follows_while_both_addresses_work() {
    let host = Move::start().await;
    let second = host.second_device().await;
    host.follow(&host.device).await;
    member(&host.device, &["host", "leave", &host.old, "--force"]).await;
    assert_syncs(&second).await;
    host.proxy.reset();
    assert_syncs(&second).await;
    assert!(host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_the_dead_address_first_warns_and_the_subscription_can_be_resumed() {
    let host = Move::start().await;
    let second = host.second_device().await;
    host.proxy.reset();
    let left = member(&second, &["host", "leave", &host.old, "--force"]).await;
    assert!(left.contains("payment may continue"), "{left}");
    host.follow(&second).await;
    assert!(!host.is_carrying().await);
    member(&second, &["host", "use", &host.new]).await;
    assert_syncs(&second).await;
    host.follow(&host.device).await;
    assert_syncs(&host.device).await;
    assert!(host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_address_does_not_prevent_the_end_of_the_subscription() {
    let host = Move::start().await;
    host.follow(&host.device).await;
    host.proxy.reset();
    let refused = try_member(&host.device, &["host", "leave", &host.new]).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("--all-addresses"), "{refused}");
    member(
        &host.device,
        &["host", "leave", &host.new, "--all-addresses"],
    )
    .await;
    assert!(!host.is_carrying().await);
    assert!(addresses(&host.device).await.is_empty());
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_all_addresses_reaches_the_host_if_the_named_one_is_dead() {
    let host = Move::start().await;
    host.follow(&host.device).await;
    host.proxy.reset();
    let leave = ["host", "leave", &host.old, "--all-addresses"];
    member(&host.device, &leave).await;
    assert!(!host.is_carrying().await);
    assert!(addresses(&host.device).await.is_empty());
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscription_survives_two_devices_leaving_different_addresses() {
    let host = Move::start().await;
    let second = host.second_device().await;
    host.follow(&host.device).await;
    assert_syncs(&second).await;
    member(&second, &["host", "leave", &host.new]).await;

    // The command would sync first, and so learn of the other device's change.
    let unaware = Client::new(open_folder(&host.device));
    let left = Box::pin(
        unaware
            .hosts()
            .unsubscribe(&host.old, Unsubscribe::default()),
    )
    .await;
    assert_eq!(left.unwrap().continues_at.as_ref(), Some(&host.new));
    let notices = unaware.take_notices();
    let is_warning = |notice: &Notice| matches!(notice, Notice::AllAddressesLeft(_));
    assert!(notices.iter().any(is_warning), "{notices:?}");
    drop(unaware);
    assert!(host.is_carrying().await);

    // The second device receives the restored address together with the other removal.
    assert_syncs(&second).await;
    assert!(host.is_carrying().await);
    assert_eq!(addresses(&second).await, [host.new.as_str()]);
    assert_eq!(addresses(&host.device).await, [host.new.as_str()]);
    assert_syncs(&host.device).await;
    assert_syncs(&second).await;

    let leave = ["host", "leave", &host.new, "--all-addresses"];
    member(&host.device, &leave).await;
    assert!(!host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_restores_an_address_if_the_subscription_has_none() {
    let host = Move::start().await;
    host.follow(&host.device).await;
    member(&host.device, &["host", "leave", &host.new]).await;

    // Remove the last address, as a device that concurrently leaves it does.
    let folder = open_folder(&host.device);
    let registry = account_spaces::registry(folder.account()).unwrap().id();
    let key = hosting_key(&host.old);
    edit_space(&host.kit, &folder, registry, |replica| {
        let removed = replica.write_if_changed("sys.hosting", &key, None, now());
        assert!(removed.unwrap().is_some());
    })
    .await;

    let recovered = host.temporary.path().join("recovered");
    let code = folder.account().recovery_code();
    recover(&recovered, &host.new, &code).await.unwrap();
    assert_eq!(addresses(&recovered).await, [host.new.as_str()]);
    assert_syncs(&recovered).await;
    assert!(host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_impostor_neither_ends_the_subscription_nor_prevents_its_end() {
    let host = Move::start().await;
    let impostor = host.start_impostor().await;
    try_member(&host.device, &["host", "move", &host.old, &impostor])
        .await
        .unwrap_err();
    assert_eq!(addresses(&host.device).await, [host.old.as_str()]);

    host.add_separate_record(&impostor);
    member(&host.device, &["host", "leave", &impostor, "--force"]).await;
    assert_syncs(&host.device).await;
    assert!(host.is_carrying().await);

    host.add_separate_record(&impostor);
    member(&host.device, &["host", "leave", &host.old]).await;
    assert!(!host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_status_does_not_confirm_the_end_of_the_subscription() {
    let host = Move::start().await;
    let impostor = host.start_impostor().await;
    let mut record = host.subscription.clone();
    record.url.clone_from(&impostor);
    host.save(&record);
    let leave = ["host", "leave", &impostor, "--all-addresses"];
    let refused = try_member(&host.device, &leave)
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("does not confirm"), "{refused}");
    assert!(host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_separate_subscription_ends_with_its_address_and_the_spaces_stay() {
    let host = Move::start().await;
    host.add_separate_record(&host.new);
    host.follow(&host.device).await;
    host.proxy.reset();
    member(&host.device, &["host", "leave", &host.old]).await;
    assert!(!host.is_carrying().await);
    assert_syncs(&host.device).await;
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_accepts_a_new_address_without_a_move() {
    let host = Move::start().await;
    let invite = create_invite(&host.device).await;
    let guest = host.temporary.path().join("guest");
    member(&guest, &["join", &invite]).await;
    assert_syncs(&guest).await;
    let pinned = host.kit.node_url();
    let unpinned = pinned.split('#').next().unwrap();
    let commands = [
        &["host", "use", &host.new][..],
        &["host", "keep-space", &host.new],
        &["sync", "--node", &pinned],
        &["sync", "--node", unpinned],
        &["join", &invite, "--node", &pinned],
    ];
    for is_old_address_up in [true, false] {
        if !is_old_address_up {
            host.proxy.reset();
        }
        for device in [&host.device, &guest] {
            let before = Move::nodes(device);
            for command in commands {
                let output = output_of(device, command).await;
                assert!(output.contains(&host.remedy()), "{command:?}: {output}");
                assert_eq!(Move::nodes(device), before, "{command:?}");
            }
        }
    }
    host.proxy.heal();
    assert_eq!(addresses(&host.device).await, [host.old.as_str()]);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_at_a_new_address_needs_a_move() {
    let host = Move::start().await;
    member(&host.device, &["write", "app.note", r#""kept""#]).await;
    assert_syncs(&host.device).await;
    host.proxy.reset();
    let recovered = host.temporary.path().join("recovered");
    let code = open_folder(&host.device).account().recovery_code();
    let refused = recover(&recovered, &host.new, &code).await.unwrap_err();
    assert!(refused.to_string().contains(&host.remedy()), "{refused}");

    let remedy = host.remedy();
    let remedy: Vec<&str> = remedy.split(' ').collect();
    member(&recovered, &remedy).await;
    assert!(member(&recovered, &["list"]).await.contains("kept"));
    assert_syncs(&recovered).await;
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_applies_only_to_the_host_that_it_names() {
    let host = Move::start().await;
    let other = Kit::start_with(FREE_HOSTING).await;
    member(&host.device, &["host", "use", &other.http_url()]).await;
    let before = Move::nodes(&host.device);
    let command = ["host", "move", &other.http_url(), &host.new];
    let refused = try_member(&host.device, &command).await.unwrap_err();
    assert!(refused.to_string().contains("different key"), "{refused}");
    assert_eq!(Move::nodes(&host.device), before);
    other.finish().await;
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_follows_with_a_move_and_not_with_a_new_invite() {
    let host = Move::start().await;
    let guests = ["first", "second"].map(|name| host.temporary.path().join(name));
    let invite = create_invite(&host.device).await;
    for guest in &guests {
        member(guest, &["join", &invite]).await;
        assert_syncs(guest).await;
    }
    host.proxy.reset();
    host.follow(&host.device).await;
    let invite = create_invite(&host.device).await;
    let before = Move::nodes(&guests[0]);
    let joined = member(&guests[0], &["join", &invite]).await;
    assert!(joined.contains(&host.remedy()), "{joined}");
    assert_eq!(Move::nodes(&guests[0]), before);

    for (guest, new) in guests.iter().zip([host.new.clone(), host.kit.node_url()]) {
        member(guest, &["host", "move", &host.old, &new]).await;
        assert_syncs(guest).await;
        assert!(addresses(guest).await.is_empty());
    }
    host.kit.finish().await;
}
