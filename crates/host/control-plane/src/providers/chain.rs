//! Reads blocks and USDC transfers from a node of an EVM chain, over JSON-RPC. It sends no
//! transaction.

use std::ops::RangeInclusive;
use std::time::Duration;
use std::{fmt, io};

use backon::{ExponentialBuilder, Retryable};
use billing::wallet::TokenTransfer;
use minca_hosting::billing::Money;
use minca_hosting::wallet::{Address, Hash, Receiver};
use minca_record::hex;
use reqwest::{StatusCode, Url};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(15);

/// The delays between retries at a node that limits its rate. Their sum is below `doctor`'s
/// timeout.
const RATE_LIMIT_BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(200))
    .with_max_delay(Duration::from_secs(2))
    .with_total_delay(Some(Duration::from_secs(12)))
    .without_max_times()
    .with_jitter();

/// Some providers report a rate limit in a JSON-RPC error with one of these texts, and not with
/// HTTP 429.
const RATE_LIMIT_TEXTS: [&str; 4] = [
    "rate limit",
    "rate exceeded",
    "too many requests",
    "per second",
];

/// The host ignores a smaller transfer. It can pay no invoice, and is worth less than its record
/// costs.
const MIN_AMOUNT: Money = Money::from_cents(1);

/// A *small* transfer is less than this. It raises no alert, and the first read may postpone it.
pub(crate) const SMALL_AMOUNT: Money = Money::from_cents(100);

/// A list of this many logs may be incomplete, because some nodes cut it off without an error.
const TRUNCATED_LOGS: usize = 1_000;

/// The limit on the size of a response. The logs of a full block fit.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// How much of a node's error message is kept.
const MAX_MESSAGE_CHARS: usize = 200;

/// A shorter part of the node's URL is not treated as a secret.
const MIN_KEY_LENGTH: usize = 8;

/// The first topic of the ERC-20 event `Transfer(address,address,uint256)`.
const TRANSFER_TOPIC: &str = "0xddf252ad1be2c89b69c2b068fc378daa952ba7f163c4a11628f55a4df523b3ef";

/// Requests an empty list of logs: the topic of every real address starts with zeros.
const UNUSED_TOPIC: Hash = Hash([0xff; 32]);

/// The selectors of the ERC-20 functions `decimals()` and `symbol()`.
const DECIMALS_SELECTOR: &str = "0x313ce567";
const SYMBOL_SELECTOR: &str = "0x95d89b41";

/// The chain on which a host takes payments, with a client of one of its nodes.
pub struct Chain {
    receiver: Receiver,
    name: String,
    /// May contain an API key, so no message includes it.
    url: Url,
    client: reqwest::Client,
}

/// The header of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Block {
    /// The block's height.
    #[serde(deserialize_with = "quantity")]
    pub number: u64,
    /// Differs after a reorganisation at this height or below.
    pub hash: Hash,
    /// In seconds since 1970.
    #[serde(deserialize_with = "quantity")]
    pub timestamp: u64,
}

/// What a node shows of some blocks.
#[derive(Debug)]
pub struct Listing<T> {
    /// In the order of the chain.
    pub items: Vec<T>,
    /// `false` if the blocks may have further items.
    pub is_complete: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Log {
    address: Address,
    /// The event, the sender and the receiver.
    topics: [Hash; 3],
    /// The amount.
    data: Hash,
    #[serde(deserialize_with = "quantity")]
    block_number: u64,
    block_hash: Hash,
    transaction_hash: Hash,
    #[serde(deserialize_with = "quantity")]
    log_index: u64,
    #[serde(default)]
    removed: bool,
}

#[derive(Deserialize)]
struct Receipt {
    /// The logs of all contracts, so most are not shaped like a [`Log`].
    logs: Vec<Value>,
}

impl Log {
    fn is_transfer_to(&self, receiver: Receiver) -> bool {
        let [event, _, to] = self.topics;
        self.address == receiver.token
            && event.to_string() == TRANSFER_TOPIC
            && to == receiver.address.to_topic()
    }
}

#[derive(Deserialize)]
struct Quantity(#[serde(deserialize_with = "quantity")] u64);

/// The chain cannot be read. No message identifies a payer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The node is unreachable or overloaded, or denies access.
    #[error("the node at `wallet.rpc-url` is unavailable: {0}")]
    Unavailable(String),
    /// The node kept refusing a request because of its rate limit.
    #[error(
        "the node at `wallet.rpc-url` keeps limiting the rate of requests ({0}): use a larger plan or another node"
    )]
    RateLimited(String),
    /// The node or its proxy answered this method with HTTP 502, 503 or 504, which may be a rate
    /// limit too.
    #[error("the node at `wallet.rpc-url` is overloaded, and failed to answer {0}: {1}")]
    Overloaded(&'static str, String),
    /// The node did not complete this method. A request for fewer blocks may succeed.
    #[error("the node at `wallet.rpc-url` failed to answer {0}: {1}")]
    Failed(&'static str, String),
    /// The answer to this method is malformed, or contradicts the request or another answer.
    #[error(
        "the node at `wallet.rpc-url` gave an unusable answer to {0}: if this persists, use another node"
    )]
    Invalid(&'static str),
    /// The node belongs to another chain.
    #[error(
        "the node at `wallet.rpc-url` serves chain {found}, but `wallet.chain-id` is {expected}: correct one of them"
    )]
    WrongChain {
        /// The configured chain id.
        expected: u64,
        /// The node's chain id.
        found: u64,
    },
    /// The configured contract is not USDC, for this reason.
    #[error(
        "`wallet.token` is not USDC on this chain, because {0}: set it to the address that Circle publishes"
    )]
    WrongToken(&'static str),
}

