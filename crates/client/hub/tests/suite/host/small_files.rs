//! Small contents share round trips, and do not wait for a large download.

use std::fs;
use std::time::Duration;

use testkit::eventually;
use testkit::tcp_proxy::TcpProxy;

use super::fixture::{Host, noise, packs};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn packs_of_one_file_each_share_round_trips() {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start(host.address());
    let alice = host.init_through("alice", proxy.address());
    let bob = host.join("bob", &alice);
    for number in 0..60 {
        let name = number.to_string();
        alice.write(&name, noise(&name, 5_000));
        alice.run(&["record"]);
    }
    alice.sync();

    proxy.set_latency(Duration::from_millis(100));
    let before = proxy.traffic();
    bob.sync();
    let round_trips = (proxy.traffic() - before).trips / 2;
    assert!(round_trips < 60, "{round_trips}");
    bob.assert_tree(&alice.tree());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn watch_asks_again_for_a_missing_content_during_a_large_download() {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start_with_bandwidth(host.address(), 1_000_000);
    let bob = host.init_through("bob", proxy.address());
    let alice = host.join("alice", &bob);
    alice.write("film", noise("film", 20_000_000));
    alice.sync();

    // The host gets the record of the note, but not its pack.
    let earlier = packs(&alice.home);
    alice.write("note", noise("note", 20_000));
    alice.run(&["record"]);
    let mut hidden = packs(&alice.home);
    hidden.retain(|pack| !earlier.contains(pack));
    for pack in &hidden {
        fs::rename(pack, pack.with_extension("hidden")).unwrap();
    }
    alice.command(&["sync"]).output().unwrap();

    let before = proxy.traffic();
    let _watcher = bob.watch();
    eventually!((proxy.traffic() - before).down > 2_000_000);
    assert!(!bob.root.join("note").exists());

    for pack in &hidden {
        fs::rename(pack.with_extension("hidden"), pack).unwrap();
    }
    alice.sync();
    eventually!(bob.root.join("note").exists());
    assert!(!bob.root.join("film").exists());
}
