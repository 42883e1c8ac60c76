//! Invoices, and the choice of their amounts.

use minca_hosting::billing::Money;
use minca_hosting::wallet::{EvmPayment, Receiver, WalletRequest};
use serde::{Deserialize, Serialize};

use super::transfer::{Payee, TokenTransfer};
use crate::time::DAY;

/// How much a paying block may predate its invoice, because block times are rounded down. A longer
/// tolerance would give a stranger time to see a transfer and then ask for its amount.
const BLOCK_TIME_TOLERANCE_SECONDS: u64 = 5;

/// Reserves one amount for payments to one subscription. An invoice never changes, and every
/// transfer of its amount counts until it expires. No request or payment can therefore void
/// another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Invoice {
    /// Where the payer sends the money.
    pub receiver: Receiver,
    /// Who is credited.
    pub payee: Payee,
    /// The whole cents that the payer asked to pay.
    pub requested: Money,
    /// The exact amount to send, which is one of the [`candidate_amounts`] for `requested`.
    pub amount: Money,
    /// The time of the request, by the host's clock.
    pub created_at: u64,
}

/// The amounts that an invoice may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AmountPool {
    /// The amounts whose last digit is 1 to 6, which anyone can get.
    Public,
    /// The amounts whose last digit is 1 to 9, for a subscription that has data on the host.
    Subscribers,
}

impl Invoice {
    /// How long an invoice is open.
    pub const OPEN_SECONDS: u64 = DAY;

    /// How long after an invoice's creation no other invoice gets its amount. A late transfer then
    /// matches nothing, instead of paying for a stranger.
    pub const RESERVED_SECONDS: u64 = 31 * DAY;

    /// The time of the last block that can pay this invoice.
    pub fn expires_at(&self) -> u64 {
        self.created_at.saturating_add(Invoice::OPEN_SECONDS)
    }

    /// Whether `transfer` has this invoice's amount and is in a block from the time that it was
    /// open. The result does not depend on when the host reads the block.
    pub fn is_paid_by(&self, transfer: &TokenTransfer) -> bool {
        let opened_at = self.created_at.saturating_sub(BLOCK_TIME_TOLERANCE_SECONDS);
        transfer.receiver == self.receiver
            && transfer.amount == self.amount
            && (opened_at..=self.expires_at()).contains(&transfer.block_time)
    }

    /// Whether a repeated request at `now` may get this invoice, because half of its time is left.
    pub fn is_reusable(&self, now: u64) -> bool {
        let age = now.checked_sub(self.created_at);
        age.is_some_and(|age| age <= Invoice::OPEN_SECONDS / 2)
    }

    /// The instructions for the payer, with a URI under EIP-681. `chain_name` is shown to the
    /// payer.
    pub fn to_request(&self, chain_name: &str) -> WalletRequest {
        let Receiver {
            chain_id,
            token,
            address,
        } = self.receiver;
        let units = self.amount.micros().to_string();
        WalletRequest {
            uri: format!("ethereum:{token}@{chain_id}/transfer?address={address}&uint256={units}"),
            amount: format!("{} USDC on {chain_name}", self.amount),
            expires: self.expires_at(),
            evm: Some(EvmPayment {
                chain_id,
                chain_name: chain_name.to_owned(),
                token,
                to: address,
                units,
            }),
        }
    }
}

/// Returns one amount for each of the `random` numbers. The host uses the first amount that is
/// free.
///
/// The first 16 amounts exceed `requested` by less than a cent. The next 16 exceed it by less than
/// ten cents, and the others by less than a dollar, so that a flood of invoices does not block a
/// popular amount. No amount ends in 0, so a transfer that a wallet has rounded never pays another
/// invoice.
pub fn candidate_amounts(requested: Money, pool: AmountPool, random: &[u32]) -> Vec<Money> {
    let last_digits = match pool {
        AmountPool::Public => 6,
        AmountPool::Subscribers => 9,
    };
    let candidate = |(attempt, number): (usize, &u32)| {
        let cents = match attempt {
            ..16 => 1,
            16..32 => 10,
            _ => 100,
        };
        let tens = number / last_digits % (cents * 1_000);
        let marker = tens * 10 + 1 + number % last_digits;
        requested + Money::from_micros(marker.into())
    };
    random.iter().enumerate().map(candidate).collect()
}
