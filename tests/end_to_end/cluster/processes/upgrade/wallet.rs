//! This release serves and restores a host that has taken wallet payments under the previous one.

use std::path::Path;
use std::process::Command;

use minca_record::content_id::ContentId;
use serde_json::{Value, json};
use testkit::eventually_eq;
use testkit::evm_node::{CHAIN_ID, EvmNode, OPERATOR};

use super::previous_release;
use crate::support::{BINARY, Process, expect_success};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_and_a_restore_neither_lose_nor_repeat_a_wallet_payment() {
    let node = EvmNode::start(clock::unix_seconds).await;
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("host");
    let old = &*previous_release();
    let new = Path::new(BINARY);
    let command = |program: &Path, line: &str| {
        let mut command = Command::new(program);
        command
            .args(line.split(' '))
            .env("HOLDFAST_DATA", &data)
            .env("HOLDFAST_BILLING_PRICE_PER_GB", "1");
        command
    };
    let run = |program, line: &str| expect_success(&mut command(program, line));
    let serve = |program, flags: &[&str]| {
        Process::spawn(command(program, "serve"), root.path(), flags).until_serving()
    };
    let wallet = [
        &format!("--wallet-address={OPERATOR}"),
        &format!("--wallet-rpc-url={}", node.url()),
        &format!("--wallet-token={}", node.token()),
        &format!("--wallet-chain-id={CHAIN_ID}"),
        "--wallet-chain-name=Local",
        "--hosting-review-interval=1s",
    ];
    let space = ContentId::of(b"a space that stores nothing");
    let balance = |program| {
        let ledger = run(program, &format!("admin ledger {space} --json"));
        serde_json::from_str::<Value>(&ledger).unwrap()["balance"].take()
    };

    let host = serve(old, &wallet);
    let client = outbound::client_builder(&[])
        .unwrap()
        .no_proxy()
        .build()
        .unwrap();
    let request = client.post(format!("http://{}/host/spaces/{space}/pay", host.address));
    let response = request
        .json(&json!({ "amount": "10", "method": "request" }))
        .send()
        .await;
    let answer: Value = response.unwrap().json().await.unwrap();
    let units = node
        .open_link(answer["request"]["uri"].as_str().unwrap())
        .await;
    node.settle().await;
    eventually_eq!(balance(old), units);
    assert!(host.stop());

    // This payment arrives while the host is stopped for the upgrade.
    node.send(units).await;
    node.settle().await;
    let host = serve(new, &wallet);
    eventually_eq!(balance(new), 2 * units);
    assert!(host.stop());
    node.send(units).await;
    node.settle().await;
    std::fs::remove_file(data.join(store::DATABASE_FILE)).unwrap();
    run(new, "restore");

    let host = serve(new, &wallet);
    eventually_eq!(
        run(new, "admin transfers --state=credited").lines().count(),
        3
    );
    assert_eq!(balance(new), 3 * units);
    assert!(host.stop());
    run(new, "verify");
}
