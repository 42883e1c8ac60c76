//! Wallet payments on a real local chain, whose blocks have the simulated time.

mod chain;
mod deletion;
mod invoices;
mod limits;
mod once;
mod unmatched;

use billing::ledger::Event;
use control_plane::billing::wallet::{ChainScan, ScanStatus, WalletError};
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::Receiver;
use minca_record::content_id::ContentId;
use serde_json::{Value, json};
use store::ChainRead;
use testkit::evm_node::{CHAIN_ID, EvmNode, OPERATOR};

use super::user::User;
use super::world::{World, now, priced};

const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");

/// A host whose only payment method is the wallet.
async fn wallet_host() -> (World, EvmNode) {
    let mut world = World::start(priced()).await;
    world.remove_stripe_key().await;
    let node = enable_wallet(&mut world).await;
    (world, node)
}

async fn enable_wallet(world: &mut World) -> EvmNode {
    let node = EvmNode::start(now).await;
    use_receiver(world, &node, receiver(&node)).await;
    node
}

fn receiver(node: &EvmNode) -> Receiver {
    Receiver {
        chain_id: CHAIN_ID,
        token: node.token().parse().unwrap(),
        address: OPERATOR.parse().unwrap(),
    }
}

async fn use_receiver(world: &mut World, node: &EvmNode, receiver: Receiver) {
    world.wallet = Some((receiver, node.url().to_owned()));
    world.restart().await;
}

fn pay_body(dollars: u64) -> Value {
    json!({ "amount": dollars.to_string(), "method": "request" })
}

/// The units to send for the response to a `pay` call, or the status of its refusal.
fn units_in((status, body): (u16, String)) -> Result<u64, u16> {
    let body: Value = serde_json::from_str(&body).unwrap();
    let units = body["request"]["evm"]["units"].as_str().ok_or(status)?;
    Ok(units.parse().unwrap())
}

async fn invoice(world: &World, user: &User, dollars: u64) -> u64 {
    units_in(user.call(world, "POST", "/pay", pay_body(dollars)).await).unwrap()
}

/// Asks for an invoice for a space, as anyone can.
async fn space_invoice(world: &World, space: ContentId, dollars: u64) -> Result<u64, u16> {
    let path = format!("/host/spaces/{space}/pay");
    units_in(
        world
            .request(("POST", &path), &[], pay_body(dollars).to_string())
            .await,
    )
}

async fn scan(world: &World) -> Result<(), WalletError> {
    read(world, ChainRead::First).await?;
    read(world, ChainRead::Second).await
}

async fn read(world: &World, read: ChainRead) -> Result<(), WalletError> {
    ChainScan::new(&world.service).unwrap().run(read).await
}

async fn status(world: &World, node: &EvmNode) -> ScanStatus {
    let status = ScanStatus::load(world.store(), receiver(node)).await;
    status.unwrap().unwrap()
}

async fn settle_and_scan(world: &World, node: &EvmNode) {
    node.settle().await;
    scan(world).await.unwrap();
}

/// The amounts of a ledger's wallet payments, smallest first.
async fn payments(world: &World, id: SubscriptionId) -> Vec<u64> {
    let mut amounts = Vec::new();
    for entry in world.store().ledger_entries(&id).await.unwrap() {
        if let Event::Payment(amount) = entry.event
            && entry.key.starts_with("wallet:")
        {
            amounts.push(amount.micros().unsigned_abs());
        }
    }
    amounts.sort_unstable();
    amounts
}

async fn unmatched(world: &World) -> Vec<admin::TransferView> {
    serde_json::from_value(world.admin("GET", "transfers", Value::Null).await).unwrap()
}

/// Assigns a transfer as an operator, and returns the status.
async fn assign(world: &World, transfer: &str, user: &User) -> u16 {
    let body = json!({ "subscription": user.id().to_string() });
    world
        .try_admin("PUT", &format!("transfers/{transfer}/assignment"), body)
        .await
        .0
}

/// The text between `start` and the next double quote.
fn attribute<'a>(page: &'a str, start: &str) -> &'a str {
    let (_, rest) = page.split_once(start).unwrap_or_else(|| panic!("{page}"));
    rest.split('"').next().unwrap()
}
