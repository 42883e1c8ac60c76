//! One host under two addresses: following a move, and servers that only claim the host's key.

use std::path::{Path, PathBuf};

use axum::Router;
use axum::routing::{any, get};
use minca_client::Member;
use minca_client::api::{Notice, Unsubscribe};
use minca_client::hosts::account_spaces;
use minca_client::hosts::api::HostClient;
use minca_client::hosts::registry::{RegisteredHost, save_host};
use minca_hosting::constants::{DESCRIPTION_PATH, HOST_FORMAT};
use minca_hosting::device::hosting_key;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::tcp_proxy::TcpProxy;
use tokio::net::TcpListener;

use crate::support::{
    FREE_HOSTING, Kit, edit_space, member, now, open_folder, recover, try_member,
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
        let subscription = Member::new(open_folder(&device)).host(&old).unwrap();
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

    /// Asks the host whether the original subscription still carries the account's spaces.
    async fn is_carrying(&self) -> bool {
        let client = HostClient::new(&self.new);
        let key = self.subscription.subscription_key();
        let subscription = client.subscription(self.subscription.host, key);
        subscription.status().await.unwrap().status.is_carrying
    }

    /// Adds a record for `url` with its own subscription and no receipt, as 0.1.0 did for any address.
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

async fn assert_syncs(device: &Path) {
    let synced = member(device, &["sync"]).await;
    assert!(!synced.contains("Warning"), "{synced}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscription_survives_leaving_a_dead_address() {
    let host = Move::start().await;
    let second = host.second_device().await;
    host.proxy.reset();
    let used = member(&host.device, &["host", "use", &host.new]).await;
    assert!(used.contains("the same subscription"), "{used}");
    let left = member(&host.device, &["host", "leave", &host.old]).await;
    assert!(left.contains("still subscribes"), "{left}");
    assert!(host.is_carrying().await);
    assert_syncs(&host.device).await;

    member(&second, &["host", "use", &host.new]).await;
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
    member(&host.device, &["host", "use", &host.new]).await;
    member(&host.device, &["host", "leave", &host.old, "--force"]).await;
    assert_syncs(&second).await;
    host.proxy.reset();
    assert_syncs(&second).await;
    assert!(host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_the_dead_address_first_warns_and_keeps_the_subscription() {
    let host = Move::start().await;
    let second = host.second_device().await;
    host.proxy.reset();
    let left = member(&second, &["host", "leave", &host.old, "--force"]).await;
    assert!(left.contains("payment may continue"), "{left}");
    member(&second, &["host", "use", &host.new]).await;
    assert_syncs(&second).await;
    member(&host.device, &["host", "use", &host.new]).await;
    assert_syncs(&host.device).await;
    assert!(host.is_carrying().await);
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_address_does_not_prevent_the_end_of_the_subscription() {
    let host = Move::start().await;
    member(&host.device, &["host", "use", &host.new]).await;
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
    member(&host.device, &["host", "use", &host.new]).await;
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
    member(&host.device, &["host", "use", &host.new]).await;
    assert_syncs(&second).await;
    member(&second, &["host", "leave", &host.new]).await;

    // The command would sync first, and so learn of the other device's change.
    let mut unaware = Member::new(open_folder(&host.device));
    let left = Box::pin(unaware.unsubscribe(&host.old, Unsubscribe::default())).await;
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
    member(&host.device, &["host", "use", &host.new]).await;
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
    try_member(&host.device, &["host", "use", &impostor])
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
    member(&host.device, &["host", "use", &host.new]).await;
    host.proxy.reset();
    member(&host.device, &["host", "leave", &host.old]).await;
    assert!(!host.is_carrying().await);
    assert_syncs(&host.device).await;
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_follows_with_a_new_invite() {
    let host = Move::start().await;
    let guest = host.temporary.path().join("guest");
    let join = async || {
        let opened = member(&host.device, &["invite", "open", "editor", "--json"]).await;
        let opened: Value = serde_json::from_str(&opened).unwrap();
        member(&host.device, &["sync"]).await;
        member(&guest, &["join", opened["invite"].as_str().unwrap()]).await;
        assert_syncs(&guest).await;
    };
    join().await;
    host.proxy.reset();
    member(&host.device, &["host", "use", &host.new]).await;
    join().await;
    host.kit.finish().await;
}
