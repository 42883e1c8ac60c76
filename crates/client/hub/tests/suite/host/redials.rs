//! Commands finish on a link that keeps dropping its connections, and `watch` says why it has none.

use std::sync::Arc;
use std::time::Duration;

use testkit::tcp_proxy::TcpProxy;

use super::fixture::{Host, noise};

/// Cuts a connection after every `bytes`, until the task is aborted.
async fn keep_cutting(proxy: Arc<TcpProxy>, bytes: u64) {
    loop {
        let cuts = proxy.cuts();
        proxy.cut_after(bytes);
        while proxy.cuts() == cuts {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn sync_clone_and_verify_continue_after_each_lost_connection() {
    let host = Host::start(&[]);
    let proxy = Arc::new(TcpProxy::start(host.address()));
    let alice = host.init_through("alice", proxy.address());
    alice.write("film", noise("film", 7_000_000));
    let cutter = tokio::spawn(keep_cutting(Arc::clone(&proxy), 2_000_000));

    alice.sync();
    let upload_cuts = proxy.cuts();
    assert!(upload_cuts >= 4, "{upload_cuts}");

    let bob = host.join("bob", &alice);
    bob.assert_tree(&alice.tree());
    let transfer_cuts = proxy.cuts();
    assert!(transfer_cuts >= upload_cuts + 4, "{transfer_cuts}");

    alice.shell("hub member verify --all");
    assert!(proxy.cuts() >= transfer_cuts + 4);
    cutter.abort();
}

#[test]
#[ignore = "slow"]
fn watch_and_status_give_the_current_cause_of_a_disconnection() {
    let mut host = Host::start(&[]);
    let alice = host.init("alice");
    let watcher = alice.watch();
    watcher.wait_for("synced");
    host.kill();

    // The first cause is the lost connection, and each new attempt is refused.
    while !watcher.wait_for("disconnected").contains("refused") {}
    let status = alice.shell("hub status 2>&1");
    assert!(status.contains("refused"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow: idles for up to 5 minutes"]
async fn an_idle_watch_reads_its_other_host_within_minutes() {
    let first = Host::start(&[]);
    let second = Host::start(&[]);
    let proxy = TcpProxy::start(second.address());
    let alice = first.init("alice");
    alice.run(&["sync", "--host", &format!("http://{}", proxy.address())]);
    let watcher = alice.watch();
    watcher.wait_for("synced");

    let connections = proxy.connections();
    watcher.wait_patiently_for("synced", Duration::from_secs(420));
    assert!(proxy.connections() > connections);
}