impl Chain {
    /// Creates a client without contacting the node at `url`. Payers see `name`.
    ///
    /// # Errors
    /// If TLS cannot be configured.
    pub fn new(receiver: Receiver, name: String, url: Url) -> io::Result<Chain> {
        let client = outbound::client_builder(&[])?.timeout(TIMEOUT).build();
        let client = client.map_err(io::Error::other)?;
        Ok(Chain {
            receiver,
            name,
            url,
            client,
        })
    }

    /// The destination of new invoices.
    pub fn receiver(&self) -> Receiver {
        self.receiver
    }

    /// The chain's name for payers, such as `Base`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Checks that the node serves the configured chain, and that the token calls itself USDC and
    /// has six decimals.
    ///
    /// # Errors
    /// A check or the node failed.
    pub async fn check(&self) -> Result<(), ChainError> {
        let expected = self.receiver.chain_id;
        let Quantity(found) = self.call("eth_chainId", json!([])).await?;
        if found != expected {
            return Err(ChainError::WrongChain { expected, found });
        }
        let decimals = self.call_token(DECIMALS_SELECTOR).await?;
        if decimals.is_empty() {
            return Err(ChainError::WrongToken("the address has no token contract"));
        }
        if saturating_integer(&decimals) != 6 {
            return Err(ChainError::WrongToken("it does not have 6 decimals"));
        }
        // The text of a returned string follows its offset and its length.
        let symbol = self.call_token(SYMBOL_SELECTOR).await?;
        if !symbol
            .get(64..)
            .is_some_and(|text| text.starts_with(b"USDC"))
        {
            return Err(ChainError::WrongToken("it has another symbol"));
        }
        Ok(())
    }

    /// Returns the latest block that the chain does not expect to replace.
    ///
    /// # Errors
    /// The node failed, or reports no such block.
    pub async fn safe_block(&self) -> Result<Block, ChainError> {
        const REQUEST: &str = "eth_getBlockByNumber for the block tag `safe`";
        let block = self.call("eth_getBlockByNumber", json!(["safe", false]));
        block.await.map_err(|error| match error {
            ChainError::Failed(_, cause) => ChainError::Failed(REQUEST, cause),
            ChainError::Invalid(_) => ChainError::Invalid(REQUEST),
            other => other,
        })
    }

    pub(crate) async fn block(&self, number: u64) -> Result<Block, ChainError> {
        let method = "eth_getBlockByNumber";
        let block: Block = self
            .call(method, json!([format!("{number:#x}"), false]))
            .await?;
        if block.number != number {
            return Err(ChainError::Invalid(method));
        }
        Ok(block)
    }

    /// Returns the block `number`, or `None` if two requests fail, as for a discarded block.
    pub(crate) async fn retained_block(&self, number: u64) -> Result<Option<Block>, ChainError> {
        for _ in 0..2 {
            match self.block(number).await {
                Err(ChainError::Failed(..) | ChainError::Invalid(_)) => {}
                block => return block.map(Some),
            }
        }
        Ok(None)
    }

    /// Returns the last block up to `head` that is older than `time`, or else the chain's first
    /// block. The flag is false if the node has discarded that block, and the result is then the
    /// node's oldest.
    pub(crate) async fn last_block_before(
        &self,
        time: u64,
        head: Block,
    ) -> Result<(Block, bool), ChainError> {
        if head.timestamp < time {
            return Ok((head, true));
        }

        // The search goes backwards in growing steps first, because a node may have discarded its
        // oldest blocks.
        let mut newer = head;
        let mut older: Option<(u64, Option<Block>)> = None;
        let mut step = 1_u64;
        loop {
            let number = match older {
                None if newer.number == 0 => return Ok((newer, true)),
                None => newer.number.saturating_sub(step),
                Some((number, block)) if number + 1 == newer.number => {
                    return Ok((block.unwrap_or(newer), block.is_some()));
                }
                Some((number, _)) => number.midpoint(newer.number),
            };
            match self.retained_block(number).await? {
                Some(block) if block.timestamp >= time => newer = block,
                block => older = Some((number, block)),
            }
            step = step.saturating_mul(2);
        }
    }

