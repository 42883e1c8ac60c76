//! What each reader of a page or a mail may learn about a subscription (`docs/threat-model.md`).
//!
//! Pages and mails render only values that have passed through a [`Reader`]. Its `restrict_` methods
//! name every field, so a new one does not compile until someone has decided who may see it.

use minca_hosting::retention::Cause;
use minca_hosting::subscription::SubscriptionId;

/// Who reads a page or a mail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// Has an address that the account's device has added, and may learn everything.
    Subscriber,
    /// Knows the id of a space that has its own subscription. Learns the state, the dates, the
    /// balance and the size, and nothing about who pays or how.
    Visitor,
    /// Has an account's checkout or public payment link, which may have been passed on. Learns only
    /// the dates, and the payment that brings offline data back.
    Payer,
}

impl Reader {
    /// The reader of the subscription `id`. `is_verified` says whether the account's device has
    /// vouched for the reader. Nobody vouches for a space's.
    pub fn of(id: &SubscriptionId, is_verified: bool) -> Reader {
        match id {
            SubscriptionId::Space(_) => Reader::Visitor,
            SubscriptionId::Account(_) if is_verified => Reader::Subscriber,
            SubscriptionId::Account(_) => Reader::Payer,
        }
    }

    /// Whether the reader may learn the balance, the size and the spaces.
    pub fn sees_balance(self) -> bool {
        self != Reader::Payer
    }

    /// Whether the reader is told of notices with this cause. Which spaces an account leaves is no
    /// concern of its payer.
    pub fn hears_of(self, cause: Cause) -> bool {
        self != Reader::Payer || !matches!(cause, Cause::Removed | Cause::PassDeleted)
    }
}
