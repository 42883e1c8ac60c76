//! A real local EVM node (Anvil) with the token contracts of `tests/services/evm`, behind a proxy that
//! injects the faults of public nodes.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use minca_record::hex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

use crate::port::reserve_port;

pub const CHAIN_ID: u64 = 31337;

/// The first two of Anvil's unlocked accounts.
pub const PAYER: &str = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266";
pub const OPERATOR: &str = "0x70997970C51812dc3A010C7d01b50e0d17dc79C8";

/// The part of the node's URL that stands for a provider's API key.
pub const API_KEY: &str = "secret-node-key";

/// A block is safe once this many blocks follow it.
const SAFE_DEPTH: u64 = 2;

/// How the node misbehaves towards the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    Unavailable,
    /// Refuses to return the logs of more than this many blocks.
    MaxBlocks(u64),
    /// Refuses to return more than this many logs.
    MaxLogs(usize),
    /// Returns only this many logs, and no error.
    TruncatesLogs(usize),
    /// Answers with this HTTP status after this many requests, until a tenth of a second has
    /// passed.
    RateLimit(u16, u32),
    /// Returns an incomplete answer instead of more than one log.
    CutsLogs,
    /// Has discarded the logs of the earlier blocks, and their headers unless it `keeps_headers`.
    History {
        first_block: u64,
        keeps_headers: bool,
    },
    /// Knows no block with the tag `safe`.
    NoSafeBlock,
    /// Reports no logs.
    NoLogs,
    /// Returns the logs of all contracts.
    IgnoresToken,
}

#[derive(Clone)]
struct Proxy {
    client: reqwest::Client,
    node_url: String,
    fault: Arc<Mutex<Option<NodeFault>>>,
    /// The HTTP status with which the node refuses a block's receipts.
    receipts_refusal: Arc<Mutex<Option<StatusCode>>>,
    /// When the present period of the rate limit began, and the requests since then.
    requests: Arc<Mutex<(Instant, u32)>>,
}

/// A chain that mines one block per transaction. Dropping it stops the node.
pub struct EvmNode {
    proxy: Proxy,
    url: String,
    token: String,
    clock: fn() -> u64,
    _process: Child,
}

