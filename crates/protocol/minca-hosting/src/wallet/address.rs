//! The addresses and hashes of an EVM chain.

use std::fmt;
use std::str::FromStr;

use minca_record::hex;
use serde::{Deserialize, Serialize};
use sha3::{Digest, Keccak256};
use thiserror::Error;

/// An account or a contract on a chain. It is displayed with the checksum of EIP-55.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address([u8; 20]);

/// Why a text is not an [`Address`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The prefix, the length or a digit is wrong.
    #[error("expected 0x and 40 hexadecimal digits")]
    Format,
    /// The text has both letter cases, and they do not form the address's checksum.
    #[error("the address has a wrong checksum, so it is probably mistyped: copy it again")]
    Checksum,
}

/// A 32-byte value, such as the hash of a block or a transaction. It is displayed as `0x` and
/// lower-case digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Hash(pub [u8; 32]);

/// The destination of a host's wallet payments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Receiver {
    /// The chain's id under EIP-155.
    pub chain_id: u64,
    /// The USDC contract.
    pub token: Address,
    /// The operator's receiving address.
    pub address: Address,
}

impl Address {
    /// The address as it appears in a topic of a log: padded on the left with zeros.
    pub fn to_topic(self) -> Hash {
        let mut topic = [0; 32];
        topic[12..].copy_from_slice(&self.0);
        Hash(topic)
    }

    /// Whether this is the address that nobody owns.
    pub fn is_zero(self) -> bool {
        self.0 == [0; 20]
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Address, AddressError> {
        let digits = text.strip_prefix("0x").ok_or(AddressError::Format)?;
        let lower_case = digits.to_ascii_lowercase();
        let address = Address(hex::decode_exact(&lower_case).ok_or(AddressError::Format)?);
        let has_checksum = digits != lower_case && digits != digits.to_ascii_uppercase();
        if has_checksum && address.to_string() != text {
            return Err(AddressError::Checksum);
        }
        Ok(address)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = hex::encode(&self.0);
        let checksum = hex::encode(&Keccak256::digest(&digits));
        formatter.write_str("0x")?;
        for (mut digit, check) in digits.chars().zip(checksum.chars()) {
            if check >= '8' {
                digit.make_ascii_uppercase();
            }
            write!(formatter, "{digit}")?;
        }
        Ok(())
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Address, AddressError> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> String {
        address.to_string()
    }
}

impl Hash {
    /// Parses `0x` and 64 hexadecimal digits of either case.
    pub fn parse(text: &str) -> Option<Hash> {
        hex::decode_exact(&text.strip_prefix("0x")?.to_ascii_lowercase()).map(Hash)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "0x{}", hex::encode(&self.0))
    }
}

impl TryFrom<String> for Hash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Hash, Self::Error> {
        Hash::parse(&text).ok_or("expected 0x and 64 hexadecimal digits")
    }
}

impl From<Hash> for String {
    fn from(hash: Hash) -> String {
        hash.to_string()
    }
}

impl Receiver {
    /// Whether both receivers take the same token on the same chain.
    pub fn has_same_token(&self, other: &Receiver) -> bool {
        self.chain_id == other.chain_id && self.token == other.token
    }
}

/// `<chain id>:<token>:<address>`. Stored keys contain this text, so it must not change.
impl fmt::Display for Receiver {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}:{}:{}",
            self.chain_id, self.token, self.address
        )
    }
}
