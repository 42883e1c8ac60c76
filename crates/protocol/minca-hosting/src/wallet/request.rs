//! The answer to a `pay` call with the method `request` (08 §18).

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::address::Address;

const SCHEMES: [&str; 3] = ["ethereum", "lightning", "bitcoin"];
const MAX_UNIT_DIGITS: usize = 40;

/// A host's instructions for a payment from a wallet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WalletRequest {
    /// The link that opens the payment in a wallet.
    pub uri: String,
    /// The exact amount, for people: `10.004217 USDC on Base`.
    pub amount: String,
    /// Until when a payment counts, in Unix seconds.
    pub expires: u64,
    /// The same payment in parts. `None` on another kind of chain, or if the parts are malformed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evm: Option<EvmPayment>,
}

/// The arguments of an ERC-20 `transfer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EvmPayment {
    /// The chain's id under EIP-155.
    pub chain_id: u64,
    /// The chain's name, for people.
    pub chain_name: String,
    /// The token's contract.
    pub token: Address,
    /// The receiving address.
    pub to: Address,
    /// The amount in the token's smallest unit, as 1 to 40 decimal digits.
    pub units: String,
}

impl WalletRequest {
    /// Serializes the whole response: `{"request": {…}}`.
    pub fn to_response(&self) -> String {
        json!({ "request": self }).to_string()
    }

    /// The inverse of [`WalletRequest::to_response`]. Returns `None` if a required member is
    /// missing, or if the URI is not for a wallet.
    pub fn from_response(response: &[u8]) -> Option<WalletRequest> {
        let response: Value = serde_json::from_slice(response).ok()?;
        let request = &response["request"];
        let uri = request["uri"].as_str()?;
        let (scheme, _) = uri.split_once(':')?;
        if !SCHEMES
            .iter()
            .any(|known| known.eq_ignore_ascii_case(scheme))
        {
            return None;
        }
        let has_valid_units = |evm: &EvmPayment| {
            (1..=MAX_UNIT_DIGITS).contains(&evm.units.len())
                && evm.units.bytes().all(|byte| byte.is_ascii_digit())
        };
        Some(WalletRequest {
            uri: uri.to_owned(),
            amount: request["amount"].as_str()?.to_owned(),
            expires: request["expires"].as_u64()?,
            evm: EvmPayment::deserialize(&request["evm"])
                .ok()
                .filter(has_valid_units),
        })
    }
}
