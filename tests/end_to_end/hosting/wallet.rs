//! Wallet payments to a whole host on a real local chain, with the commands of users and operators.

use server::storage::recovery;
use testkit::eventually;
use testkit::evm_node::{API_KEY, CHAIN_ID, EvmNode, NodeFault, OPERATOR, PAYER};

use crate::support::{
    Kit, Operator, back_up, delete_database, holdfast, member, register_secrets, roll_back,
    run_command, try_member,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_count_once_across_an_outage_of_the_node_a_rollback_and_a_restore() {
    let node = EvmNode::start(clock::unix_seconds).await;
    let flags = [
        &format!("--wallet-address={OPERATOR}"),
        &format!("--wallet-rpc-url={}", node.url()),
        &format!("--wallet-token={}", node.token()),
        &format!("--wallet-chain-id={CHAIN_ID}"),
        "--wallet-chain-name=Local",
        "--hosting-enabled=true",
        "--hosting-review-interval=1s",
        "--billing-price-per-gb=1",
    ];
    node.set_fault(Some(NodeFault::Unavailable));
    let mut kit = Kit::start_with(&flags).await;
    let doctor = |kit: &Kit, succeeds| {
        let listen = format!("--listen={}", kit.host().address());
        run_command(
            holdfast(&kit.config().data, "doctor")
                .args(flags)
                .arg(listen),
            succeeds,
        )
    };
    let report = doctor(&kit, false);
    assert!(
        report.contains("fail  wallet") && !report.contains(API_KEY),
        "{report}"
    );
    let fault = r#"minca_host_wallet_scan_fault{cause="node_error"} 1"#;
    eventually!(kit.metrics().await.contains(fault));
    back_up(&kit).await;

    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path().join("device");
    let url = kit.http_url();
    member(&folder, &["init"]).await;
    try_member(&folder, &["host", "use", &url])
        .await
        .unwrap_err();
    let instructions = member(&folder, &["host", "pay", &url, "10"]).await;
    let link = instructions
        .split_whitespace()
        .find(|word| word.starts_with("ethereum:"));
    let units = node.open_link(link.unwrap()).await;
    let hash = node.send(3_000_000).await;
    node.settle().await;
    node.set_fault(None);
    let credited = async |kit: &Kit| {
        Operator::new(kit)
            .run_json(&["transfers", "--state=credited"])
            .await
    };
    eventually!(credited(&kit).await.len() == 1);
    member(&folder, &["host", "use", &url]).await;

    eventually!(
        kit.metrics()
            .await
            .contains("minca_host_wallet_unmatched_transfers 1")
    );
    assert!(doctor(&kit, true).contains("1 transfer matched no invoice"));
    let subscription = credited(&kit).await[0]["subscription"]
        .as_str()
        .unwrap()
        .to_owned();
    let error = Operator::new(&kit)
        .run(&["search", &hash])
        .await
        .unwrap_err();
    assert!(error.to_string().contains("admin transfers"), "{error}");
    let transfer = format!("{CHAIN_ID}:{hash}:0");
    Operator::new(&kit)
        .run(&["assign-transfer", &transfer, &subscription])
        .await
        .unwrap();
    eventually!(
        kit.metrics()
            .await
            .contains("minca_host_wallet_unmatched_transfers 0")
    );
    assert!(doctor(&kit, true).contains("ok    wallet"));
    let rescan = Operator::new(&kit).run(&["rescan", "1w"]).await.unwrap();
    assert!(rescan.contains("7 days"), "{rescan}");

    roll_back(&mut kit).await;
    node.send(units).await;
    node.settle().await;
    kit.restart().await;
    eventually!(credited(&kit).await.len() == 3);

    kit.stop().await;
    node.send(units).await;
    node.settle().await;
    delete_database(&kit);
    assert_eq!(
        recovery::restore(&kit.config(), false)
            .await
            .unwrap()
            .unreadable,
        0
    );
    kit.restart().await;
    eventually!(credited(&kit).await.len() == 4);
    let ledger = Operator::new(&kit)
        .run_json(&["ledger", &subscription])
        .await;
    let entries = ledger[0]["entries"].as_array().unwrap();
    let total: u64 = entries
        .iter()
        .map(|entry| entry["amount"].as_u64().unwrap())
        .sum();
    assert_eq!(total, 3 * units + 3_000_000);

    let sender = PAYER[2..].to_lowercase();
    register_secrets(&mut kit, &folder);
    for secret in [API_KEY, &hash, &sender, &subscription] {
        kit.register_secret(secret);
    }
    let warnings = kit.finish_with_warnings().await;
    assert!(
        warnings
            .iter()
            .any(|line| line.contains("matches no invoice")),
        "{warnings:?}"
    );
}
