//! Reading the chain: finality, reorganisations, backlogs, and wrong or faulty nodes.

use testkit::evm_node::{API_KEY, NodeFault, PAYER};

use super::*;
use crate::life_cycles::world::{DAY, HOUR};

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_transfer_that_a_reorganisation_removes_is_never_credited() {
    let (world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    let mark = node.mark().await;
    node.send(units).await;
    node.mine(1).await;
    scan(&world).await.unwrap();
    node.fork_at(mark).await;
    settle_and_scan(&world, &node).await;
    assert!(payments(&world, user.id()).await.is_empty());
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, user.id()).await, [units]);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_reorganisation_of_safe_blocks_neither_hides_nor_repeats_a_transfer() {
    let (world, node) = wallet_host().await;
    let user = User::new(1);
    let moved = invoice(&world, &user, 10).await;
    let added = invoice(&world, &user, 20).await;
    let mark = node.mark().await;
    let hash = node.send(moved).await;
    node.mine(10).await;
    scan(&world).await.unwrap();
    node.move_transaction(&hash, mark).await;
    node.send(added).await;
    node.mine(20).await;
    scan(&world).await.unwrap();
    assert_eq!(payments(&world, user.id()).await, [moved, added]);
    assert!(unmatched(&world).await.is_empty());
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn one_scan_reads_a_long_backlog_and_matches_by_block_time() {
    let (mut world, node) = wallet_host().await;
    node.set_fault(Some(NodeFault::Unavailable));
    let error = scan(&world).await.unwrap_err().to_string();
    assert!(error.contains("500") && !error.contains(API_KEY), "{error}");
    world.advance(HOUR).await;
    node.send(7_000_000).await;
    world.advance(HOUR).await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    node.mine(150).await;
    world.advance(DAY).await;
    node.send(units).await;
    world.run_until(40).await;
    node.mine(150).await;
    node.set_fault(Some(NodeFault::MaxBlocks(0)));
    let error = scan(&world).await.unwrap_err().to_string();
    assert!(
        error.contains("too many blocks") && !error.contains(API_KEY),
        "{error}"
    );
    node.set_fault(Some(NodeFault::MaxBlocks(10)));
    scan(&world).await.unwrap();
    assert_eq!(payments(&world, user.id()).await, [units]);
    assert_eq!(unmatched(&world).await.len(), 1);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_wrong_chain_or_token_creates_no_credit() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let cases = [
        (8453, node.token().to_owned(), "serves chain 31337"),
        (CHAIN_ID, node.deploy("Euro").await, "another symbol"),
        (CHAIN_ID, node.deploy("FineDollar").await, "6 decimals"),
        (CHAIN_ID, PAYER.to_owned(), "no token contract"),
    ];
    for (chain_id, token, expected) in cases {
        let wrong = Receiver {
            chain_id,
            token: token.parse().unwrap(),
            ..receiver(&node)
        };
        use_receiver(&mut world, &node, wrong).await;
        node.transfer(&token, PAYER, OPERATOR, invoice(&world, &user, 10).await)
            .await;
        node.settle().await;
        let error = scan(&world).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(space_invoice(&world, user.space, 10).await, Err(503));
    }
    assert!(payments(&world, user.id()).await.is_empty());
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn only_usdc_that_arrives_from_elsewhere_counts() {
    let (world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    node.send(units).await;
    node.send(0).await;
    node.transfer(node.token(), OPERATOR, OPERATOR, units).await;
    node.transfer(node.token(), OPERATOR, PAYER, units).await;
    let counterfeit = node.deploy("Dollar").await;
    node.transfer(&counterfeit, PAYER, OPERATOR, units).await;
    node.settle().await;
    node.set_fault(Some(NodeFault::IgnoresToken));
    scan(&world).await.unwrap_err();
    node.set_fault(None);
    scan(&world).await.unwrap();
    assert_eq!(payments(&world, user.id()).await, [units]);
    assert!(unmatched(&world).await.is_empty());
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_rescan_finds_what_a_node_left_out() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    node.send(units).await;
    settle_and_scan(&world, &node).await;
    node.set_fault(Some(NodeFault::NoLogs));
    node.send(units).await;
    world.advance(5 * DAY).await;
    settle_and_scan(&world, &node).await;
    node.set_fault(None);
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, user.id()).await, [units]);
    world
        .admin("POST", "transfers/rescan", json!({ "days": 6 }))
        .await;
    scan(&world).await.unwrap();
    assert_eq!(payments(&world, user.id()).await, [units, units]);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn an_invoice_can_be_paid_after_the_operator_has_changed_the_address() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let earlier = invoice(&world, &user, 10).await;
    let address = format!("0x{}", "1".repeat(40));
    let changed = Receiver {
        address: address.parse().unwrap(),
        ..receiver(&node)
    };
    use_receiver(&mut world, &node, changed).await;
    let later = invoice(&world, &user, 20).await;
    node.send(earlier).await;
    node.transfer(node.token(), PAYER, &address, later).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, user.id()).await, [earlier, later]);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn a_second_read_finds_what_a_lagging_node_left_out() {
    let (mut world, node) = wallet_host().await;
    let user = User::new(1);
    let units = invoice(&world, &user, 10).await;
    node.set_fault(Some(NodeFault::NoLogs));
    node.send(units).await;
    for _ in 0..2 {
        node.mine(400).await;
        world.advance(HOUR).await;
        settle_and_scan(&world, &node).await;
    }
    node.set_fault(None);
    world.advance(2 * HOUR).await;
    settle_and_scan(&world, &node).await;
    assert_eq!(payments(&world, user.id()).await, [units]);
}

#[tokio::test]
#[ignore = "needs Anvil"]
async fn invoices_resume_once_the_node_confirms_the_settings() {
    let (mut world, node) = wallet_host().await;
    let mark = node.mark().await;
    let token = node.deploy("Dollar").await.parse().unwrap();
    node.fork_at(mark).await;
    use_receiver(
        &mut world,
        &node,
        Receiver {
            token,
            ..receiver(&node)
        },
    )
    .await;
    scan(&world).await.unwrap_err();
    node.deploy("Dollar").await;
    scan(&world).await.unwrap();
    space_invoice(&world, User::new(1).space, 10).await.unwrap();
}