    /// Returns the transfers in `blocks` that brought at least a cent to `receiver` from another
    /// address. Of the transfers under a dollar, returns only the first `max_small`. If the
    /// node has too many logs to return, a range of blocks fails, and a single block gives a
    /// listing that is marked incomplete.
    ///
    /// # Errors
    /// The node failed, or returned a log that was not asked for or is not on its chain.
    pub async fn transfers(
        &self,
        receiver: Receiver,
        blocks: RangeInclusive<u64>,
        max_small: usize,
    ) -> Result<Listing<TokenTransfer>, ChainError> {
        let method = "eth_getLogs";
        let own_topic = receiver.address.to_topic();
        let logs = self.logs(receiver, &blocks).await?;

        let mut transfers = Vec::new();
        let mut previous: Option<Block> = None;
        let mut small = 0;
        for log in logs.items {
            let [_, from, _] = log.topics;
            if !log.is_transfer_to(receiver) || !blocks.contains(&log.block_number) {
                return Err(ChainError::Invalid(method));
            }

            let amount = Money::from_micros(saturating_integer(&log.data.0));
            if log.removed || from == own_topic || amount < MIN_AMOUNT {
                continue;
            }
            if amount < SMALL_AMOUNT {
                small += 1;
                if small > max_small {
                    continue;
                }
            }

            let block = match previous {
                Some(block) if block.number == log.block_number => block,
                _ => self.block(log.block_number).await?,
            };
            previous = Some(block);
            if block.hash != log.block_hash {
                return Err(ChainError::Invalid(method));
            }

            transfers.push(TokenTransfer {
                receiver,
                transaction: log.transaction_hash,
                log_index: log.log_index,
                block: block.hash,
                block_time: block.timestamp,
                amount,
            });
        }

        Ok(Listing {
            items: transfers,
            is_complete: logs.is_complete,
        })
    }

