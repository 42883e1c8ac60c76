//! What a host stores for wallet payments: invoices, transfers and the scan's checkpoint.

use testkit::eventually;
use testkit::evm_node::{CHAIN_ID, EvmNode, OPERATOR};
use tokio::runtime::Runtime;

use super::Site;

/// An amount that no invoice has, in millionths of a USDC.
const UNMATCHED_UNITS: u64 = 7_000_000;

impl Site {
    /// Starts the host with `flags` and a wallet. Pays one invoice, and sends one wrong amount.
    pub(super) fn populate_wallet(&self, flags: &[&str]) {
        let runtime = Runtime::new().unwrap();
        let node = runtime.block_on(EvmNode::start(clock::unix_seconds));
        let wallet = [
            &format!("--wallet-address={OPERATOR}"),
            &format!("--wallet-rpc-url={}", node.url()),
            &format!("--wallet-token={}", node.token()),
            &format!("--wallet-chain-id={CHAIN_ID}"),
            "--wallet-chain-name=Local",
            "--hosting-review-interval=1s",
        ];
        let host = self.serve(&[flags, &wallet].concat());
        let pay = format!("holdfast member host pay {} 10 --wallet", self.url());
        let request = self.run("ivy", &pay);
        let mut words = request.split_whitespace();
        let link = words.find(|word| word.starts_with("ethereum:"));
        runtime.block_on(async {
            node.open_link(link.expect(&request)).await;
            let unmatched = node.send(UNMATCHED_UNITS).await;
            node.settle().await;
            eventually!(self.transfers("unmatched").contains(&unmatched));
            eventually!(self.transfers("credited").contains("$10.0"));
            self.write("unmatched-transfer", &unmatched);
        });
        self.run("host", "holdfast admin sign-ups closed");
        self.write(super::CLOSED_SIGN_UPS, "");
        assert!(host.stop());
    }

    /// The host has no wallet settings here, so it can know the transfers only from its records.
    pub(super) fn check_wallet(&self) {
        let unmatched = self.transfers("unmatched");
        assert!(
            unmatched.contains(&self.read("unmatched-transfer")),
            "{unmatched}"
        );
        let credited = self.transfers("credited");
        assert_eq!(credited.matches("$10.0").count(), 1, "{credited}");
    }

    fn transfers(&self, state: &str) -> String {
        self.run("host", &format!("holdfast admin transfers --state={state}"))
    }
}
