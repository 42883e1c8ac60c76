//! The console's page for wallet transfers.

use billing::wallet::{TokenTransfer, TransferState};
use minca_hosting::billing::Money;
use minca_hosting::wallet::{Hash, Receiver};
use store::WalletContent;
use testkit::evm_node::{CHAIN_ID, OPERATOR, PAYER};

use super::{AdminPort, TOKEN, priced};
use crate::NOW;

#[tokio::test]
async fn an_operator_sees_an_unmatched_transfer_and_assigns_it_after_a_confirmation() {
    let port = AdminPort::start(priced(), || NOW).await;
    let subscription = port.subscribe(1, NOW).await;
    let transfer = TokenTransfer {
        receiver: Receiver {
            chain_id: CHAIN_ID,
            token: PAYER.parse().unwrap(),
            address: OPERATOR.parse().unwrap(),
        },
        transaction: Hash([1; 32]),
        log_index: 3,
        block: Hash([2; 32]),
        block_time: NOW,
        amount: Money::from_micros(9_004_217),
    };
    let content = WalletContent::Transfer(transfer, TransferState::Unmatched);
    port.host
        .store
        .insert_wallet_record(&[content])
        .await
        .unwrap();
    let session = port.log_in_with(TOKEN).await;
    assert!(
        session
            .get("/console")
            .await
            .text
            .contains("1 wallet transfer")
    );
    let listed = session.get("/console/transfers").await;
    assert!(listed.text.contains("$9.004217"), "{}", listed.text);

    let id = listed.after("name=\"transfer\" value=\"")[0];
    let payee = subscription.to_string();
    let form = |action| {
        [
            ("action", action),
            ("transfer", id),
            ("subscription", &*payee),
        ]
    };
    let balance = async || {
        port.host
            .store
            .ledger_state(&subscription)
            .await
            .unwrap()
            .balance()
            .amount(NOW)
    };
    let review = session.submit("/console/transfers", &form("review")).await;
    assert!(review.text.contains("has no invoice"), "{}", review.text);
    assert_eq!(balance().await, Money::ZERO);
    let assigned = session
        .submit_from(&review, "/console/transfers", &form("assign"))
        .await;
    assigned.assert_page(200, &[&format!("is credited to {payee}")]);
    let outdated = session
        .submit_from(&listed, "/console/transfers", &form("dismiss"))
        .await;
    outdated.assert_page(409, &["out of date", "is credited"]);
    assert_eq!(balance().await, transfer.amount);
    assert!(
        !session
            .get("/console")
            .await
            .text
            .contains("wallet transfer")
    );
    assert!(
        session
            .get("/console/transfers?state=credited")
            .await
            .text
            .contains(id)
    );
    assert!(
        session
            .get("/console/audit")
            .await
            .text
            .contains("assign-transfer")
    );
}