    /// Whether the node still has the logs of the block `number`. This tells a discarded block from
    /// one with too many transfers, because it asks for a list that is always empty.
    pub(crate) async fn retains_logs(
        &self,
        receiver: Receiver,
        number: u64,
    ) -> Result<bool, ChainError> {
        let block = number..=number;
        let answer = self.request_logs(receiver.token, UNUSED_TOPIC, &block);
        match answer.await {
            Ok(_) => Ok(true),
            Err(ChainError::Failed(..) | ChainError::Invalid(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the node's list of the transfers of `token` whose receiver has the topic `to`.
    async fn request_logs(
        &self,
        token: Address,
        to: Hash,
        blocks: &RangeInclusive<u64>,
    ) -> Result<Vec<Log>, ChainError> {
        let filter = json!({
            "address": token,
            "topics": [TRANSFER_TOPIC, null, to],
            "fromBlock": format!("{:#x}", blocks.start()),
            "toBlock": format!("{:#x}", blocks.end()),
        });
        self.call("eth_getLogs", json!([filter])).await
    }

    /// Returns the logs of the transfers to `receiver`. If the node's list may be incomplete, a
    /// request for several blocks fails, so that the caller asks for fewer. For a single block,
    /// this reads the receipts instead, which no node cuts off.
    async fn logs(
        &self,
        receiver: Receiver,
        blocks: &RangeInclusive<u64>,
    ) -> Result<Listing<Log>, ChainError> {
        let method = "eth_getLogs";
        let to = receiver.address.to_topic();
        let answer = self.request_logs(receiver.token, to, blocks).await;
        let listing = |items, is_complete| Listing { items, is_complete };
        let known = match &answer {
            Ok(logs) if logs.len() >= TRUNCATED_LOGS => logs.len(),
            Err(ChainError::Failed(..)) => TRUNCATED_LOGS,
            _ => return Ok(listing(answer?, true)),
        };

        if blocks.start() != blocks.end() {
            answer?;
            let cause = "the list of logs may be incomplete".to_owned();
            return Err(ChainError::Failed(method, cause));
        }

        match self.receipt_logs(receiver, *blocks.start()).await {
            Ok(logs) if logs.len() >= known => return Ok(listing(logs, true)),
            // The receipts have fewer logs than expected, so the node may have discarded them.
            Ok(_) => {}
            // Some providers deny only `eth_getBlockReceipts`, which must not stop the scan.
            Err(error) => tracing::warn!(%error, "cannot read the receipts of a block"),
        }
        Ok(listing(answer?, false))
    }

    /// Returns the logs of the transfers to `receiver` from the receipts of the block `number`.
    async fn receipt_logs(&self, receiver: Receiver, number: u64) -> Result<Vec<Log>, ChainError> {
        let params = json!([format!("{number:#x}")]);
        let receipts: Vec<Receipt> = self.call("eth_getBlockReceipts", params).await?;
        let logs = receipts.into_iter().flat_map(|receipt| receipt.logs);
        let logs = logs.filter_map(|log| Log::deserialize(log).ok());
        Ok(logs.filter(|log| log.is_transfer_to(receiver)).collect())
    }

    /// Shortens a node's error message, and removes the parts of the URL that could be an API key.
    fn redact(&self, mut message: String) -> String {
        let parts = self.url.as_str().split(['/', '?', '&', '=', ':', '@']);
        for part in parts.filter(|part| part.len() >= MIN_KEY_LENGTH) {
            message = message.replace(part, "…");
        }
        message.chars().take(MAX_MESSAGE_CHARS).collect()
    }

    async fn call_token(&self, selector: &str) -> Result<Vec<u8>, ChainError> {
        let params = json!([{ "to": self.receiver.token, "data": selector }, "latest"]);
        let text: String = self.call("eth_call", params).await?;
        let bytes = text
            .to_ascii_lowercase()
            .strip_prefix("0x")
            .and_then(hex::decode);
        bytes.ok_or(ChainError::Invalid("eth_call"))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: &'static str,
        params: Value,
    ) -> Result<T, ChainError> {
        let request = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let send = || self.send(method, &request);
        let is_temporary = |error: &ChainError| {
            matches!(
                error,
                ChainError::RateLimited(_) | ChainError::Overloaded(..)
            )
        };
        let result = match send.retry(RATE_LIMIT_BACKOFF).when(is_temporary).await {
            // A proxy also answers 502 to 504 if the request is too large, so try a smaller one.
            Err(ChainError::Overloaded(method, cause)) => {
                return Err(ChainError::Failed(method, cause));
            }
            result => result?,
        };
        T::deserialize(result).map_err(|_| ChainError::Invalid(method))
    }

    /// Sends `request` once, and returns its `result`.
    async fn send(&self, method: &'static str, request: &Value) -> Result<Value, ChainError> {
        let transport_error = |error: reqwest::Error| {
            let has_connected = !error.is_connect();
            let cause = outbound::describe(&error.without_url());
            // A node may close the connection in a response that is too large for it.
            if has_connected {
                ChainError::Failed(method, cause)
            } else {
                ChainError::Unavailable(cause)
            }
        };

        let sent = self.client.post(self.url.clone()).json(request).send();
        let mut response = sent.await.map_err(transport_error)?;
        let status = response.status();
        match status {
            StatusCode::UNAUTHORIZED => {
                return Err(ChainError::Unavailable(format!("HTTP {status}")));
            }
            StatusCode::TOO_MANY_REQUESTS => {
                return Err(ChainError::RateLimited(format!("HTTP {status}")));
            }
            StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => {
                return Err(ChainError::Overloaded(method, format!("HTTP {status}")));
            }
            _ => {}
        }

        let body = outbound::read_body(&mut response, MAX_RESPONSE_BYTES).await;
        let Some(body) = body.map_err(transport_error)? else {
            return Err(ChainError::Failed(
                method,
                "the response is too large".to_owned(),
            ));
        };

        let mut answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !answer["error"].is_null() {
            let message = self.redact(answer["error"].to_string());
            let lowercase = message.to_lowercase();
            if RATE_LIMIT_TEXTS.iter().any(|text| lowercase.contains(text)) {
                return Err(ChainError::RateLimited(message));
            }
            return Err(ChainError::Failed(method, message));
        }
        if !status.is_success() {
            return Err(ChainError::Failed(method, format!("HTTP {status}")));
        }

        let result = answer.get_mut("result").map(Value::take);
        result.ok_or_else(|| {
            ChainError::Failed(
                method,
                "the response is incomplete, or is not JSON-RPC".to_owned(),
            )
        })
    }
}

impl fmt::Debug for Chain {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Chain")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

fn quantity<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let text = String::deserialize(deserializer)?;
    let number = text
        .strip_prefix("0x")
        .and_then(|digits| u64::from_str_radix(digits, 16).ok());
    number.ok_or_else(|| D::Error::custom("expected a hexadecimal number"))
}

/// Reads an unsigned big-endian integer of any length.
fn saturating_integer(bytes: &[u8]) -> i64 {
    let append =
        |number: i64, byte: &u8| number.saturating_mul(256).saturating_add(i64::from(*byte));
    bytes.iter().fold(0, append)
}
