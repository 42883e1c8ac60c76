//! Charges for the time offline, before the spaces go online again.

use minca_hosting::billing::Money;
use minca_record::content_id::ContentId;

use super::spaces::{entries_for, offline_spaces, paused_spaces, spaces_below};
use super::tariff::OfflineTariff;
use crate::facts::{Facts, Known, Measurement, Need};
use crate::ledger::Posting;
use crate::subscription::Subscription;
use crate::usage::{OfflineSpace, PassChange};
use crate::writes::Write;

/// What must happen before offline spaces can go online.
#[derive(Debug)]
pub enum Settlement {
    /// Nothing is owed.
    Settled,
    /// Apply these writes, read the facts again, and ask again.
    After(Vec<Write>),
    /// The balance does not cover the charge.
    InsufficientBalance,
}

/// Settles the time offline of the spaces that go online when the service of `key` resumes, or when
/// it attaches the space `attaching`.
pub fn settle_service(
    facts: &Facts,
    key: &Subscription,
    attaching: Option<ContentId>,
) -> Known<Settlement> {
    let mut spaces = paused_spaces(facts, key, attaching)?;
    if spaces.is_empty() {
        return Ok(Settlement::Settled);
    }

    let tariff = OfflineTariff::new(key, facts.policy(), facts.measure(key)?);
    let (optional, required): (Vec<_>, Vec<_>) = spaces
        .iter()
        .partition(|offline| tariff.is_optional(offline));
    let carry_space = key.carry.as_ref().map(|carry| carry.space);
    let is_covered = tariff.is_covered(&spaces, Money::ZERO);

    if !is_covered
        && !optional.is_empty()
        && tariff.is_covered(&required, Money::ZERO)
        && let (Some(ending), Some(carry_space)) = (key.lifecycle.ending(), carry_space)
    {
        // The balance covers only the spaces without which the service cannot resume. The others
        // keep their deletion date, and each goes online once the balance covers its time offline.
        let withhold = |offline: &OfflineSpace| {
            let bytes = offline.bytes;
            (offline.space, PassChange::Withhold { bytes, ending })
        };
        let changes = optional.iter().map(withhold).collect();
        return Ok(Settlement::After(vec![Write::ChangePasses(
            carry_space,
            changes,
        )]));
    }

    if is_covered
        && attaching
            .zip(carry_space)
            .is_some_and(|(new, old)| new != old)
    {
        // The old carry space stays offline. Each of its spaces is charged for only if the new one
        // has a pass for it.
        spaces = spaces_below(facts, attaching)?;
        spaces.retain(|offline| offline.is_paused);
        if spaces.is_empty() {
            return Ok(Settlement::Settled);
        }
    }

    settle(facts, &tariff, spaces)
}

/// Settles for as many as the balance covers of the spaces that only their unpaid time offline keeps
/// from being hosted.
pub(crate) fn settle_passes(
    facts: &Facts,
    key: &Subscription,
    measured: Measurement<'_>,
) -> Known<Settlement> {
    let unpaid = measured
        .usage
        .evaluate(&measured.limits, facts.clocks.trusted)
        .unpaid();
    if unpaid.is_empty() {
        return Ok(Settlement::Settled);
    }

    let mut spaces = offline_spaces(facts, key)?;
    spaces.retain(|offline| unpaid.contains(&offline.space));
    let entries = entries_for(facts, &spaces)?;
    let tariff = OfflineTariff::new(key, facts.policy(), measured);
    let spaces = tariff.select(spaces, entries);
    if spaces.is_empty() {
        return Ok(Settlement::InsufficientBalance);
    }

    let has_new = spaces.iter().any(|offline| offline.is_new);
    let mut settlement = settle(facts, &tariff, spaces)?;
    if let Settlement::After(writes) = &mut settlement {
        writes.extend(has_new.then_some(Write::ClearAcceptedCharge));
    }
    Ok(settlement)
}

fn settle(
    facts: &Facts,
    tariff: &OfflineTariff<'_>,
    spaces: Vec<OfflineSpace>,
) -> Known<Settlement> {
    let postings = tariff.postings(&spaces);
    if !tariff.is_covered(&spaces, Money::ZERO) && !are_posted(facts, &postings)? {
        return Ok(Settlement::InsufficientBalance);
    }
    Ok(Settlement::After(vec![Write::PayOfflineTime(
        postings, spaces,
    )]))
}

/// After a rollback, the ledger that was restored from the bucket may already contain a charge. The
/// balance then need not cover it a second time.
fn are_posted(facts: &Facts, postings: &[Posting]) -> Known<bool> {
    for posting in postings {
        let is_posted = facts.is_posted.get(&posting.key);
        if !*is_posted.ok_or_else(|| Need::IsPosted(posting.clone()))? {
            return Ok(false);
        }
    }
    Ok(!postings.is_empty())
}
