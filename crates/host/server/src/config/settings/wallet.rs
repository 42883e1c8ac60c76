//! The table `[wallet]`: the address and the chain for payments in USDC.

use control_plane::providers::chain::Chain;
use minca_hosting::wallet::{Address, Receiver};
use reqwest::Url;

use super::Config;
use crate::config::secret::{SecretError, SecretString, read_secret};

/// The id, the name and the USDC contract of each chain that needs no further settings.
const KNOWN_CHAINS: [(u64, &str, &str); 2] = [
    (8453, "Base", "0x833589fCD6eDb6E08f4c7C32D4f71b54bdA02913"),
    (
        84532,
        "Base Sepolia",
        "0x036CbD53842c5426634e7929541eC2318f3dCF7e",
    ),
];

table! {
    /// Payments from a wallet, in USDC on an EVM chain.
    #[derive(Eq)]
    WalletConfig in "wallet." {
        /// Address that receives USDC, which enables wallet payments. No other host may use it. The
        /// host needs no private key [default: none]
        #[arg(value_name = "ADDRESS", value_parser = address)]
        address: Option<Address>,

        /// JSON-RPC URL of a node of the chain, which the host trusts. If it contains an API key,
        /// set it as HOLDFAST_WALLET_RPC_URL or use `wallet.rpc-url-file` [default: none]
        #[arg(value_name = "URL")]
        rpc_url: Option<SecretString>,

        /// File with the JSON-RPC URL, read at start-up. Replaces `wallet.rpc-url` [default: none]
        #[arg(value_name = "FILE")]
        pub(super) rpc_url_file: Option<String>,

        /// Id of the chain. Base is 8453, and its test network Base Sepolia is 84532. Any other
        /// chain needs `wallet.chain-name` and `wallet.token`
        #[arg(value_name = "NUMBER", default_value_t = 8453)]
        chain_id: u64,

        /// Name of the chain, which payers see [default: by `wallet.chain-id`]
        #[arg(value_name = "TEXT")]
        chain_name: Option<String>,

        /// Address of the USDC contract [default: by `wallet.chain-id`]
        #[arg(value_name = "ADDRESS", value_parser = address)]
        token: Option<Address>,
    }
}

/// The wallet settings are invalid. Messages never quote the node's URL.
#[derive(Debug, thiserror::Error)]
pub enum WalletConfigError {
    /// The URL cannot be read.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// This setting is missing.
    #[error("wallet payments require `{0}`: set it, or remove the `wallet` settings")]
    Missing(&'static str),
    /// The URL is malformed.
    #[error("`wallet.rpc-url` must be an http:// or https:// address")]
    Url,
    /// Nobody can spend money that is sent to a token's contract.
    #[error(
        "`wallet.address` is a token's contract, where payments would be lost: use your own address"
    )]
    AddressIsToken,
    /// The HTTP client cannot be created.
    #[error("cannot create the client for `wallet.rpc-url`: {0}")]
    Client(std::io::Error),
}

impl Config {
    /// The chain for wallet payments; `None` if neither the address nor the node is set. Does not
    /// contact the node.
    ///
    /// # Errors
    /// A setting that wallet payments depend on is missing or unsuitable.
    pub fn chain(&self) -> Result<Option<Chain>, WalletConfigError> {
        use WalletConfigError::Missing;
        let wallet = &self.wallet;
        let url = read_secret("wallet.rpc-url", &wallet.rpc_url, &wallet.rpc_url_file)?;
        if url.is_none() && wallet.address.is_none() {
            return Ok(None);
        }
        let url = Url::parse(&url.ok_or(Missing("wallet.rpc-url"))?).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or(WalletConfigError::Url)?;
        let known = KNOWN_CHAINS
            .into_iter()
            .find(|(id, ..)| *id == wallet.chain_id);
        let token = wallet
            .token
            .or(known.and_then(|(.., token)| token.parse().ok()));
        let receiver = Receiver {
            chain_id: wallet.chain_id,
            token: token.ok_or(Missing("wallet.token"))?,
            address: wallet.address.ok_or(Missing("wallet.address"))?,
        };
        let name = wallet
            .chain_name
            .as_deref()
            .or(known.map(|(_, name, _)| name));
        let name = name.ok_or(Missing("wallet.chain-name"))?;
        if receiver.address == receiver.token {
            return Err(WalletConfigError::AddressIsToken);
        }
        self.billing
            .pricing()
            .ok_or(Missing("billing.price-per-gb"))?;
        Chain::new(receiver, name.to_owned(), url)
            .map(Some)
            .map_err(WalletConfigError::Client)
    }
}

fn address(text: &str) -> Result<Address, String> {
    match text.parse::<Address>() {
        Ok(address) if address.is_zero() => Err("nobody owns the zero address".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(change: impl Fn(&mut Config)) -> Result<Chain, String> {
        let mut config = Config::default();
        config.billing.price_per_gb = Some("0.10".into());
        config.wallet.address = address(&format!("0x{}", "1".repeat(40))).ok();
        config.wallet.rpc_url = Some("https://node.example/key_hidden".to_owned().into());
        change(&mut config);
        let chain = config.chain();
        assert!(!format!("{config:?} {chain:?}").contains("_hidden"));
        chain.map(Option::unwrap).map_err(|error| error.to_string())
    }

    #[test]
    fn a_known_chain_needs_only_an_address_and_a_node() {
        assert!(Config::default().chain().unwrap().is_none());
        for (id, name, token) in KNOWN_CHAINS {
            let chain = chain(|config| config.wallet.chain_id = id).unwrap();
            assert_eq!(chain.name(), name);
            assert_eq!(chain.receiver().token.to_string(), token);
        }
    }

    #[test]
    fn incomplete_settings_and_addresses_that_lose_money_are_refused() {
        let fails = |expected: &str, change: fn(&mut Config)| {
            let error = chain(change).unwrap_err();
            assert!(error.contains(expected), "{error}");
        };
        fails("`wallet.address`", |config| config.wallet.address = None);
        fails("`wallet.rpc-url`", |config| config.wallet.rpc_url = None);
        fails("https://", |config| {
            config.wallet.rpc_url = Some("wss://node.example/key_hidden".to_owned().into())
        });
        fails("`wallet.token`", |config| config.wallet.chain_id = 1);
        fails("`billing.price-per-gb`", |config| {
            config.billing.price_per_gb = None
        });
        fails("would be lost", |config| {
            config.wallet.token = config.wallet.address
        });
        assert!(address(&format!("0x{}", "0".repeat(40))).is_err());
    }
}