impl EvmNode {
    /// Starts a chain and deploys USDC. Blocks get their time from `clock`, in seconds since 1970.
    pub async fn start(clock: fn() -> u64) -> EvmNode {
        crate::services::require("node");
        let reservation = reserve_port();
        let address = reservation.address();
        let process = Command::new(anvil())
            .args(["--port", &address.port().to_string()])
            .args(["--timestamp", &(clock() - 3_600).to_string()])
            .args(["--slots-in-an-epoch", &SAFE_DEPTH.to_string()])
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("Anvil is not installed: run `./test billing`");
        crate::eventually!(tokio::net::TcpStream::connect(address).await.is_ok());
        let proxy = Proxy {
            client: reqwest::Client::builder().no_proxy().build().unwrap(),
            node_url: format!("http://{address}"),
            fault: Arc::default(),
            receipts_refusal: Arc::default(),
            requests: Arc::new(Mutex::new((Instant::now(), 0))),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/{API_KEY}", listener.local_addr().unwrap());
        let routes = Router::new().route(&format!("/{API_KEY}"), post(forward));
        tokio::spawn(axum::serve(listener, routes.with_state(proxy.clone())).into_future());
        let mut node = EvmNode {
            proxy,
            url,
            token: String::new(),
            clock,
            _process: process,
        };
        node.call("anvil_setBlockTimestampInterval", json!([0]))
            .await;
        node.token = node.deploy("Dollar").await;
        node.settle().await;
        node
    }

    /// The URL for the host.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The address of USDC.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// The test's own calls are not affected.
    pub fn set_fault(&self, fault: Option<NodeFault>) {
        *self.proxy.fault.lock().unwrap() = fault;
    }

    /// Answers `eth_getBlockReceipts` with the HTTP `status`, whatever the fault is. `None` serves
    /// the method again.
    pub fn refuse_receipts(&self, status: Option<u16>) {
        let status = status.map(|status| StatusCode::from_u16(status).unwrap());
        *self.proxy.receipts_refusal.lock().unwrap() = status;
    }

    /// Deploys a contract of `Token.sol`, and returns its address.
    pub async fn deploy(&self, name: &str) -> String {
        let code = std::fs::read_to_string(folder().join(format!("build/Token_sol_{name}.bin")));
        let transaction = json!({ "from": PAYER, "data": format!("0x{}", code.unwrap()) });
        let receipt = self.transact(transaction).await;
        receipt["contractAddress"].as_str().unwrap().to_owned()
    }

    /// Sends USDC to the operator in a block that is not safe yet. Returns the transaction's hash.
    pub async fn send(&self, units: u64) -> String {
        self.transfer(&self.token, PAYER, OPERATOR, units).await
    }

    /// Like [`EvmNode::send`], with any token and accounts.
    pub async fn transfer(&self, token: &str, from: &str, to: &str, units: u64) -> String {
        let data = self.encode("transfer(address,uint256)", to, &[units]).await;
        let receipt = self
            .transact(json!({ "from": from, "to": token, "data": data }))
            .await;
        receipt["transactionHash"].as_str().unwrap().to_owned()
    }

    /// Sends two amounts to the operator in one transaction.
    pub async fn send_twice(&self, units: [u64; 2]) {
        let data = self
            .encode("transferTwice(address,uint256,uint256)", OPERATOR, &units)
            .await;
        self.transact(json!({ "from": PAYER, "to": self.token, "data": data }))
            .await;
    }

    /// Sends `count` transfers of `crowd_units` to the operator, and then one of `units`, in one
    /// transaction.
    pub async fn send_behind_crowd(&self, count: u64, crowd_units: u64, units: u64) {
        let function = "transferBehindCrowd(address,uint256,uint256,uint256)";
        let numbers = [count, crowd_units, units];
        let data = self.encode(function, OPERATOR, &numbers).await;
        let gas = "0x1c00000";
        self.transact(json!({ "from": PAYER, "to": self.token, "data": data, "gas": gas }))
            .await;
    }

    /// Does what a wallet does with an EIP-681 link, and returns the amount that it sent.
    pub async fn open_link(&self, uri: &str) -> u64 {
        let parts: Vec<&str> = uri.split([':', '@', '/', '?', '=', '&']).collect();
        let [
            "ethereum",
            token,
            chain,
            "transfer",
            "address",
            to,
            "uint256",
            units,
        ] = parts[..]
        else {
            panic!("not a transfer: {uri}");
        };
        assert_eq!(chain, CHAIN_ID.to_string());
        let units = units.parse().unwrap();
        self.transfer(token, PAYER, to, units).await;
        units
    }

    /// Makes all transactions safe, and gives the safe block the current time.
    pub async fn settle(&self) {
        self.mine(SAFE_DEPTH + 1).await;
    }

    pub async fn mine(&self, blocks: u64) {
        self.set_time().await;
        self.call("anvil_mine", json!([blocks])).await;
    }

    /// The number of the latest block.
    pub async fn height(&self) -> u64 {
        quantity(&self.call("eth_blockNumber", json!([])).await).unwrap()
    }

    /// Returns a point at which the chain can later fork.
    pub async fn mark(&self) -> Value {
        self.call("evm_snapshot", json!([])).await
    }

    /// Discards the blocks after `mark`, with their transactions.
    pub async fn fork_at(&self, mark: Value) {
        assert_eq!(self.call("evm_revert", json!([mark])).await, true);
    }

    /// Forks at `mark`, and mines the transaction `hash` again behind another, which changes its
    /// log index.
    pub async fn move_transaction(&self, hash: &str, mark: Value) {
        let signed = self
            .call("eth_getRawTransactionByHash", json!([hash]))
            .await;
        self.fork_at(mark).await;
        self.call("evm_setAutomine", json!([false])).await;
        let data = self.encode("transfer(address,uint256)", PAYER, &[0]).await;
        let other =
            json!({ "from": OPERATOR, "to": self.token, "data": data, "gasPrice": "0xffffffffff" });
        self.call("eth_sendTransaction", json!([other])).await;
        self.call("eth_sendRawTransaction", json!([signed])).await;
        self.mine(1).await;
        self.call("evm_setAutomine", json!([true])).await;
        let receipt = self.call("eth_getTransactionReceipt", json!([hash])).await;
        assert_eq!(receipt["logs"][0]["logIndex"], "0x1");
    }

    async fn encode(&self, function: &str, address: &str, numbers: &[u64]) -> String {
        let signature = format!("0x{}", hex::encode(function.as_bytes()));
        let hash = self.call("web3_sha3", json!([signature])).await;
        let words: Vec<String> = numbers
            .iter()
            .map(|number| format!("{number:064x}"))
            .collect();
        format!(
            "{}{:0>64}{}",
            &hash.as_str().unwrap()[..10],
            &address[2..],
            words.concat()
        )
    }

    async fn transact(&self, transaction: Value) -> Value {
        self.set_time().await;
        let hash = self.call("eth_sendTransaction", json!([transaction])).await;
        let receipt = async || self.call("eth_getTransactionReceipt", json!([hash])).await;
        crate::eventually_eq!(receipt().await["status"], "0x1");
        receipt().await
    }

    async fn set_time(&self) {
        self.call("evm_setNextBlockTimestamp", json!([(self.clock)()]))
            .await;
    }

    async fn call(&self, method: &str, params: Value) -> Value {
        let request = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let mut answer = self.proxy.ask_node(&request).await.unwrap();
        assert!(answer["error"].is_null(), "{method}: {answer}");
        answer["result"].take()
    }
}

impl Proxy {
    /// Counts a request, and returns the number in the present period of the rate limit.
    fn count_request(&self) -> u32 {
        let mut requests = self.requests.lock().unwrap();
        if requests.0.elapsed() > Duration::from_millis(100) {
            *requests = (Instant::now(), 0);
        }
        requests.1 += 1;
        requests.1
    }

