//! The operator and the note of each credit, which only the audit log has.

use std::collections::{HashMap, HashSet};

use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use store::{Store, StoreError};

use super::PAGE_SIZE;

/// The name of a credit in the audit log, and the prefix of its ledger key.
pub(super) const CREDIT: &str = "credit";

/// Describes a credit in the audit log.
pub(super) fn audit_detail(amount: Money, key: &str, note: &str) -> String {
    format!("{amount} (key {key}) {note}").trim_end().to_owned()
}

/// Splits an [`audit_detail`] into the amount, the key and the note.
fn parse_detail(detail: &str) -> Option<(&str, &str, &str)> {
    let (amount, rest) = detail.split_once(" (key ")?;
    let (key, note) = rest.split_once(')')?;
    Some((amount, key, note.trim()))
}

/// The operators and notes of some credits of one ledger, by ledger key and amount. The amount tells
/// a credit from a refused request that reused its key.
pub(super) struct CreditNotes(HashMap<(String, String), (String, String)>);

impl CreditNotes {
    /// Looks up those of the ledger keys `keys` that belong to credits.
    pub(super) async fn load(
        store: &Store,
        id: &SubscriptionId,
        mut keys: HashSet<&str>,
    ) -> Result<CreditNotes, StoreError> {
        keys.retain(|key| key.starts_with(CREDIT));
        let subject = id.to_string();
        let mut notes = HashMap::new();

        let mut after = (!keys.is_empty()).then_some(0);
        while let Some(number) = after {
            let page = store
                .audit_entries_about(&subject, number, PAGE_SIZE)
                .await?;
            after = page.get(PAGE_SIZE - 1).map(|entry| entry.number);

            // Once a credit exists, the log calls its request a repeat. So the last one made it.
            let calls = page.into_iter().map(|entry| entry.call);
            for call in calls.filter(|call| call.call == CREDIT) {
                let Some((amount, key, note)) = call.detail.as_deref().and_then(parse_detail)
                else {
                    continue;
                };
                let key = format!("{CREDIT}:{key}");
                if keys.contains(key.as_str()) {
                    notes.insert((key, amount.to_owned()), (call.actor, note.to_owned()));
                }
            }
        }
        Ok(CreditNotes(notes))
    }

    /// Returns the operator and the note of a credit, while the audit log has them.
    pub(super) fn get(&self, key: &str, amount: Money) -> Option<&(String, String)> {
        self.0.get(&(key.to_owned(), amount.to_string()))
    }
}
