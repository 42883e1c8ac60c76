//! Selects the offline spaces that a key's payment is for.

use std::collections::BTreeSet;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use crate::facts::{Facts, Known, Measurement, Need, lookup};
use crate::ledger::Entry;
use crate::subscription::{Subscription, former_space_key};
use crate::usage::OfflineSpace;

/// The offline spaces that `key` wants hosted. For a self-funded space, that includes the space
/// itself even before a pass has been submitted.
pub fn offline_spaces(facts: &Facts, key: &Subscription) -> Known<Vec<OfflineSpace>> {
    let root = match key.id {
        SubscriptionId::Space(space) => Some(space),
        SubscriptionId::Account(_) => key.referrer_id(),
    };
    let mut spaces = spaces_below(facts, root)?;
    if let Some(carry) = &key.carry
        && spaces.iter().any(|offline| offline.is_new)
    {
        // The store marks a space as new by looking only at the carry spaces that are attached now.
        // A space that the account hosted through an earlier one is not new.
        let keys = facts.keys_of_account(key)?.iter();
        let former: BTreeSet<&String> = keys.flat_map(|key| &key.lifecycle.former_spaces).collect();
        for offline in &mut spaces {
            offline.is_new &= !former.contains(&former_space_key(&carry.account, &offline.space));
        }
    }
    Ok(spaces)
}

/// The offline spaces that go back online as soon as the service of `key` resumes, and those that
/// come with `attaching`: a carry space or a self-funded space that a request is about to attach.
pub(super) fn paused_spaces(
    facts: &Facts,
    key: &Subscription,
    attaching: Option<ContentId>,
) -> Known<Vec<OfflineSpace>> {
    let mut spaces = offline_spaces(facts, key)?;
    spaces.extend(spaces_below(facts, attaching)?);
    spaces.retain(|offline| offline.is_paused);
    spaces.sort_by_key(|offline| offline.space);
    spaces.dedup_by_key(|offline| offline.space);
    Ok(spaces)
}

/// The offline spaces that a payment can bring back.
pub(super) fn quoted_spaces(
    facts: &Facts,
    key: &Subscription,
    attaching: Option<ContentId>,
) -> Known<Vec<OfflineSpace>> {
    let mut spaces = offline_spaces(facts, key)?;
    if !spaces.is_empty() {
        let Measurement { usage, limits } = facts.measure(key)?;
        let excluded = usage
            .passed
            .iter()
            .filter(|passed| limits.exclusion(passed).is_some());
        let excluded: BTreeSet<_> = excluded.map(|passed| passed.space).collect();
        spaces.retain(|offline| !offline.is_paused && !excluded.contains(&offline.space));
    }
    spaces.extend(paused_spaces(facts, key, attaching)?);
    Ok(spaces)
}

/// The offline spaces among `root` and the spaces of its passes. Time offline is free while the
/// stored price is unreadable, because a charge could be too high.
pub(super) fn spaces_below(facts: &Facts, root: Option<ContentId>) -> Known<Vec<OfflineSpace>> {
    let has_price = facts.policy().pricing.is_some() && facts.host.is_price_known;
    match root.filter(|_| has_price) {
        Some(root) => lookup(&facts.offline_spaces, root, Need::OfflineSpaces).cloned(),
        None => Ok(Vec::new()),
    }
}

/// The ledger's entries if they are needed, which is to limit the charges for new `spaces`.
pub(super) fn entries_for<'a>(facts: &'a Facts, spaces: &[OfflineSpace]) -> Known<&'a [Entry]> {
    if spaces.iter().any(|offline| offline.is_new) {
        facts.entries.as_deref().ok_or(Need::Entries)
    } else {
        Ok(&[])
    }
}