    async fn ask_node(&self, request: &Value) -> reqwest::Result<Value> {
        self.client
            .post(&self.node_url)
            .json(request)
            .send()
            .await?
            .json()
            .await
    }
}

async fn forward(
    State(proxy): State<Proxy>,
    Json(mut request): Json<Value>,
) -> Result<Json<Value>, StatusCode> {
    if request["method"] == "eth_getBlockReceipts"
        && let Some(status) = *proxy.receipts_refusal.lock().unwrap()
    {
        return Err(status);
    }

    let fault = *proxy.fault.lock().unwrap();
    let refusal = |message: &str| {
        Ok(Json(
            json!({ "error": { "code": -32005, "message": message } }),
        ))
    };
    let is_for_logs = request["method"] == "eth_getLogs";
    let parameter = &request["params"][0];
    let header = quantity(parameter);
    let from = quantity(&parameter["fromBlock"]);
    let distance = quantity(&parameter["toBlock"])
        .zip(from)
        .map(|(to, from)| to - from);

    match fault {
        Some(NodeFault::Unavailable) => return Err(StatusCode::INTERNAL_SERVER_ERROR),
        Some(NodeFault::RateLimit(status, limit)) if proxy.count_request() > limit => {
            return Err(StatusCode::from_u16(status).unwrap());
        }
        Some(NodeFault::MaxBlocks(limit)) if distance >= Some(limit) => {
            return refusal(&format!("too many blocks for {API_KEY}"));
        }
        Some(NodeFault::History {
            first_block,
            keeps_headers,
        }) => {
            if from.is_some_and(|from| from < first_block) {
                return refusal("pruned history unavailable");
            }
            if !keeps_headers && header.is_some_and(|number| number < first_block) {
                return Ok(Json(json!({ "result": null })));
            }
        }
        Some(NodeFault::NoSafeBlock) if *parameter == "safe" => {
            return Ok(Json(json!({ "result": null })));
        }
        Some(NodeFault::NoLogs) if is_for_logs => return Ok(Json(json!({ "result": [] }))),
        Some(NodeFault::IgnoresToken) if is_for_logs => {
            request["params"][0]["address"] = Value::Null
        }
        _ => {}
    }

    let answer = proxy.ask_node(&request).await;
    let answer = answer.map_err(|_| StatusCode::BAD_GATEWAY)?;
    let logs = answer["result"].as_array().filter(|_| is_for_logs);
    match (fault, logs.map(Vec::as_slice)) {
        (Some(NodeFault::TruncatesLogs(limit)), Some(logs)) if logs.len() > limit => {
            Ok(Json(json!({ "result": logs[..limit] })))
        }
        (Some(NodeFault::MaxLogs(limit)), Some(logs)) if logs.len() > limit => {
            refusal(&format!("query returned more than {limit} results"))
        }
        (Some(NodeFault::CutsLogs), Some([_, _, ..])) => Ok(Json(json!({}))),
        _ => Ok(Json(answer)),
    }
}

fn quantity(value: &Value) -> Option<u64> {
    u64::from_str_radix(value.as_str()?.strip_prefix("0x")?, 16).ok()
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/services/evm")
}

/// The native program. npm's launcher would leave it running when the test kills the launcher.
fn anvil() -> PathBuf {
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    folder().join(format!(
        "node_modules/@foundry-rs/anvil-linux-{architecture}/bin/anvil"
    ))
}
